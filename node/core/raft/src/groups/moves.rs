//! Moves replicas between the nodes of a zone, and discards those that have moved away.
//!
//! `group/membership` has the steps of a move, and `vote_floor` explains what a discarded replica
//! keeps.
//! Must not know who decides on a move.

use std::io;

use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};

use super::Groups;
use crate::group::membership::{MoveStep, unavailable};
use crate::{ProposeError, convert};

impl Groups {
    /// Takes the next step in making `to` the group's only voter of its zone. Wakes a dormant
    /// group. `is_due` is awaited while this node leads and takes no other step, and must confirm
    /// that the move is still wanted.
    ///
    /// # Errors
    /// This node does not lead, or the step did not finish. Trying again is safe, at any node.
    pub async fn step_move(
        &self,
        id: GroupId,
        to: NodeId,
        is_due: impl Future<Output = Result<(), ProposeError>> + Send,
    ) -> Result<MoveStep, ProposeError> {
        let elsewhere = || ProposeError::NotLeader { leader: self.liveness().claimed_leader(id) };
        let group = self.replica(id).ok_or_else(elsewhere)?;
        if let Some(step) = group.step_move(to, Box::pin(is_due)).await? {
            return Ok(step);
        }
        self.transfer_to_best_peer(id, self.log(id).state().committed).await;
        Err(ProposeError::NotLeader { leader: None })
    }

    /// Makes the group's learners exactly the current nodes that do not vote in it. Leader only.
    #[boxed]
    pub async fn teach_all(&self, id: GroupId) -> Result<(), ProposeError> {
        self.replica(id).ok_or_else(|| unavailable("the group is closed"))?.sync_learners().await
    }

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
            return Err(io::Error::other(crate::replication::divergence::REFUSAL));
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
