//! Whether a group has a leader, as far as this node can know without sending a message.
//!
//! Owns the one rule for it: a leader is valid while this node has recent evidence of its
//! leadership. On the leader, the evidence is a quorum's responses to its AppendEntries requests or
//! to the node's pulses. On a follower, it is a message from the leader, or a pulse that renews the
//! leader's claim on the group. Without evidence, the leader that openraft names may be dead,
//! deposed or partitioned away. No acknowledgment and no read depends on this. Must not know who
//! asks.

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

use super::Inner;
use crate::Status;
use crate::health::peer_liveness::is_within;
use crate::quorum::Voters;
use crate::types::Types;

/// A replica's state in its group, as far as elections are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    Stopped,
    Leader {
        term: u64,
    },
    /// It is the leader, but is waiting to be replaced.
    SteppingDown,
    /// It has recent evidence of a leader. `claimed_by` is that leader, if its pulses renew the
    /// evidence.
    Follower {
        claimed_by: Option<NodeId>,
    },
    /// It has no leader, and starts no election, because it needs no leader (`dormancy`) or is a
    /// learner.
    Idle,
    /// It has no leader, and needs one.
    Leaderless {
        term: u64,
        /// The former leader, if this term had one.
        former: Option<NodeId>,
        /// Whether an election may be in progress: a candidate has started one since the group was
        /// opened, or the group awaits its first one, or a peer may have woken this replica in
        /// order to start one.
        is_electing: bool,
        last_contact: Option<Instant>,
    },
}

/// When a follower last received a message from its leader. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LeaderContact(Arc<Mutex<Messages>>);

#[derive(Default)]
struct Messages {
    last: Option<Instant>,
    /// The last term whose leader has begun a transfer.
    transfer_in: Option<u64>,
}

impl LeaderContact {
    /// Records that a message from the leader has just arrived.
    pub(crate) fn record(&self) {
        self.0.lock().last = Some(Instant::now());
    }

    /// Records that the leader of `term` is transferring its leadership, which gives the target
    /// time to be elected. Only the first request of a term counts, so that a leader that repeats a
    /// failing transfer cannot prevent an election. The request never counts as the first contact,
    /// because it carries no commit index.
    pub(crate) fn record_transfer(&self, term: u64) {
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
    /// The group's leader, if this node has had evidence within the lease that a quorum follows it.
    /// Otherwise `None`.
    pub fn led_by(&self) -> Option<NodeId> {
        let is_lease_valid = self.proof_age_ms.is_some_and(|age| age <= self.lease_ms);
        if is_lease_valid { self.leader } else { None }
    }

    /// Whether the group is reported as dormant: it is retired and has no leader. That includes the
    /// transitions into and out of dormancy.
    pub fn is_dormant(&self) -> bool {
        self.is_retired && self.led_by().is_none()
    }
}

impl Inner {
    pub(crate) fn led_by(&self) -> Option<NodeId> {
        if self.is_dormant() {
            return None;
        }

        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = NodeId(metrics.current_leader?);
        is_within(self.last_evidence(&metrics), self.config.lease()).then_some(leader)
    }

    /// See [`Group::in_touch`](crate::Group::in_touch).
    pub(crate) fn in_touch(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let lease = self.config.lease();
        // The first condition is the usual case while a shard receives writes.
        metrics.last_quorum_acked.as_ref().is_none_or(|at| age(at) <= lease)
            || is_within(self.last_evidence(&metrics), lease)
    }

    /// Uses the leadership that was published last, because `takeover` is notified of each change
    /// of that.
    pub(crate) fn replica_state(&self) -> ReplicaState {
        if self.has_ended.load(Ordering::Relaxed) {
            return ReplicaState::Stopped;
        }

        let now = *self.leadership.borrow();
        let term = now.term;
        let timeout = self.config.election_timeout_min;

        match now.leader {
            Some(leader) if leader == self.me && self.is_stepping_down(term) => {
                ReplicaState::SteppingDown
            }
            Some(leader) if leader == self.me => ReplicaState::Leader { term },
            Some(leader) if is_within(self.last_claim_renewal(leader, term), timeout) => {
                ReplicaState::Follower { claimed_by: Some(leader) }
            }
            Some(leader) if is_within(self.last_message(leader), timeout) => {
                ReplicaState::Follower { claimed_by: None }
            }
            _ if self.starts_no_election() => ReplicaState::Idle,
            former => {
                let is_new_term = term == 0 || term != self.opened_in;
                let is_electing = self.is_retired() || (former.is_none() && is_new_term);
                ReplicaState::Leaderless {
                    term,
                    former,
                    is_electing,
                    last_contact: self.leader_contact.at(),
                }
            }
        }
    }

