//! Reads the records that a queue delivers next, a few pages ahead of its receivers.
//!
//! Invariants: a record is read before it is delivered, so a failed read does not increase its
//! receive count. A shard that cannot be read delays no other. New records of a shard are offered
//! in order and without a gap. Pages that nobody takes are dropped, because they count against the
//! node's budget for responses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tristream_base::planted;
use tristream_base::tasks::Kind;
use tristream_proto::domain::limits::GET_RECORDS_BYTES_MAX;
use tristream_proto::domain::{ReadFrom, RecordPosition, Shard, StoredRecord};
use tristream_queues::{Action, Handle, Place};
use tristream_state::metadata::Stream;
use tristream_state::shard::ReadError;

use super::calls::{Call, Delivered, Obstacle};
use super::{Error, Term};

const PAGE_BYTES: usize = 128 << 10;
/// The pages of new records that a queue holds.
const PAGES_MAX: usize = 4;
const PAGE_AGE_MAX: Duration = Duration::from_secs(1);
/// The due records that are read at a time.
const DUE_MAX: usize = 100;
const DUE_TICK: Duration = Duration::from_millis(50);
/// A read that takes longer yields its turn to another shard.
const TURN_TIME: Duration = Duration::from_millis(100);
const HEAD_START: Duration = Duration::from_millis(500);
const READ_TIME: Duration = Duration::from_secs(10);
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
/// Reading ends this long after the last receive.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// The three kinds of records, as indexes.
const NEW: usize = 0;
const DUE: usize = 1;
const DEAD: usize = 2;

pub(super) struct Supply {
    id: u64,
    sources: Mutex<[Source; 3]>,
    /// Receivers take turns, and the first in line waits for a page. Dead letters have the index 1.
    lines: [(tokio::sync::Mutex<()>, Notify); 2],
}

/// The records of one kind.
#[derive(Default)]
struct Source {
    /// Stops its readers. Absent while it has none.
    stop: Option<CancellationToken>,
    wanted: Option<Instant>,
    pages: VecDeque<Page>,
    /// Why shards could not be read.
    obstacles: BTreeMap<u32, Obstacle>,
}

struct Page {
    records: VecDeque<StoredRecord>,
    read: Instant,
    _slot: OwnedSemaphorePermit,
}

impl Supply {
    pub(super) fn new(id: u64) -> Arc<Supply> {
        Arc::new(Supply { id, sources: Mutex::default(), lines: Default::default() })
    }

    /// Waits for records, and delivers them in the ledger. `None` if the queue is gone. It can be
    /// cancelled without effect.
    pub(super) async fn take(
        self: &Arc<Self>,
        term: &Arc<Term>,
        call: &Call,
    ) -> Option<Vec<Delivered>> {
        let _first = self.lines[usize::from(call.is_dead)].0.lock().await;
        // Redeliveries go first. Without a limit on receives they may never end, so they must then
        // share the calls with new records.
        let (is_contested, is_endless) = term.with_queue(self.id, |state, queue, _| {
            (!call.is_dead && state.due(false).next().is_some(), queue.receives_max.is_none())
        })?;
        let kinds: &[usize] = if call.is_dead {
            &[DEAD]
        } else if is_contested && is_endless && term.router.entropy().u64() & 1 == 0 {
            &[NEW, DUE]
        } else {
            &[DUE, NEW]
        };

        // A receiver that polls rarely finds no prefetched pages. Give the preferred kind a head
        // start, or the kind that is read faster would always win.
        if is_contested
            && self.sources.lock()[kinds[0]].stop.is_none()
            && let Ok(delivered) = timeout(HEAD_START, self.take_of(&kinds[..1], term, call)).await
        {
            return delivered;
        }
        self.take_of(kinds, term, call).await
    }

    async fn take_of(
        self: &Arc<Self>,
        kinds: &[usize],
        term: &Arc<Term>,
        call: &Call,
    ) -> Option<Vec<Delivered>> {
        loop {
            let delivered = self.try_take(kinds, term, call)?;
            if !delivered.is_empty() {
                return Some(delivered);
            }
            self.lines[usize::from(call.is_dead)].1.notified().await;
        }
    }

