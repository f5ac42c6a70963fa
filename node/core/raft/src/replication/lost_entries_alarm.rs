//! Detects a peer that has lost entries which it had acknowledged to this node
//! (`tristream_peers_with_lost_memory`).
//!
//! Owns the newest entry that a peer has acknowledged, for each group that this node leads. A peer
//! acknowledges only what its disk has synced, and a leader never removes its own entries. So if a
//! peer acknowledged an entry before a request was sent, and then reports a conflict at or before
//! that entry, it runs on a stale data directory, or its disk has lost synced writes. Invariant:
//! reordered responses and ordinary restarts, elections and repairs cause no alarm. Must not know
//! how requests travel, nor what becomes of such a peer.
//!
//! A new leader has no acknowledgments to compare with. It finds the end of the peer's log, and
//! sends it the rest.

use std::collections::BTreeMap;

use openraft::raft::AppendError;
use parking_lot::Mutex;
use tristream_base::warnings::Warnings;
use tristream_proto::domain::{GroupId, NodeId};

use crate::convert::Appended;
use crate::types::RaftVote;

/// The text of the warning, which follows the name of the node.
const WHAT_TO_DO: &str = "is missing records that it had acknowledged (its data directory is stale, or its disk lost \
     writes), and its vote can undo them: stop it now, then see \"A stale data directory\" in \
     docs/operating/replace.md";

/// What one peer has acknowledged to this node.
pub(crate) struct Acknowledgments {
    node: NodeId,
    az: String,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    newest: BTreeMap<GroupId, Acknowledged>,
    /// Whether the loss has been logged. It is not logged again until the peer has regained all
    /// entries.
    is_reported: bool,
}

/// The newest entry that a peer acknowledged in one group.
#[derive(Clone, Copy)]
struct Acknowledged {
    /// The term in which this node was the leader.
    term: u64,
    index: u64,
    is_lost: bool,
}

/// What a peer had acknowledged in one group before a request was sent.
#[derive(Clone, Copy)]
pub(crate) struct Baseline {
    group: GroupId,
    term: u64,
    pub(crate) index: Option<u64>,
}

impl Acknowledgments {
    pub(crate) fn new(node: NodeId, az: &str) -> Acknowledgments {
        Acknowledgments { node, az: az.to_owned(), known: Mutex::default() }
    }

    /// Call this before sending a request, and pass the result to `check_response`. `vote` is that
    /// of the request.
    pub(crate) fn before(&self, group: GroupId, vote: &RaftVote) -> Baseline {
        let term = vote.leader_id().term;
        let known = self.known.lock();
        let acknowledged =
            known.newest.get(&group).filter(|acknowledged| acknowledged.term == term);
        Baseline { group, term, index: acknowledged.map(|acknowledged| acknowledged.index) }
    }

