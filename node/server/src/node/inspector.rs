//! A look into a node from the same process, for the checks and the recording of a simulated run.
//!
//! Invariant: looking sends nothing, wakes no task and keeps no part of the node alive, so a run is
//! the same whether anybody looks or not. Must not know who looks.

use std::sync::{Arc, OnceLock, Weak};

use tristream_proto::domain::{GroupId, NodeId, Shard, StreamName};
use tristream_proto::recording::Sight;
use tristream_raft::Status;
use tristream_state::metadata::View;

use super::Node;
use super::boot::Layers;

/// Shows what a node knows.
#[derive(Clone, Default)]
pub struct Window(Weak<OnceLock<Layers>>);

impl Node {
    /// A window into this node.
    pub fn window(&self) -> Window {
        Window(Arc::downgrade(&self.layers))
    }
}

impl Window {
    /// `None` unless the node runs and has opened its log.
    fn look<T>(&self, at: impl FnOnce(&Layers) -> Option<T>) -> Option<T> {
        at(self.0.upgrade()?.get()?)
    }

    /// The node's id, and the block number with which it responds to pulses.
    pub fn mark(&self) -> Option<(NodeId, u64)> {
        self.look(|layers| Some((layers.groups.me(), layers.log.durable_block())))
    }

    /// The block number that the node remembers of `peer`.
    pub fn remembered(&self, peer: NodeId) -> Option<u64> {
        self.look(|layers| Some(layers.witness.remembered(peer)?.block))
    }

    /// Whether the node has exchanged a pulse with a peer.
    pub fn has_met_a_peer(&self) -> bool {
        self.look(|layers| Some(layers.groups.liveness().has_heard_any())) == Some(true)
    }

    /// The node's id, and whether it is in service.
    pub fn service(&self) -> Option<(NodeId, bool)> {
        self.look(|Layers { groups, .. }| Some((groups.me(), groups.liveness().outage().is_none())))
    }

    /// The node's view of the metadata.
    pub fn view(&self) -> Option<Arc<View>> {
        self.look(|layers| Some(layers.view.get()?.1.borrow().clone()))
    }

    /// The groups that are open on the node.
    pub fn replicas(&self) -> Vec<(GroupId, Status)> {
        let replicas = self.look(|Layers { groups, .. }| {
            Some(groups.ids().into_iter().filter_map(|id| Some((id, groups.status(id)?))).collect())
        });
        replicas.unwrap_or_default()
    }

    /// The stream as this node, which is in `zone`, sees it; `None` if the node does not run or
    /// does not know it.
    pub fn sight(&self, zone: &str, stream: &StreamName) -> Option<Sight> {
        let layers = self.0.upgrade()?;
        let Layers { groups, view, .. } = layers.get()?;
        let (node, view) = view.get()?;
        let map = view.borrow().stream(stream)?.map.clone();
        let leader = |shard: &Shard| Some((shard.id, groups.led_by(shard.group)?));
        let leaders = map.open().filter_map(leader).collect();
        Some(Sight { node: *node, zone: zone.to_owned(), map, leaders })
    }
}
