//! Shards of real groups with one member, on a simulated disk: a whole handover, and restarts.

mod budgets;
mod encryption;
mod trimming;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tristream_base::clock::Clock;
use tristream_base::disk::SimulatedDisk;
use tristream_base::memory::Budgets;
use tristream_base::quotas::Quotas;
use tristream_base::tasks::Tasks;
use tristream_log::{self as log, Log};
use tristream_proto::domain::{GroupId, NodeId, ShardId, Timestamp};
use tristream_raft::{Alone, Groups};

use super::*;
use crate::shard::testing::{child, records, sent, shard};
use crate::shard::{Opening, Page, Shards};

const ME: NodeId = NodeId(1);
const LONG: Duration = Duration::from_secs(60);
/// The time in milliseconds, a little after the shards were created.
const NOW: u64 = 1_790_000_005_000;

/// A clock that moves only when the test sets it.
struct StillClock(AtomicU64);

impl Clock for StillClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed))
    }
}

struct Bench {
    disk: SimulatedDisk,
    log: Log,
    tasks: Tasks,
    groups: Groups,
    shards: Shards,
    budgets: Budgets,
    clock: Arc<StillClock>,
    keys: Arc<crate::shard::FakeKeys>,
}

async fn bench(disk: SimulatedDisk) -> Bench {
    let config = log::Config {
        segment_bytes: 1 << 20,
        tail_bytes: 1 << 20,
        queue_bytes: 1 << 20,
        ..log::Config::new("log".into())
    };
    let Alone { log, groups, tasks, metrics, .. } = Alone::start(disk.clone(), config, 50).await;
    let clock = Arc::new(StillClock(AtomicU64::new(NOW)));
    let budgets = Budgets::within(Some(0));
    let keys = Arc::new(crate::shard::FakeKeys::default());
    let shards = Shards::new(
        groups.clone(),
        ME,
        clock.clone(),
        tasks.clone(),
        metrics,
        &Quotas::Off,
        Duration::from_secs(600),
        &budgets,
        keys.clone(),
    );
    Bench { disk, log, tasks, groups, shards, clock, budgets, keys }
}

impl Bench {
    async fn open(&self, id: u32, shard: &Shard) -> Handle {
        let group = GroupId(100 + u64::from(id));
        let id = ShardId::from(id);
        let shard = Shard { id, group, replicas: vec![ME], ..shard.clone() };
        let handle = self.shards.open(&shard, true).await.expect("opens");
        let mut leader = handle.inner.leader.clone();
        let leads = timeout(LONG, leader.wait_for(|now| now.ready_here)).await;
        leads.expect("in time").expect("leads");
        handle
    }

    async fn restarted(self) -> Bench {
        self.groups.close_all().await;
        self.log.close().await.expect("closes");
        self.tasks.shutdown().await;
        bench(self.disk.restarted()).await
    }
}

async fn put(handle: &Handle, records: Vec<Record>) -> Vec<SequenceNumber> {
    handle.append(records, LONG).await.expect("stored")
}

async fn keys(handle: &Handle) -> (Vec<String>, Page) {
    let page = handle.read(RecordPosition::default(), 100, usize::MAX).await.expect("readable");
    let key =
        |record: &tristream_proto::domain::StoredRecord| record.partition_key.as_str().to_owned();
    (page.records.iter().map(key).collect(), page)
}

/// Two parents, each with a call, handed over to the child that merges them.
async fn merge(bench: &Bench) -> [Handle; 3] {
    let parents = [bench.open(3, &shard()).await, bench.open(4, &shard()).await];
    let merged = bench.open(5, &child(&[3, 4])).await;
    put(&parents[0], sent(7, &[0, 1])).await;
    put(&parents[1], sent(8, &[0])).await;
    assert_eq!(merged.creation_second(), None);
    let mut copied = vec![];
    for parent in &parents {
        let part = parent.window(0).await.expect("leads");
        assert!(!part.more);
        copied.push(part.upto);
        let inheritance = Inheritance { parts: vec![part], opening: None };
        let inherited = merged.inherit(inheritance, LONG).await.expect("inherits");
        assert!(!inherited.opened);
    }
    // A call that is stored after the copy reaches the child in the window part that the seal
    // returns.
    put(&parents[0], sent(9, &[0])).await;
    let mut inheritance = Inheritance::default();
    let mut closed = 0;
    let mut last_arrival = Timestamp(0);
    let mut ends = vec![];
    for (parent, upto) in parents.iter().zip(copied) {
        let (sealed, part) = parent.seal(upto, LONG).await.expect("seals");
        let (again, _) = parent.seal(upto, LONG).await.expect("seals");
        assert_eq!(again, sealed);
        closed = closed.max(sealed.closed_second);
        last_arrival = last_arrival.max(sealed.last_arrival);
        ends.push((parent.shard().id, sealed.end));
        inheritance.parts.push(part);
    }
    inheritance.opening =
        Some(Opening { creation_second: closed + 1, last_arrival, parents: ends.clone() });
    let too_soon = Inheritance { parts: vec![], ..inheritance.clone() };
    assert!(!merged.inherit(too_soon, LONG).await.expect("answers").opened, "parts are missing");
    for _ in 0..2 {
        let inherited = merged.inherit(inheritance.clone(), LONG).await.expect("opens");
        assert!(inherited.opened);
        let reached = |&(id, end)| inherited.upto.iter().any(|&(p, upto)| p == id && upto >= end);
        assert!(ends.iter().all(reached), "{inherited:?}");
    }
    let [left, right] = parents;
    [left, right, merged]
}

