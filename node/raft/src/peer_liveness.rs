//! What this node knows of its peers from their pulses: whether they are alive, and which groups they claim to lead.
//!
//! Invariant: everything here expires. A peer's leadership claims are evidence only as of its newest pulse that renewed
//! them, and not at all once its process is known to have died. Must not know openraft, nor how pulses travel.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tristream_base::members::{PerPeer, Roster};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::slowness::RoundTrips;

/// A peer that has not responded for longer may be down.
const QUIET: Duration = Duration::from_secs(2);

/// The liveness and the leadership claims of the other nodes of the cluster.
pub struct Neighbours {
    roster: Roster,
    peers: PerPeer<PeerLiveness>,
}

/// The liveness and the leadership claims of one peer.
#[derive(Debug)]
pub(super) struct PeerLiveness {
    /// The peer is considered down after it has been silent for this long.
    timeout: Duration,
    /// When this node began to listen for it.
    known_since: Instant,
    state: Mutex<PeerState>,
    /// Changes when the peer responds after it was considered down.
    returns: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct PeerState {
    /// When it last called this node.
    called: Option<Instant>,
    /// When it last responded to a pulse.
    responded: Option<Instant>,
    /// When it last renewed its claims.
    renewed: Option<Instant>,
    /// When its process was last found dead.
    died: Option<Instant>,
    /// When its drain ends, according to its last response.
    drained_until: Option<Instant>,
    /// Whether it supports pulses, according to its last response. An older release does not.
    knows_pulses: bool,
    knows_dormancy: bool,
    gives_way: bool,
    round_trips: RoundTrips,
    /// Data for it has waited for too long, and no pulse has told it yet.
    has_own_wait: bool,
    /// Data has waited in either direction, and no probe has followed yet.
    is_suspect: bool,
    /// The direct link has failed its last large probe.
    is_narrow: bool,
    /// The nodes that it reaches directly and promptly, according to its last response.
    reaches: Vec<u64>,
    claims_version: u64,
    /// The groups that it leads, and in which terms.
    claims: BTreeSet<(GroupId, u64)>,
}

/// Whether a peer responds to pulses, and whether it renews its claims. When either changes, `takeover` examines every
/// group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Health {
    pub(super) responds: bool,
    pub(super) renews_claims: bool,
}

impl Neighbours {
    pub(super) fn new(roster: &Roster, timeout: Duration) -> Neighbours {
        let peers = PerPeer::new(roster, move |_| {
            let (known_since, returns) = (Instant::now(), watch::channel(()).0);
            Some(PeerLiveness { timeout, known_since, state: Mutex::default(), returns })
        });
        Neighbours { roster: roster.clone(), peers }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&PeerLiveness> {
        self.peers.get(node)
    }

    /// The current peers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &PeerLiveness)> {
        self.peers.iter()
    }

