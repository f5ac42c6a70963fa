//! Why an operation was refused. The text of each error (`Display`) goes out as it is, and is AWS's
//! where that is known.
//!
//! Must not know exception names or HTTP codes: `exception.rs` has the one table of those.

use std::time::Duration;

use tristream_aws::ConversionError;
use tristream_aws::validate::ValidationError;
use tristream_proto::domain::{Effect, Retry, ShardId, Timestamp};
use tristream_router as router;

use super::java_date::java_date;
use super::named::{Name, without_scopes};

/// Why an operation was refused.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A member cannot be converted to its type.
    #[error("{0}")]
    Serialization(String),
    /// Members break constraints of the model.
    #[error("{0}")]
    Validation(String),
    /// Arguments break a rule of the operation.
    #[error("{0}")]
    InvalidArgument(String),
    /// The model has the operation, and this version does not.
    #[error("Tristream does not support the operation {0} yet.")]
    NotYet(&'static str),
    /// All checks passed, and the request said `DryRun`.
    #[error("Request would have succeeded, but DryRun flag is set.")]
    DryRun,
    /// No such stream.
    #[error("Stream {stream} under account {account} not found.")]
    StreamNotFound {
        /// Its name, as it was sent.
        stream: String,
        /// The account it was looked for in.
        account: String,
    },
    /// No such stream, or it has no such shard.
    #[error("Shard {shard} in stream {stream} under account {account} does not exist")]
    ShardNotFound {
        /// The shard.
        shard: ShardId,
        /// The stream.
        stream: Name,
        /// The account.
        account: String,
    },
    /// The request names no shard that the stream has, or its text is no shard id.
    #[error("Could not find shard {shard} in stream {stream} under account {account}.")]
    NoShardId {
        /// As it was sent.
        shard: String,
        /// The stream.
        stream: Name,
        /// The account.
        account: String,
    },
    /// No such consumer or policy.
    #[error("{0}")]
    NotFound(String),
    /// Something else uses the resource, or its name.
    #[error("{0}")]
    InUse(String),
    /// The name is taken.
    #[error("Stream {stream} under account {account} already exists.")]
    StreamExists {
        /// The name.
        stream: Name,
        /// The account.
        account: String,
    },
    /// The operation needs an ACTIVE stream.
    #[error("Stream {stream} under account {account} not ACTIVE, instead in state {state}")]
    StreamNotActive {
        /// The stream.
        stream: Name,
        /// The account.
        account: String,
        /// Its state.
        state: &'static str,
    },
    /// Too many shards.
    #[error(
        "This request would exceed the shard limit for the account {account} in {region}. Current \
         shard count for the account: {open}. Limit: {limit}. Number of additional shards that \
         would have resulted from this request: {more}. Refer to the AWS Service Limits page \
         (http://docs.aws.amazon.com/general/latest/gr/aws_service_limits.html) for current limits \
         and how to request higher limits."
    )]
    ShardLimit {
        /// The account.
        account: String,
        /// The region.
        region: String,
        /// Open shards now.
        open: usize,
        /// The limit.
        limit: usize,
        /// Shards asked for.
        more: u32,
    },
    /// A limit on changes.
    #[error("{0}")]
    LimitExceeded(String),
    /// The text is no shard iterator of this cluster.
    #[error("Invalid ShardIterator.")]
    InvalidIterator,
    /// The shard iterator is too old.
    #[error(
        "Iterator expired. The iterator was created at time {} while right now it is {} which is \
         further in the future than the tolerated delay of {} milliseconds.",
        java_date(*.issued), java_date(*.now), .life.as_millis()
    )]
    IteratorExpired {
        /// When it was made.
        issued: Timestamp,
        /// When it was used.
        now: Timestamp,
        /// How long it was good for.
        life: Duration,
    },
    /// The text is no pagination token of this cluster and operation.
    #[error("Invalid NextToken.")]
    InvalidPageToken,
    /// The pagination token is too old.
    #[error(
        "NextToken expired. It was created at time {} and is valid for 300 seconds.",
        java_date(*.issued)
    )]
    PageTokenExpired {
        /// When it was made.
        issued: Timestamp,
    },
    /// Too many puts wait at the shard's leader. Did not happen.
    #[error("Rate exceeded for shard {shard} in stream {stream} under account {account}.")]
    Throttled {
        /// The shard.
        shard: ShardId,
        /// The stream.
        stream: Name,
        /// The account.
        account: String,
    },
    /// The shard refuses reads for a moment.
    #[error("Rate exceeded for Shard - {account}/{stream}/{shard}")]
    ReadThrottled {
        /// The shard.
        shard: ShardId,
        /// The stream.
        stream: Name,
        /// The account.
        account: String,
    },
    /// KMS refuses the stream's key: see [`tristream_base::kms::KeyError::Refused`]. Did not
    /// happen.
    #[error("{0}")]
    KeyRefused(String),
    /// No leader or no quorum within the deadline, or a disk is nearly full. Did not happen.
    #[error("{0}")]
    Unavailable(String),
    /// It may have happened, or may yet.
    #[error("{0}")]
    Unknown(String),
    /// Our own failure; the text is for the log.
    #[error("{0}")]
    Internal(String),
}

impl Error {
    /// May the caller send it again?
    pub fn retry(&self) -> Retry {
        match self {
            Error::Throttled { .. }
            | Error::ReadThrottled { .. }
            | Error::Unavailable(_)
            | Error::Unknown(_)
            | Error::Internal(_) => Retry::Later,
            _ => Retry::Never,
        }
    }

    /// Did it happen?
    pub fn effect(&self) -> Effect {
        match self {
            Error::Unknown(_) | Error::Internal(_) => Effect::Unknown,
            _ => Effect::None,
        }
    }
}

impl From<ConversionError> for Error {
    fn from(error: ConversionError) -> Error {
        Error::Serialization(error.into_message())
    }
}

impl From<ValidationError> for Error {
    fn from(error: ValidationError) -> Error {
        Error::Validation(error.into_message())
    }
}

/// The message for records that no replica has supplied. Their cause names files, and is logged.
pub(super) const UNREADABLE: &str = "The records cannot be read, because a disk fails or is damaged, \
    and no other replica has supplied them. Nothing was changed. Try again, and see `tristream status`.";

/// The router's errors that no operation translates itself. This is the only way from their
/// messages into a response.
impl From<router::Error> for Error {
    fn from(error: router::Error) -> Error {
        match error {
            router::Error::Unavailable(why)
            | router::Error::Throttled(why)
            | router::Error::StorageFull(why) => Error::Unavailable(without_scopes(&why)),
            router::Error::Unknown(why) => Error::Unknown(without_scopes(&why)),
            router::Error::Invalid(why) | router::Error::BadRange(why) => {
                Error::InvalidArgument(without_scopes(&why))
            }
            router::Error::ChangeLimit(why) => Error::LimitExceeded(without_scopes(&why)),
            router::Error::KeyRefused(why) => Error::KeyRefused(why),
            router::Error::Damaged(why) => {
                tracing::info!(why, "cannot read records");
                Error::Unknown(UNREADABLE.to_owned())
            }
            other => Error::Internal(without_scopes(&other.to_string())),
        }
    }
}
