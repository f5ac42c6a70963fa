//! Keeps the headers and blocks that readers still need or have used last, and shares their
//! fetches.
//!
//! Invariants: a fetch outlives its caller, so that a slow store delays a reader and does not
//! starve it. Errors are not kept. A block that a reader needs is evicted only when other readers
//! would otherwise time out.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep};
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::GroupId;
use tristream_proto::wire::LogEntry;

use crate::object::{Head, Header};
use crate::{Archive, Error, Result};

/// After so long without a read, a reader is taken to have left.
const NEED_TIME: Duration = Duration::from_secs(60);
/// How often a block that has arrived looks for room in the cache.
const ROOM_CHECK: Duration = Duration::from_millis(20);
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

/// A block, by the number and the header of its object and its place there.
pub(crate) type Place = (u64, Arc<Header>, usize);
/// The group and the end of a block, which are 0 for a header, and the key of the object.
type Key = (u64, u64, String);
pub(crate) type Fetch<T> = Shared<BoxFuture<'static, Result<Arc<T>>>>;

fn block_key(group: GroupId, (_, header, at): &Place) -> Key {
    (group.0, header.fields.blocks[*at].end, header.fields.key.clone())
}

/// The keys of the blocks whose last entry is one of these.
fn ending_in(group: GroupId, entries: Range<u64>) -> Range<Key> {
    let key = |index: u64| (group.0, index.saturating_add(1), String::new());
    key(entries.start)..key(entries.end.max(entries.start))
}

/// For how long a reader needs an item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    No,
    UntilReceived,
    UntilPassed,
}

pub(crate) struct Cache {
    headers: Arc<Mutex<Lru<Header>>>,
    blocks: Arc<Mutex<Lru<Vec<LogEntry>>>>,
    fetches: Budget,
    /// Whether the last block took so long that further fetches would compete for the link.
    is_slow: AtomicBool,
    tasks: Tasks,
}

struct Item<T> {
    fetch: Fetch<T>,
    place: Option<Place>,
    /// An estimate until it has arrived.
    cost: usize,
    need: Need,
    used: Instant,
    /// Whether it counts against the cache, and no longer against the memory for fetches.
    is_kept: bool,
}

/// Whether an item is needed, and the number of its last use. The lowest is evicted first.
type Rank = (bool, u64);

struct Lru<T> {
    items: BTreeMap<Key, (Rank, Item<T>)>,
    by_rank: BTreeMap<Rank, Key>,
    uses: u64,
    fetches: usize,
    needed_bytes: usize,
    kept_bytes: usize,
    bytes_max: usize,
}

impl<T> Lru<T> {
    fn new(bytes_max: usize) -> Arc<Mutex<Lru<T>>> {
        Arc::new(Mutex::new(Lru {
            items: BTreeMap::new(),
            by_rank: BTreeMap::new(),
            uses: 0,
            fetches: 0,
            needed_bytes: 0,
            kept_bytes: 0,
            bytes_max,
        }))
    }

    fn insert(&mut self, key: Key, item: Item<T>) {
        self.uses += 1;
        let rank = (item.need > Need::No, self.uses);
        self.fetches += usize::from(!item.is_kept);
        self.kept_bytes += usize::from(item.is_kept) * item.cost;
        self.needed_bytes += usize::from(rank.0) * item.cost;
        self.by_rank.insert(rank, key.clone());
        self.items.insert(key, (rank, item));
    }

    fn remove(&mut self, key: &Key) -> Option<Item<T>> {
        let (rank, item) = self.items.remove(key)?;
        self.by_rank.remove(&rank);
        self.fetches -= usize::from(!item.is_kept);
        self.kept_bytes -= usize::from(item.is_kept) * item.cost;
        self.needed_bytes -= usize::from(rank.0) * item.cost;
        Some(item)
    }

    /// Changes an item, which counts as a use.
    fn touch(&mut self, key: &Key, change: impl FnOnce(&mut Item<T>)) -> Option<Fetch<T>> {
        let mut item = Item { used: Instant::now(), ..self.remove(key)? };
        change(&mut item);
        let fetch = item.fetch.clone();
        self.insert(key.clone(), item);
        Some(fetch)
    }

    fn release_abandoned(&mut self) {
        while let Some(key) = self.by_rank.range((true, 0)..).next().map(|it| it.1.clone())
            && self.items[&key].1.used.elapsed() >= NEED_TIME
        {
            self.touch(&key, |item| item.need = Need::No);
        }
    }

    /// Keeps an item that has arrived, or drops it if it is the only one that nobody needs. Returns
    /// `false` if all are needed, unless it `must` make room.
    fn settle(&mut self, key: &Key, must: bool) -> bool {
        self.release_abandoned();
        let Item { cost, need, .. } = self.items[key].1;
        while self.kept_bytes + cost > self.bytes_max {
            let lowest = self.by_rank.iter().find(|(_, key)| self.items[*key].1.is_kept);
            match lowest.map(|(rank, key)| (rank.0, key.clone())) {
                Some((true, _)) if need == Need::No => return self.remove(key).is_some(),
                Some((true, _)) if !must => return false,
                Some((_, lowest)) => drop(self.remove(&lowest)),
                None => break,
            }
        }
        self.touch(key, |item| item.is_kept = true).is_some()
    }
}

impl Cache {
    pub(crate) fn new(bytes: usize, tasks: Tasks) -> Cache {
        let headers = Lru::new(bytes / 16);
        let blocks = Lru::new(bytes / 2);
        let fetches = Budget::new(bytes / 16 * 7);
        Cache { headers, blocks, fetches, is_slow: AtomicBool::new(false), tasks }
    }

