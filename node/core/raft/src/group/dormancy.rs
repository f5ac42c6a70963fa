//! Dormancy: a replica of a closed shard stops its Raft instance, and keeps only its state and a
//! readable range of the log. A replica that is allowed to do so is *retired*. It wakes when this
//! node or a peer needs consensus, as for a trim.
//!
//! Invariant: to Raft, becoming dormant is a crash and waking is a restart, so a mistake here costs
//! time but never a record. Each replica decides alone
//! (docs/internals/decisions/008-closed-shards-fall-dormant.md). Must not know why a group is
//! retired, nor who reopens it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tristream_proto::domain::GroupId;

use super::leader_status::ReplicaState;
use super::{Group, Inner};
use crate::health::peer_liveness::is_within;
use crate::{Machine, snapshot};

/// For how many leases a replica stays awake after it was needed. It starts elections only during
/// the first one, so no follower replaces a leader that becomes dormant.
const AWAKE_LEASES: u32 = 2;

/// What the retired replicas of a node share.
#[derive(Default)]
pub(crate) struct Retired {
    /// Those that still run consensus.
    pub(crate) awake: Mutex<BTreeSet<GroupId>>,
    /// Those that were woken since `woken` last returned.
    woken: Mutex<BTreeSet<GroupId>>,
    arrived: Notify,
}

impl Retired {
    pub(crate) async fn woken(&self) -> BTreeSet<GroupId> {
        self.arrived.notified().await;
        std::mem::take(&mut self.woken.lock())
    }
}

/// One replica's progress into and out of dormancy.
#[derive(Default)]
pub(crate) struct Dormancy {
    stage: Stage,
    /// When consensus was last needed.
    needed: Option<Instant>,
    /// Its clones keep the replica awake.
    keepers: Arc<()>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Active,
    Retired,
    Dormant,
    /// The replica is waiting to be reopened.
    Woken(WakeReason),
}

/// Who needs consensus.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// A request that needs a leader. This replica starts an election at once.
    Request,
    /// A peer, or the group's own work: this replica leaves the election to others for a while.
    Group,
}

impl<M: Machine> Group<M> {
    /// Allows this replica to become dormant. Its state must be final as far as readers are
    /// concerned, because it then starts an election only on demand.
    pub fn retire(&self) {
        let inner = &self.inner;
        let mut dormancy = inner.dormancy.lock();
        if dormancy.stage != Stage::Active || inner.id.is_meta() {
            return;
        }
        dormancy.stage = Stage::Retired;
        // The followers may retire a little later.
        dormancy.needed = inner.leadership.borrow().ready_here.then(Instant::now);
        drop(dormancy);
        inner.retired.awake.lock().insert(inner.id);
    }

    /// Whether [`Group::retire`] was called.
    pub fn is_retired(&self) -> bool {
        self.inner.is_retired()
    }

    /// Whether this replica is dormant and waits to be opened again.
    pub fn is_woken(&self) -> bool {
        matches!(self.inner.dormancy.lock().stage, Stage::Woken(_))
    }

    /// Passes the reason for which `former` was woken on to this replica, which was opened to
    /// replace it.
    pub fn succeed(&self, former: &Group<M>) {
        let stage = former.inner.dormancy.lock().stage;
        if let Stage::Woken(reason) = stage {
            self.inner.wake(reason);
        }
    }

    /// This replica does not become dormant while the result lives.
    pub fn keep_awake(&self) -> impl Send + use<M> {
        self.inner.dormancy.lock().keepers.clone()
    }
}

impl Inner {
    pub(crate) fn is_retired(&self) -> bool {
        self.dormancy.lock().stage != Stage::Active
    }

    pub(crate) fn is_dormant(&self) -> bool {
        matches!(self.dormancy.lock().stage, Stage::Dormant | Stage::Woken(_))
    }

    /// Records that consensus is needed, and wakes a dormant replica. Returns whether Raft is
    /// running; if not, it soon will be.
    pub(crate) fn wake(&self, reason: WakeReason) -> bool {
        let mut dormancy = self.dormancy.lock();
        match dormancy.stage {
            Stage::Active => true,
            Stage::Retired => {
                let before = dormancy.needed.replace(Instant::now());
                drop(dormancy);
                match reason {
                    _ if is_within(before, self.config.lease()) => {}
                    WakeReason::Request => self.events.expedite(self.id),
                    WakeReason::Group => self.events.changed(self.id),
                }
                true
            }
            Stage::Dormant => {
                dormancy.stage = Stage::Woken(reason);
                self.retired.woken.lock().insert(self.id);
                self.retired.arrived.notify_one();
                false
            }
            Stage::Woken(_) => false,
        }
    }

    /// For work on the log: if the replica is dormant, wakes it and fails.
    pub(crate) fn check_awake(&self) -> io::Result<()> {
        if self.is_dormant() && !self.wake(WakeReason::Group) {
            Err(io::Error::other("the group is dormant and is waking up: try again"))
        } else {
            Ok(())
        }
    }

    /// Whether this replica can do without a leader.
    pub(crate) fn needs_no_leader(&self) -> bool {
        let is_unneeded = self.dormancy.lock().is_unneeded(self.config.lease());
        let last = || self.log.state().last.map(|id| id.index);
        let applied = || *self.shared.applied.borrow();
        is_unneeded && applied() >= last()
    }

    /// Takes the next step towards dormancy, if one is due.
    pub(crate) async fn advance_dormancy(&self) {
        let replica_state = self.replica_state();
        let status = self.status();
        let lags = status.matched.iter().any(|(_, matched)| *matched < status.last_index);
        match replica_state {
            ReplicaState::Stopped | ReplicaState::Follower { .. } => return,
            ReplicaState::Idle if self.is_learner() => return,
            // An entry may have arrived since `takeover` found that the replica needs no leader.
            ReplicaState::Leaderless { .. } => return self.events.changed(self.id),
            ReplicaState::Leader { .. } if lags => {
                self.wake(WakeReason::Group);
                return;
            }
            ReplicaState::Leader { .. } | ReplicaState::SteppingDown | ReplicaState::Idle => {}
        }

        if !self.needs_no_leader() {
            return;
        }

        // A checkpoint lets the replica wake without reading entries. The caller of `retire`
        // eventually purges up to it.
        let state = self.log.state();
        if state.checkpoint.map(|id| id.index) < status.applied {
            return drop(timeout(self.config.lease(), self.checkpoint()).await);
        }

        let purgeable = self.shared.machine.lock().purgeable();
        if snapshot::choose(&self.log, purgeable) > state.purged || !self.begin_dormancy() {
            return;
        }

        tracing::debug!(group = %self.id, "group is becoming dormant");
        self.ending.cancel();
        // An error is that of the log, which stops the node.
        let _ = self.raft.shutdown().await;
    }

    fn begin_dormancy(&self) -> bool {
        let mut dormancy = self.dormancy.lock();
        let is_due = dormancy.is_unneeded(self.config.lease() * AWAKE_LEASES);
        if is_due {
            dormancy.stage = Stage::Dormant;
            self.retired.awake.lock().remove(&self.id);
        }
        is_due
    }
}

impl Dormancy {
    fn is_unneeded(&self, time: Duration) -> bool {
        self.stage == Stage::Retired
            && !is_within(self.needed, time)
            && Arc::strong_count(&self.keepers) == 1
    }
}
