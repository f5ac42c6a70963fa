//! What this node knows of its peers from their pulses: whether they live, and which groups they claim to lead.
//!
//! Invariant: everything here ages. A peer's claims prove something only as of its newest pulse that vouched for them,
//! and nothing once its process is known to have died. Must not know openraft, nor how pulses travel.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tristream_base::members::{PerPeer, Roster};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::slowness::RoundTrips;

/// A peer that has not answered for longer may be down.
const QUIET: Duration = Duration::from_secs(2);

/// The other nodes of the cluster.
pub struct Neighbours {
    roster: Roster,
    peers: PerPeer<Neighbour>,
}

/// One of them.
#[derive(Debug)]
pub(super) struct Neighbour {
    /// A peer is missed after such a silence.
    timeout: Duration,
    /// When this node began to listen for it.
    known_since: Instant,
    life: Mutex<Life>,
    /// Changes when the peer answers after it was missed.
    returns: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Life {
    /// When it last called this node.
    called: Option<Instant>,
    /// When it last answered a pulse.
    answered: Option<Instant>,
    /// When it last vouched for its claims.
    vouched: Option<Instant>,
    /// When its process was last found dead.
    died: Option<Instant>,
    /// When its drain ends, by its last answer.
    drained_until: Option<Instant>,
    /// By its last answer. An older program does not.
    knows_pulses: bool,
    knows_dormancy: bool,
    round_trips: RoundTrips,
    /// The nodes that it reaches directly and promptly, by its last answer.
    reaches: Vec<u64>,
    claims_version: u64,
    /// The groups that it leads, and in which terms.
    claims: BTreeSet<(GroupId, u64)>,
}

/// A peer's signs of life. When they change, every group needs a look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Signs {
    pub(super) answers: bool,
    pub(super) vouches: bool,
}

impl Neighbours {
    pub(super) fn new(roster: &Roster, timeout: Duration) -> Neighbours {
        let peers = PerPeer::new(roster, move |_| {
            let (known_since, returns) = (Instant::now(), watch::channel(()).0);
            Some(Neighbour { timeout, known_since, life: Mutex::default(), returns })
        });
        Neighbours { roster: roster.clone(), peers }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Neighbour> {
        self.peers.get(node)
    }

    /// The current peers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Neighbour)> {
        self.peers.iter()
    }

    /// Whether a peer responds to pulses.
    pub fn responds(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.signs().answers)
    }

    /// Whether any peer has called this process or responded to it.
    pub fn has_heard_any(&self) -> bool {
        let is_heard = |life: &Life| life.called.or(life.answered).is_some();
        self.iter().any(|(_, peer)| is_heard(&peer.life.lock()))
    }

    /// For how long this node has listened for a peer without hearing from it.
    pub fn silence(&self, node: NodeId) -> Duration {
        let Some(peer) = self.get(node) else { return Duration::ZERO };
        let life = peer.life.lock();
        life.called.max(life.answered).unwrap_or(peer.known_since).elapsed()
    }

    /// A peer has called this node, so it lives.
    pub(super) fn called(&self, node: NodeId) {
        if let Some(peer) = self.get(node) {
            peer.life.lock().called = Some(Instant::now());
        }
    }

    /// Whether a peer has called this node within `time`.
    pub fn has_called(&self, node: NodeId, time: Duration) -> bool {
        self.get(node).is_some_and(|peer| is_within(peer.life.lock().called, time))
    }

    /// Whether a peer has not answered for a while.
    pub fn is_one_quiet(&self) -> bool {
        self.iter().any(|(_, peer)| !peer.has_answered(QUIET))
    }

    /// Whether a peer has not vouched for its claims for a while: its disk may be stalled.
    pub fn is_one_unfit(&self) -> bool {
        let is_unfit = |life: &Life| life.vouched.is_some() && !is_within(life.vouched, QUIET);
        self.iter().any(|(_, peer)| is_unfit(&peer.life.lock()))
    }

    /// For how much longer a peer is drained, as it last said.
    pub fn drained_for(&self, node: NodeId) -> Duration {
        let until = self.get(node).and_then(|peer| peer.life.lock().drained_until);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Whether this node and the peers that `counts` are in most zones. With one node in each, that is a quorum of the
    /// groups that have no replica to move.
    pub(super) fn are_majority(&self, counts: impl Fn(&Neighbour) -> bool) -> bool {
        let members = self.roster.now();
        members.has_most_zones(|it| it.node == members.me || self.get(it.node).is_some_and(&counts))
    }

    /// The peer that vouches for the newest claim to lead `group`, whether this node has a replica of it or not.
    pub fn claimant(&self, group: GroupId) -> Option<NodeId> {
        let claim = |(node, peer): (NodeId, &Neighbour)| {
            let life = peer.life.lock();
            let (_, term) = life.claims.range((group, 0)..=(group, u64::MAX)).next_back()?;
            is_within(life.vouched, peer.timeout).then_some((*term, node))
        };
        self.iter().filter_map(claim).max().map(|(_, node)| node)
    }

    /// Whether a peer has claimed `group` with a newer leadership than that of `leader` in `term`.
    pub(super) fn has_replaced(&self, group: GroupId, term: u64, leader: NodeId) -> bool {
        self.iter().any(|(node, peer)| {
            peer.life
                .lock()
                .claims
                .range((group, term)..=(group, u64::MAX))
                .any(|(_, theirs)| (*theirs, node) > (term, leader))
        })
    }
}

