//! Detects a leader whose log contradicts entries that this replica knows to be committed.
//!
//! Raft rules that out, unless a node has voted after losing data. This replica may then hold the
//! only copy of acknowledged records. Invariant: from then on it accepts no entries or snapshots,
//! and is not discarded. Must not know what the entries hold.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::GroupId;

use crate::convert;
use crate::types::{RaftLogId, RaftVote, Types};

/// The error that such a leader receives.
pub(crate) const REFUSAL: &str = "the histories differ";
const ADVICE: &str = "the leader lacks entries that were committed, so another node has voted after losing data. This \
    node keeps them: copy its data directory, and see \"Histories that differ\" in docs/operating/replace.md";

/// The groups whose history on this node differs from their leader's.
#[derive(Default)]
pub(crate) struct Diverged {
    /// Lets AppendEntries requests skip the lock while `groups` is empty.
    has_any: AtomicBool,
    groups: Mutex<BTreeSet<GroupId>>,
}

impl Diverged {
    pub(crate) fn contains(&self, group: GroupId) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.groups.lock().contains(&group)
    }

    pub(crate) fn count(&self) -> usize {
        self.groups.lock().len()
    }

    /// What an operator must know if there is any such group.
    pub(crate) fn warning(&self) -> Option<String> {
        let groups = self.groups.lock();
        let first = groups.first()?;
        let count = groups.len();
        Some(format!("{REFUSAL} in {count} of this node's groups, such as group {first}: {ADVICE}"))
    }

    /// Forgets a group that was deleted.
    pub(crate) fn forget(&self, group: GroupId) {
        self.groups.lock().remove(&group);
    }

    /// Whether this request may be passed to openraft.
    pub(crate) fn admits(&self, log: &GroupLog, request: &AppendEntriesRequest<Types>) -> bool {
        let ids = request.prev_log_id.iter().chain(request.entries.iter().map(|it| &it.log_id));
        self.admits_ids(log, &request.vote, ids)
    }

    /// Like `admits`, for any message in which the leader with `vote` shows that it has the entries
    /// `ids`.
    pub(crate) fn admits_ids<'a>(
        &self,
        log: &GroupLog,
        vote: &RaftVote,
        ids: impl Iterator<Item = &'a RaftLogId>,
    ) -> bool {
        let group = log.group();
        let state = log.state();
        // A deposed leader may legitimately have other entries, and openraft rejects its requests.
        let is_current = |own: &[u8]| {
            convert::decode_vote(own).is_ok_and(|own| own.leader_id() <= vote.leader_id())
        };
        if let Some(committed) = state.committed.max(state.checkpoint)
            && let Some(theirs) =
                ids.map(convert::entry_id).find(|id| contradicts(*id, committed, |at| log.id(at)))
            && state.vote.as_deref().is_some_and(is_current)
            && self.groups.lock().insert(group)
        {
            self.has_any.store(true, Ordering::Relaxed);
            tracing::error!(%group, ?committed, ?theirs, "{REFUSAL}: {ADVICE}");
        }
        !self.contains(group)
    }
}

/// Whether no log can hold both `theirs` and the `own` entries up to `committed`.
fn contradicts(theirs: EntryId, committed: EntryId, own: impl Fn(u64) -> Option<EntryId>) -> bool {
    if theirs.index > committed.index {
        return theirs < committed;
    }
    let is_of_same_leader = (theirs.term, theirs.node) == (committed.term, committed.node);
    !is_of_same_leader && own(theirs.index).map_or(theirs > committed, |own| own != theirs)
}
