//! Calls by which an operator maintains the cluster: drains, removals, recoveries, and the rate at
//! which replicas are moved.
//!
//! Each may be repeated.

use std::error::Error as _;
use std::num::NonZeroU64;
use std::time::Duration;

use tonic::Code;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::operator_client::OperatorClient;
use tristream_proto::wire::recovery_client::RecoveryClient;

use super::{Client, answer};
use crate::error::{Error, accepted};
use crate::retry::Policy;

#[doc(hidden)]
impl Client {
    /// Makes a node transfer its leaderships and accept none for `time`, at most 24 hours, or until
    /// it restarts. Zero ends a drain. It returns when the transfers have begun, and does not check
    /// whether the other nodes can take over; see [`status::shortfall`](crate::status::shortfall).
    pub async fn drain(&self, node: NodeId, time: Duration) -> Result<(), Error> {
        let seconds = time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0));
        let request = wire::DrainRequest { node: node.0, seconds, is_forwarded: false };
        // Ask the drained node first, because during an upgrade the other nodes may be unable to
        // forward the call.
        if let Some(address) = self.connections().address_of(node) {
            self.connections().prefer(&address);
        }
        self.ask_over(Policy::Always, |route| async move {
            accepted(answer(OperatorClient::new(route).drain(request).await)?.refusal)
        })
        .await
    }

    /// Begins to move the replicas of the node with this name to the other nodes of its zone. Once
    /// the node is empty, it leaves the cluster, and [`cluster_status`](Self::cluster_status) no
    /// longer lists it. With `cancel`, a removal that has not finished is cancelled. It needs
    /// cluster version 7.
    pub async fn remove_node(&self, name: &str, cancel: bool) -> Result<(), Error> {
        let nodes = self.cluster_status().await?.nodes;
        let Some(node) = nodes.iter().find(|node| node.name() == name) else {
            let known = Vec::from_iter(nodes.iter().map(wire::NodeStatus::name)).join(", ");
            return Err(Error::Invalid(format!("there is no node {name:?}: name one of {known}")));
        };
        // Ask another node first, because the removed node may never learn that its removal has
        // finished.
        if let Some(other) = nodes.iter().find(|it| it.alive && !it.is_leaving && it.id != node.id)
        {
            self.connections().prefer(&other.peer);
        }
        let request = wire::RemoveNodeRequest { node: node.id, cancel };
        self.ask_over(Policy::Always, |route| async move {
            accepted(answer(OperatorClient::new(route).remove_node(request).await)?.refusal)
        })
        .await
    }

    /// Shows what a recovery from the loss of the named nodes would do, and begins it if
    /// `is_confirmed`. If `lost` is empty, the response says what the node's recovery is waiting
    /// for. The call makes one attempt, at the first known node, and can take as long as a node
    /// takes to start.
    pub async fn recover(
        &self,
        lost: &[String],
        is_confirmed: bool,
    ) -> Result<wire::RecoverResponse, Error> {
        let request = wire::RecoverRequest { lost: lost.to_vec(), is_confirmed };
        let address = self.connections().addresses().into_iter().next().unwrap_or_default();
        let route = self.connections().route(&address)?;
        let time = self.options().deadline;
        let mut client = RecoveryClient::new(route).max_decoding_message_size(usize::MAX);
        let response = tokio::time::timeout(time, client.recover(request)).await;
        match response.map_err(|_| Error::from_silence(time))? {
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(Error::Invalid(status.message().to_owned()))
            }
            // A status without a source error came from the node itself, not from the transport.
            Err(status) if status.code() == Code::Unavailable && status.source().is_none() => {
                Err(Error::Unavailable(status.message().to_owned()))
            }
            response => answer(response),
        }
    }

    /// Lets workers run the deliveries, channels and mappings that a restore has paused.
    pub async fn resume_jobs(&self) -> Result<(), Error> {
        self.ask_over(Policy::Always, |route| async move {
            let response = OperatorClient::new(route).resume_jobs(wire::ResumeJobsRequest {}).await;
            accepted(answer(response)?.refusal)
        })
        .await
    }

    /// Limits the rate at which a node receives the replicas that are moved to it. The limit is at
    /// least 1 MiB per second, and also applies to later moves. `None` removes it.
    pub async fn set_move_rate(&self, bytes_per_second: Option<NonZeroU64>) -> Result<(), Error> {
        let bytes_per_second = bytes_per_second.map_or(0, NonZeroU64::get);
        let request = wire::SetMoveRateRequest { bytes_per_second };
        self.ask_over(Policy::Always, |route| async move {
            accepted(answer(OperatorClient::new(route).set_move_rate(request).await)?.refusal)
        })
        .await
    }
}