async fn check(handles: &[Handle; 3]) {
    let [left, right, merged] = handles;
    for (parent, expected) in [(left, vec!["7.0", "7.1", "9.0"]), (right, vec!["8.0"])] {
        let (found, page) = keys(parent).await;
        assert_eq!(found, expected);
        assert!(page.at_end);
        assert!(page.at_tip);
        assert_eq!(parent.records(), expected.len() as u64);
        let newest = page.records.last().map(|record| record.sequence_number);
        assert_eq!(parent.last_sequence_number(), newest);
        let latest = parent.seek(ReadFrom::Latest).await.expect("a position");
        let page = parent.read(latest, 10, 100).await.expect("readable");
        assert!(page.records.is_empty());
        assert!(page.at_end);
        let refused = parent.append(records(&["late"]), LONG).await;
        assert_eq!(refused, Err(AppendError::Sealed));
    }
    let again = put(merged, [sent(7, &[0, 1]), sent(8, &[0]), sent(9, &[0])].concat()).await;
    let shards: Vec<u32> = again.iter().map(|number| number.shard.index()).collect();
    assert_eq!(shards, [3, 3, 4, 3]);
    let (_, page) = keys(left).await;
    assert_eq!(again[1], page.records[1].sequence_number);
    assert_eq!(merged.creation_second(), Some(NOW / 1_000 + 1));
}

#[tokio::test]
async fn a_merge_hands_everything_over_and_a_restart_changes_nothing() {
    let bench = bench(SimulatedDisk::new()).await;
    let handles = merge(&bench).await;
    check(&handles).await;
    let merged = &handles[2];
    assert_eq!((merged.records(), merged.last_sequence_number()), (0, None));
    let first = put(merged, sent(1, &[0])).await;
    assert_eq!(Some(first[0].creation_second), merged.creation_second());
    assert_eq!(keys(merged).await.0, ["1.0"]);
    let time = ReadFrom::Time(Timestamp(NOW));
    assert_eq!(merged.seek(time).await, Ok(first[0].position()));

    let bench = bench.restarted().await;
    let handles = [
        bench.open(3, &shard()).await,
        bench.open(4, &shard()).await,
        bench.open(5, &child(&[3, 4])).await,
    ];
    check(&handles).await;
    assert_eq!(put(&handles[2], sent(1, &[0])).await, first);
    assert_eq!(keys(&handles[2]).await.0, ["1.0"]);
    // Its parents are not needed any more.
    handles[0].retire();
    let refused = handles[0].append(sent(7, &[0]), LONG).await;
    assert_eq!(refused, Err(AppendError::Sealed), "it has forgotten, and refuses all the same");
    handles[2].retire();
    assert_eq!(put(&handles[2], sent(7, &[0])).await[0].shard.index(), 3, "it is open: no effect");
}

/// A replica is in this state from when it takes the leader's snapshot until that is durable.
#[tokio::test]
async fn the_barrier_of_a_retired_shard_covers_a_seal_that_is_not_published_yet() {
    let bench = bench(SimulatedDisk::new()).await;
    let handle = bench.open(3, &shard()).await;
    let index = put(&handle, sent(1, &[0])).await[0].position().index + 1;
    let at = log::EntryId { term: 1, node: NodeId(1), index };
    let seal = crate::shard::command::seal(Timestamp(NOW));
    handle.inner.group.amend(|it| tristream_raft::Machine::apply(it, at, &seal)).unwrap();
    assert!(handle.retire());
    assert!(*handle.watch_applied().borrow() < Some(index));
    assert_eq!(handle.last_barrier(), Some(index));
}

#[tokio::test]
async fn what_cannot_be_read_is_not_inherited() {
    let bench = bench(SimulatedDisk::new()).await;
    let merged = bench.open(5, &child(&[3, 4])).await;
    let rows = bytes::Bytes::from_static(b"?");
    let part = WindowPart { parent: ShardId::from(3), upto: 4, rows, ..WindowPart::default() };
    let inheritance = Inheritance { parts: vec![part], opening: None };
    let refused = merged.inherit(inheritance, LONG).await;
    assert!(matches!(refused, Err(AppendError::Invalid(_))), "{refused:?}");
    let waits = merged.append(records(&["k"]), LONG).await;
    assert!(matches!(waits, Err(AppendError::Unavailable(_))), "{waits:?}");
}

#[tokio::test]
async fn above_the_budget_of_the_node_the_largest_window_forgets_its_oldest_calls() {
    let bench = bench(SimulatedDisk::new()).await;
    let shards = [bench.open(3, &shard()).await, bench.open(4, &shard()).await];
    let [quiet, busy] = &shards;
    let only = put(quiet, sent(1, &[0])).await;
    let row = quiet.window_bytes();
    let mut numbers = vec![];
    for call in 0..10 {
        numbers.push(put(busy, sent(call, &[0])).await);
    }
    let mut budget = crate::shard::dedupe_budget::Budget::new(4 * row);
    budget.pass(&shards);
    for call in 10..15 {
        numbers.push(put(busy, sent(call, &[0])).await);
    }
    budget.pass(&shards);
    assert_eq!(busy.window_bytes(), 5 * row, "what came since the last pass stays");
    budget.pass(&shards);
    assert_eq!(put(quiet, sent(1, &[0])).await, only);
    assert_eq!(put(busy, sent(12, &[0])).await, numbers[12]);
    assert_ne!(put(busy, sent(11, &[0])).await, numbers[11]);
    for call in 0..crate::shard::dedupe_budget::IDLE_PASSES {
        put(busy, sent(20 + call as u8, &[0])).await;
        budget.pass(&shards);
    }
    assert_eq!(shards.each_ref().map(Handle::window_bytes), [0, 4 * row], "old calls go first");
}
