//! Leadership transfer, on the side of the node that gives up its leadership.
//!
//! Invariant: a transfer begins only after its target has agreed. Must not know why leadership
//! moves.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tristream_boxed::boxed;
use tristream_log::EntryId;
use tristream_proto::domain::{GroupId, NodeId};

use super::Groups;
use crate::replication::begun_transfers::Transfer;
use crate::replication::network::Connection;

/// How long to wait for a peer to say whether it would take over leadership.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_millis(500);

impl Groups {
    /// Leadership transfer: asks `to` to take over leadership of `id`, if this node leads.
    ///
    /// First asks whether `to` would accept, because openraft takes no more proposals in this term
    /// once it has begun the transfer, even if `to` refuses.
    ///
    /// # Errors
    /// `to` does not respond, or would refuse. Nothing has changed.
    #[boxed]
    pub async fn transfer_leadership(&self, id: GroupId, to: NodeId) -> anyhow::Result<()> {
        self.transfer_leadership_if_it_has(id, to, None).await
    }

    /// The newest transfer that has begun in each group since the last call, whether this node or a
    /// peer was the leader. For one caller.
    pub fn take_transfers(&self) -> BTreeMap<GroupId, Transfer> {
        self.inner.transport.transfers.take()
    }

    async fn transfer_leadership_if_it_has(
        &self,
        id: GroupId,
        to: NodeId,
        needed: Option<EntryId>,
    ) -> anyhow::Result<()> {
        let group = self.get(id)?;
        let connection = Connection::new(self.inner.transport.clone(), id, to);
        let deadline = if self.is_slow() { self.lease() } else { TAKE_OVER_TIMEOUT };
        let would = connection.ask_take_over(needed, deadline + self.liveness().round_trip()).await;
        let refused = "it is drained, out of service or short of disk space, cannot read all of its \
                       log, or is missing a storage key or committed entries";
        anyhow::ensure!(would.map_err(anyhow::Error::msg)?, refused);
        group.transfer_leadership(to.0).await.map_err(anyhow::Error::msg)
    }

    /// If this node leads `id`, transfers leadership to the replica with the longest log that
    /// accepts it. `needed`: an entry that the new leader must have.
    pub(crate) async fn transfer_to_best_peer(&self, id: GroupId, needed: Option<EntryId>) {
        let me = self.inner.me;
        let Some(status) = self.status(id).filter(|status| status.leader == Some(me)) else {
            return;
        };
        let mut others = status.matched;
        others.retain(|(node, _)| *node != me && status.members.contains(node));
        // Replicas with the same match index take turns, so that the leaderships are spread.
        let first = id.0.checked_rem(others.len() as u64).unwrap_or(0);
        others.rotate_left(first as usize);
        others.sort_by_key(|(_, at)| Reverse(*at));
        for (to, _) in others {
            match self.transfer_leadership_if_it_has(id, to, needed).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::debug!(group = %id, %to, %error, "could not transfer leadership")
                }
            }
        }
    }
}
