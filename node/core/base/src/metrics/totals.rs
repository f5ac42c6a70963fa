//! The few counters that the console samples, and times of acks in finer steps than Prometheus
//! gets.
//!
//! Invariant: all of them only rise. Must not know when they are read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Metrics;

/// Steps of time within each doubling.
const STEPS_PER_DOUBLING: f64 = 4.0;
/// From a microsecond to half a minute.
const STEPS: usize = 100;

/// How many acks took how long.
pub(super) struct AckTimes([AtomicU64; STEPS]);

impl Default for AckTimes {
    fn default() -> Self {
        AckTimes([const { AtomicU64::new(0) }; STEPS])
    }
}

impl AckTimes {
    pub(super) fn observe(&self, took: Duration) {
        let step = ((took.as_secs_f64() * 1e6).log2() * STEPS_PER_DOUBLING).round() as usize;
        self.0[step.min(STEPS - 1)].fetch_add(1, Ordering::Relaxed);
    }
}

/// What the leaders on a node have done since its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Totals {
    /// Records that were acked.
    pub records: u64,
    /// Bytes that were accepted.
    pub bytes: u64,
    /// Puts that were refused, wholly or in part, by a quota or a full queue.
    pub throttled: u64,
    /// Elections that were won.
    pub elections: u64,
    /// Acks by the step of their time: see [`Totals::step_ms`].
    pub acks: Vec<u64>,
}

impl Totals {
    /// The time of the acks of a step, to within a tenth.
    pub fn step_ms(step: u8) -> f64 {
        (f64::from(step) / STEPS_PER_DOUBLING).exp2() / 1e3
    }
}

impl Metrics {
    /// The counters now.
    pub fn totals(&self) -> Totals {
        let throttled = self.refusals.get(&super::Reason { reason: super::Refusal::Throttled });
        Totals {
            records: self.ack_records.get(),
            bytes: self.put_bytes.get(),
            throttled: throttled.map_or(0, |counter| counter.get()),
            elections: self.elections.get(),
            acks: self.ack_times.0.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
        }
    }
}
