//! The background controllers, which bring the cluster to the state that its metadata describes.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`founding`] | Founds or joins a cluster. |
//! | [`replicas`] | Opens and closes the groups of this node, and balances their leaders. |
//! | [`moves`] | Moves replicas between nodes. |
//! | [`recovery`] | Rebuilds groups that have lost their majority. |
//! | [`reshard`] | Splits and merges shards, and scales on-demand streams. |
//! | [`retention`] | Expires records, and purges their log entries. |
//! | [`archive`] | Uploads old records to the archive. |
//! | [`durability`], [`upgrade`], [`securing`] | Agree on the durability level, the cluster version and the secret. |
//!
//! Expiry frees disk space in three steps. In `retention/mod.rs`, the leader trims a shard, and
//! each replica then purges the trimmed entries. `log/src/compaction/` finally removes or rewrites
//! the segments that held them. `reshard/expire.rs` only removes closed shards from the shard map.
//!
//! No record passes through this crate.

pub mod archive;
pub mod durability;
pub mod founding;
pub mod moves;
pub mod recovery;
pub mod replicas;
pub mod reshard;
pub mod retention;
pub mod securing;
pub mod upgrade;
