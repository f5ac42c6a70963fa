//! The search for a replica that is not stale, while the node of a subscription is.
//!
//! It subscribes at the other replicas and stays there, because a node sends an event as soon as it
//! has a quorum again. Invariant: it has no timer, and at most one connection to each replica. One
//! that has failed is asked again only after a further stale event of the subscription's own node.
//! Must not know the position of the reader.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tristream_proto::domain::{NodeId, Shard, StreamName};
use tristream_proto::wire;

use super::connection::Connection;
use crate::client::Client;
use crate::error::Error;
use crate::successor::follow_moves;

/// An event of another replica, and the connection on which more will follow.
pub(super) type Received = (Connection, wire::SubscribeEvent);
type Wait = BoxFuture<'static, (NodeId, Result<Received, Error>)>;

#[derive(Default)]
pub(super) struct Search {
    replicas: BTreeMap<NodeId, State>,
    /// The mutex is never locked. It only keeps a subscription `Sync`.
    waits: Mutex<FuturesUnordered<Wait>>,
    /// How often a replica was asked again.
    retries: usize,
}

/// What is known of another replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It has not responded yet.
    Asked,
    Stale {
        millis_behind: u64,
    },
    Failed,
    AskedAgain,
}

impl Search {
    /// Sends `request` to each replica other than `own` that has no connection.
    pub(super) fn widen(
        &mut self,
        client: &Client,
        stream: &StreamName,
        shard: &Shard,
        own: Option<NodeId>,
        request: &wire::SubscribeRequest,
    ) {
        let own = own.map(|node| client.connections().current(node));
        for node in client.replicas(shard).into_iter().filter(|node| Some(*node) != own) {
            let state = match self.replicas.get(&node) {
                None => State::Asked,
                Some(State::Failed) => State::AskedAgain,
                Some(_) => continue,
            };
            self.replicas.insert(node, state);
            self.retries += usize::from(state == State::AskedAgain);

            let client = client.clone();
            let stream = stream.clone();
            let shard = shard.clone();
            let request = request.clone();
            let retries = self.retries;
            let wait = async move {
                let received = first_event(&client, node, request).await;
                if let Err(error) = &received {
                    let error = error.clone();
                    // It holds a lock of the client, so it must go on while nobody reads.
                    #[expect(clippy::disallowed_methods, reason = "a library has no `Tasks`")]
                    let learned = tokio::spawn(async move {
                        follow_moves(&client, &stream, &shard, Some(node), retries, &error).await;
                    });
                    let _ = learned.await;
                }
                (node, received)
            };
            self.waits.get_mut().push(wait.boxed());
        }
    }

    /// The next event of any replica, or `None` if one has failed. Pass the connection to
    /// [`keep`](Self::keep) to hear more of that replica. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Option<Received> {
        let Some((node, received)) = self.waits.get_mut().next().await else {
            return std::future::pending().await;
        };
        self.replicas.insert(node, State::Failed);
        received.inspect_err(|error| tracing::debug!(%error, %node, "a replica failed")).ok()
    }

    /// Goes on listening to a replica whose last event was stale.
    pub(super) fn keep(&mut self, mut connection: Connection, millis_behind: u64) {
        let Some(node) = connection.node else { return };
        self.replicas.insert(node, State::Stale { millis_behind });
        let wait = async move { (node, connection.next().await.map(|event| (connection, event))) };
        self.waits.get_mut().push(wait.boxed());
    }

    /// Whether every other replica is stale or has failed.
    pub(super) fn has_heard_all(&self) -> bool {
        self.replicas.values().all(|state| *state != State::Asked)
    }

    /// How far the reader is behind the stale replica that has the most records left to send.
    pub(super) fn millis_behind(&self) -> u64 {
        let behind = |state: &State| match state {
            State::Stale { millis_behind } => *millis_behind,
            _ => 0,
        };
        self.replicas.values().map(behind).max().unwrap_or_default()
    }

    /// Closes all connections.
    pub(super) fn end(&mut self) {
        if !self.replicas.is_empty() {
            *self = Search::default();
        }
    }
}

async fn first_event(
    client: &Client,
    node: NodeId,
    request: wire::SubscribeRequest,
) -> Result<Received, Error> {
    let route = client.connections().route_to(node);
    let route = route.ok_or_else(|| Error::Unavailable(format!("node {node} has no address")))?;
    let mut connection = Connection::open(Some(node), route, request, client.options()).await?;
    let event = connection.next().await?;
    Ok((connection, event))
}
