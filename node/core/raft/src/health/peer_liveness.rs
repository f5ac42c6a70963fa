//! What this node knows of its peers: which groups they claim to lead, and what `health` says of
//! them.
//!
//! Invariant: everything here expires. A peer's leadership claims are evidence only as of its
//! newest pulse that renewed them, and not at all once its process is known to have died. Must not
//! know openraft, nor how pulses travel.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tristream_base::members::{PerPeer, Roster};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::contact::Contact;
use super::monitor::Monitor;
use super::{Observation, Outage, Signal, Thresholds};

/// The liveness and the leadership claims of the other nodes of the cluster.
pub struct Liveness {
    roster: Roster,
    peers: PerPeer<PeerLiveness>,
    pub(crate) monitor: Arc<Monitor>,
}

/// The liveness and the leadership claims of one peer.
#[derive(Debug)]
pub(crate) struct PeerLiveness {
    node: NodeId,
    monitor: Arc<Monitor>,
    /// When this node began to listen for it.
    known_since: Instant,
    state: Mutex<PeerState>,
    /// Changes when the peer responds after it was considered down.
    returns: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct PeerState {
    /// When it last renewed its claims.
    renewed: Option<Instant>,
    /// When its drain ends, according to its last response.
    drained_until: Option<Instant>,
    /// Whether it has ever responded to a pulse.
    was_reached: bool,
    claims_version: u64,
    /// The groups that it leads, and in which terms.
    claims: BTreeSet<(GroupId, u64)>,
}

/// Whether a peer responds to pulses, and whether it renews its claims. When either changes,
/// `takeover` examines every group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) responds: bool,
    pub(crate) renews_claims: bool,
}

impl Liveness {
    pub(crate) fn new(roster: &Roster, limits: Thresholds) -> Liveness {
        let monitor = Arc::new(Monitor::new(limits, roster.now()));
        let shared = monitor.clone();
        let peers = PerPeer::new(roster, move |member| {
            let node = member.node;
            let monitor = shared.clone();
            let known_since = Instant::now();
            let returns = watch::channel(()).0;
            Some(PeerLiveness { node, monitor, known_since, state: Mutex::default(), returns })
        });
        Liveness { roster: roster.clone(), peers, monitor }
    }

    /// Why this node is out of service, if it is.
    pub fn outage(&self) -> Option<Outage> {
        self.monitor.machine().outage
    }

    /// For how much longer this node stays out of service although its links are good again.
    pub fn hold_left(&self) -> Option<Duration> {
        self.monitor.machine().hold_left(Instant::now())
    }

    /// This node's recent changes of health, newest first.
    pub fn changes(&self) -> Vec<wire::HealthChange> {
        let members = self.roster.now();
        self.monitor.changes(&members.name_of(members.me))
    }

    /// Records whether this node lacks a commit of the metadata that it knows of.
    pub fn note_metadata_lag(&self, lags: bool) {
        self.monitor.observe(Observation::MetadataLags(lags));
    }

    /// For how long this process has just been paused, if that was long enough for calls to fail.
    pub fn recent_pause(&self) -> Option<Duration> {
        let stalled = self.monitor.limits.stalled;
        let pause = self.monitor.machine().pause_within(stalled, Instant::now());
        (pause >= stalled).then_some(pause)
    }

    /// The part of a wait until now in which this process was running. Only that can be held
    /// against what it waits for.
    pub(crate) fn without_pause(&self, wait: Duration) -> Duration {
        wait.saturating_sub(self.monitor.machine().pause_within(wait, Instant::now()))
    }

    /// Whether every peer responds, and none is late.
    pub fn are_all_prompt(&self) -> bool {
        self.iter().all(|(node, _)| self.responds(node) && !self.is_changing(node))
    }

    /// Without this check, pausing a machine that hosts all nodes would depose every leader.
    pub(crate) fn can_detect_failures(&self) -> bool {
        self.monitor.machine().can_detect_failures(Instant::now())
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&PeerLiveness> {
        self.peers.get(node)
    }

    /// The current peers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &PeerLiveness)> {
        self.peers.iter()
    }

    /// Whether a peer responds to pulses.
    pub fn responds(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(PeerLiveness::responds)
    }

