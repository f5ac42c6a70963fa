//! `--load-only`: distinguishes a node with a fault from one that fails its health check only
//! because both other zones are out.

use std::time::Duration;

use futures::future::join_all;

use crate::cluster::Node;
use crate::run::Run;
use crate::run::observations::{Foreign, NOTICED_WITHIN_MS};
use crate::span::OPEN;

const PATIENCE: Duration = Duration::from_millis(500);
/// A survivor that still fails this long after another zone's return has a fault of its own.
const RETURNS_WITHIN_MS: u64 = 5_000;

impl Run<'_> {
    /// Whether the other zones explain why this node fails its health check. `alone_ms` keeps the
    /// last time at which they were out.
    pub(super) async fn is_survivor(&self, node: &Node, alone_ms: &mut Option<u64>) -> bool {
        let peers = self.cluster.nodes.iter().filter(|peer| peer.zone != node.zone);
        let are_out = join_all(peers.map(|peer| self.is_peer_out(peer))).await;

        if !are_out.contains(&false) && alone_ms.replace(self.now_ms()).is_none() {
            self.say(&format!("  {} is running, but has no majority", node.name));
        }
        alone_ms.is_some_and(|at| self.now_ms() - at < RETURNS_WITHIN_MS)
    }

    async fn is_peer_out(&self, peer: &Node) -> bool {
        let now = self.now_ms();
        let has_fault =
            self.observed.monitor.borrow().foreign.iter().any(|it| takes_out(it, peer, now));

        // The peer's own probe may still be waiting for its timeout.
        has_fault || !peer.port.responds(PATIENCE).await
    }
}

fn takes_out(fault: &Foreign, peer: &Node, now_ms: u64) -> bool {
    let is_active = fault.node == peer.name && fault.until_ms == OPEN && !fault.zones.is_empty();

    // If two nodes begin to fail their checks together, either may be the one that is cut off.
    let is_certain = fault.precision_ms.is_some() || fault.at_ms + NOTICED_WITHIN_MS < now_ms;
    is_active && is_certain
}
