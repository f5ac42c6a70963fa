//! Routes around a cut link: a peer that is silent or slow here, but responds promptly to a third node, is reached
//! through that node.
//!
//! Everything between the two nodes takes the new route, so no leadership has to move. Invariants: a route is taken only
//! after a connection on it has reached the peer. A relay that works is left only after the direct link has worked for a
//! while, and has carried a large probe. Must not know what the connections carry.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tristream_base::members::Member;
use tristream_base::metrics::Metrics;
use tristream_base::net::Peers;
use tristream_base::planted;
use tristream_base::tasks::Tasks;
use tristream_proto::domain::NodeId;

use super::Config;
use super::groups::Groups;
use super::network::Transport;
use super::peer_liveness::PeerLiveness;
use super::progress::Probe;

/// The pause between two tests of the routes to one peer.
const TEST_PAUSE: Duration = Duration::from_millis(500);
/// How many relays are tested after one test of the direct link.
pub(super) const RELAYS_MAX: usize = 3;
/// How long a direct link must work before it is used again. The time doubles whenever the link fails again soon.
const HOLD_MIN: Duration = Duration::from_secs(5);
const HOLD_MAX: Duration = Duration::from_secs(80);
/// A link that has been in use for this long is stable again.
const STABLE_AFTER: Duration = Duration::from_secs(300);

/// After this time without a response, other routes are tested. They are ready at about the election timeout.
fn silence(config: &Config) -> Duration {
    config.election_timeout_min / 2
}

/// The peers to which this node can relay.
pub(super) fn reached_directly(groups: &Groups) -> Vec<u64> {
    let silence = silence(groups.config());
    let is_prompt = |peer: &PeerLiveness| peer.has_responded(silence) && !peer.is_slow();
    let responding = groups.neighbours().iter().filter(|(_, peer)| is_prompt(peer));
    let direct = responding.filter(|(node, _)| groups.peers().relay_to(*node).is_none());
    direct.map(|(node, _)| node.0).collect()
}

/// Chooses the routes of one node.
pub(super) struct Routes {
    pub(super) peers: Peers,
    pub(super) transport: Arc<Transport>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) config: Config,
    pub(super) tasks: Tasks,
}

impl Routes {
    /// Runs until the node stops.
    pub(super) async fn run(self) {
        tokio::join!(self.watch_all(), self.watch_waits(), self.watch_progress());
    }

    async fn watch_all(&self) {
        let mut rosters = self.transport.roster.watch();
        loop {
            let members = rosters.borrow_and_update().clone();
            members.former.iter().for_each(|former| self.report(former, None));
            tokio::select! {
                _ = join_all(members.others().map(|peer| self.watch(peer))) => return,
                _ = rosters.changed() => {}
            }
        }
    }

    async fn watch(&self, peer: &Member) {
        let (node, mut link) = (peer.node, Link::default());
        loop {
            self.tasks.tick(self.config.pulse()).await;
            let is_relayed = self.peers.relay_to(node).is_some();
            if !is_relayed && (self.is_prompt(node) || self.relays(node).is_empty())
                || planted!(NoRelay)
            {
                continue;
            }
            let direct = self.test_direct(node).await;
            let is_proven = link.tested(direct.is_ok(), Instant::now());
            match &direct {
                Ok(()) if is_relayed && (is_proven || !self.responds(node)) => {
                    if self.may_return(node, is_proven).await {
                        tracing::info!(peer = peer.name, "the direct link to a node works again");
                        self.peers.set_route(node, None);
                        link.resumed(Instant::now());
                    } else {
                        link.tested(false, Instant::now());
                    }
                }
                Err(why) if !self.is_prompt(node) => self.take_relay(peer, why).await,
                _ => {}
            }
            self.report(peer, direct.as_ref().err().map(String::as_str));
            sleep(TEST_PAUSE).await;
        }
    }

    /// Whether the direct link, which passes small messages, is at least as good as the relay.
    async fn may_return(&self, node: NodeId, is_proven: bool) -> bool {
        let (peer, relay) = (self.transport.liveness.get(node), self.peers.relay_to(node));
        let is_lost = relay.is_some_and(|relay| !self.responds(relay))
            || !peer.is_some_and(|peer| peer.has_responded(HOLD_MIN));
        // A relay that is busy may fail a probe too, so a link that was left for being narrow must pass its own.
        let was_only_cut = is_proven && !peer.is_some_and(PeerLiveness::is_narrow);
        is_lost
            || planted!(ProgressUnchecked)
            || self.carries(node, None, Probe::Large).await
            || was_only_cut && !self.carries(node, relay, Probe::Large).await
    }

    fn responds(&self, node: NodeId) -> bool {
        let peer = self.transport.liveness.get(node);
        peer.is_some_and(|peer| peer.has_responded(silence(&self.config)))
    }

    fn is_prompt(&self, node: NodeId) -> bool {
        self.responds(node) && !self.transport.liveness.get(node).is_some_and(PeerLiveness::is_slow)
    }

    /// The nodes that could relay to `node`. Those with a good direct link come first, in an order that spreads the load.
    pub(super) fn relays(&self, node: NodeId) -> Vec<NodeId> {
        let liveness = self.transport.liveness.iter();
        let reaching = liveness.filter(|(_, peer)| peer.reaches(node, silence(&self.config)));
        let mut relays: Vec<NodeId> = reaching.map(|(relay, _)| relay).collect();
        // A slow relay is no better than a slow link.
        relays.retain(|relay| self.is_prompt(*relay) || !self.responds(node));
        let first = (self.transport.me.0 + node.0).checked_rem(relays.len() as u64).unwrap_or(0);
        relays.rotate_left(first as usize);
        relays.sort_by_cached_key(|relay| {
            (!self.transport.liveness.is_useful(*relay), self.peers.relay_to(*relay).is_some())
        });
        relays
    }

