//! The tasks of a node: how they start and end, and which failures stop the node.
//!
//! Invariant: no task outlives `Tasks::shutdown`. When a task panics or reports a failure, its kind
//! decides whether the node stops. Must not know what the tasks do.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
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

/// The pause of a task between two passes over all groups: `least`, and from some hundred groups on so long that the passes
/// cost no more than there. With 10,000 groups it is 15 s.
pub fn pause_between_passes(least: Duration, groups: usize) -> Duration {
    least.max(Duration::from_micros(1_500) * groups as u32)
}

/// A node's tasks. Clones are handles to the same set.
#[derive(Clone)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    failure: Arc<watch::Sender<Option<String>>>,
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
            failure: Arc::new(watch::channel(None).0),
        }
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

    /// The work is boxed, so that tokio's code for tasks is compiled once and not for each kind of work.
    #[allow(clippy::disallowed_methods)]
    fn run(&self, kind: Kind, stop: Option<CancellationToken>, work: BoxFuture<'static, ()>) {
        let tasks = self.clone();
        self.tracker.spawn(async move {
            let stopped = async {
                match &stop {
                    Some(stop) => stop.cancelled().await,
                    None => std::future::pending().await,
                }
            };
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
                tracing::error!(?kind, %reason, "task failed, the node stops");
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
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