    /// Whether so many more bytes can be kept until they are read. Half of the cache is left to
    /// readers that come later.
    pub(crate) fn may_prefetch(&self, bytes: usize) -> bool {
        let mut blocks = self.blocks.lock();
        blocks.release_abandoned();
        blocks.needed_bytes + bytes <= blocks.bytes_max / 2
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed)
    }

    /// Of a shard's blocks here, the first that ends after the entry `index`, and the one before
    /// it.
    pub(crate) fn around(&self, group: GroupId, index: u64) -> [Option<Place>; 2] {
        let blocks = self.blocks.lock();
        let after = blocks.items.range(ending_in(group, index..u64::MAX)).next();
        let before = blocks.items.range(ending_in(group, 0..index)).next_back();
        [after, before].map(|found| found.and_then(|(_, (_, item))| item.place.clone()))
    }

    /// A header, if it is here or on its way.
    pub(crate) fn header(&self, key: &str) -> Option<Fetch<Header>> {
        self.headers.lock().touch(&(0, 0, key.to_owned()), |_| {})
    }

    /// A block, if it is here or on its way.
    pub(crate) fn block(
        &self,
        group: GroupId,
        place: &Place,
        need: Need,
    ) -> Option<Fetch<Vec<LogEntry>>> {
        self.blocks.lock().touch(&block_key(group, place), |item| item.need = item.need.max(need))
    }

    pub(crate) fn received(&self, group: GroupId, place: &Place) {
        self.blocks.lock().touch(&block_key(group, place), |item| {
            if item.need == Need::UntilReceived {
                item.need = Need::No;
            }
        });
    }
}

impl Archive {
    /// Notes that a reader has consumed these entries, so that their blocks can make room for
    /// others.
    pub fn passed(&self, group: GroupId, entries: Range<u64>) {
        let mut blocks = self.0.cache.blocks.lock();
        let passed = blocks.items.range(ending_in(group, entries)).map(|(key, _)| key.clone());
        for key in Vec::from_iter(passed) {
            blocks.touch(&key, |item| item.need = Need::No);
        }
    }

    pub(crate) fn cached_header(&self, key: String, head: Head) -> Fetch<Header> {
        let archive = self.clone();
        self.fetch(&self.0.cache.headers, (0, 0, key.clone()), None, Need::No, async move {
            let header = archive.head(&key, head).await?;
            let cost = HEADER_COST_BYTES + header.start.len();
            Ok((header, cost))
        })
    }

    pub(crate) fn cached_block(
        &self,
        group: GroupId,
        place: &Place,
        need: Need,
    ) -> Fetch<Vec<LogEntry>> {
        let archive = self.clone();
        let key = block_key(group, place);
        let (_, header, at) = place.clone();
        self.fetch(&self.0.cache.blocks, key, Some(place.clone()), need, async move {
            let begun = Instant::now();
            let entries = archive.block(&header, at).await?;
            let is_slow = begun.elapsed() > archive.settings().patience() / 5;
            archive.0.cache.is_slow.store(is_slow, Relaxed);
            let slots = entries.capacity() * size_of::<LogEntry>();
            Ok((entries, HEADER_COST_BYTES + header.start.len() + header.raw_bytes(at) + slots))
        })
    }

    /// The item of `key`. If it is new, `load` returns it with its cost.
    fn fetch<T: Send + Sync + 'static>(
        &self,
        lru: &Arc<Mutex<Lru<T>>>,
        key: Key,
        place: Option<Place>,
        need: Need,
        load: impl Future<Output = Result<(T, usize)>> + Send + 'static,
    ) -> Fetch<T> {
        let mut locked = lru.lock();
        if let Some(fetch) = locked.touch(&key, |item| item.need = item.need.max(need)) {
            return fetch;
        }

        let (sender, receiver) = oneshot::channel();
        let dropped = |_| {
            Err(Error::Unavailable(
                "the node is stopping, or waits for too many objects".to_owned(),
            ))
        };
        let fetch = receiver.map(move |result| result.unwrap_or_else(dropped)).boxed().shared();
        if locked.fetches >= FETCHES_MAX {
            return fetch;
        }

        let block = place.as_ref().map(|(_, it, at)| it.fields.blocks[*at]).unwrap_or_default();
        let cost = block.raw_bytes as usize;
        let used = Instant::now();
        let item = Item { fetch: fetch.clone(), place, cost, need, used, is_kept: false };
        locked.insert(key.clone(), item);
        drop(locked);

        let lru = lru.clone();
        let budget = self.0.cache.fetches.clone();
        // Fetches get memory in the order of their requests, so those behind this one have not
        // waited longer.
        let due = used + self.settings().patience() * 3 / 5;
        self.0.cache.tasks.spawn(Kind::Helper, async move {
            let mut memory = budget.reserve(cost + block.bytes as usize + FETCH_COST_BYTES).await;
            let (loaded, cost) = match load.await {
                Ok(loaded) => loaded,
                Err(error) => {
                    lru.lock().remove(&key);
                    let _ = sender.send(Err(error));
                    return;
                }
            };

            lru.lock().touch(&key, |item| (item.cost, item.need) = (cost, item.need.max(need)));
            let _ = sender.send(Ok(Arc::new(loaded)));

            // Until the cache has room, the item is read from the memory of its fetch, which holds
            // back further fetches. A small one holds more than its size, so that the memory runs
            // out before `FETCHES_MAX` is reached.
            let held = cost.max(2 * budget.bytes / FETCHES_MAX);
            drop(memory.as_mut().and_then(|it| it.split(it.num_permits().saturating_sub(held))));
            let must = || Instant::now() >= due && budget.free.available_permits() == 0;
            while !lru.lock().settle(&key, must()) {
                sleep(ROOM_CHECK).await;
            }
        });

        fetch
    }
}
