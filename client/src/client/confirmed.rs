//! Finds a node whose description of the cluster a quorum has confirmed.
//!
//! Invariant: a stale description is returned only if no reachable node has a confirmed one. The
//! node that has one is asked first from then on. Must not know what is described.

use std::future::Future;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use tristream_proto::wire;

use super::Client;
use crate::connections::Stub;
use crate::error::Error;
use crate::retry::Policy;

/// A response that says whether a quorum has confirmed it.
pub(super) trait Description {
    fn is_stale(&self) -> bool;

    /// The nodes that it names, if any.
    fn addresses(&self) -> Vec<wire::NodeAddress>;
}

impl Description for wire::DescribeStreamResponse {
    fn is_stale(&self) -> bool {
        self.stale
    }

    fn addresses(&self) -> Vec<wire::NodeAddress> {
        self.nodes.clone()
    }
}

impl Description for wire::ListStreamsResponse {
    fn is_stale(&self) -> bool {
        self.stale
    }

    fn addresses(&self) -> Vec<wire::NodeAddress> {
        Vec::new()
    }
}

impl Description for wire::ClusterStatusResponse {
    fn is_stale(&self) -> bool {
        self.stale
    }

    fn addresses(&self) -> Vec<wire::NodeAddress> {
        let address = |node: &wire::NodeStatus| wire::NodeAddress {
            node: node.id,
            az: node.az.clone(),
            peer: node.peer.clone(),
            kinesis: node.kinesis.clone(),
        };
        self.nodes.iter().map(address).collect()
    }
}

impl Client {
    /// Asks one node, and all of them at once if its description is stale.
    pub(super) async fn ask_confirmed<T, F, Fut>(&self, question: F) -> Result<T, Error>
    where
        T: Description,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let first = self.ask(Policy::Always, &question).await?;
        if !first.is_stale() {
            return Ok(first);
        }

        // The caller may have named only the node that is cut off.
        let connections = self.connections();
        connections.learn(&first.addresses());

        // They get a whole attempt, however long the first node has waited for its quorum.
        let options = self.options();
        let until = Instant::now() + options.attempt_timeout.min(options.deadline);
        let mut attempts = FuturesUnordered::new();
        for address in connections.addresses() {
            let attempt = timeout_at(until, question(connections.stub(&address)?));
            attempts.push(async move { (address, attempt.await) });
        }

        while let Some((address, outcome)) = attempts.next().await {
            let Ok(response) = outcome else { continue };
            let is_confirmed = match &response {
                Ok(description) => !description.is_stale(),
                // A node says this only after it has asked a quorum.
                Err(Error::StreamNotFound(_)) => true,
                Err(_) => false,
            };
            if is_confirmed {
                connections.prefer(&address);
                return response;
            }
        }
        Ok(first)
    }
}
