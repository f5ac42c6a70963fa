//! `Gap`: tells a reader that records expired before it had read them.

use std::fmt;

use tristream_proto::domain::{SequenceNumber, ShardId};

/// Records of a shard expired before they were read. The reader continues with the oldest record
/// that remains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The shard.
    pub shard: ShardId,
    /// The last expired record. It is unknown if the whole shard expired before a
    /// [`Consumer`](crate::Consumer) had read it to its end.
    pub last: Option<SequenceNumber>,
}

impl Gap {
    /// Parses a node's report of a gap. `last` is the sequence number of the last expired record,
    /// or empty if there is no gap.
    pub(crate) fn reported(last: &str) -> Option<Gap> {
        let last: SequenceNumber = Some(last).filter(|it| !it.is_empty())?.parse().ok()?;
        Some(Gap { shard: last.shard, last: Some(last) })
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            Some(last) => write!(f, "records of {} expired unread, up to {last}", self.shard),
            None => write!(f, "{} expired before it was read to its end", self.shard),
        }
    }
}
