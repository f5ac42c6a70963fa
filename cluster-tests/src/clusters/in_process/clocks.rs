//! A node's wall clock, which a test sets wrong and right again while the node runs.
//!
//! Must not know what the node does with it.

use std::sync::atomic::{AtomicI64, Ordering};

use tristream_base::clock::{Clock, SystemClock};
use tristream_client::domain::Timestamp;

/// The machine's clock, and how far the node's is ahead of it.
#[derive(Debug, Default)]
pub struct WrongClock {
    ahead_ms: AtomicI64,
}

impl WrongClock {
    /// From now on the clock is so many milliseconds ahead of the machine's, or behind it if
    /// negative; 0 is right.
    pub fn set_ahead(&self, ms: i64) {
        self.ahead_ms.store(ms, Ordering::Relaxed);
    }
}

impl Clock for WrongClock {
    fn now(&self) -> Timestamp {
        Timestamp(SystemClock.now().0.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)))
    }
}
