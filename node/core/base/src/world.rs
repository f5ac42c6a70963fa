//! The outside world of a node: disk, network, clock, randomness, failpoints.
//!
//! Production uses the operating system's, tests and simulation pass their own. Invariant: nothing
//! above this crate touches a file, a socket, the wall clock or randomness in any other way. Must
//! not know who uses it.

use std::sync::Arc;

use crate::clock::{Clock, SystemClock};
use crate::disk::{Disk, RealDisk};
use crate::entropy::{Entropy, OsEntropy};
use crate::failpoint::{Failpoints, NoFailpoints};
use crate::net::{Net, TcpNet};

/// What a node runs in.
#[derive(Clone)]
pub struct World {
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Network connections.
    pub net: Arc<dyn Net>,
    /// Wall-clock time. (Durations and timers come from `tokio::time`, which simulation controls.)
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Steps at which tests can pause or kill the node.
    pub failpoints: Arc<dyn Failpoints>,
}

impl World {
    /// The world of the operating system.
    pub fn real() -> World {
        World {
            disk: Arc::new(RealDisk),
            net: Arc::new(TcpNet),
            clock: Arc::new(SystemClock),
            entropy: Arc::new(OsEntropy),
            failpoints: Arc::new(NoFailpoints),
        }
    }
}
