//! Limits the entries that all shards of this node have in flight, while its cores are busy.
//!
//! With many shards, nearly every put would be an entry of its own, and an entry costs as much as twenty records in it.
//! Busy cores make puts wait in any case. The limit makes them wait in their shard's queue, where they share the next
//! entry.
//!
//! A shard first takes a place in its stream's limit, and then one in the node's, which is higher. So a single busy
//! stream makes no other one wait, and among several, a stream's turn does not depend on how many shards they have.
//!
//! Invariant: the limits only delay a proposal, by at most [`WAIT_MAX`], and only if the cores were busy when the wait
//! began. Must not know what an entry holds.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tristream_base::clock::Clock;
use tristream_proto::domain::Incarnation;

/// A stream's limit, for each thread of the runtime. A lower one leaves cores idle, and a higher one batches less.
pub(super) const ENTRIES_PER_THREAD: usize = 4;
/// The longest wait for a turn, and the longest time for which an entry counts toward the limit.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(100);

/// The right to propose one entry. The default does not count toward the limit.
#[derive(Default)]
pub(super) struct Turn(Option<[OwnedSemaphorePermit; 2]>);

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

/// The limits of one node.
pub(super) struct Pacer {
    node: Arc<Semaphore>,
    per_stream: usize,
    streams: Mutex<HashMap<Option<Incarnation>, Weak<Semaphore>>>,
}

/// The limit of one stream, and that of its node.
#[derive(Clone)]
pub(super) struct Limits([Arc<Semaphore>; 2]);

impl Pacer {
    pub(super) fn new() -> Pacer {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let per_stream = threads * ENTRIES_PER_THREAD;
        let node = Arc::new(Semaphore::new(per_stream + per_stream / 2));
        Pacer { node, per_stream, streams: Mutex::default() }
    }

    pub(super) fn limits(&self, stream: Option<Incarnation>) -> Limits {
        let mut streams = self.streams.lock();
        let own = streams.get(&stream).and_then(Weak::upgrade).unwrap_or_else(|| {
            if streams.len() == streams.capacity() {
                streams.retain(|_, it| it.strong_count() > 0);
            }
            let own = Arc::new(Semaphore::new(self.per_stream));
            streams.insert(stream, Arc::downgrade(&own));
            own
        });
        Limits([own, self.node.clone()])
    }
}

impl Limits {
    /// Returns a turn, or else a future that waits for one. Each limit serves its waiting shards in order.
    pub(super) fn turn(&self, clock: &dyn Clock) -> Result<Turn, BoxFuture<'static, Turn>> {
        let take = |limit: &Arc<Semaphore>| limit.clone().try_acquire_owned().ok();
        let permits = take(&self.0[0]).and_then(|own| Some([own, take(&self.0[1])?]));
        if permits.is_some() || !clock.are_cores_busy() {
            return Ok(Turn(permits));
        }
        let Limits([own, node]) = self.clone();
        let waiting = timeout(WAIT_MAX, async {
            Some([own.acquire_owned().await.ok()?, node.acquire_owned().await.ok()?])
        });
        Err(Box::pin(async { Turn(waiting.await.ok().flatten()) }))
    }
}
