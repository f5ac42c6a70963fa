//! Tristream: a replicated Kinesis Data Streams.
//!
//! The modules in floors, the top one first. A module imports only from floors below its own, never from a
//! neighbour; `cluster-tests/tests/house.rs` reads this drawing and fails otherwise.
//!
//! ```text
//!  roof     main  cli  node  config  telemetry         may import every floor; nobody imports the roof
//!  floor 6  http   rpc                                 bytes <-> domain types; no decisions
//!  floor 5  services  reshard  retention  upgrade  durability  console    one file per Kinesis operation | splits, merges, autoscaling | expiry of records | the cluster version rises | the nodes agree on a level | what the console shows and does
//!  floor 4  router   placement                         finds and calls the leader of a key's shard | opens and balances the groups of this node
//!  floor 3  metadata   shard                           the two kinds of Raft group
//!  floor 2  raft                                       consensus; the only floor that uses `openraft`
//!  floor 1  log   founding   ages                      the shared segmented log | first start | how old entries are
//!  floor 0  world disk net clock entropy tasks memory metrics members identity failpoint faults quotas warnings planted     the outside world, replaceable in simulation
//!  ground   tristream_proto::domain                    types without I/O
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
pub mod durability;
pub mod reshard;
pub mod retention;
pub mod services;
pub mod upgrade;

pub mod placement;
pub mod router;

pub mod metadata;
pub mod shard;

pub mod raft;

pub mod ages;
pub mod founding;
pub mod log;

pub mod clock;
pub mod disk;
pub mod entropy;
pub mod failpoint;
pub mod faults;
pub mod identity;
pub mod members;
pub mod memory;
pub mod metrics;
pub mod net;
pub mod quotas;
pub mod tasks;
pub mod warnings;
pub mod world;

pub use config::Config;
pub use node::Node;
pub use world::World;
