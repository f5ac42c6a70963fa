//! The one table from errors to AWS's exceptions: name, text and HTTP status (docs/reference/kinesis-api.md,
//! "Errors").
//!
//! Invariant: no other file names exceptions. Each row considers what SDKs do: they send a request
//! again after a 500, a 503 and the throttling exceptions, and after nothing else.

use http::StatusCode;

use crate::services::kinesis::{Error, Members};

/// An exception as it goes out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Exception {
    /// `__type`.
    pub(super) name: &'static str,
    /// The text, and the member that carries it: AWS writes `Message` in one case.
    pub(super) message: Option<(&'static str, String)>,
    /// The HTTP status.
    pub(super) status: StatusCode,
}

pub(super) const SERIALIZATION: &str = "SerializationException";
pub(super) const UNKNOWN_OPERATION: &str = "UnknownOperationException";
const INTERNAL_FAILURE: &str = "InternalFailure";
const UNAVAILABLE: &str = "ServiceUnavailableException";
const THROTTLED: &str = "ProvisionedThroughputExceededException";

/// The table.
fn row(error: &Error) -> (&'static str, StatusCode) {
    match error {
        Error::Serialization(_) => (SERIALIZATION, StatusCode::BAD_REQUEST),
        Error::Validation(_) => ("ValidationException", StatusCode::BAD_REQUEST),
        Error::InvalidArgument(_) | Error::InvalidIterator | Error::InvalidPageToken => {
            ("InvalidArgumentException", StatusCode::BAD_REQUEST)
        }
        Error::NotYet(_) => (UNKNOWN_OPERATION, StatusCode::BAD_REQUEST),
        Error::DryRun => ("DryRunOperationException", StatusCode::BAD_REQUEST),
        Error::StreamNotFound { .. }
        | Error::ShardNotFound { .. }
        | Error::NoShardId { .. }
        | Error::NotFound(_) => ("ResourceNotFoundException", StatusCode::BAD_REQUEST),
        Error::StreamExists { .. } | Error::StreamNotActive { .. } | Error::InUse(_) => {
            ("ResourceInUseException", StatusCode::BAD_REQUEST)
        }
        Error::ShardLimit { .. } | Error::LimitExceeded(_) => {
            ("LimitExceededException", StatusCode::BAD_REQUEST)
        }
        Error::IteratorExpired { .. } => ("ExpiredIteratorException", StatusCode::BAD_REQUEST),
        Error::PageTokenExpired { .. } => ("ExpiredNextTokenException", StatusCode::BAD_REQUEST),
        Error::Throttled { .. } | Error::ReadThrottled { .. } => {
            (THROTTLED, StatusCode::BAD_REQUEST)
        }
        Error::Unavailable(_) => (UNAVAILABLE, StatusCode::SERVICE_UNAVAILABLE),
        Error::Unknown(_) | Error::Internal(_) => {
            (INTERNAL_FAILURE, StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}

/// An operation's error as an exception.
pub(super) fn exception(error: &Error) -> Exception {
    let (name, status) = row(error);
    let message = match error {
        Error::Serialization(_) => Some(("Message", error.to_string())),
        // AWS sends no text with it. The node logs the reason.
        Error::Internal(_) => None,
        _ => Some(("message", error.to_string())),
    };
    Exception { name, message, status }
}

/// The entry of a failed record in an answer of PutRecords, where AWS has two codes only.
pub(super) fn entry(error: &Error) -> Members {
    let (code, message) = match error {
        Error::Throttled { .. } => (THROTTLED, error.to_string()),
        // These two carry a reason that helps the caller.
        Error::Unavailable(why) | Error::Unknown(why) => {
            (INTERNAL_FAILURE, format!("Internal service failure. {why}"))
        }
        _ => (INTERNAL_FAILURE, "Internal service failure.".to_owned()),
    };
    Members::new().with("ErrorCode", code).with("ErrorMessage", message)
}

impl Exception {
    /// An exception without a text, for requests that reach no operation.
    pub(super) fn bare(name: &'static str) -> Exception {
        Exception { name, message: None, status: StatusCode::BAD_REQUEST }
    }

    /// A failure of the node.
    pub(super) fn internal() -> Exception {
        exception(&Error::Internal(String::new()))
    }

    /// The node cannot answer now. The request had no effect.
    pub(super) fn unavailable(why: &str) -> Exception {
        exception(&Error::Unavailable(why.to_owned()))
    }

    /// The request comes from a web page that may not use the node.
    #[cfg(not(planted))]
    pub(super) fn access_denied(why: String) -> Exception {
        let (name, status) = ("AccessDeniedException", StatusCode::FORBIDDEN);
        Exception { name, message: Some(("message", why)), status }
    }

    /// Its name among the exceptions that the model has for an event stream, if it is one of them.
    pub(super) fn name_in_stream(&self) -> Option<&'static str> {
        match self.name {
            "ResourceNotFoundException" | "ResourceInUseException" => Some(self.name),
            _ => self.status.is_server_error().then_some("InternalFailureException"),
        }
    }

    /// The members of the body.
    pub(super) fn members(&self) -> Members {
        self.with_text(Members::new().with("__type", self.name))
    }

    /// The members of an exception within an event stream, where a header has the name.
    pub(super) fn text(&self) -> Members {
        self.with_text(Members::new())
    }

    fn with_text(&self, members: Members) -> Members {
        match &self.message {
            Some((name, text)) => members.with(name, text.as_str()),
            None => members,
        }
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
            let exception = exception(&error);
            let retried = exception.status.is_server_error() || exception.name == THROTTLED;
            assert_eq!(retried, error.retry() != Retry::Never, "{error:?}");
        }
    }

    #[test]
    fn an_internal_failure_tells_nothing_of_the_inside() {
        let exception = exception(&Error::Internal("the log broke".into()));
        assert_eq!((exception.name, &exception.message), ("InternalFailure", &None));
        let entry = entry(&Error::Internal("the log broke".into()));
        let texts = format!("{entry:?}");
        assert!(!texts.contains("the log"), "{texts}");
    }

    #[test]
    fn serialization_errors_alone_write_message_with_a_capital() {
        let name = |error: Error| exception(&error).message.map(|(name, _)| name);
        assert_eq!(name(Error::serialization("x")), Some("Message"));
        assert_eq!(name(Error::Validation("x".into())), Some("message"));
    }
}
