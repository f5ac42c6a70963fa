//! The floor of a replica that was discarded, and may return later under the same node id.
//!
//! A voter that has forgotten entries could elect a peer that lacks them. The replica therefore
//! keeps its vote, and with it the *floor*: the id of the last entry that it had. Invariant: a
//! replica grants no vote to a candidate whose log ends before its floor, and starts no election
//! while its own log does. Must not know whether the group's membership still names this node.

use std::io;

use tristream_log::{EntryId, GroupLog};

use crate::convert;

/// The floor of a replica, if it was ever discarded.
pub(crate) fn of(log: &GroupLog) -> io::Result<Option<EntryId>> {
    log.state().vote.map_or(Ok(None), |vote| convert::decode_floor(&vote))
}

/// Whether the log holds less than the replica had before.
pub(crate) fn is_below(log: &GroupLog, floor: Option<EntryId>) -> bool {
    floor.is_some() && log.state().last < floor
}
