//! The errors of the client. Each tells whether a retry makes sense, and whether the request took
//! effect.

use std::error::Error as _;
use std::time::Duration;

use tonic::{ConnectError, Status};
use tristream_proto::domain::{Effect, MapVersion, NodeId, Retry};
use tristream_proto::wire::{self, refusal::Kind};

/// The prefixes of a node's message if a signature's timestamp is too far from the node's clock.
/// AWS prescribes them.
const UNTIMELY: [&str; 2] = ["Signature expired", "Signature not yet current"];

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no such stream.
    #[error("stream not found: {0}")]
    StreamNotFound(String),
    /// A stream of this name exists.
    #[error("already exists: {0}")]
    AlreadyExists(String),
    /// The stream is being created, changed or deleted.
    #[error("not active: {0}")]
    NotActive(String),
    /// A quota would be exceeded.
    #[error("limit exceeded: {0}")]
    LimitExceeded(String),
    /// The request breaks a rule, so a repetition fails as well.
    #[error("invalid: {0}")]
    Invalid(String),
    /// A secured cluster refuses the caller's key, or its policies do not allow the call.
    #[error("access denied: {0}")]
    Denied(String),
    /// A secured cluster refuses the call, because the clocks of the client and the node differ.
    #[error("access denied: {0}; correct the clock that is wrong (check NTP), and try again")]
    Untimely(String),
    /// The shard's queue is full.
    #[error("throttled: {0}")]
    Throttled(String),
    /// The disk of a replica is nearly full. The request had no effect.
    #[error("storage full: {0}")]
    StorageFull(String),
    /// The node asked does not lead the shard.
    #[error("the node does not lead the shard: {message}")]
    NotLeader {
        /// The leader, as far as that node knows.
        leader: Option<NodeId>,
        /// The message of the node.
        message: String,
    },
    /// The shard map by which the request was routed is out of date.
    #[error("the shard map is out of date (the node has version {0})")]
    StaleMap(MapVersion),
    /// No leader with a quorum could be reached. The request had no effect.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// No connection could be opened, so perhaps no cluster runs there. The request had no effect.
    #[error("unavailable: no node answers: {why}")]
    Unreachable {
        /// What happened at each address.
        why: String,
        /// Whether a node presented a certificate that this client does not trust.
        is_untrusted: bool,
    },
    /// The request may have taken effect, or may still do so.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The response is not understood; the node may have another version. The request may have
    /// taken effect.
    #[error("invalid response: {0}")]
    Protocol(String),
}

impl Error {
    /// Whether the caller may send the same request again.
    pub fn retry(&self) -> Retry {
        match self {
            Error::Throttled(_)
            | Error::StorageFull(_)
            | Error::Unavailable(_)
            | Error::Unreachable { .. }
            | Error::Unknown(_) => Retry::Later,
            Error::NotLeader { .. } | Error::StaleMap(_) => Retry::Elsewhere,
            Error::StreamNotFound(_)
            | Error::AlreadyExists(_)
            | Error::NotActive(_)
            | Error::LimitExceeded(_)
            | Error::Invalid(_)
            | Error::Denied(_)
            | Error::Untimely(_)
            | Error::Protocol(_) => Retry::Never,
        }
    }

    /// Whether the request took effect.
    pub fn effect(&self) -> Effect {
        match self {
            Error::Unknown(_) | Error::Protocol(_) => Effect::Unknown,
            _ => Effect::None,
        }
    }

    /// The error for a failed gRPC call. Only a denial or a connection that never opened proves
    /// that the request had no effect.
    pub(crate) fn from_status(status: &Status) -> Error {
        let mut cause = status.source();
        while let Some(error) = cause {
            if error.is::<ConnectError>() {
                let is_untrusted = error.source().is_some_and(|cause| cause.is::<Untrusted>());
                return Error::Unreachable {
                    why: format!("no connection ({error})"),
                    is_untrusted,
                };
            }
            if let Some(crate::signer::NoKey { message, is_passing }) = error.downcast_ref() {
                return if *is_passing {
                    Error::Unavailable(message.clone())
                } else {
                    Error::denied(message, "check the profile")
                };
            }
            cause = error.source();
        }

        match status.code() {
            tonic::Code::Unimplemented => {
                Error::Protocol(format!("the node does not support the call: {}", status.message()))
            }
            tonic::Code::Unauthenticated
                if UNTIMELY.iter().any(|it| status.message().starts_with(it)) =>
            {
                Error::Untimely(status.message().trim_end_matches('.').to_owned())
            }
            tonic::Code::Unauthenticated => Error::denied(
                status.message(),
                "connect with the cluster's certificate authority and a valid access key",
            ),
            tonic::Code::PermissionDenied => Error::forbidden(status.message()),
            code => {
                Error::Unknown(format!("the call was interrupted ({code:?}): {}", status.message()))
            }
        }
    }