    /// Whether a peer responds, and is not out of service because of its links.
    pub fn is_useful(&self, node: NodeId) -> bool {
        self.responds(node)
            && self.get(node).is_some_and(|peer| !peer.contact(|it| it.is_peer_slow))
    }

    /// The average round trip to the farthest peer that responds, up to the time after which a peer
    /// counts as down. Deadlines grow with it.
    pub fn round_trip(&self) -> Duration {
        let Thresholds { down, stalled, .. } = self.monitor.limits;
        let responding = self.iter().filter(|(_, peer)| peer.has_responded(stalled));
        responding
            .map(|(_, peer)| peer.contact(|it| it.round_trip).min(down))
            .max()
            .unwrap_or_default()
    }

    /// The bytes of this node that its peers have received, as of their last pulses.
    pub fn delivered_bytes(&self) -> u64 {
        self.iter().map(|(_, peer)| peer.contact(Contact::delivered_bytes)).sum()
    }

    /// Whether data has just waited on a link that delivers little.
    pub fn has_narrow_link(&self) -> bool {
        let within = self.monitor.limits.stalled;
        let now = Instant::now();
        self.iter().any(|(_, peer)| peer.contact(|it| it.was_stuck(within, now)))
    }

    /// Whether a peer's state is about to change: it is late but not down yet, or is heard but has
    /// not responded yet.
    pub fn is_changing(&self, node: NodeId) -> bool {
        let is_late = self.silence(node) > self.monitor.limits.late;
        if self.responds(node) { is_late } else { !is_late }
    }

    /// Resolves when a call that begins now should be abandoned, because the peer has stopped
    /// responding, or `must_lead` and cannot. A transfer that advances and a wait for a commit are
    /// no stalls.
    pub async fn stalled(&self, node: NodeId, must_lead: bool) {
        let Thresholds { stalled, pulse, .. } = self.monitor.limits;
        sleep(stalled).await;

        loop {
            let Some(peer) = self.get(node) else { return };
            if !peer.has_responded(stalled) || (must_lead && peer.is_unfit()) {
                return;
            }
            sleep(pulse).await;
        }
    }

    /// Whether any peer has called this process or responded to it.
    pub fn has_heard_any(&self) -> bool {
        self.iter().any(|(_, peer)| peer.contact(Contact::last_heard).is_some())
    }

    /// For how long this node has listened for a peer without hearing from it.
    pub fn silence(&self, node: NodeId) -> Duration {
        let Some(peer) = self.get(node) else { return Duration::ZERO };
        peer.contact(Contact::last_heard).unwrap_or(peer.known_since).elapsed()
    }

    /// Records that a peer has called this node, which shows that it is alive.
    pub(crate) fn called(&self, node: NodeId) {
        self.get(node).inspect(|peer| peer.observe(Signal::Called));
    }

    /// Whether a peer has called this node within `time`.
    pub fn has_called(&self, node: NodeId, time: Duration) -> bool {
        self.get(node).is_some_and(|peer| is_within(peer.contact(|it| it.called), time))
    }

    /// Whether any peer has not responded for a while.
    pub fn is_one_quiet(&self) -> bool {
        self.iter().any(|(_, peer)| !peer.has_responded(self.monitor.limits.stalled))
    }

    /// Whether any peer has stopped renewing its claims for a while, which may mean that its disk
    /// is stalled.
    pub fn is_one_unfit(&self) -> bool {
        self.iter().any(|(_, peer)| peer.is_unfit())
    }

