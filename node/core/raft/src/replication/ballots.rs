//! What this node did in the recent elections of the groups that somebody watches.
//!
//! Invariants: nothing is recorded for a group that nobody has asked about lately, and no election
//! reads what is recorded. Must not know who has won.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use tristream_log::EntryId;
use tristream_proto::domain::{GroupId, NodeId};

use crate::convert;
use crate::types::{RaftLogId, Types};

/// For how long a group counts as watched after a question about it.
const WATCH_TIME: Duration = Duration::from_secs(60);
const BALLOTS_PER_GROUP_MAX: usize = 16;

/// This replica's part in one candidacy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ballot {
    /// The term that the candidate wants to lead.
    pub term: u64,
    /// The candidate, which may be this node.
    pub candidate: NodeId,
    /// Whether it only asked whether it would get the vote.
    pub is_pre_vote: bool,
    /// Whether it stood because the leader asked it to. Only its own ballot says so.
    pub is_invited: bool,
    /// The last entry of the candidate's log.
    pub candidate_last: Option<EntryId>,
    /// The entry that this replica compared it with.
    pub own_last: Option<EntryId>,
    /// What this replica did.
    pub decision: Decision,
}

/// What a replica did about a candidacy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// It is the candidate.
    Stood,
    /// It led, and asked the candidate to take over.
    HandedOver,
    /// It supported the candidate.
    Granted,
    /// It refused, because the candidate's log is behind its own.
    LogBehind,
    /// It refused, because it does not consider the leader lost.
    HasLeader,
    /// It refused, because it supports another candidate.
    SupportsOther,
    /// openraft refused, which gives no reason.
    Refused,
}

impl Ballot {
    /// The candidate's own ballot.
    pub(crate) fn of(request: &VoteRequest<Types>, is_pre_vote: bool) -> Ballot {
        let candidate = request.vote.leader_id();
        let last = request.last_log_id.as_ref().map(convert::entry_id);
        Ballot {
            term: candidate.term,
            candidate: NodeId(candidate.node_id),
            is_pre_vote,
            is_invited: request.leadership_transfer_from.is_some(),
            candidate_last: last,
            own_last: last,
            decision: Decision::Stood,
        }
    }

    /// The ballot of the leader of `term`, which transfers its leadership.
    pub(crate) fn of_transfer(term: u64, successor: NodeId) -> Ballot {
        Ballot {
            term: term + 1,
            candidate: successor,
            is_pre_vote: false,
            is_invited: false,
            candidate_last: None,
            own_last: None,
            decision: Decision::HandedOver,
        }
    }

    /// A voter's ballot in the same candidacy.
    pub(crate) fn decided(self, decision: Decision, own_last: Option<RaftLogId>) -> Ballot {
        Ballot { decision, own_last: own_last.as_ref().map(convert::entry_id), ..self }
    }
}

/// The ballots of the watched groups.
#[derive(Default)]
pub(crate) struct Ballots(Mutex<BTreeMap<GroupId, Watched>>);

struct Watched {
    until: Instant,
    ballots: VecDeque<Ballot>,
}

impl Ballots {
    /// Returns the ballots of a group, oldest first, and records further ones for a while.
    pub(crate) fn watch(&self, group: GroupId) -> Vec<Ballot> {
        let now = Instant::now();
        let mut groups = self.0.lock();
        groups.retain(|_, watched| now < watched.until);

        let watched =
            groups.entry(group).or_insert(Watched { until: now, ballots: VecDeque::new() });
        watched.until = now + WATCH_TIME;
        watched.ballots.iter().copied().collect()
    }

    pub(crate) fn record(&self, group: GroupId, ballot: Ballot) {
        let mut groups = self.0.lock();
        let Some(watched) = groups.get_mut(&group) else { return };
        if Instant::now() >= watched.until {
            groups.remove(&group);
            return;
        }

        // A candidate asks each voter, and repeats its request until it has won.
        watched.ballots.retain(|earlier| *earlier != ballot);
        if watched.ballots.len() == BALLOTS_PER_GROUP_MAX {
            watched.ballots.pop_front();
        }
        watched.ballots.push_back(ballot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[tokio::test(start_paused = true)]
    async fn only_the_newest_ballots_of_a_watched_group_are_kept() {
        let ballots = Ballots::default();
        let ballot = |term| Ballot::of_transfer(term, NodeId(1));
        ballots.record(GROUP, ballot(1));
        assert_eq!(ballots.watch(GROUP), []);

        for term in 0..20 {
            ballots.record(GROUP, ballot(term));
            ballots.record(GROUP, ballot(term));
        }
        assert_eq!(ballots.watch(GROUP), Vec::from_iter((4..20).map(ballot)));

        tokio::time::advance(WATCH_TIME).await;
        ballots.record(GROUP, ballot(20));
        assert!(ballots.0.lock().is_empty());
    }
}
