//! Judges links by the data that they carry, because a link can pass every pulse and no record.
//!
//! ```text
//!  data waits --> large probe --fails--> a relay is fast --no--> all links fail, and the other two zones are fast
//!                     '--passes: the peer is only busy  '--yes: use it              '--> this node gives way
//! ```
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

/// The time within which a large probe shows that a path is much faster than one that has failed.
fn fast_time(config: &Config) -> Duration {
    config.election_timeout_min / 3
}

/// Whether a large probe returns within `time`, not counting its round trips.
async fn passes(
    (peers, liveness): (&Peers, &Neighbours),
    node: NodeId,
    via: Option<NodeId>,
    time: Duration,
) -> bool {
    let hops = via.into_iter().chain([node]).filter_map(|hop| liveness.get(hop));
    let distance: Duration = hops.map(|peer| peer.round_trips().distance()).sum();
    let probe = timeout(time + PROBE_ROUND_TRIPS * distance, peers.send_large_probe(node, via));
    matches!(probe.await, Ok(Ok(())))
}

/// Tests the direct link to `node`, for a peer that wants to compare its own links with it.
pub(super) async fn is_link_fast(groups: &Groups, node: NodeId) -> bool {
    passes((groups.peers(), groups.neighbours()), node, None, fast_time(groups.config())).await
}

impl Routes {
    /// Whether a route to `node` carries large messages.
    pub(super) async fn carries(&self, node: NodeId, via: Option<NodeId>) -> bool {
        let (liveness, time) = (&self.transport.liveness, self.config.election_timeout_min);
        let carries = passes((&self.peers, liveness), node, via, time).await;
        liveness.get(node).filter(|_| via.is_none()).inspect(|peer| peer.set_narrow(!carries));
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
            let results = if has_doubt { self.examine_all(suspects).await } else { Vec::new() };
            let is_blocked = !results.is_empty() && !results.contains(&true);
            let others = if is_blocked || is_far { self.are_others_fast().await } else { None };
            tracing::debug!(?results, ?others, "sent large probes");
            slowness.lock().are_others_narrow = others == Some(false);
            let is_contrary = (is_blocked && others == Some(true)) != gives_way;
            contrary_rounds = if is_contrary { contrary_rounds + 1 } else { 0 };
            if contrary_rounds == ROUNDS_TO_CHANGE {
                (slowness.lock().is_blocked, contrary_rounds) = (!gives_way, 0);
            }
            let is_in_vain = !gives_way && (results.contains(&false) || others == Some(false));
            if !is_in_vain {
                pause = PAUSE_MIN;
            }
            if gives_way || contrary_rounds == 0 {
                sleep(pause).await;
                pause = if is_in_vain { PAUSE_MAX.min(2 * pause) } else { PAUSE_MIN };
            }
        }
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
    async fn examine_all(&self, suspects: BTreeSet<NodeId>) -> Vec<bool> {
        let members = self.transport.roster.now();
        let responding = members.others().filter(|it| self.transport.liveness.responds(it.node));
        let (mut chosen, rest): (Vec<_>, Vec<_>) =
            responding.partition(|it| suspects.contains(&it.node));
        let is_elsewhere = |peer: &Member| !members.share_zone(peer.node, members.me);
        // A suspect may itself be the cause, so every zone also gets a probe to another node if it has one.
        let mut zones = BTreeSet::new();
        chosen
            .extend(rest.into_iter().filter(|it| is_elsewhere(it) && zones.insert(it.az.clone())));
        let results = join_all(chosen.iter().map(|peer| self.examine(peer))).await;
        chosen.into_iter().zip(results).filter(|(it, _)| is_elsewhere(it)).map(|it| it.1).collect()
    }

    /// Whether large messages reach `peer`, if need be after a change to a relay.
    async fn examine(&self, peer: &Member) -> bool {
        let (node, fast) = (peer.node, fast_time(&self.config));
        let route = self.peers.relay_to(node);
        let mut current = pin!(self.carries(node, route));
        let early = timeout(fast, &mut current).await.ok();
        if early == Some(true) {
            return true;
        }
        // The relays are tested at the same time, so that a busy moment slows all probes alike.
        let relays = self.relays(node).into_iter().filter(|it| Some(*it) != route).take(RELAYS_MAX);
        let tests = join_all(relays.map(|relay| async move {
            let network = (&self.peers, &self.transport.liveness);
            passes(network, node, Some(relay), fast).await.then_some(relay)
        }));
        let (carries, fast_relays) = join(async { early.is_none() && current.await }, tests).await;
        match fast_relays.into_iter().flatten().next() {
            Some(relay) if !carries && !planted!(NoRelay) => {
                // A pause of either process may have ended between the two probes.
                if !passes((&self.peers, &self.transport.liveness), node, route, fast).await {
                    self.use_relay(peer, relay, "it does not carry large messages");
                }
                true
            }
            _ => carries,
        }
    }

    /// Whether a link between the other two zones is fast. `None` if no peer can tell.
    async fn are_others_fast(&self) -> Option<bool> {
        let links = self.transport.links_between_others(self.config.lease());
        let deadline =
            2 * self.config.lease() + PROBE_ROUND_TRIPS * self.transport.liveness.round_trip();
        let ask = |(from, to)| timeout(deadline, self.transport.test_link(from, to));
        let results = join_all(links.into_iter().take(RELAYS_MAX).map(ask)).await;
        results.into_iter().filter_map(|result| result.ok().flatten()).max()
    }
}