    /// Records a response, and passes it on.
    ///
    /// # Errors
    /// The response shows that the peer has lost acknowledged entries. openraft must not see it,
    /// because it would repeat its request at once and forever, and consider the peer a healthy
    /// follower.
    pub(crate) fn check_response(
        &self,
        before: Baseline,
        response: Appended,
    ) -> Result<Appended, &'static str> {
        match &response {
            Ok(Some(id)) => self.acknowledged(before, id.index()),
            Err(AppendError::Conflict { log_id: id, .. }) if before.index >= Some(id.index()) => {
                self.lost(before, id.index());
                return Err("the peer has lost acknowledged entries");
            }
            _ => {}
        }
        Ok(response)
    }

    fn acknowledged(&self, Baseline { group, term, .. }: Baseline, index: u64) {
        let acknowledged = Acknowledged { term, index, is_lost: false };
        let mut known = self.known.lock();
        let newest = known.newest.entry(group).or_insert(acknowledged);
        if (newest.term, newest.index) <= (term, index) {
            *newest = acknowledged;
        }
    }

    fn lost(&self, Baseline { group, term, index }: Baseline, at: u64) {
        let mut known = self.known.lock();
        if let Some(newest) = known.newest.get_mut(&group).filter(|newest| newest.term == term) {
            newest.is_lost = true;
        }
        if !std::mem::replace(&mut known.is_reported, true) {
            tracing::error!(
                node = %self.node, az = self.az, %group, term, acked = index, lacks = at,
                "a node has lost data: it {WHAT_TO_DO}"
            );
        }
    }

    /// Forgets what the peer has acknowledged in a group that it has left since.
    pub(crate) fn forget(&self, group: GroupId) {
        self.known.lock().newest.remove(&group);
    }

    /// Forgets the groups that this node does not lead. Returns whether the peer has lost
    /// acknowledged entries in any of the remaining groups, and keeps a warning set while it has.
    pub(crate) fn review(
        &self,
        is_leader_of: impl Fn(GroupId) -> bool,
        warnings: &Warnings,
    ) -> bool {
        let mut known = self.known.lock();
        known.newest.retain(|group, _| is_leader_of(*group));
        known.is_reported = known.newest.values().any(|acknowledged| acknowledged.is_lost);
        let subject = format!("memory of {}", self.az);
        if known.is_reported {
            warnings.set(&subject, format!("{} {WHAT_TO_DO}", self.az))
        } else {
            warnings.clear(&subject)
        }
        known.is_reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert;
    use crate::types::RaftLogId;
    use tristream_log::EntryId;

    const GROUP: GroupId = GroupId(7);

    fn id(index: u64) -> RaftLogId {
        convert::log_id(EntryId { term: 1, node: NodeId(1), index })
    }

    fn lacks(index: u64) -> Appended {
        Err(AppendError::Conflict { log_id: id(index), hint: None })
    }

    fn leads_in(term: u64) -> RaftVote {
        RaftVote::new_committed(term, 1)
    }

    fn has(acknowledgments: &Acknowledgments, before: Baseline, index: u64) {
        assert!(acknowledgments.check_response(before, Ok(Some(id(index)))).is_ok());
    }

    /// Node 3 has acknowledged entry 5 to this node, the leader of term 4.
    fn acknowledged() -> Acknowledgments {
        let acknowledgments = Acknowledgments::new(NodeId(3), "az-c");
        let first = acknowledgments.before(GROUP, &leads_in(4));
        assert!(
            acknowledgments.check_response(first, lacks(9)).is_ok(),
            "nothing is known of it yet"
        );
        has(&acknowledgments, first, 5);
        acknowledgments
    }

    fn has_lost_entries(acknowledgments: &Acknowledgments) -> bool {
        acknowledgments.review(|_| true, &Warnings::default())
    }

    #[test]
    fn a_peer_that_lacks_acknowledged_entries_is_reported_until_it_has_them_again() {
        for lost in [5, 2] {
            let acknowledgments = acknowledged();
            let asked = acknowledgments.before(GROUP, &leads_in(4));
            assert!(acknowledgments.check_response(asked, lacks(lost)).is_err());
            assert!(has_lost_entries(&acknowledgments));
            has(&acknowledgments, asked, 4);
            assert!(has_lost_entries(&acknowledgments), "it lacks one more");
            has(&acknowledgments, asked, 5);
            assert!(!has_lost_entries(&acknowledgments));
        }
    }

    #[test]
    fn a_peer_that_never_had_an_entry_has_lost_nothing() {
        let acknowledgments = acknowledged();
        let asked = acknowledgments.before(GROUP, &leads_in(4));
        assert!(acknowledgments.check_response(asked, lacks(6)).is_ok(), "it had acked less");
        assert!(
            acknowledgments
                .check_response(asked, Err(AppendError::HigherVote(leads_in(5))))
                .is_ok()
        );
        has(&acknowledgments, asked, 8);
        assert!(
            acknowledgments.check_response(asked, lacks(8)).is_ok(),
            "it may have been asked before it had this one"
        );
        let other = acknowledgments.before(GroupId(8), &leads_in(4));
        assert!(acknowledgments.check_response(other, lacks(5)).is_ok(), "another group");
        assert!(!has_lost_entries(&acknowledgments));
    }

    #[test]
    fn what_was_acknowledged_to_an_earlier_leader_no_longer_counts() {
        let acknowledgments = acknowledged();
        let later = acknowledgments.before(GROUP, &leads_in(6));
        assert!(
            acknowledgments.check_response(later, lacks(5)).is_ok(),
            "other leaders may have replaced it"
        );
        has(&acknowledgments, later, 3);
        has(&acknowledgments, acknowledgments.before(GROUP, &leads_in(4)), 9);
        let asked = acknowledgments.before(GROUP, &leads_in(6));
        assert!(
            acknowledgments.check_response(asked, lacks(4)).is_ok(),
            "a late response reported what it had before"
        );
        assert!(acknowledgments.check_response(asked, lacks(3)).is_err());
        assert!(
            !acknowledgments.review(|group| group != GROUP, &Warnings::default()),
            "another node leads"
        );
        assert!(acknowledgments.known.lock().newest.is_empty());
    }
}
