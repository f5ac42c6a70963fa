//! Detects slow links, and a node whose links to all other zones are slow while the links between those zones are fast.
//!
//! A link is slow if its round trips are long, or if it does not carry data (`progress`). Such a node responds, but can
//! neither lead nor serve. Invariant: it gives up its leaderships only to two zones with a fast link between them, so a cluster that
//! is slow everywhere keeps its leaders. Must not know how a node gives up its leaderships.

use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::NodeId;

use super::groups::Groups;
use super::network::Transport;

/// The newest round trip has a weight of `1 / SMOOTHING` in the moving average.
const SMOOTHING: u32 = 8;
/// A node counts as slow, or as fast again, once the condition has lasted this long.
const LASTING: Duration = Duration::from_secs(3);
const SUBJECT: &str = "slow network";
/// The shortest round trip is remembered for one to two windows of this many pulses.
const WINDOW: u32 = 100;
/// Up to this much above the shortest round trip is jitter. The rest is time in a queue.
const JITTER_MAX: Duration = Duration::from_millis(40);

/// The round trips to one peer. Pure.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundTrips {
    pub(super) average: Duration,
    pub(super) is_slow: bool,
    /// The shortest ones in the previous window and in this one.
    shortest: [Option<Duration>; 2],
    in_window: u32,
}

impl RoundTrips {
    /// The link is slow from when the average exceeds `limit` until it falls below nine tenths of that.
    pub(super) fn note(&mut self, round_trip: Duration, limit: Duration) {
        self.average = (self.average * (SMOOTHING - 1) + round_trip) / SMOOTHING;
        self.is_slow = self.average > if self.is_slow { limit * 9 / 10 } else { limit };
        self.in_window = (self.in_window + 1) % WINDOW;
        if self.in_window == 0 {
            self.shortest = [self.shortest[1], None];
        }
        self.shortest[1] = Some(self.shortest[1].map_or(round_trip, |it| it.min(round_trip)));
    }

    /// The round trip without the queue of a saturated link.
    pub(super) fn distance(&self) -> Duration {
        let shortest = self.shortest.into_iter().flatten().min().unwrap_or_default();
        self.average.min(shortest + JITTER_MAX)
    }
}

/// Whether this node is slow. Pure.
#[derive(Debug, Default)]
pub(super) struct Slowness {
    /// Its round trips are too long.
    is_slow: bool,
    differs_since: Option<Instant>,
    /// Its links carry no data.
    pub(super) is_blocked: bool,
    /// The link between the other zones has failed its last large probe, so it would be no faster under this node's load.
    pub(super) are_others_narrow: bool,
    /// The symptom that the warning names.
    reported: Option<String>,
}

impl Slowness {
    fn note(&mut self, seems_slow: bool, now: Instant) {
        let since = self.differs_since.unwrap_or(now);
        let changes = seems_slow != self.is_slow && now - since >= LASTING;
        self.is_slow ^= changes;
        self.differs_since = (seems_slow != self.is_slow).then_some(since);
    }
}

impl Groups {
    /// Whether this node has been slow to the other two zones for a while, although those are in prompt contact.
    #[doc(hidden)]
    pub fn is_slow(&self) -> bool {
        let slowness = self.transport().slowness.lock();
        slowness.is_slow || slowness.is_blocked
    }

    /// Updates [`Groups::is_slow`] and its warning.
    pub(super) fn review_slowness(&self) {
        let transport = self.transport();
        let is_farther =
            self.neighbours().is_far() && !transport.links_between_others(self.lease()).is_empty();
        let mut slowness = transport.slowness.lock();
        let seems_slow = is_farther && !slowness.are_others_narrow;
        slowness.note(seems_slow, Instant::now());
        let limit = self.config().round_trip_max().as_millis();
        let symptom = match (slowness.is_slow, slowness.is_blocked) {
            (true, _) => Some(format!("round trips to the other zones take more than {limit} ms")),
            (_, true) => {
                Some("the links to the other zones do not carry large messages".to_owned())
            }
            _ => None,
        };
        if std::mem::replace(&mut slowness.reported, symptom.clone()) == symptom {
            return;
        }
        drop(slowness);
        let Some(symptom) = symptom else {
            tracing::info!("this node is no longer slower than the other zones");
            return self.warnings().clear(SUBJECT);
        };
        let text = format!(
            "{symptom}, so this node leads nothing and fails its health check: check its network (latency, MTU and \
             bandwidth) and its load"
        );
        tracing::warn!("{text}");
        self.warnings().set(SUBJECT, text);
    }
}

impl Transport {
    /// The links between the other two zones of which a peer has said `within` this time that they are prompt. No node
    /// appears twice, and none that has given way.
    pub(super) fn links_between_others(&self, within: Duration) -> Vec<(NodeId, NodeId)> {
        let (members, mut links) = (self.roster.now(), Vec::new());
        let counts = |node| !members.share_zone(node, self.me) && self.liveness.is_useful(node);
        let elsewhere = || self.liveness.iter().filter(|(it, _)| counts(*it));
        for (one, peer) in elsewhere() {
            let is_free = |node| links.iter().all(|&(from, to)| node != from && node != to);
            let fits = |other: &NodeId| {
                is_free(*other) && !members.share_zone(one, *other) && peer.reaches(*other, within)
            };
            if let Some(other) = elsewhere().map(|it| it.0).find(fits).filter(|_| is_free(one)) {
                links.push((one, other));
            }
        }
        links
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
        let seen = [after(1, 1_000), after(50, 150), after(20, 300), after(50, 190), after(9, 5)];
        assert_eq!(seen, [false, false, true, true, false]);
    }

    #[test]
    fn a_queue_adds_little_to_the_distance_and_a_lasting_delay_adds_all() {
        let mut trips = RoundTrips::default();
        let mut after = |count, ms| {
            (0..count).for_each(|_| trips.note(Duration::from_millis(ms), Duration::from_secs(1)));
            (trips.distance().as_secs_f64() * 1e3).round()
        };
        assert_eq!([after(90, 2), after(100, 300), after(100, 300)], [2.0, 42.0, 300.0]);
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
