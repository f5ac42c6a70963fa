//! Collects what operators and controllers observe, from this node and from the others.
//!
//! | file | job |
//! |---|---|
//! | `cluster_status.rs` | nodes, groups, leaders and lag |
//! | `shard_load.rs` | the load of shards, for autoscaling |
//! | `shard_metrics.rs` | the metrics of single shards |
//! | `traffic.rs` | the history of CloudWatch's metrics |
//! | `peer_clocks.rs` | the other nodes' clocks, and the ages of entries |

pub(super) mod cluster_status;
pub(super) mod peer_clocks;
pub(super) mod shard_load;
pub(super) mod shard_metrics;
pub(super) mod traffic;
