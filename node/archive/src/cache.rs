//! Keeps the headers and blocks that were used last, and shares their fetches among readers.
//!
//! Invariants: a fetch outlives its caller, so that a slow store delays a reader and does not starve it. Errors are not kept.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::wire::LogEntry;

use crate::object::Header;
use crate::{Archive, Error, Result};

const HEADER_COST_BYTES: usize = 1 << 10;
/// The buffers of a connection.
const FETCH_COST_BYTES: usize = 256 << 10;
/// Fetches that run or wait for memory.
const FETCHES_MAX: usize = 1_024;

/// Memory that work waits for. Work that needs more than all of it runs alone.
#[derive(Clone)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Budget {
        Budget { free: Arc::new(Semaphore::new(bytes)), bytes }
    }

    pub(crate) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.free.clone().acquire_many_owned(bytes.min(self.bytes) as u32).await.ok()
    }
}

/// The key of an object, and the number of a block.
type Key = (String, usize);
pub(crate) type Fetch<T> = Shared<BoxFuture<'static, Result<Arc<T>>>>;

pub(crate) struct Cache {
    headers: Arc<Mutex<Lru<Header>>>,
    blocks: Arc<Mutex<Lru<Vec<LogEntry>>>>,
    fetches: Budget,
    tasks: Tasks,
}

struct Lru<T> {
    /// Each has the time of its last use once it has arrived.
    items: BTreeMap<Key, (Fetch<T>, Option<u64>)>,
    /// The keys and costs of those that have arrived, by that time.
    by_use: BTreeMap<u64, (Key, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl<T> Lru<T> {
    fn new(bytes_max: usize) -> Arc<Mutex<Lru<T>>> {
        Arc::new(Mutex::new(Lru {
            items: BTreeMap::new(),
            by_use: BTreeMap::new(),
            bytes: 0,
            bytes_max,
        }))
    }

    fn get(&mut self, key: &Key) -> Option<Fetch<T>> {
        let (fetch, used) = self.items.get(key)?.clone();
        if let Some((key, cost)) = used.and_then(|used| self.by_use.remove(&used)) {
            self.bytes -= cost;
            self.keep(key, cost);
        }
        Some(fetch)
    }

    fn keep(&mut self, key: Key, cost: usize) {
        self.bytes += cost;
        while self.bytes > self.bytes_max
            && let Some((_, (oldest, cost))) = self.by_use.pop_first()
        {
            self.items.remove(&oldest);
            self.bytes -= cost;
        }
        let now = self.by_use.last_key_value().map_or(0, |(newest, _)| newest + 1);
        self.items.entry(key.clone()).and_modify(|item| item.1 = Some(now));
        self.by_use.insert(now, (key, cost));
    }
}

impl Cache {
    pub(crate) fn new(bytes: usize, tasks: Tasks) -> Cache {
        let (headers, blocks) = (Lru::new(bytes / 16), Lru::new(bytes / 2));
        Cache { headers, blocks, fetches: Budget::new(bytes / 16 * 7), tasks }
    }

    /// Whether there is memory for a fetch that nobody waits for yet.
    pub(crate) fn may_prefetch(&self) -> bool {
        self.fetches.free.available_permits() > self.fetches.bytes / 2
    }

    /// The item of `key`. If it is new, `load` gets `load_bytes` of memory, and returns the item with its cost.
    fn fetch<T: Send + Sync + 'static>(
        &self,
        lru: &Arc<Mutex<Lru<T>>>,
        key: Key,
        load_bytes: usize,
        load: impl Future<Output = Result<(T, usize)>> + Send + 'static,
    ) -> Fetch<T> {
        let mut locked = lru.lock();
        if let Some(fetch) = locked.get(&key) {
            return fetch;
        }
        let (sender, receiver) = oneshot::channel();
        let dropped = |_| {
            Err(Error::Unavailable(
                "the node is stopping, or waits for too many objects".to_owned(),
            ))
        };
        let fetch = receiver.map(move |result| result.unwrap_or_else(dropped)).boxed().shared();
        if locked.items.len() - locked.by_use.len() >= FETCHES_MAX {
            return fetch;
        }
        locked.items.insert(key.clone(), (fetch.clone(), None));
        drop(locked);
        let (lru, budget) = (lru.clone(), self.fetches.clone());
        self.tasks.spawn(Kind::Helper, async move {
            let _memory = budget.reserve(load_bytes + FETCH_COST_BYTES).await;
            let loaded = load.await;
            match &loaded {
                Ok((_, cost)) => lru.lock().keep(key, *cost),
                Err(_) => drop(lru.lock().items.remove(&key)),
            }
            let _ = sender.send(loaded.map(|(item, _)| Arc::new(item)));
        });
        fetch
    }
}

impl Archive {
    pub(crate) fn cached_header(&self, key: String) -> Fetch<Header> {
        let (cache, archive) = (&self.0.cache, self.clone());
        cache.fetch(&cache.headers, (key.clone(), 0), 0, async move {
            Ok((archive.header(&key).await?, HEADER_COST_BYTES))
        })
    }

    pub(crate) fn cached_block(&self, header: Arc<Header>, at: usize) -> Fetch<Vec<LogEntry>> {
        let (cache, archive, block) = (&self.0.cache, self.clone(), header.fields.blocks[at]);
        let load_bytes = (block.bytes + block.raw_bytes) as usize;
        cache.fetch(&cache.blocks, (header.fields.key.clone(), at), load_bytes, async move {
            let entries = archive.block(&header, at).await?;
            let slots = entries.capacity() * size_of::<LogEntry>();
            Ok((entries, HEADER_COST_BYTES + block.raw_bytes as usize + slots))
        })
    }
}
