//! The tasks of a node: how they start and end, and which failures stop the node.
//!
//! Invariant: no task outlives `Tasks::shutdown`. When a task panics or reports a failure, its kind
//! decides whether the node stops. A permanent loop that does not stop the node is restarted. Must
//! not know what the tasks do.

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::failpoint::Failpoints;
use crate::metrics::Metrics;
use crate::spin;

/// The pause before a loop that has panicked runs again. It doubles with each panic, and is the
/// shortest again once the loop has run for as long as the longest.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);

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
    Listener,
    /// Any other task whose failure is only logged.
    Helper,
}

/// What happens to the node when a task of the kind fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    /// The node stops: going on could break a promise.
    StopNode,
    /// The node logs the failure and goes on.
    LogOnly,
}

impl Kind {
    /// What a failure of this kind means for the node.
    pub fn on_failure(self) -> OnFailure {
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
            | Kind::Listener => OnFailure::StopNode,
            Kind::PeerStream | Kind::Connection | Kind::Helper => OnFailure::LogOnly,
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
    observers: Option<Arc<Observers>>,
}

/// Those who learn of the starts and the panics of permanent loops.
struct Observers {
    /// Weak, because the collectors of the metrics may hold these tasks.
    metrics: Weak<Metrics>,
    failpoints: Arc<dyn Failpoints>,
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
            observers: None,
        }
    }

    /// An empty set that reports the panics of its loops to `metrics`. Each run of a loop begins at
    /// the failpoint that has the loop's name.
    pub fn observed(metrics: &Arc<Metrics>, failpoints: Arc<dyn Failpoints>) -> Tasks {
        let observers = Observers { metrics: Arc::downgrade(metrics), failpoints };
        Tasks { observers: Some(Arc::new(observers)), ..Tasks::new() }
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
    #[track_caller]
    pub fn spawn(&self, kind: Kind, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.run(kind, Some(stop), Box::pin(work));
    }

    /// Runs `work` to its end, also while the node stops: `shutdown` waits for it.
    #[track_caller]
    pub fn spawn_to_end(&self, kind: Kind, work: impl Future<Output = ()> + Send + 'static) {
        self.run(kind, None, Box::pin(work));
    }

    /// Spawns a permanent loop as a [`Kind::Helper`]: see [`Tasks::restarting`].
    #[track_caller]
    pub fn spawn_loop<Parts, Run>(
        &self,
        name: &'static str,
        parts: Parts,
        run: impl FnMut(Parts) -> Run + Send + 'static,
    ) where
        Parts: Clone + Send + 'static,
        Run: Future<Output = ()> + Send + 'static,
    {
        self.spawn(Kind::Helper, self.restarting(name, parts, run));
    }

    /// Runs a loop until it returns. After a panic and a pause, `run` gets a new clone of `parts`,
    /// so whatever the loop kept in its own variables is fresh. Operators see the `name`.
    pub fn restarting<Parts, Run>(
        &self,
        name: &'static str,
        parts: Parts,
        mut run: impl FnMut(Parts) -> Run + Send + 'static,
    ) -> BoxFuture<'static, ()>
    where
        Parts: Clone + Send + 'static,
        Run: Future<Output = ()> + Send + 'static,
    {
        let start = move || run(parts.clone()).boxed();
        self.clone().restart_after_panics(name, Box::new(start)).boxed()
    }

    async fn restart_after_panics(
        self,
        name: &'static str,
        mut start: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>,
    ) {
        let mut pause = RESTART_PAUSE_MIN;
        loop {
            let began = Instant::now();
            let run = async {
                if let Some(observers) = &self.observers {
                    observers.failpoints.reach(name).await;
                }
                start().await;
            };
            if AssertUnwindSafe(run).catch_unwind().await.is_ok() {
                return;
            }
            self.report_panic(name);

            if began.elapsed() >= RESTART_PAUSE_MAX {
                pause = RESTART_PAUSE_MIN;
            }
            // The pause is boxed, because every group has a loop, and few loops ever pause.
            if Box::pin(self.stop.run_until_cancelled(sleep(pause))).await.is_none() {
                return;
            }
            pause = (pause * 2).min(RESTART_PAUSE_MAX);
        }
    }

    fn report_panic(&self, name: &str) {
        let text = format!(
            "the task \"{name}\" panicked and is restarted: this is a bug, so please report it \
             with the node's log"
        );
        tracing::error!("{text}");
        if let Some(metrics) = self.observers.as_ref().and_then(|it| it.metrics.upgrade()) {
            metrics.observe_task_restart();
            metrics.warnings().note(&text);
        }
    }

    /// The work is boxed, so that tokio's code for tasks is compiled once and not for each kind of
    /// work.
    #[allow(clippy::disallowed_methods)]
    #[track_caller]
    fn run(&self, kind: Kind, stop: Option<CancellationToken>, work: BoxFuture<'static, ()>) {
        let tasks = self.clone();
        let work = spin::guarded(kind, work);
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
        match kind.on_failure() {
            OnFailure::LogOnly => tracing::warn!(?kind, %reason, "task failed"),
            OnFailure::StopNode => {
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

    #[tokio::test(start_paused = true)]
    async fn a_loop_that_panics_runs_again_after_growing_pauses_until_it_returns() {
        let metrics = Arc::new(Metrics::new());
        let tasks = Tasks::observed(&metrics, Arc::new(crate::failpoint::NoFailpoints));
        let starts = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let began = Instant::now();
        tasks.spawn_loop("sweeping", starts.clone(), move |starts| async move {
            starts.lock().push(began.elapsed().as_millis());
            let count = starts.lock().len();
            assert!(count > 3, "the first three runs panic");
        });

        sleep(Duration::from_secs(60)).await;
        assert_eq!(*starts.lock(), [0, 100, 300, 700]);
        assert!(metrics.encode().contains("tristream_task_restarts_total 3\n"));
        assert!(metrics.warnings().texts()[0].contains("\"sweeping\" panicked"));
    }

    #[test]
    fn passes_over_many_groups_are_rare() {
        let pause = |groups| pause_between_passes(Duration::from_secs(1), groups).as_secs();
        assert_eq!([0, 100, 1_000, 2_000, 10_000, 20_000].map(pause), [1, 1, 10, 15, 15, 30]);
    }
}
