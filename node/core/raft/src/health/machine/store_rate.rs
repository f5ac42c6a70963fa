//! The rate at which this node stores entries, which bounds the load on each of its links.
//!
//! Pure. Must not know any link.

use std::time::Duration;

use crate::health::contact::probe_time;

/// The newest tick has a weight of `1 / SMOOTHING`. The average thus spans about three seconds,
/// which is longer than a measurement slows the entries with its probes.
const SMOOTHING: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct StoreRate {
    total: u64,
    /// The moving average of the bytes per tick, times [`SMOOTHING`].
    recent: u64,
}

impl StoreRate {
    /// Takes the bytes that the process has stored since its start.
    pub(super) fn note_tick(&mut self, total: u64) {
        let forgotten = self.recent.div_ceil(SMOOTHING.into());
        self.recent = self.recent - forgotten + total.saturating_sub(self.total);
        self.total = total;
    }

    /// The time in which a probe's bytes are stored, if ticks are so far apart.
    pub(super) fn time(&self, tick: Duration) -> Duration {
        probe_time(self.recent, tick * SMOOTHING)
    }
}
