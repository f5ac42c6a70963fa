//! Tristream: a replicated Kinesis Data Streams.
//!
//! The modules form layers, which are listed from the top. A module imports only from lower layers; only in the top and
//! bottom layers may modules import each other. `cluster-tests/tests/house.rs` reads this diagram and enforces it.
//!
//! ```text
//!  layer 8  main  cli  node  config  telemetry         may import every layer
//!  layer 7  http   rpc                                 bytes <-> domain types; no decisions
//!  layer 6  services                                   one directory per AWS service
//!  layer 5  reshard  moves  retention  restore  upgrade  securing  durability  consumer_groups  console    splits, merges, autoscaling | replicas move to a new node | expiry of records | a new cluster from a backup | the cluster version rises | the cluster is secured | the nodes agree on a level | members share shards, and workers run jobs | what the console shows and does
//!  layer 4  router   placement   access                finds and calls the leader of a key's shard | opens and balances the groups of this node | who calls, and what they may do
//!  layer 3  metadata   shard   tables                  the three kinds of Raft group
//!  layer 2  raft                                       consensus; the only layer that uses `openraft`
//!  layer 1  log   founding   ages                      the shared segmented log | founding and joining | how old entries are
//!  layer 0  world disk net clock entropy tasks memory metrics members identity witness trust audit kms failpoint faults quotas warnings planted     the outside world, replaceable in simulation
//!  crates   tristream_proto::domain  tristream_aws  tristream_tables  tristream_security  tristream_jobs     types without I/O | the AWS wire protocols | DynamoDB's operations | secrets and policies | deliveries and mappings
//! ```

// First, so that its macro is known everywhere.
#[macro_use]
pub mod planted;

// Simulated clusters have no command line and no console, and without them there is less to compile.
#[cfg(not(planted))]
pub mod cli;
pub mod config;
pub mod node;
#[cfg(not(planted))]
pub mod telemetry;

pub mod http;
pub mod rpc;

#[cfg(not(planted))]
pub mod console;
pub mod consumer_groups;
pub mod durability;
pub mod moves;
pub mod reshard;
#[cfg(not(planted))]
pub mod restore;
pub mod retention;
pub mod securing;
pub mod services;
pub mod upgrade;

pub mod access;
pub mod placement;
pub mod router;

pub mod metadata;
pub mod shard;
pub mod tables;

pub mod raft;

pub mod ages;
pub mod founding;
pub mod log;

pub mod audit;
pub mod clock;
pub mod disk;
pub mod entropy;
pub mod failpoint;
pub mod faults;
pub mod identity;
pub mod kms;
pub mod members;
pub mod memory;
pub mod metrics;
pub mod net;
pub mod quotas;
pub mod tasks;
pub mod trust;
pub mod warnings;
pub mod witness;
pub mod world;

pub use config::Config;
pub use node::Node;
pub use world::World;
