//! A read barrier in one round trip: of three voters, the leader and one follower are a quorum.
//!
//! Invariant: both replicas are sampled inside openraft's task after the read began, and their
//! whole votes match. No lease and no clock takes part
//! (docs/internals/decisions/017-two-replicas-confirm-a-read.md). Must not know what is read.

use tokio::time::timeout;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};

use super::Groups;

impl Groups {
    /// Like [`Group::read_barrier`](crate::Group::read_barrier), at any voter among `replicas`, by
    /// one message to one other. `None` if that does not promptly settle it, and the leader must
    /// then ask a quorum.
    #[boxed]
    pub async fn pair_barrier(&self, id: GroupId, replicas: &[NodeId]) -> Option<u64> {
        let group = self.replica(id)?;
        let leader = group.leadership().borrow().leader?;
        // The pair must include the leader, which chooses the nearest follower that is in service.
        let partners = if leader == self.me() { replicas } else { std::slice::from_ref(&leader) };
        let with_patience = |&node| Some((self.liveness().get(node)?.patience_for_sample()?, node));
        let (patience, partner) = partners.iter().filter_map(with_patience).min()?;

        let confirm = async {
            let own = group.sample(partner).await?;
            let other = self.transport().sample(partner, id).await?;
            let have_same_vote = own.vote == other.vote || planted!(BarrierIgnoresVote);

            // Only the leader's sample has a read index.
            if have_same_vote { own.read_index.or(other.read_index) } else { None }
        };
        timeout(patience, confirm).await.ok()?
    }
}
