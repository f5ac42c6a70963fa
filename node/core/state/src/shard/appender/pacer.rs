//! Limits the entries that all shards of this node have in flight, while its cores are busy.
//!
//! Busy cores make puts wait in any case. The limit makes them wait in their shard's queue, where
//! they share the next entry and delay nobody else. In the queues of the runtime, the network and
//! the log, they would also delay other streams, the lease tables and the metadata.
//!
//! A shard needs a *turn* to propose puts. A turn takes one *slot* for every [`SLOT_BYTES`] of its
//! entry, first in its stream's limit and then in the node's, which is higher. So a single busy
//! stream makes no other one wait for a turn, and among several, a stream's turn does not depend on
//! how many shards they have. A cluster's only stream delays no other one, so each of its entries
//! takes one slot, whatever its size.
//!
//! Invariant: the limits only delay a proposal, by at most [`WAIT_MAX`], and only for as long as
//! the cores stay busy. Must not know what an entry holds.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tristream_base::clock::Clock;
use tristream_proto::domain::Incarnation;

/// A stream's limit, for each thread of the runtime. A lower one leaves cores idle, and a higher
/// one batches less.
pub(super) const SLOTS_PER_THREAD: usize = 4;
/// A lower value shortens the waits of other streams, and costs a busy stream more throughput.
pub(super) const SLOT_BYTES: usize = 40 << 10;
/// The longest time for which an entry counts toward the limit. A waiting shard checks the cores
/// this often.
pub(super) const COUNTS_FOR: Duration = Duration::from_millis(100);
/// The longest wait for a turn.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(500);

/// The right to propose one entry. The default does not count toward the limit.
#[derive(Default)]
pub(super) struct Turn(Option<[OwnedSemaphorePermit; 2]>);

impl Turn {
    /// The size at which the entry must take no further put.
    pub(super) fn bytes(&self, clock: &dyn Clock) -> usize {
        match &self.0 {
            Some([own, _]) if clock.are_cores_busy() => own.num_permits() * SLOT_BYTES,
            _ => usize::MAX,
        }
    }

    /// Waits for the entry's outcome. The turn ends earlier if that takes long, so that a shard
    /// without a quorum does not delay the others.
    pub(super) async fn until<T>(self, outcome: impl Future<Output = T>) -> T {
        let mut outcome = pin!(outcome);
        if let Some(_permit) = self.0
            && let Ok(outcome) = timeout(COUNTS_FOR, outcome.as_mut()).await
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
pub(super) struct Limits {
    slots: [Arc<Semaphore>; 2],
    /// One entry takes at most half of its stream's slots, so that the next one can overlap with
    /// it.
    per_entry: usize,
}

impl Pacer {
    pub(super) fn new() -> Pacer {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let per_stream = threads * SLOTS_PER_THREAD;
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
        Limits { slots: [own, self.node.clone()], per_entry: self.per_stream / 2 }
    }
}

impl Limits {
    /// Returns a turn for an entry of so many bytes, or else a future that waits for one. Each
    /// limit serves its waiting shards in order.
    pub(super) fn turn(
        &self,
        bytes: usize,
        clock: &Arc<dyn Clock>,
    ) -> Result<Turn, BoxFuture<'static, Turn>> {
        let count = bytes.div_ceil(SLOT_BYTES).clamp(1, self.per_entry) as u32;
        let take = |limit: &Arc<Semaphore>| limit.clone().try_acquire_many_owned(count).ok();
        let slots = take(&self.slots[0]).and_then(|own| Some([own, take(&self.slots[1])?]));
        if slots.is_some() || !clock.are_cores_busy() {
            return Ok(Turn(slots));
        }
        let [own, node] = self.slots.clone();
        let clock = clock.clone();
        let until = Instant::now() + WAIT_MAX;
        Err(Box::pin(async move {
            let mut waiting = pin!(async {
                let own = own.acquire_many_owned(count).await.ok()?;
                Some([own, node.acquire_many_owned(count).await.ok()?])
            });
            loop {
                match timeout(COUNTS_FOR, waiting.as_mut()).await {
                    Err(_) if Instant::now() < until && clock.are_cores_busy() => {}
                    ended => return Turn(ended.ok().flatten()),
                }
            }
        }))
    }
}
