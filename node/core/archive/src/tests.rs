//! Objects, restore points, reads and sweeps, on a store in memory.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use futures::future::join_all;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use tokio::time::sleep;
use tristream_proto::wire::{ArchivedShard, ArchivedSpan, LogEntry, LogId, RestorePoint, ShardCut};

use super::*;
use crate::points::State;

const GROUP: GroupId = GroupId(7);

#[derive(Default)]
struct Memory {
    objects: Mutex<BTreeMap<String, Bytes>>,
    reads: AtomicUsize,
    read_time: Mutex<Duration>,
    overwrites: AtomicBool,
}

#[async_trait::async_trait]
impl Store for Memory {
    async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        let mut objects = self.objects.lock();
        let writes = !objects.contains_key(key) || self.overwrites.load(Relaxed);
        objects.extend(writes.then(|| (key.to_owned(), body)));
        Ok(writes)
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        self.reads.fetch_add(1, Relaxed);
        let time = *self.read_time.lock();
        sleep(time).await;
        let body = self.objects.lock().get(key).cloned().ok_or(Error::Missing(key.to_owned()))?;
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        Ok(body.slice(body.len().min(start as usize)..body.len().min(end as usize)))
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        let name = |key: &String| {
            Some(key.strip_prefix(&format!("{dir}/"))?.split('/').next()?.to_owned())
        };
        let mut names = Vec::from_iter(self.objects.lock().keys().filter_map(name));
        names.dedup();
        Ok(names)
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.objects.lock().remove(key);
        Ok(())
    }
}

/// It has 2 MiB for reads, and keeps points for 100 ms.
fn archive() -> (Archive, Arc<Memory>) {
    let store = Arc::new(Memory::default());
    let mut settings = Settings::new("memory".to_owned(), store.clone());
    settings.history = Duration::from_millis(100);
    (Archive::new(settings, Some(32 << 20), Tasks::new()), store)
}

fn block_on(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().unwrap().block_on(test);
}

fn entry(index: u64, bytes: usize) -> LogEntry {
    let id = Some(LogId { term: 1, node: 1, index });
    let payload = vec![index as u8; bytes].into();
    LogEntry { id, payload, stamp_ms: index / 4, ..Default::default() }
}

/// Entries with gaps between their indexes, some of which share a time.
fn entries() -> impl Strategy<Value = Vec<LogEntry>> {
    let sizes = proptest::collection::btree_map(0u64..60, 0usize..40, 1..30);
    sizes.prop_map(|all| all.into_iter().map(|(index, bytes)| entry(index, bytes)).collect())
}

async fn upload(archive: &Archive, entries: &[LogEntry], per_object: usize) -> ArchivedShard {
    let mut span = ArchivedSpan { prefix: "p".to_owned(), ..Default::default() };
    for entries in entries.chunks(per_object) {
        let mut builder = object::Builder::new(&span, GROUP, 640);
        builder.add(entries.to_vec()).await.unwrap();
        let (header, body) = builder.finish().await.unwrap();
        archive.create(&object::key("p", GROUP, span.next), body).await.unwrap();
        header.extend(&mut span);
    }
    ArchivedShard { spans: vec![span], ..Default::default() }
}

/// With a flipped bit, and cut short.
fn damaged(bytes: &[u8], at: Index) -> [Vec<u8>; 2] {
    let bit = at.index(bytes.len() * 8);
    let mut flipped = bytes.to_vec();
    flipped[bit / 8] ^= 1 << (bit % 8);
    [flipped, bytes[..bit / 8].to_vec()]
}

/// A point of a cluster that has had ten groups. Only `GROUP` is left, and needs its objects from
/// `first` on.
fn point(prefix: &str, first: u64) -> RestorePoint {
    let spans = vec![ArchivedSpan {
        prefix: prefix.to_owned(),
        first,
        next: first + 1,
        ..Default::default()
    }];
    let archived = Some(ArchivedShard { spans, ..Default::default() });
    let shards = vec![ShardCut { group: GROUP.0, archived, ..Default::default() }];
    RestorePoint { shards, groups: vec![GROUP.0], next_group: 10, ..Default::default() }
}

