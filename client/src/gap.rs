//! `Gap`: tells a reader that records expired before it had read them.

use std::fmt;

use tristream_proto::domain::{SequenceNumber, ShardId};

/// Records of a shard expired before they were read. The reader continues with the oldest record that remains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The shard.
    pub shard: ShardId,
    /// The last of these records. It is unknown if the whole shard expired under a [`Consumer`](crate::Consumer).
    pub last: Option<SequenceNumber>,
}

impl Gap {
    /// The gap that a node reports by the number of its last record, which is empty if there is none.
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
