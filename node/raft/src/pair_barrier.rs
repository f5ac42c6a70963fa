//! A read barrier in one round trip: of three voters, the leader and one follower are a quorum.
//!
//! Invariant: both replicas are sampled inside openraft's task after the read began, and their
//! whole votes match. No lease and no clock takes part
//! (docs/internals/decisions/017-two-replicas-confirm-a-read.md). Must not know what is read.

use std::sync::atomic::Ordering;

use openraft::{RaftState, ServerState};
use tokio::time::timeout;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::group::Inner;
use super::types::Types;
use super::{Groups, convert};

/// The state of one replica at one moment.
#[derive(Debug)]
pub(super) struct Sample {
    vote: Option<wire::RaftVote>,
    /// See [`read_index`].
    read_index: Option<u64>,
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
    let holds = state.server_state == ServerState::Leader
        && vote.is_committed()
        && committed.committed_leader_id() == vote.leader_id()
        && memberships.committed().log_id() == memberships.effective().log_id()
        && 2 * voters.iter().filter(|it| pair.contains(&NodeId(**it))).count() > voters.len();
    holds.then(|| committed.index())
}

impl Inner {
    /// `None` if this replica has stopped, is retired, or gives up its leadership.
    pub(super) async fn sample(&self, partner: NodeId) -> Option<Sample> {
        let pair = [self.me, partner];
        let term = self.leadership.borrow().term;
        if self.is_retired()
            || (self.is_stepping_down(term) && !planted!(BarrierIgnoresVote))
            || self.has_ended.load(Ordering::Relaxed)
        {
            return None;
        }
        let sample = self.raft.with_raft_state(move |state| Sample {
            vote: Some(convert::to_wire_vote(state.vote_ref())),
            read_index: read_index(state, pair),
        });
        sample.await.ok()
    }
}

impl Groups {
    /// Like [`Group::read_barrier`](super::Group::read_barrier), at any voter among `replicas`, by
    /// one message to one other. `None` if that does not promptly settle it, and the leader must
    /// then ask a quorum.
    #[doc(hidden)]
    #[boxed]
    pub async fn pair_barrier(&self, id: GroupId, replicas: &[NodeId]) -> Option<u64> {
        let group = self.peer(id)?;
        let leader = group.leadership().borrow().leader?;
        let partners = if leader == self.me() { replicas } else { std::slice::from_ref(&leader) };
        let patience = |&node| Some((self.neighbours().get(node)?.patience_for_sample()?, node));
        let (patience, partner) = partners.iter().filter_map(patience).min()?;
        let confirm = async {
            let own = group.sample(partner).await?;
            let other = self.transport().sample(partner, id).await?;
            let agree = own.vote == other.vote || planted!(BarrierIgnoresVote);
            own.read_index.or(other.read_index).filter(|_| agree)
        };
        timeout(patience, confirm).await.ok()?
    }
}
