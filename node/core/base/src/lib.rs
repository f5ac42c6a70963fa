//! What every part of a node builds on: I/O, identity and budgets.
//!
//! The disk, the network, the clock and randomness are traits in a [`world::World`], which the
//! simulation replaces. A change here rebuilds the whole node, so this crate holds only what
//! several others need. Must not know the log or Raft.

// First, so that its macro is known everywhere.
#[macro_use]
pub mod planted;

pub mod backoff;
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
pub mod offload;
pub mod opaque;
pub mod quotas;
pub mod spin;
pub mod tasks;
pub mod trust;
pub mod warnings;
pub mod witness;
pub mod world;
