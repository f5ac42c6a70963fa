//! Wall-clock time and the use of CPU time, which tests can replace.
//!
//! Invariant: a node reads the wall clock only here. Must not be used for waiting: timers come from
//! `tokio::time`.

mod cores;
pub mod steps;

use std::time::{SystemTime, UNIX_EPOCH};

use tristream_proto::domain::Timestamp;

/// Tells the wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// The time now. It may go back when the clock is set.
    fn now(&self) -> Timestamp;

    /// Whether the node has recently been short of CPU time.
    fn are_cores_busy(&self) -> bool {
        false
    }
}

/// The operating system's clock.
pub struct SystemClock;

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods)]
    fn now(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(since.as_millis() as u64)
    }

    fn are_cores_busy(&self) -> bool {
        cores::are_busy()
    }
}
