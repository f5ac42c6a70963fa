//! The one table from errors to AWS's exceptions: name, text and HTTP status
//! (docs/reference/kinesis-api.md, "Errors").
//!
//! Invariant: no other file names an exception that only Kinesis has. Each row considers what SDKs
//! do: they retry a request after a 500, a 503 and the throttling exceptions, and after nothing
//! else.

use tristream_aws::Exception;

use super::access::Target;
use super::{Error, Operation};

pub(super) const INVALID: &str = "InvalidArgumentException";
const THROTTLED: &str = "ProvisionedThroughputExceededException";
/// The exceptions for KMS's refusals, the most general one first.
const OF_KMS: [&str; 6] = [
    "KMSInvalidStateException",
    "KMSAccessDeniedException",
    "KMSDisabledException",
    "KMSNotFoundException",
    "KMSOptInRequired",
    "KMSThrottlingException",
];

impl From<&Error> for Exception {
    fn from(error: &Error) -> Exception {
        let exception = match error {
            Error::Serialization(text) => {
                return Exception::serialization().with_message_in("Message", text);
            }
            // AWS sends no message with it. The node logs the reason.
            Error::Internal(_) => return Exception::internal(),
            Error::KeyRefused(text) => {
                let (name, why) = text.split_once(": ").unwrap_or(("", text));
                let name = OF_KMS.into_iter().find(|known| *known == name).unwrap_or(OF_KMS[0]);
                return Exception::new(name).with_message(why);
            }
            Error::Unknown(_) => Exception::internal(),
            Error::Unavailable(_) => Exception::unavailable(),
            Error::Validation(_) => Exception::validation(),
            Error::NotYet(_) => Exception::unknown_operation(),
            Error::InvalidArgument(_) | Error::InvalidIterator | Error::InvalidPageToken => {
                Exception::new(INVALID)
            }
            Error::DryRun => Exception::new("DryRunOperationException"),
            Error::StreamNotFound { .. }
            | Error::ShardNotFound { .. }
            | Error::NoShardId { .. }
            | Error::NotFound(_) => Exception::new("ResourceNotFoundException"),
            Error::StreamExists { .. } | Error::StreamNotActive { .. } | Error::InUse(_) => {
                Exception::new("ResourceInUseException")
            }
            Error::ShardLimit { .. } | Error::LimitExceeded(_) => {
                Exception::new("LimitExceededException")
            }
            Error::IteratorExpired { .. } => Exception::new("ExpiredIteratorException"),
            Error::PageTokenExpired { .. } => Exception::new("ExpiredNextTokenException"),
            Error::Throttled { .. } | Error::ReadThrottled { .. } => Exception::new(THROTTLED),
        };

        exception.with_message(error)
    }
}

impl Operation {
    /// The exception for an error of this operation. Those on queues have other names for some.
    pub(super) fn exception(self, error: &Error) -> Exception {
        let mut exception = Exception::from(error);
        exception.name = match (error, self.target) {
            (Error::LimitExceeded(_), Target::QueueRecords) => "ThrottlingException",
            (Error::Validation(_), Target::QueueRecords) => INVALID,
            (Error::Unknown(_) | Error::Internal(_), _) if self.name.contains("Queue") => {
                "InternalFailureException"
            }
            _ => exception.name,
        };
        exception
    }
}

/// The code and the message of a failed record in a response of PutRecords, where AWS has only two
/// codes.
pub(super) fn entry(error: &Error) -> (&'static str, String) {
    let internal = Exception::internal().name;
    match error {
        Error::Throttled { .. } => (THROTTLED, error.to_string()),
        // These carry a reason that helps the caller.
        Error::Unavailable(why) | Error::Unknown(why) | Error::KeyRefused(why) => {
            (internal, format!("Internal service failure. {why}"))
        }
        _ => (internal, "Internal service failure.".to_owned()),
    }
}

/// The name of an exception among those that the model has for an event stream, if it is one of
/// them.
pub(super) fn name_in_stream(exception: &Exception) -> Option<&'static str> {
    match exception.name {
        "ResourceNotFoundException" | "ResourceInUseException" => Some(exception.name),
        name if OF_KMS.contains(&name) => Some(name),
        _ => exception.status.is_server_error().then_some("InternalFailureException"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{Retry, ShardId};

    #[test]
    fn the_sdks_retry_exactly_what_may_be_retried() {
        let throttled = Error::Throttled {
            shard: ShardId::from(1),
            stream: crate::services::kinesis::Name::at_home("s").unwrap(),
            account: "000000000000".to_owned(),
        };
        for error in [
            throttled,
            Error::Unavailable("x".into()),
            Error::Unknown("x".into()),
            Error::Internal("x".into()),
            Error::InvalidIterator,
            Error::DryRun,
            Error::NotYet("CreateQueue"),
            Error::Validation("x".into()),
            Error::StreamNotFound { stream: "s".into(), account: "1".into() },
        ] {
            let exception = Exception::from(&error);
            let retried = exception.status.is_server_error() || exception.name == THROTTLED;
            assert_eq!(retried, error.retry() != Retry::Never, "{error:?}");
        }
    }

    #[test]
    fn an_internal_failure_tells_nothing_of_the_inside() {
        let exception = Exception::from(&Error::Internal("the log broke".into()));
        assert_eq!((exception.name, &exception.message), ("InternalFailure", &None));
        let entry = entry(&Error::Internal("the log broke".into()));
        let texts = format!("{entry:?}");
        assert!(!texts.contains("the log"), "{texts}");
    }

    #[test]
    fn serialization_errors_alone_write_message_with_a_capital() {
        let name = |error: Error| Exception::from(&error).message.map(|(name, _)| name);
        assert_eq!(name(Error::Serialization("x".into())), Some("Message"));
        assert_eq!(name(Error::Validation("x".into())), Some("message"));
    }
}