    fn try_take(
        self: &Arc<Self>,
        kinds: &[usize],
        term: &Arc<Term>,
        call: &Call,
    ) -> Option<Vec<Delivered>> {
        let mut sources = self.sources.lock();
        let now = term.router.now();
        for &kind in kinds {
            sources[kind].wanted = Some(Instant::now());
            sources[kind].stop.get_or_insert_with(|| Reader::start(self, term, kind));
        }

        term.with_queue(self.id, |state, queue, _| {
            let seconds = call.visibility_seconds.unwrap_or(queue.visibility_seconds);
            let mut delivered = Vec::new();
            let mut bytes = 0;
            while delivered.len() < call.limit as usize {
                let mut open = kinds.iter().filter(|kind| **kind != NEW || !state.is_full());
                let Some(&kind) = open.find(|kind| !sources[**kind].pages.is_empty()) else {
                    break;
                };
                let pages = &mut sources[kind].pages;

                // A record that crashes its receiver must not use up the last receive of another
                // one.
                let is_last = |it: &StoredRecord| state.is_last_receive(it.sequence_number.into());
                let goes_alone = kind == DUE && pages[0].records.front().is_some_and(is_last);
                let fits = |it: &mut StoredRecord| {
                    (!goes_alone || delivered.is_empty())
                        && (bytes == 0 || bytes + it.data.len() <= GET_RECORDS_BYTES_MAX)
                };
                let Some(record) = pages[0].records.pop_front_if(fits) else { break };
                pages.pop_front_if(|page| page.records.is_empty());

                let place = record.sequence_number.into();
                let delivery = match kind {
                    NEW => state.deliver_first(place, seconds, now.0),
                    _ => state.deliver_again(place, call.is_dead, seconds),
                };
                if kind == NEW && planted!(CursorWithoutRow) {
                    state.settle(Handle { place, ..Handle::default() }, Action::Acknowledge);
                }
                if let Some(delivery) = delivery {
                    bytes += record.data.len();
                    delivered.push(Delivered::new(record, delivery));
                    if goes_alone {
                        break;
                    }
                }
            }
            delivered
        })
    }

    pub(super) fn obstacle(&self, is_dead: bool) -> Option<Obstacle> {
        let sources = self.sources.lock();
        let sources = if is_dead { &sources[DEAD..] } else { &sources[..DEAD] };
        sources.iter().flat_map(|source| source.obstacles.values()).next().cloned()
    }

    /// Stops the readers that are not needed, and drops their pages.
    pub(super) fn prune(&self) {
        for (kind, source) in self.sources.lock().iter_mut().enumerate() {
            if source.pages.front().is_some_and(|page| page.read.elapsed() > PAGE_AGE_MAX)
                || source.wanted.is_some_and(|it| it.elapsed() > IDLE_TIME)
            {
                std::mem::take(source).stop.iter().for_each(CancellationToken::cancel);
                self.lines[usize::from(kind == DEAD)].1.notify_one();
            }
        }
    }
}

/// Fills a source until it is stopped.
#[derive(Clone)]
struct Reader {
    supply: Arc<Supply>,
    term: Arc<Term>,
    kind: usize,
    stop: CancellationToken,
    /// One for each page that the source may hold.
    slots: Arc<Semaphore>,
}

impl Reader {
    fn start(supply: &Arc<Supply>, term: &Arc<Term>, kind: usize) -> CancellationToken {
        let slots = Arc::new(Semaphore::new(if kind == NEW { PAGES_MAX } else { 1 }));
        let reader = Reader {
            supply: supply.clone(),
            term: term.clone(),
            kind,
            stop: term.ended.child_token(),
            slots,
        };
        match kind {
            NEW => reader.spawn(Box::pin(reader.clone().follow_shards())),
            _ => reader.spawn(Box::pin(reader.clone().read_due())),
        }
        reader.stop
    }

    fn spawn(&self, work: BoxFuture<'static, Option<()>>) {
        let work = self.stop.clone().run_until_cancelled_owned(work);
        self.term.tasks.spawn(Kind::Helper, async { _ = work.await });
    }

    /// Changes the source, unless it has other readers by now.
    fn update(&self, change: impl FnOnce(&mut Source)) {
        let mut sources = self.supply.sources.lock();
        if !self.stop.is_cancelled() {
            change(&mut sources[self.kind]);
        }
    }

    fn offer(&self, records: Vec<StoredRecord>, _slot: OwnedSemaphorePermit) {
        if !records.is_empty() {
            self.update(|it| {
                it.pages.push_back(Page { records: records.into(), read: Instant::now(), _slot })
            });
            self.supply.lines[usize::from(self.kind == DEAD)].1.notify_one();
        }
    }

    async fn slot(&self) -> Option<OwnedSemaphorePermit> {
        self.slots.clone().acquire_owned().await.ok()
    }

    /// Starts a reader for each shard. They begin in a random order, so that a slow receiver gets
    /// records of all.
    async fn follow_shards(self) -> Option<()> {
        let router = &self.term.router;
        let mut known = BTreeSet::new();
        let mut views = router.watch_view();
        loop {
            let stream = self.term.with_queue(self.supply.id, |_, _, stream| stream.clone())?;
            let mut new =
                Vec::from_iter(stream.map.shards().iter().filter(|shard| known.insert(shard.id)));
            new.sort_by_cached_key(|_| router.entropy().u64());
            for shard in new {
                self.spawn(Box::pin(self.clone().read_new(stream.clone(), shard.clone())));
            }
            views.changed().await.ok()?;
        }
    }