    /// The test takes two or three round trips, so a link that is much slower than this node's others fails it too.
    async fn test_direct(&self, node: NodeId) -> Result<(), String> {
        let liveness = self.transport.liveness.iter();
        let prompt = liveness.filter(|(other, _)| *other != node && self.is_prompt(*other));
        let usual = prompt.map(|(_, peer)| peer.round_trips().distance()).max();
        let deadline = self.config.election_timeout_min + 2 * usual.unwrap_or_default();
        let tested = timeout(deadline, self.peers.test_route(node, None)).await;
        match tested.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(()) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn take_relay(&self, peer: &Member, why: &str) {
        let node = peer.node;
        for relay in self.relays(node).into_iter().take(RELAYS_MAX) {
            let works = self.peers.test_route(node, Some(relay)).await.is_ok();
            if self.is_prompt(node) || works && self.peers.relay_to(node) == Some(relay) {
                return;
            }
            if works {
                return self.use_relay(peer, relay, why);
            }
        }
    }

    pub(super) fn use_relay(&self, peer: &Member, relay: NodeId, why: &str) {
        let name = self.transport.roster.now().name_of(relay);
        tracing::warn!(peer = peer.name, relay = name, why, "a link is cut: using a relay");
        self.peers.set_route(peer.node, Some(relay));
    }

    /// Updates the warning and the metric. `why` is the reason for which the direct link failed its last test, if it
    /// did.
    fn report(&self, peer: &Member, why: Option<&str>) {
        let liveness = &self.transport.liveness;
        let relay_of = |node| self.peers.relay_to(node).filter(|_| liveness.responds(node));
        let relayed = liveness.iter().filter_map(|(node, _)| relay_of(node));
        self.metrics.set_relayed_peers(relayed.count());

        let (Member { name, peer: address, .. }, warnings) = (peer, self.metrics.warnings());
        let subject = format!("the link to node {}", peer.node);
        let Some(relay) = relay_of(peer.node) else { return warnings.clear(&subject) };
        let relay = self.transport.roster.now().name_of(relay);
        let cause = match why {
            Some(why) => format!(
                "it does not respond at {address} ({why}): correct the address, or check what blocks it"
            ),
            None if liveness.get(peer.node).is_some_and(PeerLiveness::is_narrow) => {
                "the direct link does not carry large messages: check its MTU and bandwidth"
                    .to_owned()
            }
            None => "the direct link has been back for only a short time".to_owned(),
        };
        warnings
            .set(&subject, format!("this node reaches {name} through {relay}, because {cause}"));
    }
}

/// Decides when a direct link that has failed may be used again. Pure.
#[derive(Debug)]
struct Link {
    hold: Duration,
    works_since: Option<Instant>,
    resumed: Option<Instant>,
}

impl Default for Link {
    fn default() -> Link {
        Link { hold: HOLD_MIN, works_since: None, resumed: None }
    }
}

impl Link {
    /// Records the result of a test. Returns whether the link has passed all tests for long enough.
    fn tested(&mut self, works: bool, now: Instant) -> bool {
        if !works && let Some(resumed) = self.resumed.take() {
            let was_stable = now - resumed >= STABLE_AFTER;
            self.hold = if was_stable { HOLD_MIN } else { HOLD_MAX.min(2 * self.hold) };
        }
        self.works_since = works.then(|| self.works_since.unwrap_or(now));
        self.works_since.is_some_and(|since| now - since >= self.hold)
    }

    /// The link is in use again.
    fn resumed(&mut self, now: Instant) {
        (self.resumed, self.works_since) = (Some(now), None);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Tests a link twice a second that is in turn cut and up for so many seconds. Returns the times of its returns.
    fn returns(phases: impl IntoIterator<Item = (u32, u32)>) -> Vec<Duration> {
        let (start, mut link, mut is_relayed) = (Instant::now(), Link::default(), false);
        let states = phases
            .into_iter()
            .flat_map(|(cut, up)| (0..2 * (cut + up)).map(move |at| at >= 2 * cut));
        let mut returns = Vec::new();
        for (at, works) in (0..).map(|step| TEST_PAUSE * step).zip(states) {
            is_relayed |= !works;
            if is_relayed && link.tested(works, start + at) {
                link.resumed(start + at);
                is_relayed = false;
                returns.push(at);
            }
        }
        returns
    }

    #[test]
    fn a_link_is_held_back_for_longer_after_each_relapse_until_it_is_stable() {
        let seconds =
            |phases: &[_]| Vec::from_iter(returns(phases.to_vec()).iter().map(Duration::as_secs));
        assert_eq!(seconds(&[(30, 10)]), [35]);
        assert_eq!(seconds(&[(1, 29), (1, 29), (1, 29), (1, 29)]), [6, 41, 81]);
        assert_eq!(seconds(&[(1, 29), (1, 399), (1, 9)]), [6, 41, 436]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(59), ..ProptestConfig::default() })]

        #[test]
        fn a_link_that_flaps_for_ever_is_given_up_after_four_returns(
            phases in prop::collection::vec((1..30_u32, 1..80_u32), 1..60),
        ) {
            prop_assert!(returns(phases).len() <= 4);
        }

        #[test]
        fn a_link_that_has_been_repaired_is_always_used_again(
            mut phases in prop::collection::vec((1..30_u32, 1..400_u32), 0..20),
        ) {
            let before = returns(phases.clone()).len();
            phases.push((1, HOLD_MAX.as_secs() as u32 + 1));
            prop_assert_eq!(returns(phases).len(), before + 1);
        }
    }
}
