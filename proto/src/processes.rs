//! Faults of whole processes, which a node cannot impose by itself: whoever runs it may lend it the
//! means.
//!
//! Invariant: a fault with a time ends also when it hits the node that asked for it. Must not know
//! how processes are found.

use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// How a process is kept from running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Halt {
    /// It is there, and does nothing.
    Pause,
    /// It is gone.
    Kill,
}

/// A halt that is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Halted {
    /// Which.
    pub how: Halt,
    /// When it ends by itself, if it does.
    pub heals_in: Option<Duration>,
}

/// The processes of the three nodes. Calls with the same `order`, which must be a valid file name,
/// take effect once, whichever nodes make them.
pub trait Processes: Send + Sync + 'static {
    /// The directory by which `tristream fault` finds them.
    fn folder(&self) -> &Path;

    /// What keeps the node of a zone from running, if anything.
    fn halted(&self, zone: &str) -> Option<Halted>;

    /// Halts the node of a zone, for a time or until it is healed.
    fn halt<'a>(
        &'a self,
        order: &'a str,
        zone: &'a str,
        how: Halt,
        last: Option<Duration>,
    ) -> BoxFuture<'a, anyhow::Result<()>>;

    /// Deletes the data of a zone's node and has it replaced, if the cluster at the peer address
    /// `endpoint` can do without it.
    fn wipe<'a>(
        &'a self,
        order: &'a str,
        zone: &'a str,
        endpoint: &'a str,
    ) -> BoxFuture<'a, anyhow::Result<()>>;

    /// Lets the node of a zone go on, or has it started again.
    fn heal<'a>(&'a self, order: &'a str, zone: &'a str) -> BoxFuture<'a, anyhow::Result<()>>;
}
