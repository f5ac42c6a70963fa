//! What replays fetch, through a link whose requests share its speed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;
use tristream_base::tasks::Tasks;
use tristream_proto::wire::LogId;

use super::*;
use crate::{Settings, Store};

#[derive(Default)]
struct Link {
    objects: Mutex<BTreeMap<String, Bytes>>,
    requests: AtomicUsize,
    bytes: AtomicUsize,
    /// How long 64 KiB take.
    pace: tokio::sync::Mutex<Duration>,
}

#[async_trait::async_trait]
impl Store for Link {
    async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        Ok(self.objects.lock().insert(key.to_owned(), body).is_none())
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let body = self.objects.lock()[key].clone();
        let range = range.unwrap();
        let body = body.slice(range.start as usize..body.len().min(range.end as usize));
        self.requests.fetch_add(1, Relaxed);
        self.bytes.fetch_add(body.len(), Relaxed);
        sleep(Duration::from_millis(20)).await;
        for _ in 0..body.len() >> 16 {
            let pace = self.pace.lock().await;
            sleep(*pace).await;
        }
        Ok(body)
    }

    async fn list(&self, _: &str) -> Result<Vec<String>> {
        unreachable!()
    }

    async fn delete(&self, _: &str) -> Result<()> {
        unreachable!()
    }
}

struct Reader {
    archive: Archive,
    group: GroupId,
    shard: ArchivedShard,
    from: u64,
    unread: Vec<LogEntry>,
}

impl Reader {
    /// Reads up to `count` entries as a shard reads a page. Returns whether more follow.
    async fn page(&mut self, count: usize) -> Result<bool> {
        let objects = |wait| self.archive.objects(self.group, &self.shard, wait);
        let begin = self.from;
        objects(Wait::AndPrefetch).read(begin, 1).await?;
        for _ in 0..count.min(self.unread.len()) {
            let Ok(read) = objects(Wait::No).read(self.from, 1).await else { break };
            assert!(read[0] == self.unread.remove(0));
            self.from = index(&read[0]) + 1;
        }
        self.archive.passed(self.group, begin..self.from);
        Ok(!self.unread.is_empty())
    }

    /// Returns the number of pages.
    async fn replay(&mut self, count: usize) -> usize {
        for pages in 1..1_000 {
            if !self.page(count).await.unwrap() {
                return pages;
            }
            sleep(Duration::from_millis(50)).await;
        }
        panic!("the reader is stuck at {}", self.from)
    }
}

fn draws(mut state: u64) -> impl Iterator<Item = usize> {
    std::iter::repeat_with(move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 40) as usize
    })
}

/// A reader for each shard, whose objects have so many entries of `bytes` each. The entries do not
/// compress. Objects and memory are a quarter of those of a node with 1 GiB.
async fn readers(shards: u64, objects: &[usize], bytes: usize) -> (Vec<Reader>, Arc<Link>) {
    let link = Arc::new(Link::default());
    let archive =
        Archive::new(Settings::new(String::new(), link.clone()), Some(256 << 20), Tasks::new());
    let noise = Bytes::from_iter(draws(1).take(1 << 20).map(|it| it as u8));
    let entry = |at: usize| LogEntry {
        id: Some(LogId { index: 2 * at as u64, ..Default::default() }),
        payload: noise.slice(at % (noise.len() / bytes) * bytes..).slice(..bytes),
        ..Default::default()
    };
    let mut readers = Vec::new();
    for group in (1..=shards).map(GroupId) {
        let mut span = ArchivedSpan::default();
        let mut unread = Vec::new();
        for count in objects {
            let entries = Vec::from_iter((unread.len()..).take(*count).map(entry));
            let mut builder = object::Builder::new(&span, group, 4 << 20);
            builder.add(entries.clone()).await.unwrap();
            let (header, body) = builder.finish().await.unwrap();
            link.create(&header.fields.key, body).await.unwrap();
            header.extend(&mut span);
            unread.extend(entries);
        }
        let shard = ArchivedShard { spans: vec![span], ..Default::default() };
        readers.push(Reader { archive: archive.clone(), group, shard, from: 0, unread });
    }
    (readers, link)
}

