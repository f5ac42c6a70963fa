//! The calls that ask for the status of the cluster.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tristream_proto::domain::NodeId;
use tristream_proto::wire::{ClusterStatusRequest, ClusterStatusResponse};

use super::confirmed::Description;
use super::{Client, answer};
use crate::connections::Stub;
use crate::error::Error;
use crate::retry::Policy;

/// A node that is cut off waits half a second for a quorum, and a second for the other nodes.
const STALE_STATUS_TIME: Duration = Duration::from_millis(2_500);

impl Client {
    /// Returns the nodes, and the leader and lag of each Raft group, as collected by a node that
    /// has a quorum. If no reachable node has one, the status is marked as `stale`.
    pub async fn cluster_status(&self) -> Result<ClusterStatusResponse, Error> {
        let status = self.ask_confirmed(|node| status_at(node, true)).await?;
        self.connections().learn(&status.addresses());
        Ok(status)
    }

    /// The status as the first node that responds has it, with or without a quorum.
    #[doc(hidden)]
    pub async fn unconfirmed_status(&self) -> Result<ClusterStatusResponse, Error> {
        let status = self.ask(Policy::Always, |node| status_at(node, false)).await?;
        self.connections().learn(&status.addresses());
        Ok(status)
    }

    /// The nodes that `status` shows as down, but that respond to this client without a quorum.
    #[doc(hidden)]
    pub async fn cut_off_nodes(&self, status: &ClusterStatusResponse) -> Vec<NodeId> {
        let down = status.nodes.iter().filter(|node| !node.alive);
        let asked = down.map(|node| NodeId(node.id)).map(|id| async move {
            let own = timeout(STALE_STATUS_TIME, status_at(self.node(id)?, true)).await;
            own.ok()?.ok()?.stale.then_some(id)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

async fn status_at(mut node: Stub, asks_quorum: bool) -> Result<ClusterStatusResponse, Error> {
    answer(node.cluster_status(ClusterStatusRequest { asks_quorum }).await)
}
