//! Checks at intervals whether this node's replica of a shard keeps up, for all the feeds of that
//! shard.
//!
//! A feed cannot ask for a barrier itself. It is not polled while its client does not read, and
//! would then block the other reads that share its barrier request. Invariant: a feed sees only
//! checks that began after the feed did. Must not know what a feed does with the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tristream_base::tasks::Tasks;
use tristream_proto::domain::GroupId;

use crate::Reads;

/// The time between the beginnings of two checks, if a quorum has confirmed the first.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The pause after a check that no quorum has confirmed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a check waits for a quorum.
const CONFIRM_TIME: Duration = Duration::from_secs(1);
/// How long the replica may take to apply a confirmed entry.
const CATCH_UP_TIME: Duration = Duration::from_millis(400);
/// A check older than this is ignored, so a lag of 0 misses no record that was acknowledged
/// earlier.
pub(super) const AGE_MAX: Duration = Duration::from_millis(2_500);

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tip {
    /// A quorum has confirmed this index, and the replica has applied it.
    Reached(u64),
    /// The replica has not applied the index that a quorum has confirmed.
    Behind,
    /// No quorum has responded.
    Unconfirmed,
}

/// The shards that are being checked.
pub(crate) struct Tips {
    checks: Mutex<BTreeMap<GroupId, Arc<Checks>>>,
    tasks: Tasks,
}

#[derive(Default)]
struct Checks {
    /// When the last check began, and its result.
    last: watch::Sender<Option<(Instant, Tip)>>,
    wanted: Notify,
}

/// Receives the results of a shard's checks, which continue as long as any such watch exists.
pub(super) struct TipWatch {
    last: watch::Receiver<Option<(Instant, Tip)>>,
    since: Instant,
}

impl Tips {
    pub(crate) fn new(tasks: Tasks) -> Tips {
        Tips { checks: Mutex::default(), tasks }
    }
}

impl TipWatch {
    /// The result of a recent check, once there is one.
    pub(super) async fn recent(&mut self) -> Tip {
        let is_recent = |(began, tip): (Instant, Tip)| {
            began >= self.since && (began.elapsed() < AGE_MAX || tip == Tip::Unconfirmed)
        };
        let last = self.last.wait_for(|last| last.is_some_and(is_recent)).await;
        last.ok().and_then(|last| *last).map_or(Tip::Unconfirmed, |(_, tip)| tip)
    }

    /// The result of the next check.
    pub(super) async fn next(&mut self) -> Tip {
        let _ = self.last.changed().await;
        self.recent().await
    }
}

impl Reads {
    pub(super) fn watch_tip(&self, group: GroupId) -> TipWatch {
        let Tips { checks, tasks } = &self.inner.tips;
        let since = Instant::now();
        let mut all = checks.lock();
        let checks =
            all.entry(group).and_modify(|it| it.wanted.notify_one()).or_insert_with(|| {
                let checks = Arc::<Checks>::default();
                let parts = (self.clone(), checks.clone());
                tasks.spawn_loop("tip checks", parts, move |(reads, checks)| {
                    reads.keep_checking(group, checks)
                });
                checks
            });
        TipWatch { last: checks.last.subscribe(), since }
    }

    async fn keep_checking(self, group: GroupId, checks: Arc<Checks>) {
        loop {
            let began = Instant::now();
            let tip = self.check_tip(group).await;
            let tip = if began.elapsed() < AGE_MAX { tip } else { Tip::Unconfirmed };
            let rest = CHECK_EVERY.saturating_sub(began.elapsed());
            checks.last.send_replace(Some((began, tip)));
            tokio::select! {
                biased;
                () = checks.last.closed() => {}
                () = checks.wanted.notified() => {}
                () = sleep(if tip == Tip::Unconfirmed { RETRY_PAUSE } else { rest }) => {}
            }
            let mut all = self.inner.tips.checks.lock();
            if checks.last.is_closed() {
                all.remove(&group);
                return;
            }
        }
    }

    async fn check_tip(&self, group: GroupId) -> Tip {
        let replicas = self.router.view().replicas(group).map(<[_]>::to_vec).unwrap_or_default();
        let Ok(index) = self
            .router
            .barrier(group, &replicas, Instant::now() + self.router.with_round_trips(CONFIRM_TIME))
            .await
        else {
            return Tip::Unconfirmed;
        };
        let Some(replica) = self.router.local_shard(group) else { return Tip::Behind };
        if replica.wait_applied(index, CATCH_UP_TIME).await {
            Tip::Reached(index)
        } else {
            Tip::Behind
        }
    }
}
