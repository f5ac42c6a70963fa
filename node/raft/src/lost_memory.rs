//! Notices that a peer has lost memory: that it lacks entries which it had acked to this node.
//!
//! Owns the newest entry that a peer acked, for each group that this node leads. A peer acks only what its disk has
//! synced, and a leader never takes back its own entries. So a peer that had acked an entry before it was asked, and then
//! cannot go on from there, runs on an older copy of its data folder, or on a disk that lost what it had synced.
//! Invariant: answers that overtake each other, and all that an ordinary start, election or repair does, cause no
//! alarm. Must not know how requests travel, nor what becomes of such a peer.
//!
//! A new leader has no acks to compare with. It finds out what a peer has, and sends it the rest.

use std::collections::BTreeMap;

use openraft::raft::AppendError;
use parking_lot::Mutex;
use tristream_base::warnings::Warnings;
use tristream_proto::domain::{GroupId, NodeId};

use super::convert::Appended;
use super::types::RaftVote;

/// After the name of the node.
const WHAT_TO_DO: &str = "is missing records that it had acknowledged (its data directory is stale, or its disk lost \
     writes), and its vote can undo them: stop it now, then see \"A stale data directory\" in \
     docs/operating/replace.md";

/// What one peer has acked to this node.
pub(super) struct Acks {
    node: NodeId,
    az: String,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    newest: BTreeMap<GroupId, Acked>,
    /// Whether the loss is in the log. Until the peer has everything again, it is not repeated.
    is_reported: bool,
}

/// The newest entry that a peer acked in one group.
#[derive(Clone, Copy)]
struct Acked {
    /// The term in which this node led.
    term: u64,
    index: u64,
    is_lost: bool,
}

/// What a peer had acked in one group before it was asked.
#[derive(Clone, Copy)]
pub(super) struct Before {
    group: GroupId,
    term: u64,
    pub(super) index: Option<u64>,
}

impl Acks {
    pub(super) fn new(node: NodeId, az: &str) -> Acks {
        Acks { node, az: az.to_owned(), known: Mutex::default() }
    }

    /// To be called before a request is sent, and given to `hear` with its answer. `vote` is that of the request.
    pub(super) fn before(&self, group: GroupId, vote: &RaftVote) -> Before {
        let term = vote.leader_id().term;
        let known = self.known.lock();
        let acked = known.newest.get(&group).filter(|acked| acked.term == term);
        Before { group, term, index: acked.map(|acked| acked.index) }
    }

    /// Notes an answer, and passes it on.
    ///
    /// # Errors
    /// The answer shows that the peer has lost memory. openraft must not see it: it would repeat its request at once and
    /// for ever, and take the peer for one that follows.
    pub(super) fn hear(&self, before: Before, answer: Appended) -> Result<Appended, &'static str> {
        match &answer {
            Ok(Some(id)) => self.acked(before, id.index()),
            Err(AppendError::Conflict { log_id: id, .. }) if before.index >= Some(id.index()) => {
                self.lost(before, id.index());
                return Err("the peer has lost acknowledged entries");
            }
            _ => {}
        }
        Ok(answer)
    }

    fn acked(&self, Before { group, term, .. }: Before, index: u64) {
        let acked = Acked { term, index, is_lost: false };
        let mut known = self.known.lock();
        let newest = known.newest.entry(group).or_insert(acked);
        if (newest.term, newest.index) <= (term, index) {
            *newest = acked;
        }
    }

    fn lost(&self, Before { group, term, index }: Before, at: u64) {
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

    /// Forgets what the peer has acked in a group that it has left since.
    pub(super) fn forget(&self, group: GroupId) {
        self.known.lock().newest.remove(&group);
    }

    /// Forgets the groups that this node does not lead. Warns of the peer while it has lost memory in one of the others, and
    /// returns whether it has.
    pub(super) fn review(&self, is_led: impl Fn(GroupId) -> bool, warnings: &Warnings) -> bool {
        let mut known = self.known.lock();
        known.newest.retain(|group, _| is_led(*group));
        known.is_reported = known.newest.values().any(|acked| acked.is_lost);
        let subject = format!("memory of {}", self.az);
        match known.is_reported {
            true => warnings.set(&subject, format!("{} {WHAT_TO_DO}", self.az)),
            false => warnings.clear(&subject),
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

    fn has(acks: &Acks, before: Before, index: u64) {
        assert!(acks.hear(before, Ok(Some(id(index)))).is_ok());
    }

    /// Node 3 has acked entry 5 to this node, the leader of term 4.
    fn acked() -> Acks {
        let acks = Acks::new(NodeId(3), "az-c");
        let first = acks.before(GROUP, &leads_in(4));
        assert!(acks.hear(first, lacks(9)).is_ok(), "nothing is known of it yet");
        has(&acks, first, 5);
        acks
    }

    fn has_lost_memory(acks: &Acks) -> bool {
        acks.review(|_| true, &Warnings::default())
    }

    #[test]
    fn a_peer_that_lacks_what_it_had_acked_has_lost_memory_until_it_has_it_again() {
        for lost in [5, 2] {
            let acks = acked();
            let asked = acks.before(GROUP, &leads_in(4));
            assert!(acks.hear(asked, lacks(lost)).is_err());
            assert!(has_lost_memory(&acks));
            has(&acks, asked, 4);
            assert!(has_lost_memory(&acks), "it lacks one more");
            has(&acks, asked, 5);
            assert!(!has_lost_memory(&acks));
        }
    }

    #[test]
    fn a_peer_that_never_had_an_entry_has_lost_nothing() {
        let acks = acked();
        let asked = acks.before(GROUP, &leads_in(4));
        assert!(acks.hear(asked, lacks(6)).is_ok(), "it had acked less");
        assert!(acks.hear(asked, Err(AppendError::HigherVote(leads_in(5)))).is_ok());
        has(&acks, asked, 8);
        assert!(
            acks.hear(asked, lacks(8)).is_ok(),
            "it may have been asked before it had this one"
        );
        let other = acks.before(GroupId(8), &leads_in(4));
        assert!(acks.hear(other, lacks(5)).is_ok(), "another group");
        assert!(!has_lost_memory(&acks));
    }

    #[test]
    fn what_was_acked_to_an_earlier_leader_counts_no_more() {
        let acks = acked();
        let later = acks.before(GROUP, &leads_in(6));
        assert!(acks.hear(later, lacks(5)).is_ok(), "other leaders may have replaced it");
        has(&acks, later, 3);
        has(&acks, acks.before(GROUP, &leads_in(4)), 9);
        let asked = acks.before(GROUP, &leads_in(6));
        assert!(acks.hear(asked, lacks(4)).is_ok(), "a late answer told of what it had before");
        assert!(acks.hear(asked, lacks(3)).is_err());
        assert!(!acks.review(|group| group != GROUP, &Warnings::default()), "another node leads");
        assert!(acks.known.lock().newest.is_empty());
    }
}
