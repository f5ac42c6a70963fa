//! What the rest of the floor tells the task of `takeover`, and what it may ask of it.
//!
//! Invariant: telling never waits, and takes at most one place for each group. Must not know what follows from it.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tristream_proto::domain::GroupId;

/// News for the task.
pub(crate) struct News {
    /// The task looks at least this often.
    period: Duration,
    state: Mutex<State>,
    pub(super) arrived: Notify,
}

struct State {
    told: Told,
    /// The groups for which no look has found a claim since there was news of them.
    unclaimed: BTreeSet<GroupId>,
    looked: Instant,
    attentive_from: Instant,
}

/// The groups that there is news of.
#[derive(Default)]
pub(super) struct Told {
    pub(super) changed: BTreeSet<GroupId>,
    pub(super) urged: BTreeSet<GroupId>,
    pub(super) wanted: BTreeSet<GroupId>,
}

/// A node whose task has not looked for this many periods has stood still ...
const STILL_PERIODS: u32 = 4;
/// ... and listens for this many before it misses anybody.
const LISTEN_PERIODS: u32 = 3;

impl News {
    pub(crate) fn new(period: Duration) -> News {
        let now = Instant::now();
        let state = State {
            told: Told::default(),
            unclaimed: BTreeSet::new(),
            looked: now,
            attentive_from: now,
        };
        News { period, state: Mutex::new(state), arrived: Notify::new() }
    }

    /// A group was opened or closed here, or its leadership or a claim of it has changed.
    pub(crate) fn changed(&self, id: GroupId) {
        let mut state = self.state.lock();
        state.told.changed.insert(id);
        state.unclaimed.insert(id);
        self.wake();
    }

    /// This replica is to stand for election without waiting for its turn, if the group has no leader.
    pub(crate) fn urge(&self, id: GroupId) {
        self.state.lock().told.urged.insert(id);
        self.changed(id);
    }

    /// A request waits for the group to have a leader.
    pub(crate) fn want(&self, id: GroupId) {
        self.state.lock().told.wanted.insert(id);
    }

    pub(crate) fn wake(&self) {
        self.arrived.notify_one();
    }

    /// Every other open group is claimed by this node, or by a peer that vouches for it.
    pub(crate) fn unclaimed(&self) -> BTreeSet<GroupId> {
        self.state.lock().unclaimed.clone()
    }

    /// Whether silence means anything. After this node stood still it does not: pulses may wait in its sockets. Without
    /// this, a pause of the machine under all nodes would depose every leader.
    pub(super) fn is_attentive(&self) -> bool {
        let (state, now) = (self.state.lock(), Instant::now());
        now >= state.attentive_from && now <= state.looked + self.period * STILL_PERIODS
    }

    /// Begins a look.
    pub(super) fn take(&self) -> Told {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if now > state.looked + self.period * STILL_PERIODS {
            tracing::debug!(
                "this node was stalled: waiting to hear from its peers before treating any as down"
            );
            state.attentive_from = now + self.period * LISTEN_PERIODS;
        }
        state.looked = now;
        std::mem::take(&mut state.told)
    }

    /// Ends it.
    pub(super) fn found(&self, unclaimed: &BTreeSet<GroupId>) {
        let mut state = self.state.lock();
        state.unclaimed = unclaimed | &state.told.changed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_stood_still_listens_before_it_misses_anybody() {
        let period = Duration::from_millis(100);
        let news = News::new(period);
        assert!(news.is_attentive());
        tokio::time::sleep(10 * period).await;
        assert!(!news.is_attentive(), "also before its task has run again");
        for _ in 0..LISTEN_PERIODS {
            news.take();
            assert!(!news.is_attentive());
            tokio::time::sleep(period).await;
        }
        assert!(news.is_attentive());
    }
}
