//! Discards a replica that has moved to another node, so that it can return later under the same
//! node id.
//!
//! A voter that has forgotten entries could elect a peer that lacks them. The replica therefore
//! keeps its vote, and with it the *floor*: the id of the last entry that it had. Invariant: a
//! replica grants no vote to a candidate whose log ends before its floor, and starts no election
//! while its own log does. Must not know whether the group's membership still names this node.

use std::io;

use tristream_boxed::boxed;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::GroupId;

use super::{Groups, convert};

/// The floor of a replica, if it was ever discarded.
pub(super) fn floor(log: &GroupLog) -> io::Result<Option<EntryId>> {
    log.state().vote.map_or(Ok(None), |vote| convert::decode_floor(&vote))
}

/// Whether the log holds less than the replica had before.
pub(super) fn is_below(log: &GroupLog, floor: Option<EntryId>) -> bool {
    floor.is_some() && log.state().last < floor
}

impl Groups {
    /// Drops the entries of a group that is closed here. The caller has learned, after the group
    /// was closed, that its membership does not name this node.
    ///
    /// # Errors
    /// Those of the log. Trying again is safe.
    #[boxed]
    pub async fn discard(&self, id: GroupId) -> io::Result<()> {
        let log = self.log(id);
        let state = log.state();
        if state.last == state.purged {
            return Ok(());
        }
        if self.transport().diverged.contains(id) {
            return Err(io::Error::other(super::divergence::REFUSAL));
        }
        // A replica without a vote has acknowledged nothing.
        if let Some(vote) = &state.vote {
            let floor = state.last.max(convert::decode_floor(vote)?);
            log.save_vote(convert::encode_vote_above(&convert::decode_vote(vote)?, floor)).await?;
        }
        self.forget_metrics(id);
        log.clear().await
    }
}
