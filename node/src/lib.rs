//! Tristream: a replicated Kinesis Data Streams.
//!
//! This crate has the command line of the `tristream` binary, and re-exports the crates beside it
//! as one library. A program starts a node with [`Node::start`], from a [`Config`] and a [`World`].
//! `docs/internals/architecture.md` shows the crates.
//!
//! The library serves the binary and the tests, and changes freely between releases.

pub mod cli;
pub mod restore;
pub mod telemetry;

pub use tristream_api::services::kinesis as api;
pub use tristream_api::{http, services};
pub use tristream_base::{
    clock, disk, entropy, failpoint, faults, identity, kms, members, memory, metrics, net, planted,
    quotas, tasks, trust, warnings, witness, world,
};
pub use tristream_console as console;
pub use tristream_control::{
    durability, founding, moves, replicas as placement, reshard, retention, securing, upgrade,
};
pub use tristream_log::{self as log, ages};
pub use tristream_raft as raft;
pub use tristream_router::{access, audit, consumer_groups, router};
pub use tristream_server::{config, node, rpc};
pub use tristream_state::{metadata, shard, table_group as tables};

pub use config::Config;
pub use node::Node;
pub use world::World;