    /// Whether a peer responds to pulses.
    pub fn responds(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.health().responds)
    }

    /// Whether a peer responds, and has not given way because of its links.
    #[doc(hidden)]
    pub fn is_useful(&self, node: NodeId) -> bool {
        self.responds(node) && self.get(node).is_some_and(|peer| !peer.state.lock().gives_way)
    }

    /// The average round trip to the farthest peer that responds, up to the time after which a peer counts as down.
    /// Deadlines grow with it.
    #[doc(hidden)]
    pub fn round_trip(&self) -> Duration {
        let responding = self.iter().filter(|(_, peer)| peer.has_responded(QUIET));
        responding
            .map(|(_, peer)| peer.round_trips().average.min(peer.timeout))
            .max()
            .unwrap_or_default()
    }

    /// Whether the direct link to any peer has failed its last large probe.
    #[doc(hidden)]
    pub fn has_narrow_link(&self) -> bool {
        self.iter().any(|(_, peer)| peer.is_narrow())
    }

    /// Whether no other zone responds promptly.
    pub(super) fn is_far(&self) -> bool {
        !self.are_majority(|peer| peer.health().responds && !peer.is_slow())
    }

    /// Whether any peer has called this process or responded to it.
    pub fn has_heard_any(&self) -> bool {
        let is_heard = |state: &PeerState| state.called.or(state.responded).is_some();
        self.iter().any(|(_, peer)| is_heard(&peer.state.lock()))
    }

    /// For how long this node has listened for a peer without hearing from it.
    pub fn silence(&self, node: NodeId) -> Duration {
        let Some(peer) = self.get(node) else { return Duration::ZERO };
        let state = peer.state.lock();
        state.called.max(state.responded).unwrap_or(peer.known_since).elapsed()
    }

    /// Records that a peer has called this node, which shows that it is alive.
    pub(super) fn called(&self, node: NodeId) {
        if let Some(peer) = self.get(node) {
            peer.state.lock().called = Some(Instant::now());
        }
    }

    /// Whether a peer has called this node within `time`.
    pub fn has_called(&self, node: NodeId, time: Duration) -> bool {
        self.get(node).is_some_and(|peer| is_within(peer.state.lock().called, time))
    }

    /// Whether any peer has not responded for a while.
    pub fn is_one_quiet(&self) -> bool {
        self.iter().any(|(_, peer)| !peer.has_responded(QUIET))
    }

    /// Whether any peer has stopped renewing its claims for a while, which may mean that its disk is stalled.
    pub fn is_one_unfit(&self) -> bool {
        let has_stopped_renewing =
            |state: &PeerState| state.renewed.is_some() && !is_within(state.renewed, QUIET);
        self.iter().any(|(_, peer)| has_stopped_renewing(&peer.state.lock()))
    }

    /// For how much longer a peer is drained, as it last said.
    pub fn drained_for(&self, node: NodeId) -> Duration {
        let until = self.get(node).and_then(|peer| peer.state.lock().drained_until);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Whether this node and the peers for which `counts` is true cover a majority of the zones. With one node per
    /// zone, that is a quorum of every group that has no replica to move.
    pub(super) fn are_majority(&self, counts: impl Fn(&PeerLiveness) -> bool) -> bool {
        let members = self.roster.now();
        members.has_most_zones(|it| it.node == members.me || self.get(it.node).is_some_and(&counts))
    }

    /// The peer with the newest claim to lead `group`, among those that renew their claims. This node need not have a
    /// replica of the group.
    pub fn claimed_leader(&self, group: GroupId) -> Option<NodeId> {
        let claim = |(node, peer): (NodeId, &PeerLiveness)| {
            let state = peer.state.lock();
            let (_, term) = state.claims.range((group, 0)..=(group, u64::MAX)).next_back()?;
            is_within(state.renewed, peer.timeout).then_some((*term, node))
        };
        self.iter().filter_map(claim).max().map(|(_, node)| node)
    }

    /// An alias of [`Neighbours::claimed_leader`].
    pub fn claimant(&self, group: GroupId) -> Option<NodeId> {
        self.claimed_leader(group)
    }

    /// Whether a peer has claimed `group` with a newer leadership than that of `leader` in `term`.
    pub(super) fn has_replaced(&self, group: GroupId, term: u64, leader: NodeId) -> bool {
        self.iter().any(|(node, peer)| {
            peer.state
                .lock()
                .claims
                .range((group, term)..=(group, u64::MAX))
                .any(|(_, theirs)| (*theirs, node) > (term, leader))
        })
    }
}

impl PeerLiveness {
    /// Records a pulse from the peer, and calls `changed` for each group whose claim has changed. Returns the version
    /// of the peer's claims that this node now has.
    pub(super) fn record_pulse(&self, pulse: wire::Pulse, changed: impl Fn(GroupId)) -> u64 {
        let claims = pulse
            .claims
            .map(|claims| claims.groups.into_iter().map(GroupId).zip(claims.terms).collect());
        let mut state = self.state.lock();
        state.is_suspect |= pulse.is_waiting;
        if let Some(claims) = claims {
            let before = std::mem::replace(&mut state.claims, claims);
            before.symmetric_difference(&state.claims).for_each(|(group, _)| changed(*group));
            state.claims_version = pulse.claims_version;
        }
        if pulse.vouches && state.claims_version == pulse.claims_version {
            state.renewed = Some(Instant::now());
        }
        state.claims_version
    }

    /// The peer has responded to a pulse.
    pub(super) fn record_response(&self, response: &wire::AppendAnswer) {
        let mut state = self.state.lock();
        state.knows_pulses = response.claims_version.is_some();
        state.knows_dormancy = response.knows_dormancy;
        state.gives_way = response.gives_way;
        state.reaches.clone_from(&response.reaches);
        state.drained_until =
            Instant::now().checked_add(Duration::from_millis(response.drained_ms));
        let before = state.responded.replace(Instant::now());
        drop(state);
        if !is_within(before, self.timeout) {
            self.returns.send_replace(());
        }
    }

    /// See [`RoundTrips::note`].
    pub(super) fn note_round_trip(&self, round_trip: Duration, limit: Duration) {
        self.state.lock().round_trips.note(round_trip, limit);
    }

    pub(super) fn round_trips(&self) -> RoundTrips {
        self.state.lock().round_trips
    }

    /// Data for the peer has waited for too long.
    pub(super) fn note_wait(&self) {
        let mut state = self.state.lock();
        (state.has_own_wait, state.is_suspect) = (true, true);
    }