    async fn read_new(self, stream: Arc<Stream>, shard: Shard) -> Option<()> {
        let reads = &self.term.reads;
        let index = shard.id.index();
        let cursor = || {
            self.term.with_queue(self.supply.id, |state, _, stream| {
                let has_more = stream.map.get(shard.id).is_some() && !state.has_finished(index);
                has_more.then(|| RecordPosition::from_counter(state.next(index)))
            })?
        };

        let mut from = cursor()?;
        if !shard.parents.is_empty() && from.index == 0 && planted!(ChildStartsAtLatest) {
            from = reads.seek(&shard, ReadFrom::Latest).await.ok()?;
        }

        let open = |from| reads.feed_for_queue(stream.clone(), shard.clone(), from, PAGE_BYTES);
        let mut feed = open(from);
        let mut is_behind = true;
        while cursor().is_some() {
            // A shard waits for its next record without a slot.
            let mut slot = if is_behind { self.slot().await } else { None };
            let mut next = timeout(TURN_TIME, feed.next()).await.ok();
            let is_slow = next.is_none() && slot.take().is_some();
            if next.is_none() {
                next = Some(feed.next().await);
            }

            let page = match next?? {
                Ok(portion) => portion.page,
                Err(error) => {
                    drop(slot);
                    self.update(|it| _ = it.obstacles.insert(index, error.into()));
                    sleep(FAILURE_PAUSE).await;
                    feed = open(from);
                    is_behind = false;
                    continue;
                }
            };

            self.update(|it| _ = it.obstacles.remove(&index));
            if !page.records.is_empty() {
                // Without a free slot, drop the page and read it again later. After a slow read,
                // wait for a slot instead, because repeating the read would be too slow as well.
                let slot = if is_slow { self.slot().await } else { slot };
                let Some(slot) = slot.or_else(|| self.slots.clone().try_acquire_owned().ok())
                else {
                    feed = open(from);
                    is_behind = true;
                    continue;
                };
                self.offer(page.records, slot);
            }

            from = page.next;
            is_behind = !page.at_tip;
        }
        self.update(|it| _ = it.obstacles.remove(&index));
        None
    }

    async fn read_due(self) -> Option<()> {
        let id = self.supply.id;
        let is_dead = self.kind == DEAD;
        loop {
            let slot = self.slot().await?;
            let (mut due, stream) = self.term.with_queue(id, |state, _, stream| {
                (VecDeque::from_iter(state.due(is_dead).take(DUE_MAX)), stream.clone())
            })?;

            let mut records = Vec::new();
            let mut obstacles = BTreeMap::new();
            let mut bytes = 0;
            let begun = Instant::now();
            let mut pause = DUE_TICK;
            while bytes < PAGE_BYTES
                && begun.elapsed() < TURN_TIME
                && let Some(&first) = due.front()
            {
                let is_near = |it: &&Place| it.shard == first.shard && it.counter >= first.counter;
                let mut read = self
                    .read_at(&stream, first, due.iter().take_while(is_near).count())
                    .await
                    .unwrap_or_else(|error| {
                        obstacles.insert(first.shard, error.into());
                        Vec::new()
                    });
                read.retain(|record| {
                    let at = due.iter().position(|place| *place == record.sequence_number.into());
                    at.and_then(|at| due.remove(at)).is_some()
                });

                // The replica may also lag, or the record may have just expired. Only the upkeep
                // drops a delivery.
                if due.pop_front_if(|place| *place == first).is_some() {
                    self.term.with_queue(id, |state, _, _| state.postpone(first, is_dead));
                    pause = FAILURE_PAUSE;
                }
                bytes += read.iter().map(|record| record.data.len()).sum::<usize>();
                records.extend(read);
            }

            self.update(|source| source.obstacles = obstacles);
            if records.is_empty() {
                self.term.tasks.tick(pause).await
            } else {
                self.offer(records, slot)
            }
        }
    }

    async fn read_at(
        &self,
        stream: &Stream,
        place: Place,
        count: usize,
    ) -> Result<Vec<StoredRecord>, Error> {
        let Some(shard) = stream.map.get(place.shard.into()) else { return Ok(Vec::new()) };
        let reads = &self.term.reads;
        let from = RecordPosition::from_counter(place.counter);
        let read = async {
            // Unlike `Reads::read`, this node's replica needs no quorum for a page at the tip.
            if reads.has_replica(shard) {
                match reads.replica(shard.group).await?.read(from, count, PAGE_BYTES).await {
                    Err(ReadError::Damaged(_)) => {}
                    page => return Ok(page?.records),
                }
            }
            Ok(reads.read(shard, from, count, PAGE_BYTES).await?.0.records)
        };
        let late = |_| Err(Error::Unavailable(format!("{} could not be read in time", shard.id)));
        timeout(READ_TIME, read).await.unwrap_or_else(late)
    }
}
