//! The tasks of a node: how they start and end, and which failures stop the node.
//!
//! Invariant: no task outlives `Tasks::shutdown`. When a task panics or reports a failure, its kind
//! decides whether the node stops. Must not know what the tasks do.

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// What a task is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Brings the node up, floor by floor.
    Boot,
    /// Gathers puts of one shard into entries.
    Appender,
    /// Writes and syncs the shared log.
    Committer,
    /// Works on the log in the background: footers, compaction, scrubbing, ready files.
    LogMaintenance,
    /// Measures the free disk space.
    FreeSpace,
    /// Opens and closes groups as the metadata say.
    Reconciler,
    /// Creates, deletes and scales streams on the metadata leader.
    StreamKeeper,
    /// Executes the steps of splits and merges on the metadata leader.
    Resharder,
    /// The metadata group on this node.
    Metadata,
    /// Sends signs of life, and holds elections.
    Failover,
    /// Sends Raft messages to one peer.
    PeerStream,
    /// Serves one connection or one call.
    Connection,
    /// Accepts connections on a port.
    Door,
    /// Any other task whose failure is only logged.
    Helper,
}

/// What happens to the node when a task of the kind fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The node stops: going on could break a promise.
    StopNode,
    /// The node logs the failure and goes on.
    LogOnly,
}

impl Kind {
    /// What a failure of this kind means for the node.
    pub fn fate(self) -> Fate {
        match self {
            Kind::Boot
            | Kind::Committer
            | Kind::Appender
            | Kind::LogMaintenance
            | Kind::FreeSpace
            | Kind::Reconciler
            | Kind::StreamKeeper
            | Kind::Resharder
            | Kind::Metadata
            | Kind::Failover
            | Kind::Door => Fate::StopNode,
            Kind::PeerStream | Kind::Connection | Kind::Helper => Fate::LogOnly,
        }
    }
}

/// The pause of a task between two passes over all groups: `least`, and 10 ms for each group up to
/// 15 s, so that more groups cost no more at rest. Beyond 10,000 groups it grows again.
pub fn pause_between_passes(least: Duration, groups: usize) -> Duration {
    let pause = (Duration::from_millis(10) * groups as u32).min(Duration::from_secs(15));
    pause.max(least).max(Duration::from_micros(1_500) * groups as u32)
}

/// A node's tasks. Clones are handles to the same set.
#[derive(Clone)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    /// Set before `stop` is cancelled.
    is_stopping: Arc<AtomicBool>,
    failure: Arc<watch::Sender<Option<String>>>,
    began: Instant,
}

impl Default for Tasks {
    fn default() -> Self {
        Tasks::new()
    }
}

impl Tasks {
    /// An empty set.
    pub fn new() -> Tasks {
        Tasks {
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
            is_stopping: Arc::default(),
            failure: Arc::new(watch::channel(None).0),
            began: Instant::now(),
        }
    }

    /// The next multiple of `period` since the node began: after now, and at most `period` away.
    /// Periodic tasks that wait for it wake together. Waking a thread is most of what a node at
    /// rest costs.
    pub fn next_tick(&self, period: Duration) -> Instant {
        let now = Instant::now();
        let past = (now - self.began).as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
        now + (period - Duration::from_nanos(past as u64))
    }

    /// Waits for [`Tasks::next_tick`].
    pub fn tick(&self, period: Duration) -> Sleep {
        sleep_until(self.next_tick(period))
    }

    /// Runs `work` until it ends, or until the node stops, which drops it at its next await.
    pub fn spawn(&self, kind: Kind, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.run(kind, Some(stop), Box::pin(work));
    }

    /// Runs `work` to its end, also while the node stops: `shutdown` waits for it.
    pub fn spawn_to_end(&self, kind: Kind, work: impl Future<Output = ()> + Send + 'static) {
        self.run(kind, None, Box::pin(work));
    }

    /// The work is boxed, so that tokio's code for tasks is compiled once and not for each kind of
    /// work.
    #[allow(clippy::disallowed_methods)]
    fn run(&self, kind: Kind, stop: Option<CancellationToken>, work: BoxFuture<'static, ()>) {
        let tasks = self.clone();
        self.tracker.spawn(async move {
            // A task keeps its waker, so one poll registers it. Each further one would take the
            // token's lock.
            let mut cancelled = pin!(stop.map(CancellationToken::cancelled_owned));
            let mut is_registered = false;
            let stopped = poll_fn(|cx| {
                let is_first = !std::mem::replace(&mut is_registered, true);
                match cancelled.as_mut().as_pin_mut() {
                    Some(cancelled) if is_first || tasks.is_stopping.load(Ordering::SeqCst) => {
                        cancelled.poll(cx)
                    }
                    _ => Poll::Pending,
                }
            });
            let work = AssertUnwindSafe(work).catch_unwind();
            let panicked = tokio::select! {
                biased;
                () = stopped => false,
                done = work => done.is_err(),
            };
            if panicked {
                tasks.failed(kind, "panicked");
            }
        });
    }

    /// Reports that a task of `kind` failed.
    pub fn failed(&self, kind: Kind, reason: impl std::fmt::Display) {
        match kind.fate() {
            Fate::LogOnly => tracing::warn!(?kind, %reason, "task failed"),
            Fate::StopNode => {
                tracing::error!(?kind, %reason, "task failed, stopping the node");
                let reason = format!("{kind:?}: {reason}");
                self.failure.send_if_modified(|first| {
                    let newest = first.is_none();
                    first.get_or_insert(reason);
                    newest
                });
            }
        }
    }

    /// Waits for the first failure that stops the node, and returns its reason.
    pub async fn failure(&self) -> String {
        let mut watch = self.failure.subscribe();
        loop {
            if let Some(reason) = watch.borrow_and_update().clone() {
                return reason;
            }
            if watch.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Is cancelled when the node begins to stop.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Stops every task and waits until all have ended.
    pub async fn shutdown(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn periodic_tasks_wake_together_whenever_they_began() {
        let tasks = Tasks::new();
        let began = Instant::now();
        let ms = Duration::from_millis;
        tokio::time::sleep(ms(130)).await;
        let next = [100, 200, 500].map(|period| tasks.next_tick(ms(period)) - began);
        assert_eq!(next, [200, 200, 500].map(ms));
        tasks.tick(ms(100)).await;
        assert_eq!(tasks.next_tick(ms(100)) - began, ms(300), "a tick comes once");
    }

    #[test]
    fn passes_over_many_groups_are_rare() {
        let pause = |groups| pause_between_passes(Duration::from_secs(1), groups).as_secs();
        assert_eq!([0, 100, 1_000, 2_000, 10_000, 20_000].map(pause), [1, 1, 10, 15, 15, 30]);
    }
}
