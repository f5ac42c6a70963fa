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
    /// How long it lasted.
    pause: Duration,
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
        OwnProcess {
            last_tick: now,
            resumed: None,
            pause: Duration::ZERO,
            lateness: Duration::ZERO,
            starvation: None,
        }
    }

    pub(super) fn note_tick(&mut self, limits: &Thresholds, now: Instant) {
        let gap = now - self.last_tick;
        self.last_tick = now;
        if gap > limits.paused {
            self.resumed = Some(now);
            self.pause = gap;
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

    /// The length of the last pause if it has ended within `time`, whether or not the process has
    /// had a tick since.
    pub(super) fn pause_within(
        &self,
        time: Duration,
        limits: &Thresholds,
        now: Instant,
    ) -> Duration {
        let since_tick = now - self.last_tick;
        if since_tick > limits.paused {
            since_tick
        } else if is_within(self.resumed, time, now) {
            self.pause
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn is_starved(&self) -> bool {
        self.starvation.is_some()
    }

    pub(super) fn has_starved_for(&self, time: Duration) -> bool {
        self.starvation.is_some_and(|starvation| starvation.last - starvation.first >= time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_known_before_the_next_tick_and_for_as_long_as_it_matters() {
        let limits = Thresholds::usual();
        let start = Instant::now();
        let pause = Duration::from_secs(5);
        let resumed = start + pause;
        let mut process = OwnProcess::new(start);
        assert_eq!(process.pause_within(pause, &limits, resumed), pause);

        process.note_tick(&limits, resumed);
        let later = resumed + limits.pulse;
        assert_eq!(process.pause_within(pause, &limits, later), pause);
        assert_eq!(process.pause_within(limits.pulse / 2, &limits, later), Duration::ZERO);
    }
}
