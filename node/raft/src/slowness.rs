//! Detects slow links, and a node whose links to all other zones are slow while the links between those zones are fast.
//!
//! A read needs up to two round trips within half a second, so such a node can neither lead nor serve, although it
//! responds. Invariant: it gives up its leaderships only to two zones with a fast link between them, so a cluster that
//! is slow everywhere keeps its leaders. Must not know how a node gives up its leaderships.

use std::time::Duration;

use tokio::time::Instant;

use super::groups::Groups;

/// The newest round trip has a weight of `1 / SMOOTHING` in the moving average.
const SMOOTHING: u32 = 8;
/// A node counts as slow, or as fast again, once the condition has lasted this long.
const LASTING: Duration = Duration::from_secs(3);
const SUBJECT: &str = "slow network";

/// The round trips to one peer. Pure.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    average: Duration,
    pub(super) is_slow: bool,
}

impl RoundTrips {
    /// The link is slow from when the average exceeds `limit` until it falls below half of that.
    pub(super) fn note(&mut self, round_trip: Duration, limit: Duration) {
        self.average = (self.average * (SMOOTHING - 1) + round_trip) / SMOOTHING;
        self.is_slow = self.average > if self.is_slow { limit / 2 } else { limit };
    }
}

/// Whether this node is slow. Pure.
#[derive(Debug, Default)]
pub(super) struct Slowness {
    is_slow: bool,
    differs_since: Option<Instant>,
}

impl Slowness {
    /// Returns whether the state has changed.
    fn note(&mut self, seems_slow: bool, now: Instant) -> bool {
        let since = self.differs_since.unwrap_or(now);
        let changes = seems_slow != self.is_slow && now - since >= LASTING;
        self.is_slow ^= changes;
        self.differs_since = (seems_slow != self.is_slow).then_some(since);
        changes
    }
}

impl Groups {
    /// Whether this node has been slow to the other two zones for a while, although those are in prompt contact.
    #[doc(hidden)]
    pub fn is_slow(&self) -> bool {
        self.transport().slowness.lock().is_slow
    }

    /// Updates [`Groups::is_slow`] and its warning.
    pub(super) fn review_slowness(&self) {
        let transport = self.transport();
        if !transport.slowness.lock().note(self.seems_slow(), Instant::now()) {
            return;
        }
        if !self.is_slow() {
            tracing::info!("this node is no longer slower than the other zones");
            return self.warnings().clear(SUBJECT);
        }
        let text = format!(
            "round trips to the other zones take more than {} ms, so this node leads nothing and fails its health \
             check: check its network and its load",
            self.config().heartbeat.as_millis()
        );
        tracing::warn!("{text}");
        self.warnings().set(SUBJECT, text);
    }

    fn seems_slow(&self) -> bool {
        let liveness = self.neighbours();
        if liveness.are_majority(|peer| peer.health().responds && !peer.is_slow()) {
            return false;
        }
        let members = self.transport().roster.now();
        let elsewhere = || liveness.iter().filter(|(it, _)| !members.share_zone(*it, members.me));
        elsewhere().any(|(one, peer)| {
            let is_third = |other| !members.share_zone(one, other);
            elsewhere().any(|(other, _)| is_third(other) && peer.reaches(other, self.lease()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_slow_after_many_late_responses_and_until_it_is_clearly_quick() {
        let mut trips = RoundTrips::default();
        let mut after = |count, ms| {
            let limit = Duration::from_millis(200);
            (0..count).for_each(|_| trips.note(Duration::from_millis(ms), limit));
            trips.is_slow
        };
        let seen = [after(1, 1_000), after(50, 150), after(20, 300), after(50, 150), after(9, 5)];
        assert_eq!(seen, [false, false, true, true, false]);
    }

    #[test]
    fn only_what_lasts_changes_the_state_of_a_node() {
        let (mut slowness, start) = (Slowness::default(), Instant::now());
        let states = "xxx.xxxx...x....".chars().zip(0..).map(|(seen, second)| {
            slowness.note(seen == 'x', start + Duration::from_secs(second));
            if slowness.is_slow { 'x' } else { '.' }
        });
        assert_eq!(String::from_iter(states), ".......xxxxxxxx.");
    }
}