    pub(super) fn take_suspicion(&self) -> bool {
        std::mem::take(&mut self.state.lock().is_suspect)
    }

    pub(super) fn take_own_wait(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_own_wait)
    }

    pub(super) fn set_narrow(&self, is_narrow: bool) {
        self.state.lock().is_narrow = is_narrow;
    }

    pub(super) fn is_narrow(&self) -> bool {
        self.state.lock().is_narrow
    }

    pub(super) fn is_slow(&self) -> bool {
        self.state.lock().round_trips.is_slow
    }

    /// The peer's process has died.
    pub(super) fn died(&self) {
        let mut state = self.state.lock();
        (state.responded, state.renewed, state.died) = (None, None, Some(Instant::now()));
    }

    pub(super) fn health(&self) -> Health {
        let state = self.state.lock();
        Health {
            responds: is_within(state.responded, self.timeout),
            renews_claims: is_within(state.renewed, self.timeout),
        }
    }

    /// When the peer's present process last responded to a pulse.
    pub(super) fn last_response(&self) -> Option<Instant> {
        self.state.lock().responded
    }

    pub(super) fn has_responded(&self, within: Duration) -> bool {
        is_within(self.last_response(), within)
    }

    /// Whether the peer has said `within` this time that it reaches `node` directly and promptly.
    pub(super) fn reaches(&self, node: NodeId, within: Duration) -> bool {
        let state = self.state.lock();
        is_within(state.responded, within) && state.reaches.contains(&node.0)
    }

    pub(super) fn knows_pulses(&self) -> bool {
        self.state.lock().knows_pulses
    }

    pub(super) fn needs_heartbeats(&self) -> bool {
        let state = self.state.lock();
        !state.knows_pulses && is_within(state.responded, self.timeout)
    }

    /// Whether it runs an older release, which elects leaders for closed shards too.
    pub(super) fn needs_every_leader(&self) -> bool {
        let state = self.state.lock();
        !state.knows_dormancy && is_within(state.responded, self.timeout)
    }

    /// When the peer last renewed its claim to lead `group` in `term`.
    pub(super) fn claim_renewed_at(&self, group: GroupId, term: u64) -> Option<Instant> {
        let state = self.state.lock();
        state.renewed.filter(|_| state.claims.contains(&(group, term)))
    }

    pub(super) fn has_died_since(&self, time: Instant) -> bool {
        self.state.lock().died >= Some(time)
    }

    /// Wakes when the peer responds after it was considered down.
    pub(super) fn returns(&self) -> watch::Receiver<()> {
        self.returns.subscribe()
    }
}

pub(super) fn is_within(at: Option<Instant>, time: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() <= time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const TIMEOUT: Duration = Duration::from_millis(600);

    fn pulse(claims_version: u64, term: Option<u64>, vouches: bool) -> wire::Pulse {
        let claims = term.map(|term| wire::Claims { groups: vec![7], terms: vec![term] });
        wire::Pulse { claims_version, claims, vouches, is_waiting: false }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_renewing_pulse_of_the_known_version_renews_claims() {
        let all = Neighbours::new(&Roster::of(2), TIMEOUT);
        let peer = all.get(PEER).expect("is known");
        let first = Instant::now();
        assert_eq!(peer.record_pulse(pulse(5, Some(3), true), drop), 5);
        assert_eq!(peer.claim_renewed_at(GroupId(7), 3), Some(first));
        assert_eq!(peer.claim_renewed_at(GroupId(7), 2), None, "another term");
        assert!(
            all.has_replaced(GroupId(7), 3, NodeId(1))
                && !all.has_replaced(GroupId(7), 3, NodeId(3))
        );

        tokio::time::sleep(2 * TIMEOUT).await;
        assert_eq!(peer.record_pulse(pulse(6, None, true), drop), 5, "it has other claims by now");
        peer.record_pulse(pulse(5, None, false), drop);
        assert!(!peer.health().renews_claims);
        peer.record_pulse(pulse(5, None, true), drop);
        assert_eq!(peer.claim_renewed_at(GroupId(7), 3), Some(Instant::now()));

        peer.died();
        assert_eq!(peer.claim_renewed_at(GroupId(7), 3), None);
        assert!(peer.has_died_since(first));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_quiet_until_it_responds_and_some_time_after() {
        let all = Neighbours::new(&Roster::of(2), TIMEOUT);
        assert!(all.is_one_quiet());
        all.get(PEER)
            .expect("is known")
            .record_response(&wire::AppendAnswer { claims_version: Some(0), ..Default::default() });
        assert!(!all.is_one_quiet());
        tokio::time::sleep(2 * QUIET).await;
        assert!(all.is_one_quiet());
    }
}
