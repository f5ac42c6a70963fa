//! The background controllers, which bring the cluster to the state that its metadata describes.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`founding`] | Founds or joins a cluster. |
//! | [`admission`] | Admits a node that applies to join. |
//! | [`replicas`] | Opens and closes the groups of this node, and balances their leaders. |
//! | [`moves`] | Moves replicas between nodes. |
//! | [`reshard`] | Splits and merges shards, and scales on-demand streams. |
//! | [`retention`] | Expires records, and purges their log entries. |
//! | [`durability`] | Agrees on the durability level. |
//! | [`group_status`], [`shard_load`] | Collect the state and the load of groups from their leaders. |
//!
//! Expiry frees disk space in three steps. In `retention/mod.rs`, the leader trims a shard, and
//! each replica then purges the trimmed entries. `log/src/compaction/` finally removes or rewrites
//! the segments that held them. `reshard/expire.rs` only removes closed shards from the shard map.
//!
//! No record passes through this crate.

pub mod admission;
pub mod durability;
pub mod founding;
pub mod group_status;
pub mod moves;
pub mod replicas;
pub mod reshard;
pub mod retention;
pub mod shard_load;