fn state(prefix: &str) -> State {
    State { prefix: Some(prefix.to_owned()), ..State::default() }
}

async fn write(archive: &Archive, state: &mut State, after_ms: u64, point: RestorePoint) {
    let name = state.name_next(Duration::from_millis(after_ms), 1);
    archive.write_point(state.prefix.as_ref().unwrap(), &name, point).await.unwrap();
    state.stored(&name);
}

/// Stores these keys, and returns those that a sweep deletes.
async fn swept<'a>(archive: &Archive, state: &State, keys: &[&'a str]) -> Vec<&'a str> {
    join_all(keys.iter().map(|key| archive.create(key, Bytes::new()))).await;
    let _ = archive.sweep(state, &mut sweep::Swept::new()).await;
    let gone = |key: &'a str| async move { archive.read(key, None).await.err().map(|_| key) };
    join_all(keys.iter().copied().map(gone)).await.into_iter().flatten().collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn objects_and_points_are_read_as_written_or_refused(entries in entries(), first: u64, at: Index) {
        block_on(async {
            let (archive, _) = archive();
            let key = "p/7/0/0";
            upload(&archive, &entries, 8).await;
            let bytes = archive.read(key, None).await.unwrap();
            assert_eq!(object::decode(key, &bytes).unwrap(), entries[..entries.len().min(8)]);
            assert!(object::decode("p/7/0/1", &bytes).is_err());
            assert!(points::decode(key, &bytes).is_err());
            assert!(damaged(&bytes, at).iter().all(|bytes| object::decode(key, bytes).is_err()));

            archive.write_point("p", "n", point("p", first)).await.unwrap();
            assert_eq!(archive.point("p", "n").await, Ok(point("p", first)));
            let bytes = archive.read("p/points/n", None).await.unwrap();
            assert!(damaged(&bytes, at).iter().all(|bytes| points::decode(key, bytes).is_err()));
        });
    }

    #[test]
    fn noise_with_a_valid_checksum_is_refused(noise in proptest::collection::vec(any::<u8>(), 1..200)) {
        prop_assert!(object::decode("key", &object::wrap(b"TSAO", &noise)).is_err());
        prop_assert!(points::decode("key", &object::wrap(b"TSAP", &noise)).is_err());
    }

    #[test]
    fn seeks_agree_with_a_scan(entries in entries(), per_object in 1usize..8, end in 0u64..90) {
        block_on(async {
            let (archive, _) = archive();
            let mut shard = upload(&archive, &entries, per_object).await;
            // After a restore, the objects may have more than the span.
            shard.spans[0].end = end.min(shard.spans[0].end);
            let objects = archive.objects(GROUP, &shard, Wait::AndPrefetch);
            let kept = || entries.iter().filter(|it| object::index(it) < end);
            for from in 0..62 {
                let next = kept().find(|it| object::index(it) >= from);
                assert_eq!(objects.read(from, 1).await.unwrap().first(), next);
                let young = kept().find(|it| it.stamp_ms >= from).map(object::index);
                assert_eq!(objects.find(from, 0).await, Ok(young));
                let rest = objects.without_expired(from).await.unwrap();
                assert!(rest.kept_from <= archived_end(&shard));
                assert_eq!(archived_bytes(&rest) > 0, from < archived_end(&shard));
                if let Some(at) = entries.iter().position(|it| Some(it) == next) {
                    assert_eq!(rest.spans[0].first as usize, at / per_object);
                }
            }
        });
    }

    #[test]
    fn a_lost_object_fails_the_reads_of_its_own_records_by_name(entries in entries(), lost: Index, is_empty: bool) {
        block_on(async {
            let (archive, store) = archive();
            let shard = upload(&archive, &entries, 2).await;
            let lost = lost.index(entries.len()) / 2;
            let key = object::key("p", GROUP, lost as u64);
            store.objects.lock().remove(&key);
            store.objects.lock().extend(is_empty.then(|| (key.clone(), Bytes::new())));
            for (at, entry) in entries.iter().enumerate() {
                let read = archive.objects(GROUP, &shard, Wait::Yes).read(object::index(entry), 1).await;
                if at / 2 == lost {
assert!(read.unwrap_err().to_string().contains(&key))
} else {
assert_eq!(&read.unwrap()[0], entry)
}
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn readers_share_a_fetch_that_outlives_them() {
    let (archive, store) = archive();
    let shard = upload(&archive, &[entry(0, 1)], 1).await;
    *store.read_time.lock() = archive.settings().patience() * 2;
    let objects = archive.objects(GROUP, &shard, Wait::Yes);
    let mut successes = Vec::new();
    for _ in 0..6 {
        successes.push(join_all((0..3).map(|_| objects.read(0, 1))).await.iter().flatten().count());
    }
    assert_eq!((successes[0], successes[5], store.reads.load(Relaxed)), (0, 3, 2));
}

#[tokio::test(start_paused = true)]
async fn the_cache_and_its_fetches_stay_within_their_budgets() {
    let (archive, store) = archive();
    let shard = upload(&archive, &Vec::from_iter((0..30).map(|it| entry(it, 100 << 10))), 1).await;
    for from in 0..30 {
        archive.objects(GROUP, &shard, Wait::Yes).read(from, 1).await.unwrap();
    }
    *store.read_time.lock() = Duration::from_secs(3600);
    let before = store.reads.load(Relaxed);
    let objects = archive.objects(GROUP, &shard, Wait::Yes);
    let cached = join_all((0..30).map(|from| objects.read(from, 1))).await;
    let cached = Vec::from_iter(cached.iter().flatten().map(|it| object::index(&it[0])));
    assert_eq!((cached, store.reads.load(Relaxed) - before), ((20..30).collect(), 2));

    // The fetches that hang end at their deadline, and their errors are not kept.
    *store.read_time.lock() = Duration::ZERO;
    sleep(archive.settings().deadline).await;
    assert_eq!(objects.read(0, 1).await, Ok(vec![entry(0, 100 << 10)]));
}

#[tokio::test(start_paused = true)]
async fn a_wrong_store_is_refused() {
    let (archive, store) = archive();
    assert_eq!(archive.probe(1).await, Ok(()));
    assert_eq!(archive.confirm("p").await, Err(Error::Missing("p/marker".to_owned())));
    store.overwrites.store(true, Relaxed);
    assert!(matches!(archive.probe(2).await, Err(Error::Refused(_))));
    assert!(store.objects.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_sweep_deletes_only_what_no_point_of_the_history_needs() {
    let (archive, _) = archive();
    let mut state = state("p");
    let keys = [
        "p/3/0/0",
        "p/7/0/4095",
        "p/7/1/4096",
        "p/7/1/4097",
        "p/10/0/0",
        "p/3/0/notes",
        "p2/3/0/0",
    ];
    write(&archive, &mut state, 0, point("p", 4_096)).await;
    assert!(swept(&archive, &state, &keys).await.is_empty());
    // A point between these two may still arrive.
    write(&archive, &mut state, 500, point("p", 4_097)).await;
    assert_eq!(swept(&archive, &state, &keys).await, keys[..2]);
    write(&archive, &mut state, 100, point("p", 4_098)).await;
    assert_eq!(swept(&archive, &state, &keys).await, keys[..3]);
    assert_eq!(archive.points("p").await.unwrap().len(), 2);

    write(&archive, &mut state.clone(), 0, point("p", 0)).await;
    assert!(swept(&archive, &state, &keys).await.is_empty(), "a copy of the cluster has written");
}

#[tokio::test(start_paused = true)]
async fn a_sweep_keeps_what_its_own_cluster_has_uploaded_since_the_last_point() {
    let recovered = State { prefix: Some("p-00000001".to_owned()), ..state("p").succeeded(true) };
    for mut state in [state("p"), recovered] {
        let (archive, _) = archive();
        let keys = ["p/7/0/0", "p/7/0/2", "p/released"];
        for _ in 0..2 {
            write(&archive, &mut state, 500, point("p", 1)).await;
        }
        assert_eq!(swept(&archive, &state, &keys).await, keys[..1]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_adopter_deletes_under_a_former_prefix() {
    let (archive, _) = archive();
    let old = state("p");
    // The points list only the last of these.
    let keys = ["p/7/0/0", "p/11/0/0", "p/7/0/2", "p/7/0/1"];
    for (prefix, adopts, deleted) in [("drill", false, 0), ("heir", true, 3), ("rival", true, 0)] {
        let mut state = State { prefix: Some(prefix.to_owned()), ..old.succeeded(adopts) };
        for _ in 0..2 {
            write(&archive, &mut state, 500, point("p", 1)).await;
        }
        assert_eq!(swept(&archive, &state, &keys).await, keys[..deleted], "{prefix}");
        assert_eq!(archive.own_points("p", &old).await.unwrap().is_err(), adopts);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    /// Each step is a recovery or a restore with `--adopt`, after which the operator may release
    /// the earlier prefix.
    #[test]
    fn what_precedes_a_recovery_stays_until_it_is_released(steps in proptest::collection::vec(any::<(bool, bool)>(), 1..5)) {
        block_on(async {
            let (archive, store) = archive();
            let mut state = state("cluster-0");
            let mut cluster = 0;
            let mut kept = 0;
            let mut prefixes = Vec::new();

            for (step, (is_recovery, is_released)) in (1..).zip(steps) {
                let former = state.prefix.clone().unwrap();
                write(&archive, &mut state, 0, point(&former, 0)).await;
                archive.create(&format!("{former}/11/0/0"), Bytes::new()).await.unwrap();
                if is_released {
                    archive.create(&format!("{former}/released"), Bytes::new()).await.unwrap();
                }
                prefixes.push(former);
                kept = if is_recovery && !is_released { step } else { kept };
                cluster += usize::from(!is_recovery);
                let suffix = if is_recovery { format!("-{step:08x}") } else { String::new() };
                state = State { prefix: Some(format!("cluster-{cluster}{suffix}")), ..state.succeeded(true) };
            }

            for _ in 0..2 {
                write(&archive, &mut state, 500, point("none", 0)).await;
            }
            archive.sweep(&state, &mut sweep::Swept::new()).await.unwrap();

            assert_eq!(archive.unreleased(&state).await.unwrap(), prefixes[..kept]);
            for (at, prefix) in prefixes.iter().enumerate() {
                let has_object = store.objects.lock().contains_key(&format!("{prefix}/11/0/0"));
                let has_point = !archive.points(prefix).await.unwrap().is_empty();
                assert_eq!((has_object, has_point), (at < kept, at < kept), "{prefix}");
                assert!(archive.adopter(prefix).await.unwrap().is_some(), "{prefix} is not fenced");
            }
        });
    }
}

#[test]
fn a_recovery_does_not_take_a_lost_object_for_the_end() {
    block_on(async {
        let (archive, store) = archive();
        upload(&archive, &[1, 2, 3].map(|index| entry(index, 1)), 1).await;
        let span = || ArchivedSpan { prefix: "p".to_owned(), ..Default::default() };
        archive.mark("p").await.unwrap();
        assert_eq!(archive.follow(GROUP, &mut span(), u64::MAX).await, Ok(()));
        let (key, _) = store.objects.lock().remove_entry("p/7/0/1").unwrap();
        assert_eq!(archive.follow(GROUP, &mut span(), u64::MAX).await, Err(Error::Missing(key)));
    });
}
