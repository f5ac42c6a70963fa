//! The evidence about one peer: when it was last heard, what it said, and how many bytes its link
//! has delivered.
//!
//! Pure. Invariant: only a [`Signal`] changes it, never the time alone. Must not know what is
//! decided from it.

use std::time::Duration;

use tokio::time::Instant;

use super::{Signal, Thresholds};

/// The newest sample has a weight of `1 / SMOOTHING` in a moving average.
const SMOOTHING: u32 = 8;

pub(super) fn smoothed(average: Duration, sample: Duration) -> Duration {
    (average * (SMOOTHING - 1) + sample) / SMOOTHING
}

pub(super) fn is_within(at: Option<Instant>, time: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now - at <= time)
}

/// A reading of a link's byte counters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) at: Instant,
    /// The bytes that have reached this node.
    received: u64,
    /// The bytes that have reached the peer.
    delivered: u64,
}

impl Reading {
    /// The time that a probe's bytes take toward this node, at the rate since `earlier`.
    pub(super) fn download_time_since(self, earlier: Reading) -> Duration {
        probe_time(self.received.saturating_sub(earlier.received), self.at - earlier.at)
    }

    /// The same toward the peer.
    pub(super) fn upload_time_since(self, earlier: Reading) -> Duration {
        probe_time(self.delivered.saturating_sub(earlier.delivered), self.at - earlier.at)
    }

    /// The same for the busier direction.
    pub(super) fn best_time_since(self, earlier: Reading) -> Duration {
        self.download_time_since(earlier).min(self.upload_time_since(earlier))
    }
}

/// The time that a probe's bytes take at the rate of so many `bytes` in this `time`.
pub(super) fn probe_time(bytes: u64, time: Duration) -> Duration {
    time.mul_f64(Thresholds::PROBE_BYTES as f64 / bytes.max(1) as f64)
}

/// A period in which live traffic has queued on a link without a break.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queue {
    began: Reading,
    last: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// When its last request arrived.
    pub(crate) called: Option<Instant>,
    /// When its present process last responded to a pulse.
    pub(crate) responded: Option<Instant>,
    pub(crate) died: Option<Instant>,
    /// The moving average.
    pub(crate) round_trip: Duration,
    /// It has said that it is out of service because of its links (`gives_way` on the wire).
    pub(crate) is_peer_slow: bool,
    /// It has said that it is out of service, for whatever reason.
    pub(crate) is_out_of_service: bool,
    /// When this node's live traffic last queued on the link.
    pub(crate) upload_queued: Option<Instant>,
    /// The present queue of live traffic, in either direction.
    pub(super) queue: Option<Queue>,
    /// The shortest round trip, which no queue has lengthened.
    pub(super) round_trip_min: Option<Duration>,
    /// When this node's data last waited on a link that delivered little.
    pub(crate) upload_stuck: Option<Instant>,
    /// When the peer last said so of its own data.
    download_stuck: Option<Instant>,
    /// The longest wait of data during the last tick.
    pub(super) wait: Duration,
    /// The nodes that it reaches directly and promptly.
    pub(super) reaches: Vec<u64>,
    pub(super) is_starved: bool,
    /// Since when its round trips have been too long.
    pub(super) slow_since: Option<Reading>,
    /// The bytes that this node has received on the direct link.
    received: u64,
    /// The bytes that the peer has received on it, as its last pulse said.
    delivered: Option<u64>,
    /// When the link last completed half of a probe's bytes toward the peer.
    flowed: Option<Instant>,
}

impl Contact {
    pub(super) fn note(&mut self, signal: Signal, limits: &Thresholds, now: Instant) {
        match signal {
            Signal::Called => self.called = Some(now),
            Signal::Pulse { delivered, is_waiting, is_queued, is_starved } => {
                self.note_delivered(delivered, now);
                self.is_starved = is_starved;
                if is_waiting {
                    self.download_stuck = Some(now);
                }
                if is_queued {
                    self.note_queue(limits, now);
                }
            }
            Signal::Response { round_trip, reaches, is_slow, is_out_of_service } => {
                self.responded = Some(now);
                self.reaches = reaches;
                self.is_peer_slow = is_slow;
                self.is_out_of_service = is_slow || is_out_of_service;
                self.note_round_trip(round_trip, limits, now);
            }
            Signal::Traffic { received, wait, is_queued } => {
                self.received = received;
                self.note_wait(wait, limits, now);

                // Data also queues for a peer that is silent, which is another matter.
                if is_queued && self.has_responded(limits.down, now) {
                    self.upload_queued = Some(now);
                    self.note_queue(limits, now);
                }
            }
            Signal::Died => {
                // What the dead process said no longer holds. This node's own records do.
                *self = Contact {
                    called: self.called,
                    received: self.received,
                    died: Some(now),
                    ..Contact::default()
                };
            }
        }
    }

