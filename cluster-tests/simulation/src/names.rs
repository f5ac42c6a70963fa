//! The names of simulated nodes, and the node that a client reaches when it calls a zone.
//!
//! Node `n` is in zone `n % 3`. The first three are named after their zones, and the next ones
//! `az-a-2` and so on. A node's name is also that of its host. Must not know why a node serves.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;

use tristream_client::domain::NodeId;
use tristream_state::metadata::View;

/// The availability zones.
pub(super) const AZS: [&str; 3] = ["az-a", "az-b", "az-c"];
/// The most nodes of a run.
pub(super) const NODES_MAX: usize = 48;
pub(super) const PEER_PORT: u16 = 5567;
pub(super) const KINESIS_PORT: u16 = 4567;

thread_local! {
    /// What a load balancer in front of each zone would know. A run has its own thread.
    static SERVING: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
    static PUBLISHED: Cell<usize> = const { Cell::new(0) };
    static CALLS: Cell<[usize; 3]> = const { Cell::new([0; 3]) };
}

/// The name of a node.
pub(super) fn name(node: usize) -> &'static str {
    static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
        (0..NODES_MAX).map(|node| format!("{}-{}", AZS[node % 3], node / 3 + 1)).collect()
    });
    AZS.get(node).copied().unwrap_or_else(|| NAMES[node].as_str())
}

/// The address of a node's peer port.
pub(super) fn peer_address(node: usize) -> String {
    format!("{}:{PEER_PORT}", name(node))
}

/// The address of a node's Kinesis port.
pub(super) fn kinesis_address(node: usize) -> String {
    format!("{}:{KINESIS_PORT}", name(node))
}

/// The newest id of a node; `None` before it is admitted.
pub(super) fn id_of(view: &View, node: usize) -> Option<NodeId> {
    let joined = view.successors.iter().rfind(|it| it.name() == name(node)).map(|it| it.node);
    joined.or((node < AZS.len()).then_some(NodeId(node as u64 + 1)))
}

/// The node that has or had this id.
pub(super) fn node_of(view: &View, id: NodeId) -> Option<usize> {
    match view.successors.iter().find(|it| it.node == id) {
        Some(joined) => (0..NODES_MAX).find(|node| name(*node) == joined.name()),
        None => (0..AZS.len()).find(|node| *node as u64 + 1 == id.0),
    }
}

/// Sets the nodes that clients call. Until then they call the first node of each zone.
pub(super) fn serve(nodes: Vec<usize>) {
    SERVING.set(nodes);
}

fn serving(zone: usize) -> Vec<usize> {
    SERVING.with_borrow(|nodes| nodes.iter().copied().filter(|node| node % 3 == zone).collect())
}

/// The first node that serves in a zone.
pub(super) fn first_in(zone: usize) -> usize {
    serving(zone).first().copied().unwrap_or(zone)
}

/// The nodes that serve in a zone, in turn.
pub(super) fn next_in(zone: usize) -> usize {
    let nodes = serving(zone);
    let mut calls = CALLS.get();
    calls[zone] += 1;
    CALLS.set(calls);
    calls[zone].checked_rem(nodes.len()).map_or(zone, |turn| nodes[turn])
}

/// Gives native clients the addresses of so many nodes, because all those that they have learned
/// may be lost at once.
pub(super) fn publish(nodes: usize) {
    PUBLISHED.set(nodes);
}

/// The nodes whose addresses a native client starts with.
pub(super) fn given() -> impl Iterator<Item = usize> {
    let firsts = [0, 1, 2].map(first_in);
    firsts.into_iter().chain((0..PUBLISHED.get()).filter(move |node| !firsts.contains(node)))
}
