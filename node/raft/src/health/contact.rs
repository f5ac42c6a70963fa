//! The evidence about one peer: when it was last heard, what it said, and how many bytes its link
//! has delivered.
//!
//! Pure. Invariant: only a sign of the peer changes it. Must not know what is decided from it.

use std::time::Duration;

use tokio::time::Instant;

use super::{Sign, Thresholds};

/// The newest sample has a weight of `1 / SMOOTHING` in a moving average.
const SMOOTHING: u32 = 8;

pub(super) fn smoothed(average: Duration, sample: Duration) -> Duration {
    (average * (SMOOTHING - 1) + sample) / SMOOTHING
}

pub(super) fn is_within(at: Option<Instant>, time: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now - at <= time)
}

/// A reading of a link's byte counters: toward this node, and toward the peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) at: Instant,
    bytes: [u64; 2],
}

impl Reading {
    /// For each direction, the time that a probe's bytes take at the rate between `earlier` and
    /// this reading.
    pub(super) fn times_since(self, earlier: Reading) -> [Duration; 2] {
        [0, 1].map(|way| {
            let bytes = self.bytes[way].saturating_sub(earlier.bytes[way]).max(1);
            (self.at - earlier.at).mul_f64(Thresholds::PROBE_BYTES as f64 / bytes as f64)
        })
    }

    /// The same for the busier direction.
    pub(super) fn best_time_since(self, earlier: Reading) -> Duration {
        let [down, up] = self.times_since(earlier);
        down.min(up)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Contact {
    pub(crate) called: Option<Instant>,
    /// When its present process last responded to a pulse.
    pub(crate) responded: Option<Instant>,
    pub(crate) died: Option<Instant>,
    /// The moving average.
    pub(crate) round_trip: Duration,
    /// It has said that it is out of service because of its links.
    pub(crate) gives_way: bool,
    /// When this node's data last waited on a link that delivered little, and when the peer said so
    /// of its own.
    pub(crate) stuck: [Option<Instant>; 2],
    /// The longest wait of data during the last tick.
    pub(super) wait: Duration,
    /// The nodes that it reaches directly and promptly.
    pub(super) reaches: Vec<u64>,
    pub(super) is_starved: bool,
    /// Since when its round trips have been too long.
    pub(super) slow: Option<Reading>,
    received: u64,
    delivered: Option<u64>,
    /// When the link last completed half of a probe's bytes toward the peer.
    flowed: Option<Instant>,
}

impl Contact {
    pub(super) fn note(&mut self, sign: Sign, limits: &Thresholds, now: Instant) {
        match sign {
            Sign::Called => self.called = Some(now),
            Sign::Pulse { delivered, is_waiting, is_starved } => {
                let strides = |bytes: Option<u64>| Some(bytes? / (Thresholds::PROBE_BYTES / 2));
                if strides(delivered) != strides(self.delivered) {
                    self.flowed = Some(now);
                }
                self.delivered = delivered;
                self.is_starved = is_starved;
                self.stuck[1] = is_waiting.then_some(now).or(self.stuck[1]);
            }
            Sign::Response { round_trip, reaches, gives_way } => {
                self.responded = Some(now);
                self.reaches = reaches;
                self.gives_way = gives_way;
                self.round_trip = smoothed(self.round_trip, round_trip);
                let tenths = if self.slow.is_some() { 9 } else { 10 };
                self.slow = (self.round_trip > limits.round_trip_max * tenths / 10)
                    .then(|| self.slow.unwrap_or(self.reading(now)));
            }
            Sign::Traffic { received, wait } => {
                self.received = received;
                self.wait = wait;
                // Data also waits on a link that is only busy, but such a link keeps delivering.
                let is_stuck = wait > limits.late + 2 * self.round_trip
                    && !is_within(self.flowed, limits.late, now)
                    && self.has_responded(limits.late, now);
                self.stuck[0] = is_stuck.then_some(now).or(self.stuck[0]);
            }
            Sign::Died => {
                let called = self.called;
                let received = self.received;
                *self = Contact { called, received, died: Some(now), ..Contact::default() };
            }
        }
    }

    pub(crate) fn has_responded(&self, within: Duration, now: Instant) -> bool {
        is_within(self.responded, within, now)
    }

    /// Whether data in either direction was stuck `within` this time.
    pub(crate) fn was_stuck(&self, within: Duration, now: Instant) -> bool {
        is_within(self.stuck[0].max(self.stuck[1]), within, now)
    }

    pub(super) fn is_prompt(&self, limits: &Thresholds, now: Instant) -> bool {
        self.has_responded(limits.late, now) && self.slow.is_none()
    }

    /// Whether the counters are complete. They are not with a peer of an older release.
    pub(crate) fn is_metered(&self) -> bool {
        self.delivered.is_some()
    }

    pub(super) fn reading(&self, at: Instant) -> Reading {
        Reading { at, bytes: [self.received, self.delivered.unwrap_or(0)] }
    }
}
