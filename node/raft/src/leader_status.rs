//! Whether a group is led, as far as this node can know without asking.
//!
//! Owns the one rule for it: a leader counts while this node has young proof of it. The leader's proof is the answer of
//! a majority, to its entries or to the node's pulses. A follower's is a message of its leader, or a pulse that claims
//! the group. Without proof the node that openraft names may be dead, replaced or cut off. No ack and no read rests on
//! this. Must not know who asks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::alias::SerdeInstantOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftMetrics;
use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_proto::domain::NodeId;

use super::Status;
use super::group::Inner;
use super::peer_liveness::is_within;
use super::quorum::Voters;
use super::types::Types;

/// Where a replica stands in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Stopped,
    Leads {
        term: u64,
    },
    /// It is the leader, and waits to be replaced.
    Yields,
    /// It has young proof of a leader. `claimed_by`: that leader, if its pulses renew the proof.
    Follows {
        claimed_by: Option<NodeId>,
    },
    /// It has none, and does not look for a leader: it needs none (`dormancy`), or it is a learner.
    Idle,
    /// It has none, and needs one.
    Unled {
        term: u64,
        /// Who led in this term.
        former: Option<NodeId>,
        /// Somebody has stood for election since the group was opened, or the group awaits its first one, or a peer may
        /// have woken it in order to stand.
        is_electing: bool,
        heard: Option<Instant>,
    },
}

/// When a follower last had a message of its leader. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Heard(Arc<Mutex<Messages>>);

#[derive(Default)]
struct Messages {
    last: Option<Instant>,
    /// The last term whose leader has begun a transfer.
    transfer_in: Option<u64>,
}

impl Heard {
    /// The leader has just sent something.
    pub(super) fn now(&self) {
        self.0.lock().last = Some(Instant::now());
    }

    /// The leader of `term` transfers its leadership, and its successor needs a moment. Only the first request of a term
    /// counts: a leader that repeats a failing transfer must not keep the others from holding an election. Nor does it
    /// count as the first message, because it does not say what is committed.
    pub(super) fn transfer(&self, term: u64) {
        let mut messages = self.0.lock();
        if messages.transfer_in < Some(term) {
            messages.transfer_in = Some(term);
            messages.last = messages.last.map(|_| Instant::now());
        }
    }

    fn at(&self) -> Option<Instant> {
        self.0.lock().last
    }
}

impl Status {
    /// Who leads the group with a majority behind it. `None` if nobody does, as far as this node can know.
    pub fn led_by(&self) -> Option<NodeId> {
        self.leader.filter(|_| self.proof_age_ms.is_some_and(|age| age <= self.lease_ms))
    }

    /// Whether the group is shown as dormant: it is retired and has no leader. Also while it falls dormant or wakes.
    pub fn is_dormant(&self) -> bool {
        self.is_retired && self.led_by().is_none()
    }
}

impl Inner {
    pub(super) fn led_by(&self) -> Option<NodeId> {
        if self.is_dormant() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .current_leader
            .map(NodeId)
            .filter(|_| is_within(self.proof(&metrics), self.config.lease()))
    }

    /// See [`Group::in_touch`](super::Group::in_touch).
    pub(super) fn in_touch(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let lease = self.config.lease();
        // The first answer is the usual one while a shard is written.
        metrics.last_quorum_acked.as_ref().is_none_or(|at| age(at) <= lease)
            || is_within(self.proof(&metrics), lease)
    }

    /// By the leadership that was published last: `takeover` is told of each change of it.
    pub(super) fn standing(&self) -> Standing {
        if self.has_ended.load(Ordering::Relaxed) {
            return Standing::Stopped;
        }
        let now = *self.leadership.borrow();
        let (term, timeout) = (now.term, self.config.election_timeout_min);
        match now.leader {
            Some(leader) if leader == self.me && self.yields(term) => Standing::Yields,
            Some(leader) if leader == self.me => Standing::Leads { term },
            Some(leader) if is_within(self.claim(leader, term), timeout) => {
                Standing::Follows { claimed_by: Some(leader) }
            }
            Some(leader) if is_within(self.message(leader), timeout) => {
                Standing::Follows { claimed_by: None }
            }
            _ if (self.is_learner() || self.needs_no_leader()) && !self.awaits_log() => {
                Standing::Idle
            }
            former => {
                let is_electing =
                    self.is_retired() || former.is_none() && (term == 0 || term != self.opened_in);
                Standing::Unled { term, former, is_electing, heard: self.heard.at() }
            }
        }
    }