    /// For how much longer a peer is drained, as it last said.
    pub fn drained_for(&self, node: NodeId) -> Duration {
        let until = self.get(node).and_then(|peer| peer.state.lock().drained_until);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Whether this node and the peers for which `counts` is true cover a majority of the zones.
    /// With one node per zone, that is a quorum of every group that has no replica to move.
    pub(crate) fn are_majority(&self, counts: impl Fn(&PeerLiveness) -> bool) -> bool {
        let members = self.roster.now();
        members.has_most_zones(|it| it.node == members.me || self.get(it.node).is_some_and(&counts))
    }

    /// The peer with the newest claim to lead `group`, among those that renew their claims. This
    /// node need not have a replica of the group.
    pub fn claimed_leader(&self, group: GroupId) -> Option<NodeId> {
        let claim = |(node, peer): (NodeId, &PeerLiveness)| {
            let state = peer.state.lock();
            let (_, term) = state.claims.range((group, 0)..=(group, u64::MAX)).next_back()?;
            is_within(state.renewed, self.monitor.limits.down).then_some((*term, node))
        };
        self.iter().filter_map(claim).max().map(|(_, node)| node)
    }

    /// Whether a peer has claimed `group` with a newer leadership than that of `leader` in `term`.
    pub(crate) fn has_replaced(&self, group: GroupId, term: u64, leader: NodeId) -> bool {
        self.iter().any(|(node, peer)| {
            let state = peer.state.lock();
            let mut claims = state.claims.range((group, term)..=(group, u64::MAX));
            // openraft orders the leaders of one term by their node ids.
            claims.any(|(_, their_term)| (*their_term, node) > (term, leader))
        })
    }
}

impl PeerLiveness {
    fn observe(&self, sign: Signal) {
        self.monitor.observe(Observation::Peer(self.node, sign));
    }

    fn contact<T: Default>(&self, read: impl FnOnce(&Contact) -> T) -> T {
        self.monitor.machine().contact(self.node).map(read).unwrap_or_default()
    }

    /// Records a pulse from the peer, and calls `changed` for each group whose claim has changed.
    /// Returns the version of the peer's claims that this node now has.
    pub(crate) fn record_pulse(&self, pulse: wire::Pulse, changed: impl Fn(GroupId)) -> u64 {
        let wire::Pulse { received_bytes: delivered, is_waiting, is_queued, is_starved, .. } =
            pulse;
        self.observe(Signal::Pulse { delivered, is_waiting, is_queued, is_starved });

        let claims = pulse
            .claims
            .map(|claims| claims.groups.into_iter().map(GroupId).zip(claims.terms).collect());
        let mut state = self.state.lock();
        if let Some(claims) = claims {
            let before = std::mem::replace(&mut state.claims, claims);
            before.symmetric_difference(&state.claims).for_each(|(group, _)| changed(*group));
            state.claims_version = pulse.claims_version;
        }

        // A pulse renews only the claims of its own version, which may not have arrived yet.
        let has_current_claims = state.claims_version == pulse.claims_version;
        if pulse.vouches && has_current_claims {
            state.renewed = Some(Instant::now());
        }
        state.claims_version
    }

    /// The peer has responded to a pulse.
    pub(crate) fn record_response(&self, response: wire::AppendAnswer, round_trip: Duration) {
        let mut state = self.state.lock();
        state.was_reached = true;
        state.drained_until =
            Instant::now().checked_add(Duration::from_millis(response.drained_ms));
        drop(state);

        let wire::AppendAnswer { reaches, gives_way: is_slow, is_out_of_service, .. } = response;
        let was_down = !self.responds();
        self.observe(Signal::Response { round_trip, reaches, is_slow, is_out_of_service });

        if was_down {
            self.returns.send_replace(());
        }
    }

    /// How long a read waits for the peer's sample. `None` if the peer is late, or is out of
    /// service.
    pub(crate) fn patience_for_sample(&self) -> Option<Duration> {
        let Thresholds { pulse, late, .. } = self.monitor.limits;
        self.contact(|it| {
            let is_prompt = is_within(it.responded, late) && !it.is_out_of_service;
            (it.is_metered() && is_prompt).then(|| pulse + 2 * it.round_trip)
        })
    }

    /// Whether this node's live traffic for the peer has just queued.
    pub(crate) fn is_queued(&self) -> bool {
        is_within(self.contact(|it| it.upload_queued), 2 * self.monitor.limits.pulse)
    }

    /// Whether this node's data for the peer is stuck.
    pub(crate) fn is_waiting(&self) -> bool {
        is_within(self.contact(|it| it.upload_stuck), self.monitor.limits.late)
    }

    /// The peer's process has died.
    pub(crate) fn died(&self) {
        self.observe(Signal::Died);
        self.state.lock().renewed = None;
    }

    fn responds(&self) -> bool {
        self.has_responded(self.monitor.limits.down)
    }