    /// The error for an attempt without a response in time.
    pub(crate) fn from_silence(waited: Duration) -> Error {
        Error::Unknown(format!("no response within {} ms", waited.as_millis()))
    }

    /// Converts a retryable error into the one that the caller gets at the deadline.
    pub(crate) fn at_deadline(self, deadline: Duration) -> Error {
        match self {
            Error::NotLeader { .. } | Error::StaleMap(_) | Error::Unavailable(_) => {
                Error::Unavailable(format!("{} (deadline: {deadline:?})", self.what()))
            }
            other => other,
        }
    }

    /// No connection could be opened. The request had no effect.
    pub(crate) fn unreachable(why: &str) -> Error {
        Error::Unreachable { why: why.to_owned(), is_untrusted: false }
    }

    /// Whether no node could be reached at all: the request had no effect, and perhaps no cluster
    /// runs there.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Error::Unreachable { .. })
    }

    /// Whether a secured cluster refused the caller's key, or its policies do not allow the call.
    /// The request had no effect, and is not retried.
    pub fn is_denied(&self) -> bool {
        matches!(self, Error::Denied(_) | Error::Untimely(_))
    }

    fn denied(why: &str, advice: &str) -> Error {
        Error::Denied(format!("{}; {advice}", why.trim_end_matches('.')))
    }

    fn forbidden(why: &str) -> Error {
        Error::denied(why, "use a key whose policies allow the call")
    }

    /// The error's text without a prefix that names its kind, such as `unavailable: `. A node may
    /// have put that prefix into its own message, so it is stripped there too.
    pub(crate) fn what(&self) -> String {
        match self {
            Error::NotLeader { message, .. } | Error::Unreachable { why: message, .. } => {
                message.clone()
            }
            Error::Unavailable(what) | Error::Unknown(what) => {
                let what = what.strip_prefix("unavailable: ").unwrap_or(what);
                what.strip_prefix("outcome unknown: ").unwrap_or(what).to_owned()
            }
            other => other.to_string(),
        }
    }
}

/// Why a connection failed because of the node's certificate.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Untrusted(pub(crate) String);

/// The innermost cause of an error, as a phrase.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(cause) = deepest.source() {
        deepest = cause;
    }
    let text = deepest.to_string().to_lowercase();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

impl From<wire::Refusal> for Error {
    fn from(refusal: wire::Refusal) -> Self {
        let kind = refusal.kind();
        let message = refusal.message;
        match kind {
            Kind::NotLeader => Error::NotLeader {
                leader: (refusal.leader != 0).then_some(NodeId(refusal.leader)),
                message,
            },
            Kind::StreamNotFound => Error::StreamNotFound(message),
            Kind::StaleMap => Error::StaleMap(MapVersion(refusal.map_version)),
            Kind::Throttled => Error::Throttled(message),
            Kind::StorageFull => Error::StorageFull(message),
            Kind::Unavailable => Error::Unavailable(message),
            Kind::Unknown => Error::Unknown(message),
            Kind::Invalid | Kind::KeyRefused => Error::Invalid(message),
            Kind::Denied => Error::forbidden(&message),
            Kind::AlreadyExists => Error::AlreadyExists(message),
            Kind::NotActive => Error::NotActive(message),
            Kind::LimitExceeded => Error::LimitExceeded(message),
            Kind::Unspecified => Error::Protocol(format!("a refusal without a kind: {message}")),
        }
    }
}

/// The refusal of a response as an error.
pub(crate) fn accepted(refusal: Option<wire::Refusal>) -> Result<(), Error> {
    refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
}
