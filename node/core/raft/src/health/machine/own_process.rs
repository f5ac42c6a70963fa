//! Whether this process was paused or is starved of CPU time, judging by how late its ticks are.
//!
//! Such a process sees every peer as late, and must not blame them. Pure. Must not know any peer.

use std::time::Duration;

use tokio::time::Instant;

use crate::health::Thresholds;
use crate::health::contact::{is_within, smoothed};

#[derive(Debug)]
pub(super) struct OwnProcess {
    last_tick: Instant,
    /// When the last pause ended.
    resumed: Option<Instant>,
    /// The moving average of how late the ticks are.
    lateness: Duration,
    starvation: Option<Starvation>,
}

/// The first and the last tick at which the process was starved.
#[derive(Clone, Copy, Debug)]
struct Starvation {
    first: Instant,
    last: Instant,
}

impl OwnProcess {
    pub(super) fn new(now: Instant) -> OwnProcess {
        OwnProcess { last_tick: now, resumed: None, lateness: Duration::ZERO, starvation: None }
    }

    pub(super) fn note_tick(&mut self, limits: &Thresholds, now: Instant) {
        let gap = now - self.last_tick;
        self.last_tick = now;
        if gap > limits.paused {
            self.resumed = Some(now);
        }

        // The gap is capped, because one pause, however long, is no starvation.
        let lateness = gap.min(limits.paused).saturating_sub(limits.pulse);
        self.lateness = smoothed(self.lateness, lateness);

        // Starvation comes in bursts, so it ends only after a long time without one.
        if self.lateness > limits.starved {
            let first = self.starvation.map_or(now, |starvation| starvation.first);
            self.starvation = Some(Starvation { first, last: now });
        } else if self.starvation.is_some_and(|starvation| now - starvation.last >= limits.lost) {
            self.starvation = None;
        }
    }

    /// Whether the process has only just resumed, whether or not it has had a tick since.
    pub(super) fn was_just_paused(&self, limits: &Thresholds, now: Instant) -> bool {
        let is_tick_overdue = now - self.last_tick > limits.paused;
        is_tick_overdue || is_within(self.resumed, limits.late, now)
    }

    pub(super) fn is_starved(&self) -> bool {
        self.starvation.is_some()
    }

    pub(super) fn has_starved_for(&self, time: Duration) -> bool {
        self.starvation.is_some_and(|starvation| starvation.last - starvation.first >= time)
    }
}
