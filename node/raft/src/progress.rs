//! Judges links by the data that they carry, because a link can pass every pulse and no record.
//!
//! ```text
//!  data waits --> large probe --fails--> a relay is fast --no--> all links fail, and the other two zones are fast
//!                     '--passes: the peer is only busy  '--yes: use it              '--> this node gives way
//! ```
//!
//! If no path passes the large probe, the same comparison is made with a small one, which only exceeds a packet. So a
//! link that carries no records at all is also avoided when the other links are narrow, or the cores are busy.
//!
//! Invariants: nothing changes unless another path has just been much faster, so a cluster that is overloaded or slow
//! everywhere keeps its routes and leaders. No transfer is ended for being slow. Must not know what the data is, nor how
//! a node gives up its leaderships.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::{sleep, timeout};
use tristream_base::members::Member;
use tristream_base::net::Peers;
use tristream_base::planted;
use tristream_base::tasks::Kind;
use tristream_proto::domain::NodeId;
use tristream_proto::wire::ProbeRequest;
use tristream_proto::wire::peer_client::PeerClient;

use super::Config;
use super::groups::Groups;
use super::peer_liveness::Neighbours;
use super::routes::{RELAYS_MAX, Routes};

/// The round trips of a large probe: the handshakes, and TCP's slow start in both directions.
const PROBE_ROUND_TRIPS: u32 = 16;
/// The pause after a round of probes. It doubles while they fail in vain, because they load a link that is narrow.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// How many consecutive rounds must agree before this node gives way, or returns.
const ROUNDS_TO_CHANGE: u32 = 2;

/// A message that is sent to a peer and back, on a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// Measures the bandwidth that is left.
    Large,
    /// Exceeds a jumbo frame. It may wait in queues for as long as pulses do, so a saturated link passes it.
    Small,
}

impl Probe {
    fn bytes(self) -> usize {
        if self == Probe::Large { 256 << 10 } else { 12 << 10 }
    }

    /// The time after which a path has failed.
    fn time(self, config: &Config) -> Duration {
        config.election_timeout_min * if self == Probe::Large { 1 } else { 2 }
    }

    /// The time within which a path shows that it is much faster than one that has failed.
    fn fast_time(self, config: &Config) -> Duration {
        self.time(config) / 3
    }

    /// Whether it returns within `time`, not counting its round trips.
    async fn passes(
        self,
        (peers, liveness): (&Peers, &Neighbours),
        node: NodeId,
        via: Option<NodeId>,
        time: Duration,
    ) -> bool {
        let hops = via.into_iter().chain([node]).filter_map(|hop| liveness.get(hop));
        let trips = hops.map(|peer| peer.round_trips());
        let round_trip: Duration =
            trips.map(|it| if self == Probe::Large { it.distance() } else { it.average }).sum();
        let probe = peers.send_probe(node, via, self.bytes());
        matches!(timeout(time + PROBE_ROUND_TRIPS * round_trip, probe).await, Ok(Ok(())))
    }
}

/// How this node's links to the other zones compare with the links between those.
#[derive(Debug)]
struct Comparison {
    /// Whether each of this node's links has passed.
    own: Vec<bool>,
    are_others_fast: Option<bool>,
}

impl Comparison {
    fn have_all_failed(&self) -> bool {
        !self.own.is_empty() && !self.own.contains(&true)
    }

    fn is_outdone(&self) -> bool {
        self.have_all_failed() && self.are_others_fast == Some(true)
    }
}

/// Tests the direct link to `node`, for a peer that wants to compare its own links with it.
pub(super) async fn is_link_fast(groups: &Groups, node: NodeId, probe: Probe) -> bool {
    let network = (groups.peers(), groups.neighbours());
    probe.passes(network, node, None, probe.fast_time(groups.config())).await
}

impl Routes {
    /// Whether a route to `node` carries the probe.
    pub(super) async fn carries(&self, node: NodeId, via: Option<NodeId>, probe: Probe) -> bool {
        let (liveness, time) = (&self.transport.liveness, probe.time(&self.config));
        let carries = probe.passes((&self.peers, liveness), node, via, time).await;
        if via.is_none() && probe == Probe::Large {
            liveness.get(node).inspect(|peer| peer.set_narrow(!carries));
        }
        carries
    }

    /// Runs until the node stops.
    pub(super) async fn watch_progress(&self) {
        let (mut pause, mut contrary_rounds) = (PAUSE_MIN, 0);
        let (liveness, slowness) = (&self.transport.liveness, &self.transport.slowness);
        loop {
            self.tasks.tick(self.config.pulse()).await;
            let (suspects, gives_way) = (self.suspects(), slowness.lock().is_blocked);
            let has_doubt = !suspects.is_empty() || gives_way || contrary_rounds > 0;
            let is_far = liveness.is_far();
            if !has_doubt && !is_far || planted!(ProgressUnchecked) {
                continue;
            }
            let large = self.compare(has_doubt.then_some(&suspects), Probe::Large, is_far).await;
            let (has_failure, are_others_narrow) =
                (large.own.contains(&false), large.are_others_fast == Some(false));
            slowness.lock().are_others_narrow = are_others_narrow;
            let is_outdone = large.is_outdone()
                || has_failure
                    && self.compare(Some(&suspects), Probe::Small, false).await.is_outdone();
            let is_contrary = is_outdone != gives_way;
            contrary_rounds = if is_contrary { contrary_rounds + 1 } else { 0 };
            if contrary_rounds == ROUNDS_TO_CHANGE {
                (slowness.lock().is_blocked, contrary_rounds) = (!gives_way, 0);
            }
            let is_in_vain = !gives_way && !is_outdone && (has_failure || are_others_narrow);
            if !is_in_vain {
                pause = PAUSE_MIN;
            }
            if gives_way || contrary_rounds == 0 {
                sleep(pause).await;
                pause = if is_in_vain { PAUSE_MAX.min(2 * pause) } else { PAUSE_MIN };
            }
        }
    }

