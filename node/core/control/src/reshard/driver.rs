//! Does the work that `work_queue` lists: many pieces at a time, each repeated until it succeeds.
//!
//! Invariant: a piece of work is retried for as long as the view lists it. Between attempts it does
//! not count toward the limit on concurrent work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until};
use tristream_base::metrics::Metrics;
use tristream_state::metadata::{Stream, View};

use super::calls::Calls;
use super::work_queue::{self, AT_ONCE, Key, Work};
use super::{rescale, saga};
use crate::replicas::Retries;

/// The first pause is short, because puts are blocked if a reshard fails after sealing its parents.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How many reshards may be between copying the dedupe window and publishing the shard map at a
/// time. Puts wait from the seal until the publication. Reshards share the disks, so running more
/// at once would make that wait longer.
const HANDOVERS_AT_ONCE: usize = 4;

/// Why an attempt at a piece of work failed. The driver tries again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {step}: {why}")]
pub struct Stuck {
    /// The step that failed.
    pub(super) step: &'static str,
    /// The reason.
    pub(super) why: String,
}

impl Stuck {
    pub(super) fn new(step: &'static str, why: impl ToString) -> Stuck {
        Stuck { step, why: why.to_string() }
    }
}

/// Carries out the work that the current metadata view lists.
pub(super) struct Driver<C> {
    views: watch::Receiver<Arc<View>>,
    calls: C,
    metrics: Arc<Metrics>,
    handovers: Semaphore,
}

impl<C: Calls> Driver<C> {
    pub(super) fn new(
        views: watch::Receiver<Arc<View>>,
        calls: C,
        metrics: Arc<Metrics>,
    ) -> Driver<C> {
        Driver { views, calls, metrics, handovers: Semaphore::new(HANDOVERS_AT_ONCE) }
    }

    /// Runs until the metadata group closes. Dropping the future stops every piece of work at its
    /// next await.
    pub(super) async fn drive(&self) {
        let mut views = self.views.clone();
        let mut retries = Retries::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        let mut running = BTreeSet::new();
        // Reshards whose parents may already be sealed by a failed attempt on this node. Puts to
        // those parents are waiting, so a retry does not wait for a permit of `handovers`.
        let mut sealed = BTreeSet::new();
        let mut pieces = FuturesUnordered::new();

        loop {
            // List the work, and forget the failures of work that the view no longer has.
            let view = views.borrow_and_update().clone();
            let work = work_queue::work(&view);
            let keys: BTreeSet<Key> = work.iter().map(Work::key).collect();
            retries.retain(|key| keys.contains(&key));
            sealed.retain(|key| keys.contains(key));

            // Start as much work as the limit allows.
            for piece in work_queue::admit(work, &running, &retries, Instant::now()) {
                running.insert(piece.key());
                let is_sealed = sealed.contains(&piece.key());
                pieces.push(self.attempt(piece, is_sealed));
            }

            // At the limit of concurrent work no retry can start, so do not wake up for one.
            let next_retry = if running.len() < AT_ONCE {
                keys.difference(&running).filter_map(|key| retries.due(*key)).min()
            } else {
                None
            };

            tokio::select! {
                Some((key, done)) = pieces.next() => {
                    running.remove(&key);
                    if matches!(&done, Err(stuck) if saga::is_behind_seal(stuck)) {
                        sealed.insert(key);
                    }
                    settle(&mut retries, key, done);
                }
                changed = views.changed() => if changed.is_err() {
                    return;
                },
                () = sleep_until(next_retry.unwrap_or_else(Instant::now)), if next_retry.is_some() => {}
            }
        }
    }

    /// One attempt at a piece of work; it ends early when the stream is being deleted.
    async fn attempt(&self, work: Work, is_sealed: bool) -> (Key, Result<(), Stuck>) {
        let key = work.key();
        let stream = work.stream().clone();
        let mut views = self.views.clone();
        let deleted = views.wait_for(|view| !is_served(view, &stream));
        let done = tokio::select! {
            biased;
            done = self.work(&work, is_sealed) => done,
            _ = deleted => Ok(()),
        };
        (key, done)
    }

    async fn work(&self, work: &Work, is_sealed: bool) -> Result<(), Stuck> {
        match work {
            Work::Finish { stream, reshard } => {
                let handovers = if is_sealed { None } else { Some(&self.handovers) };
                saga::run(&self.calls, &self.metrics, stream, *reshard, handovers).await
            }
            Work::Begin { stream, steps } => rescale::begin(&self.calls, stream, steps).await,
            Work::Reach { stream } => rescale::reach(&self.calls, stream).await,
        }
    }
}

/// Whether this incarnation of the stream still accepts records in `view`.
fn is_served(view: &View, stream: &Stream) -> bool {
    let Some(current) = view.streams.get(&stream.name) else { return false };
    current.incarnation == stream.incarnation && work_queue::is_served(current)
}

/// Records how an attempt ended. Of repeated failures, ever fewer are logged.
fn settle(retries: &mut Retries<Key>, key: Key, done: Result<(), Stuck>) {
    let Err(stuck) = done else { return retries.succeeded(key) };
    let times = retries.failed(key, Instant::now());
    if times.is_power_of_two() {
        tracing::info!(?key, times, error = %stuck, "a resharding step failed; retrying");
    }
}
