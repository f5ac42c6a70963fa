//! What the groups that this node leads could not deliver to one peer, and when they try again.
//!
//! Without periodic heartbeats, nothing else repeats a lost message. Invariants: a group whose
//! request failed has a pending heartbeat for the peer, which carries the commit index; retries
//! have a bounded rate and use bounded memory, however many groups fail. Must not know openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};
use tristream_proto::domain::GroupId;

use crate::health::peer_liveness::PeerLiveness;

/// The minimum pause after a request failed.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
/// What each failing group adds to the pause of all groups, while the peer responds to pulses and
/// while it does not.
const RETRY_PAUSE_PER_GROUP: Duration = Duration::from_micros(250);
const ABSENT_PAUSE_PER_GROUP: Duration = Duration::from_millis(5);
/// How many groups bring the peer up to date at a time. Each holds a request of up to 2 MiB.
const CATCHING_UP_MAX: usize = 64;

/// The retry backlog for one peer.
pub(crate) struct RetryBacklog {
    groups: Mutex<Groups>,
    catching_up: Semaphore,
}

#[derive(Default)]
struct Groups {
    /// Since when each group's requests have been failing.
    failing: BTreeMap<GroupId, Instant>,
    /// The groups that must send the peer a heartbeat.
    pending_heartbeats: BTreeSet<GroupId>,
    /// The groups whose trim point has passed what the peer is being sent.
    expired: BTreeSet<GroupId>,
    /// Where `take_pending_heartbeats` resumes, so that groups that fail repeatedly do not starve
    /// the others.
    next: u64,
}

impl RetryBacklog {
    pub(super) fn new() -> RetryBacklog {
        RetryBacklog { groups: Mutex::default(), catching_up: Semaphore::new(CATCHING_UP_MAX) }
    }

    pub(crate) fn failed(&self, group: GroupId) {
        let mut groups = self.groups.lock();
        groups.failing.entry(group).or_insert_with(Instant::now);
        groups.pending_heartbeats.insert(group);
    }

    /// Records that the peer has responded to the group, or that the group no longer sends it
    /// requests.
    pub(crate) fn settled(&self, group: GroupId) {
        self.groups.lock().failing.remove(&group);
    }

    /// Makes the group end its session at the next response, so that the peer continues from a
    /// checkpoint.
    pub(crate) fn mark_expired(&self, group: GroupId) {
        self.groups.lock().expired.insert(group);
    }

    pub(super) fn take_expired(&self, group: GroupId) -> bool {
        self.groups.lock().expired.remove(&group)
    }

    pub(crate) fn failing_since(&self, group: GroupId) -> Option<Instant> {
        self.groups.lock().failing.get(&group).copied()
    }

    pub(crate) fn failing(&self) -> Vec<GroupId> {
        self.groups.lock().failing.keys().copied().collect()
    }

    /// Takes up to `count` groups with a pending heartbeat. If a heartbeat fails, it becomes
    /// pending again.
    pub(crate) fn take_pending_heartbeats(&self, count: usize) -> Vec<GroupId> {
        let mut groups = self.groups.lock();
        let next = GroupId(groups.next);
        let in_turn =
            groups.pending_heartbeats.range(next..).chain(groups.pending_heartbeats.range(..next));
        let taken: Vec<GroupId> = in_turn.copied().take(count).collect();
        for group in &taken {
            groups.pending_heartbeats.remove(group);
            groups.next = group.0.wrapping_add(1);
        }
        taken
    }

    pub(crate) fn retain(&self, is_open: impl Fn(GroupId) -> bool) {
        let mut groups = self.groups.lock();
        groups.failing.retain(|group, _| is_open(*group));
        groups.pending_heartbeats.retain(|group| is_open(*group));
        groups.expired.retain(|group| is_open(*group));
    }

    /// Waits until a group whose request failed `at` that time may try again: when the peer
    /// returns, or after a pause. The pause ends even while the peer is down, because openraft
    /// purges no log while it waits for a request.
    pub(super) async fn pause(&self, at: Instant, peer: &PeerLiveness) {
        let mut returns = peer.returns();
        let each =
            if peer.health().responds { RETRY_PAUSE_PER_GROUP } else { ABSENT_PAUSE_PER_GROUP };
        let failing = self.groups.lock().failing.len() as u32;
        let _ = timeout_at(at + RETRY_PAUSE_MIN + each * failing, returns.changed()).await;
    }

    /// Waits for a catch-up permit, which a group needs to bring the peer up to date.
    pub(super) async fn catch_up_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.catching_up.acquire().await.ok()
    }

    /// Takes a catch-up permit without waiting, for a caller that already holds a snapshot in
    /// memory.
    pub(super) fn try_catch_up_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.catching_up.try_acquire().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_that_fail_again_keep_no_other_one_waiting() {
        let backlog = RetryBacklog::new();
        (1..=3).map(GroupId).for_each(|group| backlog.failed(group));
        assert_eq!(backlog.take_pending_heartbeats(2), [1, 2].map(GroupId));
        (1..=2).map(GroupId).for_each(|group| backlog.failed(group));
        assert_eq!(backlog.take_pending_heartbeats(2), [3, 1].map(GroupId));
        backlog.settled(GroupId(2));
        assert_eq!(
            backlog.take_pending_heartbeats(2),
            [GroupId(2)],
            "the response may have been to an older request"
        );
    }
}