    /// One round of probes. Without `suspects`, this node's own links are left alone.
    async fn compare(
        &self,
        suspects: Option<&BTreeSet<NodeId>>,
        probe: Probe,
        is_far: bool,
    ) -> Comparison {
        let mut comparison = Comparison { own: Vec::new(), are_others_fast: None };
        if let Some(suspects) = suspects {
            comparison.own = self.examine_all(suspects, probe).await;
        }
        if is_far || comparison.have_all_failed() {
            comparison.are_others_fast = self.are_others_fast(probe).await;
        }
        tracing::debug!(?probe, ?comparison, "sent probes");
        comparison
    }

    /// The peers that respond to pulses, while data between them and this node has waited for too long.
    fn suspects(&self) -> BTreeSet<NodeId> {
        let peers = self.transport.liveness.iter();
        let suspects = peers.filter(|(_, peer)| peer.take_suspicion() && peer.health().responds);
        suspects.map(|(node, _)| node).collect()
    }

    /// Notes the peers for which data waits, until the node stops.
    pub(super) async fn watch_waits(&self) {
        loop {
            self.tasks.tick(self.config.pulse()).await;
            for (node, peer) in self.transport.liveness.iter() {
                let patience = self.config.election_timeout_min / 2;
                let wait = self.peers.take_longest_wait(node);
                if wait > patience + 2 * peer.round_trips().distance() {
                    peer.note_wait();
                } else if wait > patience / 3 {
                    self.ping(node);
                }
            }
        }
    }

    /// Forwarded reads may wait for records. A response to this small call ends that wait, unless the link is the cause.
    fn ping(&self, node: NodeId) {
        let (Some(channel), time) = (self.peers.requests(node), self.config.lease()) else {
            return;
        };
        self.tasks.spawn(Kind::Helper, async move {
            let _ = timeout(time, PeerClient::new(channel).probe(ProbeRequest::default())).await;
        });
    }

    /// Examines the links to `suspects`, and at least one to each other zone. Returns the results for the other zones.
    async fn examine_all(&self, suspects: &BTreeSet<NodeId>, probe: Probe) -> Vec<bool> {
        let members = self.transport.roster.now();
        let responding = members.others().filter(|it| self.transport.liveness.responds(it.node));
        let (mut chosen, rest): (Vec<_>, Vec<_>) =
            responding.partition(|it| suspects.contains(&it.node));
        let is_elsewhere = |peer: &Member| !members.share_zone(peer.node, members.me);
        // A suspect may itself be the cause, so every zone also gets a probe to another node if it has one.
        let mut zones = BTreeSet::new();
        chosen
            .extend(rest.into_iter().filter(|it| is_elsewhere(it) && zones.insert(it.az.clone())));
        let results = join_all(chosen.iter().map(|peer| self.examine(peer, probe))).await;
        chosen.into_iter().zip(results).filter(|(it, _)| is_elsewhere(it)).map(|it| it.1).collect()
    }

    /// Whether the probe reaches `peer`, if need be after a change to a relay.
    async fn examine(&self, peer: &Member, probe: Probe) -> bool {
        let (node, fast) = (peer.node, probe.fast_time(&self.config));
        let route = self.peers.relay_to(node);
        let mut current = pin!(self.carries(node, route, probe));
        let early = timeout(fast, &mut current).await.ok();
        if early == Some(true) {
            return true;
        }
        // The relays are tested at the same time, so that a busy moment slows all probes alike.
        let relays = self.relays(node).into_iter().filter(|it| Some(*it) != route).take(RELAYS_MAX);
        let tests = join_all(relays.map(|relay| async move {
            let network = (&self.peers, &self.transport.liveness);
            probe.passes(network, node, Some(relay), fast).await.then_some(relay)
        }));
        let (carries, fast_relays) = join(async { early.is_none() && current.await }, tests).await;
        match fast_relays.into_iter().flatten().next() {
            Some(relay) if !carries && !planted!(NoRelay) => {
                // A pause of either process may have ended between the two probes.
                if !probe.passes((&self.peers, &self.transport.liveness), node, route, fast).await {
                    self.use_relay(peer, relay, "it does not carry large messages");
                }
                true
            }
            _ => carries,
        }
    }

    /// Whether a link between the other two zones is fast. `None` if no peer can tell.
    async fn are_others_fast(&self, probe: Probe) -> Option<bool> {
        let links = self.transport.links_between_others(self.config.lease());
        let deadline =
            2 * self.config.lease() + PROBE_ROUND_TRIPS * self.transport.liveness.round_trip();
        let ask = |(from, to)| timeout(deadline, self.transport.test_link(from, to, probe));
        let results = join_all(links.into_iter().take(RELAYS_MAX).map(ask)).await;
        results.into_iter().filter_map(|result| result.ok().flatten()).max()
    }
}