impl Neighbour {
    /// Takes a pulse of the peer, and tells which of its claims have `changed`. Returns which version of them this node
    /// has now.
    pub(super) fn pulsed(&self, pulse: wire::Pulse, changed: impl Fn(GroupId)) -> u64 {
        let claims = pulse
            .claims
            .map(|claims| claims.groups.into_iter().map(GroupId).zip(claims.terms).collect());
        let mut life = self.life.lock();
        if let Some(claims) = claims {
            let before = std::mem::replace(&mut life.claims, claims);
            before.symmetric_difference(&life.claims).for_each(|(group, _)| changed(*group));
            life.claims_version = pulse.claims_version;
        }
        if pulse.vouches && life.claims_version == pulse.claims_version {
            life.vouched = Some(Instant::now());
        }
        life.claims_version
    }

    /// The peer has answered a pulse.
    pub(super) fn answered(&self, answer: &wire::AppendAnswer) {
        let mut life = self.life.lock();
        life.knows_pulses = answer.claims_version.is_some();
        life.knows_dormancy = answer.knows_dormancy;
        life.reaches.clone_from(&answer.reaches);
        life.drained_until = Instant::now().checked_add(Duration::from_millis(answer.drained_ms));
        let before = life.answered.replace(Instant::now());
        drop(life);
        if !is_within(before, self.timeout) {
            self.returns.send_replace(());
        }
    }

    /// See [`RoundTrips::note`].
    pub(super) fn note_round_trip(&self, round_trip: Duration, limit: Duration) {
        self.life.lock().round_trips.note(round_trip, limit);
    }

    pub(super) fn is_slow(&self) -> bool {
        self.life.lock().round_trips.is_slow
    }

    /// The peer's process has died.
    pub(super) fn died(&self) {
        let mut life = self.life.lock();
        (life.answered, life.vouched, life.died) = (None, None, Some(Instant::now()));
    }

    pub(super) fn signs(&self) -> Signs {
        let life = self.life.lock();
        Signs {
            answers: is_within(life.answered, self.timeout),
            vouches: is_within(life.vouched, self.timeout),
        }
    }

    /// When the peer's present process last answered a pulse.
    pub(super) fn last_answer(&self) -> Option<Instant> {
        self.life.lock().answered
    }

    pub(super) fn has_answered(&self, within: Duration) -> bool {
        is_within(self.last_answer(), within)
    }

    /// Whether the peer has said `within` this time that it reaches `node` directly and promptly.
    pub(super) fn reaches(&self, node: NodeId, within: Duration) -> bool {
        let life = self.life.lock();
        is_within(life.answered, within) && life.reaches.contains(&node.0)
    }

    pub(super) fn knows_pulses(&self) -> bool {
        self.life.lock().knows_pulses
    }

    pub(super) fn needs_heartbeats(&self) -> bool {
        let life = self.life.lock();
        !life.knows_pulses && is_within(life.answered, self.timeout)
    }

    /// Whether it runs an older program, which elects leaders for closed shards too.
    pub(super) fn needs_every_leader(&self) -> bool {
        let life = self.life.lock();
        !life.knows_dormancy && is_within(life.answered, self.timeout)
    }

    /// When the peer last vouched that it leads `group` in `term`.
    pub(super) fn vouched_for(&self, group: GroupId, term: u64) -> Option<Instant> {
        let life = self.life.lock();
        life.vouched.filter(|_| life.claims.contains(&(group, term)))
    }

    pub(super) fn has_died_since(&self, time: Instant) -> bool {
        self.life.lock().died >= Some(time)
    }

    /// Wakes when the peer answers after it was missed.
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
        wire::Pulse { claims_version, claims, vouches }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pulse_renews_only_the_claims_that_it_means_and_vouches_for() {
        let all = Neighbours::new(&Roster::of(2), TIMEOUT);
        let peer = all.get(PEER).expect("is known");
        let first = Instant::now();
        assert_eq!(peer.pulsed(pulse(5, Some(3), true), drop), 5);
        assert_eq!(peer.vouched_for(GroupId(7), 3), Some(first));
        assert_eq!(peer.vouched_for(GroupId(7), 2), None, "another term");
        assert!(
            all.has_replaced(GroupId(7), 3, NodeId(1))
                && !all.has_replaced(GroupId(7), 3, NodeId(3))
        );

        tokio::time::sleep(2 * TIMEOUT).await;
        assert_eq!(peer.pulsed(pulse(6, None, true), drop), 5, "it has other claims by now");
        peer.pulsed(pulse(5, None, false), drop);
        assert!(!peer.signs().vouches);
        peer.pulsed(pulse(5, None, true), drop);
        assert_eq!(peer.vouched_for(GroupId(7), 3), Some(Instant::now()));

        peer.died();
        assert_eq!(peer.vouched_for(GroupId(7), 3), None);
        assert!(peer.has_died_since(first));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_quiet_until_it_answers_and_some_time_after() {
        let all = Neighbours::new(&Roster::of(2), TIMEOUT);
        assert!(all.is_one_quiet());
        all.get(PEER)
            .expect("is known")
            .answered(&wire::AppendAnswer { claims_version: Some(0), ..Default::default() });
        assert!(!all.is_one_quiet());
        tokio::time::sleep(2 * QUIET).await;
        assert!(all.is_one_quiet());
    }
}