    pub(super) fn yields(&self, term: u64) -> bool {
        self.is_resigning.load(Ordering::Relaxed)
            || self.handed_over_in.load(Ordering::Relaxed) == term
    }

    /// When this replica last had proof that the leader leads.
    pub(super) fn proof(&self, metrics: &RaftMetrics<Types>) -> Option<Instant> {
        let leader = NodeId(metrics.current_leader?);
        if leader != self.me {
            return self.message(leader).max(self.claim(leader, metrics.current_term));
        }
        let is_alone = metrics.membership_config.voter_ids().count() == 1;
        if is_alone && metrics.state == ServerState::Leader {
            return Some(Instant::now());
        }
        self.quorum_answer(metrics)
    }

    /// When the leader last sent something, if its process lives.
    fn message(&self, leader: NodeId) -> Option<Instant> {
        let peer = self.transport.neighbours.get(leader)?;
        self.heard.at().filter(|at| !peer.has_died_since(*at))
    }

    /// When the leader last vouched for its claim. It counts only once this replica has had a message, too: one that
    /// has just opened may not know what is committed.
    fn claim(&self, leader: NodeId, term: u64) -> Option<Instant> {
        self.heard.at()?;
        self.transport.neighbours.get(leader)?.vouched_for(self.id, term)
    }

    /// On the leader: when a majority last answered.
    pub(super) fn quorum_answer(&self, metrics: &RaftMetrics<Types>) -> Option<Instant> {
        let acked = instant(metrics.last_quorum_acked.as_ref()?);
        let answers: Vec<_> = self.answers(metrics).collect();
        let answer =
            |node| answers.iter().find(|(other, _)| *other == node).and_then(|(_, at)| *at);
        acked.max(Voters::of(metrics.membership_config.membership()).reached(answer).flatten())
    }

    /// On the leader: when each replica last answered. Once it has answered in this term, its node's answers to pulses
    /// count for it, up to the time when a request of the group failed.
    pub(super) fn answers<'a>(
        &'a self,
        metrics: &'a RaftMetrics<Types>,
    ) -> impl Iterator<Item = (NodeId, Option<Instant>)> + 'a {
        let (neighbours, term) = (&self.transport.neighbours, metrics.current_term);
        let pulses_count = metrics.heartbeat.is_some()
            && !self.yields(term)
            && !neighbours.has_replaced(self.id, term, self.me);
        let pulse = move |node| {
            let answered = neighbours.get(node)?.last_answer().filter(|_| pulses_count)?;
            let failing = self.transport.arrears(node)?.failing_since(self.id);
            Some(failing.map_or(answered, |since| since.min(answered)))
        };
        metrics.heartbeat.iter().flatten().map(move |(node, at)| {
            let node = NodeId(*node);
            let at = at.as_ref().and_then(|at| instant(at).max(pulse(node)));
            (node, if node == self.me { Some(Instant::now()) } else { at })
        })
    }
}

fn age(at: &SerdeInstantOf<Types>) -> Duration {
    openraft::Instant::elapsed(&**at)
}

fn instant(at: &SerdeInstantOf<Types>) -> Option<Instant> {
    Instant::now().checked_sub(age(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_led_only_while_there_is_young_proof_of_it() {
        let status = |leader: Option<u64>, proof_age_ms| Status {
            leader: leader.map(NodeId),
            proof_age_ms,
            lease_ms: 1_000,
            ..Status::default()
        };
        assert_eq!(status(Some(2), Some(1_000)).led_by(), Some(NodeId(2)));
        assert_eq!(status(Some(2), Some(1_001)).led_by(), None, "it may be dead, or replaced");
        assert_eq!(status(Some(2), None).led_by(), None, "it was never heard");
        assert_eq!(status(None, Some(0)).led_by(), None, "an election is under way");
    }
}