#[track_caller]
fn assert_fetched_about_once(link: &Link, case: impl std::fmt::Debug) {
    let stored: usize = link.objects.lock().values().map(Bytes::len).sum();
    let times = link.bytes.load(Relaxed) as f64 / stored as f64;
    assert!(times <= 1.3, "{case:?}: fetched {times:.2} times");
}

#[tokio::test(start_paused = true)]
async fn a_hundred_readers_fetch_their_shards_once() {
    for count in [1, 3, 100] {
        let (mut readers, link) = readers(100, &[24], 32 << 10).await;
        join_all(readers.iter_mut().map(|it| it.replay(count))).await;
        assert_fetched_about_once(&link, count);
    }
}

#[tokio::test(start_paused = true)]
async fn shards_that_are_read_in_turn_are_fetched_once() {
    for (shards, count) in [(10, 8), (30, 3), (70, 100)] {
        let (mut readers, link) = readers(shards, &[48], 32 << 10).await;
        for _ in 0..48 {
            for reader in &mut readers {
                reader.page(count).await.unwrap();
            }
        }
        assert!(readers.iter().all(|it| it.unread.is_empty()));
        assert_fetched_about_once(&link, (shards, count));
    }
}

#[tokio::test(start_paused = true)]
async fn objects_of_mixed_sizes_are_fetched_once() {
    for seed in 0..12 {
        let objects =
            Vec::from_iter(draws(seed).take(12).map(|it| 1 << (it % (3 + seed as usize % 6))));
        let (mut readers, link) = readers([1, 25][seed as usize / 6], &objects, 3_000).await;
        join_all(readers.iter_mut().zip(draws(seed)).map(|(it, n)| it.replay(4 << (n % 8)))).await;
        assert_fetched_about_once(&link, (seed, objects));
    }
}

#[tokio::test(start_paused = true)]
async fn readers_that_leave_do_not_lock_others_out() {
    let (mut readers, _) = readers(100, &[8], 32 << 10).await;
    for reader in &mut readers {
        assert_eq!(reader.page(1).await, Ok(true));
    }
    let mut kept = 0;
    for it in &readers {
        kept +=
            usize::from(it.archive.objects(it.group, &it.shard, Wait::No).read(0, 1).await.is_ok());
    }
    assert!(kept * (256 << 10) <= 15 << 20, "{kept} blocks exceed the budget");
}

#[tokio::test(start_paused = true)]
async fn a_page_spans_small_objects_that_take_one_request_each() {
    // The search for the first object reads only 4 KiB of those on its path.
    for (bytes, requests) in [(100, 40), (10_000, 47)] {
        let (mut readers, link) = readers(1, &[3; 40], bytes).await;
        assert_eq!((readers[0].replay(1_000).await, link.requests.load(Relaxed)), (1, requests));
    }
}

#[tokio::test(start_paused = true)]
async fn damage_that_came_with_a_header_is_not_kept() {
    let (mut readers, link) = readers(1, &[1], 100).await;
    let (key, body) = link.objects.lock().pop_first().unwrap();
    link.create(&key, body.slice(..body.len() - 1)).await.unwrap();
    assert!(matches!(readers[0].page(1).await, Err(Error::Damaged(..))));
    link.create(&key, body).await.unwrap();
    assert_eq!(readers[0].page(1).await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn reading_ahead_does_not_time_a_reader_out_on_a_slow_link() {
    let (mut readers, link) = readers(1, &[64], 32 << 10).await;
    *link.pace.lock().await = Duration::from_secs(1);
    readers[0].replay(100).await;
    assert_fetched_about_once(&link, ());
}

#[tokio::test(start_paused = true)]
async fn readers_advance_when_a_block_takes_longer_than_they_wait() {
    let (mut readers, link) = readers(4, &[48], 32 << 10).await;
    *link.pace.lock().await = Duration::from_secs(2);
    let Reader { archive, group, shard, .. } = &readers[0];
    archive.objects(*group, shard, Wait::AndPrefetch).patient().read(0, 1).await.unwrap();
    for _ in 0..100 {
        join_all(readers.iter_mut().map(|it| it.page(3))).await;
    }
    assert!(readers.iter().all(|it| it.unread.is_empty()));
    assert_fetched_about_once(&link, ());
}