    fn starts_no_election(&self) -> bool {
        let is_passive = self.is_learner() && !self.is_outgoing_voter();
        (is_passive || self.needs_no_leader()) && !self.awaits_log()
    }

    pub(crate) fn is_stepping_down(&self, term: u64) -> bool {
        self.is_resigning.load(Ordering::Relaxed)
            || self.transfer_started_in.load(Ordering::Relaxed) == term
    }

    /// When this replica last had evidence that the leader is valid.
    pub(crate) fn last_evidence(&self, metrics: &RaftMetrics<Types>) -> Option<Instant> {
        let leader = NodeId(metrics.current_leader?);
        if leader != self.me {
            return self
                .last_message(leader)
                .max(self.last_claim_renewal(leader, metrics.current_term));
        }

        let is_alone = metrics.membership_config.voter_ids().count() == 1;
        if is_alone && metrics.state == ServerState::Leader {
            return Some(Instant::now());
        }

        self.last_quorum_response(metrics)
    }

    /// When the last message from the leader arrived, unless its process has died since.
    fn last_message(&self, leader: NodeId) -> Option<Instant> {
        let peer = self.transport.liveness.get(leader)?;
        self.leader_contact.at().filter(|at| !peer.has_died_since(*at))
    }

    /// When the leader last renewed its claim. A claim counts only once this replica has also
    /// received a message, because a replica that has just opened may not know the commit index.
    fn last_claim_renewal(&self, leader: NodeId, term: u64) -> Option<Instant> {
        self.leader_contact.at()?;
        self.transport.liveness.get(leader)?.claim_renewed_at(self.id, term)
    }

    /// On the leader: when a quorum last responded.
    pub(crate) fn last_quorum_response(&self, metrics: &RaftMetrics<Types>) -> Option<Instant> {
        let acknowledged = instant(metrics.last_quorum_acked.as_ref()?);
        let last_responses: Vec<_> = self.last_responses(metrics).collect();
        let response =
            |node| last_responses.iter().find(|(other, _)| *other == node).and_then(|(_, at)| *at);
        acknowledged
            .max(Voters::of(metrics.membership_config.membership()).reached(response).flatten())
    }

    /// On the leader: when each replica last responded. Once a replica has responded in this term,
    /// its node's responses to pulses count for it, up to the time when a request of the group
    /// failed.
    pub(crate) fn last_responses<'a>(
        &'a self,
        metrics: &'a RaftMetrics<Types>,
    ) -> impl Iterator<Item = (NodeId, Option<Instant>)> + 'a {
        let liveness = &self.transport.liveness;
        let term = metrics.current_term;
        let pulses_count = metrics.heartbeat.is_some()
            && !self.is_stepping_down(term)
            && !liveness.has_replaced(self.id, term, self.me);
        let pulse = move |node| if pulses_count { self.last_pulse_response(node) } else { None };

        metrics.heartbeat.iter().flatten().map(move |(node, at)| {
            let node = NodeId(*node);
            let at = at.as_ref().and_then(|at| instant(at).max(pulse(node)));
            (node, if node == self.me { Some(Instant::now()) } else { at })
        })
    }

    /// When a peer last responded to a pulse, but no later than when a request of this group
    /// failed.
    fn last_pulse_response(&self, node: NodeId) -> Option<Instant> {
        let responded = self.transport.liveness.get(node)?.last_response()?;
        let failing_since = self.transport.backlog(node)?.failing_since(self.id);
        Some(failing_since.map_or(responded, |since| since.min(responded)))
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
    fn a_leader_is_valid_only_while_there_is_recent_evidence_of_it() {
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