    /// Whether the peer has stopped renewing its claims for a while.
    fn is_unfit(&self) -> bool {
        self.state.lock().renewed.is_some_and(|at| at.elapsed() > self.monitor.limits.stalled)
    }

    pub(crate) fn health(&self) -> Health {
        let renews_claims = is_within(self.state.lock().renewed, self.monitor.limits.down);
        Health { responds: self.responds(), renews_claims }
    }

    /// When the peer's present process last responded to a pulse.
    pub(crate) fn last_response(&self) -> Option<Instant> {
        self.contact(|it| it.responded)
    }

    pub(crate) fn has_responded(&self, within: Duration) -> bool {
        is_within(self.last_response(), within)
    }

    pub(crate) fn was_ever_reached(&self) -> bool {
        self.state.lock().was_reached
    }

    /// When the peer last renewed its claim to lead `group` in `term`.
    pub(crate) fn claim_renewed_at(&self, group: GroupId, term: u64) -> Option<Instant> {
        let state = self.state.lock();
        if state.claims.contains(&(group, term)) { state.renewed } else { None }
    }

    pub(crate) fn has_died_since(&self, time: Instant) -> bool {
        self.contact(|it| it.died) >= Some(time)
    }

    /// Wakes when the peer responds after it was considered down.
    pub(crate) fn returns(&self) -> watch::Receiver<()> {
        self.returns.subscribe()
    }
}

pub(crate) fn is_within(at: Option<Instant>, time: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() <= time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const TIMEOUT: Duration = Duration::from_millis(600);

    fn pulse(claims_version: u64, term: Option<u64>, vouches: bool) -> wire::Pulse {
        let claims = term.map(|term| wire::Claims { groups: vec![7], terms: vec![term] });
        wire::Pulse { claims_version, claims, vouches, ..Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_renewing_pulse_of_the_known_version_renews_claims() {
        let all = Liveness::new(&Roster::of(2), Thresholds::usual());
        let peer = all.get(PEER).expect("is known");
        let first = Instant::now();
        assert_eq!(peer.record_pulse(pulse(5, Some(3), true), drop), 5);
        assert_eq!(peer.claim_renewed_at(GroupId(7), 3), Some(first));
        assert_eq!(peer.claim_renewed_at(GroupId(7), 2), None, "another term");
        assert!(all.has_replaced(GroupId(7), 3, NodeId(1)));
        assert!(!all.has_replaced(GroupId(7), 3, NodeId(3)));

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
    async fn a_read_does_not_wait_for_a_peer_that_is_out_of_service() {
        let all = Liveness::new(&Roster::of(2), Thresholds::usual());
        let peer = all.get(PEER).expect("is known");
        peer.record_pulse(wire::Pulse { received_bytes: Some(0), ..Default::default() }, drop);

        for is_out_of_service in [false, true, false] {
            let response = wire::AppendAnswer { is_out_of_service, ..Default::default() };
            peer.record_response(response, Duration::ZERO);
            assert_eq!(peer.patience_for_sample().is_none(), is_out_of_service);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_quiet_until_it_responds_and_some_time_after() {
        let all = Liveness::new(&Roster::of(2), Thresholds::usual());
        assert!(all.is_one_quiet());
        all.get(PEER)
            .expect("is known")
            .record_response(wire::AppendAnswer::default(), Duration::ZERO);
        assert!(!all.is_one_quiet());
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert!(all.is_one_quiet());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_stalls_only_two_seconds_after_its_peer_stops_responding_or_renewing() {
        for (responses, renewals) in [(1, 1), (300, 900), (900, 300), (300, 0)] {
            let all = Liveness::new(&Roster::of(2), Thresholds::usual());
            let begun = Instant::now();
            let peer = all.get(PEER).expect("is known");
            let pulses = async {
                for count in 0..900 {
                    peer.record_pulse(pulse(5, Some(3), count < renewals), drop);
                    if count < responses {
                        peer.record_response(wire::AppendAnswer::default(), Duration::ZERO);
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            };
            tokio::select! {
                () = pulses => panic!("it never stalls"),
                () = all.stalled(PEER, true) => {}
            }
            assert_eq!(begun.elapsed().as_secs(), responses.min(300) / 10 + 2);
        }
    }
}
