//! A replica's part in a read barrier of two replicas (`groups/pair_barrier`).
//!
//! Invariant: a sample is taken inside openraft's task, so its parts belong to one moment.

use std::sync::atomic::Ordering;

use openraft::{RaftState, ServerState};
use tristream_base::planted;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use super::Inner;
use crate::convert;
use crate::types::Types;

/// The state of one replica at one moment.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) vote: Option<wire::RaftVote>,
    /// See [`read_index`].
    pub(crate) read_index: Option<u64>,
}

impl From<Sample> for wire::AppendAnswer {
    fn from(Sample { vote, read_index }: Sample) -> Self {
        wire::AppendAnswer { vote, read_index, ..Default::default() }
    }
}

/// The commit index, if the replica leads, has committed an entry of its own, and `pair` is a
/// quorum of its only membership.
fn read_index(state: &RaftState<Types>, pair: [NodeId; 2]) -> Option<u64> {
    let committed = state.local_committed().max(state.cluster_committed())?;
    let vote = state.vote_ref();
    let memberships = &state.membership_state;
    let [voters] = &memberships.effective().membership().get_joint_config()[..] else {
        return None;
    };

    let leads = state.server_state == ServerState::Leader && vote.is_committed();
    let has_committed_own_entry = committed.committed_leader_id() == vote.leader_id();
    let is_membership_committed =
        memberships.committed().log_id() == memberships.effective().log_id();
    let voters_in_pair = voters.iter().filter(|voter| pair.contains(&NodeId(**voter))).count();
    let is_pair_a_quorum = 2 * voters_in_pair > voters.len();

    let is_valid = leads && has_committed_own_entry && is_membership_committed && is_pair_a_quorum;
    is_valid.then(|| committed.index())
}

impl Inner {
    /// `None` if this replica has stopped, is retired, or gives up its leadership.
    pub(crate) async fn sample(&self, partner: NodeId) -> Option<Sample> {
        let pair = [self.me, partner];
        let term = self.leadership.borrow().term;
        let is_stepping_down = self.is_stepping_down(term) && !planted!(BarrierIgnoresVote);
        if self.is_retired() || is_stepping_down || self.has_ended.load(Ordering::Relaxed) {
            return None;
        }

        // The closure runs in openraft's task.
        let sample = self.raft.with_raft_state(move |state| Sample {
            vote: Some(convert::to_wire_vote(state.vote_ref())),
            read_index: read_index(state, pair),
        });
        sample.await.ok()
    }
}
