//! What the groups that this node leads could not deliver to one peer, and when they try again.
//!
//! Without periodic heartbeats nothing else repeats a lost message. Invariants: a group whose request failed owes the
//! peer a heartbeat, which tells what is committed; retries cost a bounded rate and bounded memory, however many groups
//! fail. Must not know openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};
use tristream_proto::domain::GroupId;

use crate::peer_liveness::Neighbour;

/// The least pause after a request failed.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
/// What each failing group adds to the pause of all, while the peer answers pulses, and while it does not.
const RETRY_PAUSE_PER_GROUP: Duration = Duration::from_micros(250);
const ABSENT_PAUSE_PER_GROUP: Duration = Duration::from_millis(5);
/// How many groups bring the peer up to date at a time. Each holds a request of up to 2 MiB.
const CATCHING_UP_MAX: usize = 64;

/// The arrears with one peer.
pub(crate) struct Arrears {
    groups: Mutex<Groups>,
    catching_up: Semaphore,
}

#[derive(Default)]
struct Groups {
    /// Since when no request of a group was answered.
    failing: BTreeMap<GroupId, Instant>,
    owing: BTreeSet<GroupId>,
    /// The groups whose trim point has passed what the peer is being sent.
    overtaken: BTreeSet<GroupId>,
    /// Where `take_owing` goes on, so that groups that fail again and again keep no other one waiting.
    next: u64,
}

impl Arrears {
    pub(super) fn new() -> Arrears {
        Arrears { groups: Mutex::default(), catching_up: Semaphore::new(CATCHING_UP_MAX) }
    }

    pub(crate) fn failed(&self, group: GroupId) {
        let mut groups = self.groups.lock();
        groups.failing.entry(group).or_insert_with(Instant::now);
        groups.owing.insert(group);
    }

    /// The peer has answered the group, or is not asked by it any more.
    pub(crate) fn settled(&self, group: GroupId) {
        self.groups.lock().failing.remove(&group);
    }

    /// Has the group break its session at the next response, so that the peer continues from a checkpoint.
    pub(crate) fn overtake(&self, group: GroupId) {
        self.groups.lock().overtaken.insert(group);
    }

    pub(super) fn take_overtaken(&self, group: GroupId) -> bool {
        self.groups.lock().overtaken.remove(&group)
    }

    pub(crate) fn failing_since(&self, group: GroupId) -> Option<Instant> {
        self.groups.lock().failing.get(&group).copied()
    }

    pub(crate) fn failing(&self) -> Vec<GroupId> {
        self.groups.lock().failing.keys().copied().collect()
    }

    /// Up to `count` groups that owe the peer a heartbeat. If that fails, they owe it again.
    pub(crate) fn take_owing(&self, count: usize) -> Vec<GroupId> {
        let mut groups = self.groups.lock();
        let next = GroupId(groups.next);
        let in_turn = groups.owing.range(next..).chain(groups.owing.range(..next));
        let taken: Vec<GroupId> = in_turn.copied().take(count).collect();
        for group in &taken {
            groups.owing.remove(group);
            groups.next = group.0.wrapping_add(1);
        }
        taken
    }

    pub(crate) fn retain(&self, is_open: impl Fn(GroupId) -> bool) {
        let mut groups = self.groups.lock();
        groups.failing.retain(|group, _| is_open(*group));
        groups.owing.retain(|group| is_open(*group));
        groups.overtaken.retain(|group| is_open(*group));
    }

    /// Waits until a group whose request failed `at` that time may try again: when the peer returns, or after a pause.
    /// The pause ends also while the peer is away, because openraft purges no log while it waits for a request.
    pub(super) async fn pause(&self, at: Instant, peer: &Neighbour) {
        let mut returns = peer.returns();
        let each =
            if peer.signs().answers { RETRY_PAUSE_PER_GROUP } else { ABSENT_PAUSE_PER_GROUP };
        let failing = self.groups.lock().failing.len() as u32;
        let _ = timeout_at(at + RETRY_PAUSE_MIN + each * failing, returns.changed()).await;
    }

    /// A place among the groups that bring the peer up to date.
    pub(super) async fn place(&self) -> Option<SemaphorePermit<'_>> {
        self.catching_up.acquire().await.ok()
    }

    /// The same without waiting, for who holds a snapshot already.
    pub(super) fn free_place(&self) -> Option<SemaphorePermit<'_>> {
        self.catching_up.try_acquire().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_that_fail_again_keep_no_other_one_waiting() {
        let arrears = Arrears::new();
        (1..=3).map(GroupId).for_each(|group| arrears.failed(group));
        assert_eq!(arrears.take_owing(2), [1, 2].map(GroupId));
        (1..=2).map(GroupId).for_each(|group| arrears.failed(group));
        assert_eq!(arrears.take_owing(2), [3, 1].map(GroupId));
        arrears.settled(GroupId(2));
        assert_eq!(
            arrears.take_owing(2),
            [GroupId(2)],
            "the answer may have been to an older request"
        );
    }
}
