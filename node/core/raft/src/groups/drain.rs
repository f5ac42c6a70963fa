//! Draining: this node transfers its leaderships and accepts none, so that it can be stopped
//! without a pause. A node that is out of service does the same (`health`), and so does one with a
//! nearly full disk for the shards that can do without it (`full_disk`), and any node for the
//! groups that it cannot serve.
//!
//! Invariant: a drained node still votes, and starts an election when no other replica does. A
//! drain ends by itself, when its time is up or the process exits. Must not know why the node is
//! drained.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tristream_proto::domain::GroupId;

use super::{Groups, TRANSFERS_AT_ONCE};
use crate::health::Leading;

/// The pause between two passes over the groups of a drained node.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between two checks of the disk or the network, and the number of checks after which an
/// unchanged disk state is reported to the log again.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const CHECKS_PER_REPORT: u64 = 5;

impl Groups {
    /// Drains this node for `time` from now. Zero ends a drain.
    pub fn drain(&self, time: Duration) {
        self.inner.drained_until.send_replace(Some(Instant::now() + time));
    }

    /// For how much longer this node is drained.
    pub fn drained_for(&self) -> Duration {
        let until = *self.inner.drained_until.borrow();
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Names the groups that this node replicates but cannot serve, although another replica can.
    /// It leads them only until that one takes over.
    pub fn set_unserved(&self, groups: BTreeSet<GroupId>) {
        *self.inner.unserved.write() = groups;
    }

    /// Whether the last call of [`Groups::set_unserved`] has named this group.
    pub fn is_unserved(&self, id: GroupId) -> bool {
        self.inner.unserved.read().contains(&id)
    }

    /// Whether this node should leave the leadership of a group to another replica.
    pub(crate) fn should_not_lead(&self, id: GroupId) -> bool {
        let needs_leader = || self.replica(id).is_some_and(|group| !group.is_retired());
        self.is_exempt(id) || (self.is_unserved(id) && needs_leader())
    }

    /// Whether this node should lead only the groups that no other node can.
    pub(crate) fn avoids_leading(&self) -> bool {
        !self.drained_for().is_zero() || self.leading() != Leading::Allowed
    }

    fn leading(&self) -> Leading {
        self.liveness().monitor.machine().leading
    }
}

/// Runs until the node has closed its groups.
pub(super) async fn run(
    drains: watch::Receiver<Option<Instant>>,
    groups: impl Fn() -> Option<Groups>,
) {
    futures::future::join3(
        drain(drains, &groups),
        transfer_unfit_groups(&groups),
        transfer_while_out_of_service(&groups),
    )
    .await;
}

async fn transfer_while_out_of_service(groups: impl Fn() -> Option<Groups>) {
    while let Some(groups) = groups() {
        if groups.leading() == Leading::MustHandOver {
            transfer_all(&groups, groups.transport().claims.groups()).await;
        }
        let tick = groups.tasks().tick(CHECK_INTERVAL);
        drop(groups);
        tick.await;
    }
}

async fn transfer_unfit_groups(groups: impl Fn() -> Option<Groups>) {
    let mut was_low = false;
    for round in 0_u64.. {
        let Some(groups) = groups() else { return };
        if let Some(storage) = groups.room().storage()
            && (storage.is_low != was_low || round.is_multiple_of(CHECKS_PER_REPORT))
        {
            was_low = storage.is_low;
            groups.inner.log.set_storage(storage);
        }

        let has_unserved = !groups.inner.unserved.read().is_empty();
        if was_low || has_unserved {
            let mut leaderships = groups.transport().claims.groups();
            leaderships.retain(|id| groups.should_not_lead(*id));
            transfer_all(&groups, leaderships).await;
        }
        let tick = groups.tasks().tick(CHECK_INTERVAL);
        drop(groups);
        tick.await;
    }
}

async fn transfer_all(groups: &Groups, leaderships: Vec<GroupId>) {
    let transfer = |id| groups.transfer_to_best_peer(id, groups.log(id).state().committed);
    futures::stream::iter(leaderships).for_each_concurrent(TRANSFERS_AT_ONCE, transfer).await;
}

async fn drain(mut drains: watch::Receiver<Option<Instant>>, groups: impl Fn() -> Option<Groups>) {
    while drains.changed().await.is_ok() {
        while let Some(groups) = groups().filter(|groups| !groups.drained_for().is_zero()) {
            transfer_all(&groups, groups.transport().claims.groups()).await;
            sleep(PAUSE).await;
        }
    }
}
