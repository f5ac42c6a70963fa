//! The events that the rest of this crate reports to the `takeover` task, and the state that it reads from that task.
//!
//! Invariant: reporting an event never waits, and repeated events of a group take no further memory. Must not know how
//! the task reacts.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tristream_proto::domain::GroupId;

/// The event queue of the task.
pub(crate) struct Events {
    /// The task scans at least this often.
    period: Duration,
    state: Mutex<State>,
    pub(super) arrived: Notify,
}

struct State {
    pending: PendingEvents,
    /// The groups for which no scan has found a leadership claim since their last event.
    unclaimed: BTreeSet<GroupId>,
    last_scan: Instant,
    detects_failures_from: Instant,
}

/// The groups that have had events since the last scan began.
#[derive(Default)]
pub(super) struct PendingEvents {
    pub(super) changed: BTreeSet<GroupId>,
    pub(super) expedited: BTreeSet<GroupId>,
    pub(super) wanted: BTreeSet<GroupId>,
}

/// If the task has not scanned for this many periods, the process was paused.
const PAUSED_PERIODS: u32 = 4;
/// After a pause, the node waits for pulses for this many periods before it considers any leader lost.
const LISTEN_PERIODS: u32 = 3;

impl Events {
    pub(crate) fn new(period: Duration) -> Events {
        let now = Instant::now();
        let state = State {
            pending: PendingEvents::default(),
            unclaimed: BTreeSet::new(),
            last_scan: now,
            detects_failures_from: now,
        };
        Events { period, state: Mutex::new(state), arrived: Notify::new() }
    }

    /// Reports that a group was opened or closed here, or that its leader or a leadership claim on it has changed.
    pub(crate) fn changed(&self, id: GroupId) {
        let mut state = self.state.lock();
        state.pending.changed.insert(id);
        state.unclaimed.insert(id);
        self.wake();
    }

    /// Asks for an election without waiting for this replica's turn, if the group has no leader.
    pub(crate) fn expedite(&self, id: GroupId) {
        self.state.lock().pending.expedited.insert(id);
        self.changed(id);
    }

    /// Reports that a request is waiting for the group to have a leader.
    pub(crate) fn want(&self, id: GroupId) {
        self.state.lock().pending.wanted.insert(id);
    }

    pub(crate) fn wake(&self) {
        self.arrived.notify_one();
    }

    /// The groups that may have no leader. Every other open group is claimed by this node, or by a peer that renews its
    /// claims.
    pub(crate) fn unclaimed(&self) -> BTreeSet<GroupId> {
        self.state.lock().unclaimed.clone()
    }

    /// Whether a peer's silence indicates a failure. It does not just after this process was paused, because pulses may
    /// be waiting in its sockets. Without this check, pausing a machine that hosts all nodes would depose every leader.
    pub(super) fn can_detect_failures(&self) -> bool {
        let (state, now) = (self.state.lock(), Instant::now());
        now >= state.detects_failures_from && now <= state.last_scan + self.period * PAUSED_PERIODS
    }

    /// Begins a scan, and returns the events since the previous one.
    pub(super) fn begin_scan(&self) -> PendingEvents {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if now > state.last_scan + self.period * PAUSED_PERIODS {
            tracing::debug!(
                "this node was stalled: waiting to hear from its peers before treating any as down"
            );
            state.detects_failures_from = now + self.period * LISTEN_PERIODS;
        }
        state.last_scan = now;
        std::mem::take(&mut state.pending)
    }

    /// Ends a scan, which has found these groups `unclaimed`.
    pub(super) fn end_scan(&self, unclaimed: &BTreeSet<GroupId>) {
        let mut state = self.state.lock();
        state.unclaimed = unclaimed | &state.pending.changed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_paused_waits_for_pulses_before_it_detects_failures() {
        let period = Duration::from_millis(100);
        let events = Events::new(period);
        assert!(events.can_detect_failures());
        tokio::time::sleep(10 * period).await;
        assert!(!events.can_detect_failures(), "also before its task has run again");
        for _ in 0..LISTEN_PERIODS {
            events.begin_scan();
            assert!(!events.can_detect_failures());
            tokio::time::sleep(period).await;
        }
        assert!(events.can_detect_failures());
    }
}
