//! The events that the rest of this crate reports to the `takeover` task, and the state that it
//! reads from that task.
//!
//! Invariant: reporting an event never waits, and repeated events of a group take no further
//! memory. Must not know how the task reacts.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tristream_proto::domain::GroupId;

/// The event queue of the task.
#[derive(Default)]
pub(crate) struct Events {
    state: Mutex<State>,
    pub(crate) arrived: Notify,
}

#[derive(Default)]
struct State {
    pending: PendingEvents,
    /// The groups for which no scan has found a leadership claim since their last event.
    unclaimed: BTreeSet<GroupId>,
}

/// The groups that have had events since the last scan began.
#[derive(Default)]
pub(crate) struct PendingEvents {
    pub(crate) changed: BTreeSet<GroupId>,
    pub(crate) expedited: BTreeSet<GroupId>,
    pub(crate) wanted: BTreeSet<GroupId>,
}

impl Events {
    /// Reports that a group was opened or closed here, or that its leader or a leadership claim on
    /// it has changed.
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

    /// The groups that may have no leader. Every other open group is claimed by this node, or by a
    /// peer that renews its claims.
    pub(crate) fn unclaimed(&self) -> BTreeSet<GroupId> {
        self.state.lock().unclaimed.clone()
    }

    /// Begins a scan, and returns the events since the previous one.
    pub(crate) fn begin_scan(&self) -> PendingEvents {
        std::mem::take(&mut self.state.lock().pending)
    }

    /// Ends a scan, which has found these groups `unclaimed`.
    pub(crate) fn end_scan(&self, unclaimed: &BTreeSet<GroupId>) {
        let mut state = self.state.lock();
        state.unclaimed = unclaimed | &state.pending.changed;
    }
}