    fn note_delivered(&mut self, delivered: Option<u64>, now: Instant) {
        let half_probes = |bytes: u64| bytes / (Thresholds::PROBE_BYTES / 2);
        if delivered.map(half_probes) != self.delivered.map(half_probes) {
            self.flowed = Some(now);
        }
        self.delivered = delivered;
    }

    fn note_round_trip(&mut self, round_trip: Duration, limits: &Thresholds, now: Instant) {
        self.round_trip = smoothed(self.round_trip, round_trip);
        self.round_trip_min =
            Some(self.round_trip_min.map_or(round_trip, |min| min.min(round_trip)));

        // A slow link must get a tenth below the limit, so that it does not flap around it.
        let round_trip_max =
            if self.is_slow() { limits.round_trip_max * 9 / 10 } else { limits.round_trip_max };
        if self.round_trip <= round_trip_max {
            self.slow_since = None;
        } else if self.slow_since.is_none() {
            self.slow_since = Some(self.reading(now));
        }
    }

    fn note_wait(&mut self, wait: Duration, limits: &Thresholds, now: Instant) {
        self.wait = wait;

        let waits_long = wait > limits.late + 2 * self.round_trip;
        // Data also waits on a link that is only busy, but such a link keeps delivering.
        let keeps_delivering = is_within(self.flowed, limits.late, now);
        // It also waits for a peer that is silent, which is another matter.
        let responds = self.has_responded(limits.late, now);

        if waits_long && !keeps_delivering && responds {
            self.upload_stuck = Some(now);
        }
    }

    fn note_queue(&mut self, limits: &Thresholds, now: Instant) {
        let began = self.present_queue(limits, now).map_or(self.reading(now), |queue| queue.began);
        self.queue = Some(Queue { began, last: now });
    }

    fn present_queue(&self, limits: &Thresholds, now: Instant) -> Option<Queue> {
        self.queue.filter(|queue| now - queue.last <= limits.down)
    }

    /// If live traffic has queued on the link for long enough: the time that a probe's bytes take
    /// at the rate that the link has delivered meanwhile.
    pub(super) fn saturated_time(&self, limits: &Thresholds, now: Instant) -> Option<Duration> {
        let queue = self.present_queue(limits, now)?;
        let has_lasted = queue.last - queue.began.at >= limits.lasting;
        if !has_lasted || !self.is_metered() {
            return None;
        }

        let time = self.reading(now).best_time_since(queue.began);
        let could_be_outdone = time > Thresholds::RESOLUTION * Thresholds::RATIO;
        could_be_outdone.then_some(time)
    }

    /// When the peer last called or responded.
    pub(crate) fn last_heard(&self) -> Option<Instant> {
        self.called.max(self.responded)
    }

    /// Whether the round trips are too long.
    pub(super) fn is_slow(&self) -> bool {
        self.slow_since.is_some()
    }

    pub(crate) fn has_responded(&self, within: Duration, now: Instant) -> bool {
        is_within(self.responded, within, now)
    }

    /// Whether data in either direction was stuck `within` this time.
    pub(crate) fn was_stuck(&self, within: Duration, now: Instant) -> bool {
        is_within(self.upload_stuck.max(self.download_stuck), within, now)
    }

    pub(super) fn is_prompt(&self, limits: &Thresholds, now: Instant) -> bool {
        self.has_responded(limits.late, now) && !self.is_slow()
    }

    /// Whether the counters are complete. They are not before the peer's first pulse.
    pub(crate) fn is_metered(&self) -> bool {
        self.delivered.is_some()
    }

    /// The bytes of this node that the peer has received on the direct link.
    pub(crate) fn delivered_bytes(&self) -> u64 {
        self.delivered.unwrap_or(0)
    }

    pub(super) fn reading(&self, at: Instant) -> Reading {
        Reading { at, received: self.received, delivered: self.delivered_bytes() }
    }
}
