//! Collects what operators observe, from this node and from the others.
//!
//! | file | job |
//! |---|---|
//! | `cluster_status.rs` | nodes, groups, leaders and lag |
//! | `shard_metrics.rs` | the metrics of single shards |
//! | `move_metrics.rs` | the metrics of moves |
//! | `traffic.rs` | the history of CloudWatch's metrics |

mod cluster_status;
mod move_metrics;
mod shard_metrics;
mod traffic;

use std::sync::Arc;

use parking_lot::Mutex;
use tristream_base::metrics::Metrics;
use tristream_control::moves::Moves;
use tristream_router::{Reads, Router};

use self::move_metrics::MoveMetrics;
use self::shard_metrics::ShardMetrics;
use self::traffic::History;

pub use traffic::shard_level;

/// The status and the traffic of the cluster, as one node collects them.
pub struct Monitoring {
    router: Router,
    reads: Reads,
    moves: Moves,
    history: Mutex<History>,
}

impl Monitoring {
    /// Its history of traffic begins now.
    pub fn new(router: Router, reads: Reads, moves: Moves) -> Arc<Monitoring> {
        let history = History::new(router.now(), router.members().former.len());
        Arc::new(Monitoring { router, reads, moves, history: Mutex::new(history) })
    }

    /// Adds the metrics of shards and moves to the node's.
    pub fn export_metrics(self: &Arc<Self>, metrics: &Metrics) {
        // The references are weak, because the router holds the registry of metrics.
        metrics.register_collector(ShardMetrics(Arc::downgrade(self)));
        metrics.register_collector(MoveMetrics(Arc::downgrade(self)));
    }
}
