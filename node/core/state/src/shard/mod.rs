//! Shards: each is a Raft group whose log holds the shard's record batches.
//!
//! Owns sequence numbers, arrival timestamps, batching, deduplication, and what a reader may see.
//! Invariant: within a shard, sequence numbers strictly rise and arrival times never fall; a read
//! shows only committed records; a shard accepts records from its opening to its seal, and stores
//! none twice while it remembers the call (docs/guides/deduplication.md). Must not know the names
//! of streams, other shards (except for what its parent shards hand over in a split or merge), or
//! how a request came in.
//!
//! | topic | file |
//! |---|---|
//! | batching of puts into entries | `appender/task`, `queue` |
//! | deduplication of puts that are sent again | `dedupe_window`, `dedupe_budget`, `appender/in_flight` |
//! | reads, read barrier | `reader`, `handle`, `coalesce` |
//! | the replicated state, checkpoints | `machine` |
//! | splits and merges: seal and handover | `handover`, `appender/control` |
//! | backup, restore | `handle/export`, `rebuild` |
//! | retention: trims | `handle/trimming` |
//! | the archive: uploads, reads | `handle/archiving`, `handle/tiers` |
//! | encryption at rest | `keys`, `handle/encryption` |
//! | load, by which on-demand streams scale | `load` |
//! | write and read quotas, traffic counters | `appender/quota`, `tally` |

mod appender;
pub mod checked;
mod coalesce;
mod command;
mod dedupe_budget;
mod dedupe_window;
mod handle;
mod handover;
mod keys;
mod load;
mod machine;
mod messages;
mod queue;
mod reader;
pub mod rebuild;
mod registry;
pub mod salvage;
mod tally;
#[cfg(test)]
mod testing;

use tristream_proto::domain::{NodeId, RecordPosition, StoredRecord, Timestamp};
use tristream_raft::ProposeError;

pub use coalesce::Coalesce;
pub use handle::pages::Size as PageSize;
pub use handle::{Handle, Retained, Summary};
pub use handover::{Inheritance, Inherited, Opening, Sealed, WindowPart};
pub use keys::FakeKeys;
pub use keys::Keys;
pub use load::{Load, Observed};
pub use messages::inherit_request;
pub use registry::Shards;
pub use tally::Told;

/// Why an append failed. The records were not stored, except that after `Unknown` they may be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// Another node leads the shard, or none.
    #[error("this node does not lead the shard")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Too many bytes of puts are already queued, either at this shard or at all shards of the node
    /// together.
    #[error("{waiting_bytes} bytes of puts are already waiting")]
    Throttled {
        /// The number of bytes that wait.
        waiting_bytes: usize,
    },
    /// The shard's write quota for this second is used up.
    #[error("the shard's write quota for this second is used up")]
    OverQuota,
    /// The disk of a replica is nearly full. The records were not stored; a later attempt may
    /// succeed.
    #[error("storage full: {0}")]
    StorageFull(String),
    /// No quorum, or the shard is closing.
    #[error("the shard is not available: {0}")]
    Unavailable(String),
    /// KMS refuses the stream's key: see [`tristream_base::kms::KeyError::Refused`].
    #[error("{0}")]
    KeyRefused(String),
    /// The shard is sealed and did not store the records. They must be sent to its child shards.
    #[error("the shard is sealed")]
    Sealed,
    /// No entry can hold this put, so it always fails.
    #[error("invalid: {0}")]
    Invalid(String),
    /// The records may be stored, now or later.
    #[error("the outcome is not known: {0}")]
    Unknown(String),
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Not the leader: only the leader can confirm the tip.
    #[error("this node does not lead the shard")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// No quorum, or the shard is closing.
    #[error("the shard is not available: {0}")]
    Unavailable(String),
    /// KMS refuses the key of the next record: see [`tristream_base::kms::KeyError::Refused`].
    #[error("{0}")]
    KeyRefused(String),
    /// The read timed out waiting for its turn, or for room in the node's memory budget for
    /// responses.
    #[error("the node has no memory for more responses until other readers have received theirs")]
    Busy,
    /// The log cannot be read, or contains an invalid batch.
    #[error("the shard's log cannot be read: {0}")]
    Damaged(String),
}

/// Committed records of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The records, in order. There may be none even before the tip, because some entries have no
    /// records.
    pub records: Vec<StoredRecord>,
    /// For each record, whether it is stored encrypted. Trailing `false` values are omitted.
    pub encrypted: Vec<bool>,
    /// Where the next read continues.
    pub next: RecordPosition,
    /// This replica knows of no later committed record.
    pub at_tip: bool,
    /// The shard is sealed and `next` is its end: no record will follow.
    pub at_end: bool,
    /// The arrival time of the newest record that this replica knows to be committed.
    pub newest_arrival: Option<Timestamp>,
}

impl From<ProposeError> for ReadError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => ReadError::NotLeader { leader },
            // A read barrier changes no state, so an unknown outcome is just a failure.
            ProposeError::Unavailable(why) | ProposeError::Unknown(why) => {
                ReadError::Unavailable(why)
            }
        }
    }
}
