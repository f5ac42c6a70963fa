//! Limits the entries that all shards of this node have in flight, while its cores are busy.
//!
//! With many shards, nearly every put would be an entry of its own, and an entry costs as much as twenty records in it.
//! Busy cores make puts wait in any case. The limit makes them wait in their shard's queue, where they share the next
//! entry. Invariant: the limit only delays a proposal, by at most [`WAIT_MAX`], and only if the cores were busy when
//! the wait began. Must not know what an entry holds.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tristream_base::clock::Clock;

/// The limit, for each thread of the runtime. A lower one leaves cores idle, and a higher one batches less.
pub(super) const ENTRIES_PER_THREAD: usize = 4;
/// The longest wait for a turn, and the longest time for which an entry counts toward the limit.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(100);

/// The right to propose one entry. The default does not count toward the limit.
#[derive(Default)]
pub(super) struct Turn(Option<OwnedSemaphorePermit>);

impl Turn {
    /// Waits for the entry's outcome. The turn ends earlier if that takes long, so that a shard without a quorum does not
    /// delay the others.
    pub(super) async fn until<T>(self, outcome: impl Future<Output = T>) -> T {
        let mut outcome = pin!(outcome);
        if let Some(_permit) = self.0
            && let Ok(outcome) = timeout(WAIT_MAX, outcome.as_mut()).await
        {
            return outcome;
        }
        outcome.await
    }
}

/// The limit of one node.
pub(super) struct Pacer(Arc<Semaphore>);

impl Pacer {
    pub(super) fn new() -> Pacer {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Pacer(Arc::new(Semaphore::new(threads * ENTRIES_PER_THREAD)))
    }

    /// Returns a turn, or else a future that waits for one. Waiting shards are served in order.
    pub(super) fn turn(&self, clock: &dyn Clock) -> Result<Turn, BoxFuture<'static, Turn>> {
        let permit = self.0.clone().try_acquire_owned().ok();
        if permit.is_some() || !clock.are_cores_busy() {
            return Ok(Turn(permit));
        }
        let waiting = timeout(WAIT_MAX, self.0.clone().acquire_owned());
        Err(Box::pin(async { Turn(waiting.await.ok().and_then(Result::ok)) }))
    }
}
