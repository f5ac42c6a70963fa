//! Draining: this node transfers its leaderships and accepts none, so that it can be stopped without a pause. A slow
//! node does the same (`slowness`), and so does one with a nearly full disk for the shards that can do without it
//! (`full_disk`).
//!
//! Invariant: a drained node still votes, and stands for election when no other replica does. A drain ends by itself,
//! with its time or with the process. Must not know why the node is drained.

use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tristream_proto::domain::GroupId;

use super::{Groups, YIELDS_AT_ONCE};

/// The pause between two passes over the groups of a drained node.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between two looks at the disk or the network, and how many of them pass between two reports of the same state
/// to the log.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
const LOOKS_PER_REPORT: u64 = 5;

impl Groups {
    /// Drains this node for so long from now. Zero ends a drain.
    pub fn drain(&self, time: Duration) {
        self.inner.drained_until.send_replace(Some(Instant::now() + time));
    }

    /// For how much longer this node is drained.
    pub fn drained_for(&self) -> Duration {
        let until = *self.inner.drained_until.borrow();
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Whether this node leads only what no other one can.
    pub(crate) fn avoids_leading(&self) -> bool {
        !self.drained_for().is_zero() || self.is_slow()
    }
}

/// Runs until the node has closed its groups.
pub(super) async fn run(
    drains: watch::Receiver<Option<Instant>>,
    groups: impl Fn() -> Option<Groups>,
) {
    futures::future::join3(drain(drains, &groups), relieve_disk(&groups), give_way(&groups)).await;
}

async fn give_way(groups: impl Fn() -> Option<Groups>) {
    while let Some(groups) = groups() {
        groups.review_slowness();
        if groups.is_slow() {
            yield_all(&groups, groups.transport().claims.groups()).await;
        }
        let tick = groups.tasks().tick(LOOK_PAUSE);
        drop(groups);
        tick.await;
    }
}

async fn relieve_disk(groups: impl Fn() -> Option<Groups>) {
    let mut was_low = false;
    for look in 0_u64.. {
        let Some(groups) = groups() else { return };
        if let Some(storage) = groups.room().storage()
            && (storage.is_low != was_low || look.is_multiple_of(LOOKS_PER_REPORT))
        {
            was_low = storage.is_low;
            groups.inner.log.set_storage(storage);
        }
        if was_low {
            let mut led = groups.transport().claims.groups();
            led.retain(|id| groups.is_excused(*id));
            yield_all(&groups, led).await;
        }
        let tick = groups.tasks().tick(LOOK_PAUSE);
        drop(groups);
        tick.await;
    }
}

async fn yield_all(groups: &Groups, led: Vec<GroupId>) {
    let transfer = |id| groups.yield_leadership(id, groups.log(id).state().committed);
    futures::stream::iter(led).for_each_concurrent(YIELDS_AT_ONCE, transfer).await;
}

async fn drain(mut drains: watch::Receiver<Option<Instant>>, groups: impl Fn() -> Option<Groups>) {
    while drains.changed().await.is_ok() {
        while let Some(groups) = groups().filter(|groups| !groups.drained_for().is_zero()) {
            yield_all(&groups, groups.transport().claims.groups()).await;
            sleep(PAUSE).await;
        }
    }
}
