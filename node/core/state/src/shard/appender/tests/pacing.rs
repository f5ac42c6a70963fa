//! The limit on the entries that all shards of a node have in flight.

use std::sync::atomic::AtomicBool;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::super::pacer::{COUNTS_FOR, SLOT_BYTES, SLOTS_PER_THREAD, WAIT_MAX};
use super::*;

struct Cores {
    are_busy: AtomicBool,
}

impl Clock for Cores {
    fn now(&self) -> Timestamp {
        Timestamp(5_000)
    }

    fn are_cores_busy(&self) -> bool {
        self.are_busy.load(Ordering::Relaxed)
    }
}

/// Creates shards with one entry in flight each, up to the node's limit, and `others` idle shards.
async fn at_the_limit(are_busy: bool, others: usize) -> (Vec<(Bench, Proposed)>, Vec<Bench>) {
    at_the_limit_on(&cores(are_busy), others).await
}

fn cores(are_busy: bool) -> Arc<Cores> {
    Arc::new(Cores { are_busy: are_busy.into() })
}

/// Returns a function that opens shards of one stream on one node.
fn node(cores: &Arc<Cores>) -> impl Fn() -> Bench + use<> {
    let depth = Arc::new(Depth::new(Arc::new(Metrics::new()), 1 << 30));
    let clock: Arc<dyn Clock> = cores.clone();
    move || bench_on(depth.clone(), Some(clock.clone()), &shard(), leading(1, true), None)
}

async fn at_the_limit_on(
    cores: &Arc<Cores>,
    others: usize,
) -> (Vec<(Bench, Proposed)>, Vec<Bench>) {
    let open = node(cores);
    let mut first = Vec::new();
    for _ in 0..SLOTS_PER_THREAD {
        let bench = open();
        bench.put(&["first"]).await;
        let proposed = bench.proposed().await;
        first.push((bench, proposed));
    }
    (first, std::iter::repeat_with(open).take(others).collect())
}

impl Bench {
    /// Puts a record, and lets the appender react.
    async fn put_one(&self, key: &str) -> JoinHandle<Answer> {
        let put = self.put(&[key]).await;
        self.settle().await;
        put
    }

    fn has_proposed(&self) -> bool {
        !self.group.script.lock().proposed.is_empty()
    }
}

#[tokio::test(start_paused = true)]
async fn with_busy_cores_shards_take_turns_and_their_puts_share_an_entry() {
    let (mut first, shards) = at_the_limit(true, 2).await;
    let puts = [shards[0].put_one("a").await, shards[0].put_one("b").await];
    shards[1].put_one("c").await;
    assert!(!shards[0].has_proposed());
    assert!(!shards[1].has_proposed());

    first.remove(0).1.land(1);
    let gathered = shards[0].proposed().await;
    assert_eq!(gathered.keys(), ["a", "b"]);
    assert!(!shards[1].has_proposed(), "it began to wait later");
    gathered.land(7);
    for (position, put) in (0..).zip(puts) {
        assert_eq!(places(put).await, [(7, position)]);
    }
    shards[1].settle().await;
    assert!(shards[1].has_proposed());
}

#[tokio::test(start_paused = true)]
async fn with_idle_cores_no_put_waits_for_other_shards() {
    let (_first, shards) = at_the_limit(false, 1).await;
    shards[0].put_one("a").await;
    assert!(shards[0].has_proposed());
}

#[tokio::test(start_paused = true)]
async fn no_shard_waits_longer_than_the_bound_however_many_are_ahead() {
    let (_first, shards) = at_the_limit(true, 20 * SLOTS_PER_THREAD).await;
    for shard in &shards {
        shard.put_one("a").await;
    }
    sleep(WAIT_MAX - COUNTS_FOR).await;
    assert!(!shards.iter().all(Bench::has_proposed));
    sleep(COUNTS_FOR + Duration::from_millis(20)).await;
    assert!(shards.iter().all(Bench::has_proposed));
}

#[tokio::test(start_paused = true)]
async fn every_wait_ends_soon_after_the_cores_become_idle() {
    let cores = cores(true);
    let (_first, shards) = at_the_limit_on(&cores, 20 * SLOTS_PER_THREAD).await;
    for shard in &shards {
        shard.put_one("a").await;
    }
    cores.are_busy.store(false, Ordering::Relaxed);
    sleep(COUNTS_FOR + Duration::from_millis(2)).await;
    assert!(shards.iter().all(Bench::has_proposed));
}

/// Sends `puts` of half a slot to each of so many shards, and commits the oldest entry until all
/// are stored. Returns the most bytes that were in flight.
async fn most_bytes_in_flight(are_busy: bool, shards: usize, puts: usize) -> usize {
    let shards = Vec::from_iter(std::iter::repeat_with(node(&cores(are_busy))).take(shards));
    let record = Record::new("k", vec![0; SLOT_BYTES / 2 - 1]).unwrap();
    let send = |shard: &Bench| shard.send_within(vec![record.clone()], LONG);
    let sent = Vec::from_iter(shards.iter().flat_map(|it| std::iter::repeat_n(it, puts)).map(send));
    let mut in_flight = VecDeque::new();
    let mut most = 0;
    for index in 1.. {
        for shard in &shards {
            shard.settle().await;
            in_flight.append(&mut shard.group.script.lock().proposed);
        }
        let records: usize = in_flight.iter().map(|it| it.batch().records.len()).sum();
        most = most.max(records * record.bytes());
        let Some(oldest) = in_flight.pop_front() else { break };
        oldest.land(index);
    }
    assert!(sent.iter().all(JoinHandle::is_finished), "a shard was starved");
    for put in sent {
        put.await.unwrap().unwrap();
    }
    most
}

/// Other streams, the lease tables and the metadata wait behind these bytes in the log and on the
/// network.
#[tokio::test(start_paused = true)]
async fn with_busy_cores_a_streams_bytes_in_flight_do_not_depend_on_its_backlog_or_its_shards() {
    let limit = SLOTS_PER_THREAD * SLOT_BYTES;
    for (shards, puts) in [(1, 20), (1, 100), (4, 9), (4, 40), (32, 3)] {
        let most = most_bytes_in_flight(true, shards, puts).await;
        assert!((limit / 2..=limit).contains(&most), "{most} bytes with {shards} shards");
        assert!(most_bytes_in_flight(false, shards, puts).await > limit);
    }
}

#[tokio::test(start_paused = true)]
async fn entries_without_an_outcome_stop_delaying_other_shards() {
    let (_first, shards) = at_the_limit(true, 1).await;
    sleep(COUNTS_FOR + Duration::from_millis(2)).await;
    shards[0].put_one("a").await;
    assert!(shards[0].has_proposed());
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_has_lost_its_leadership_passes_its_turn_on() {
    let (mut first, shards) = at_the_limit(true, 2).await;
    let refused = shards[0].put_one("a").await;
    shards[1].put_one("b").await;
    shards[0].group.leader.send_replace(Leadership { leader: None, term: 2, ready_here: false });
    assert_eq!(refused.await.unwrap(), Err(AppendError::NotLeader { leader: None }));
    first.remove(0).1.land(1);
    shards[1].settle().await;
    assert!(shards[1].has_proposed());
    assert!(!shards[0].has_proposed());
}

#[tokio::test(start_paused = true)]
async fn a_quiet_streams_turn_does_not_depend_on_the_shards_of_a_busy_one() {
    for waiting in [0, 1, 4, 128] {
        let (_first, mut busy) = at_the_limit(true, waiting + 1).await;
        let quiet = busy.remove(0);
        *quiet.keys.stream.lock() = Some(tristream_proto::domain::Incarnation(7));
        for shard in &busy {
            shard.put_one("a").await;
        }
        quiet.put_one("b").await;
        assert!(quiet.has_proposed(), "{waiting} shards");
        assert!(!busy.iter().any(Bench::has_proposed), "{waiting} shards");
    }
}

#[tokio::test(start_paused = true)]
async fn the_entries_of_the_only_stream_have_no_limit_on_their_bytes() {
    let (mut first, shards) = at_the_limit(true, 1).await;
    *shards[0].keys.has_one_stream.lock() = true;
    let record = Record::new("k", vec![0; SLOT_BYTES]).unwrap();
    let _puts = [(); 8].map(|()| shards[0].send_within(vec![record.clone()], LONG));
    shards[0].settle().await;
    first.remove(0).1.land(1);
    assert_eq!(shards[0].proposed().await.batch().records.len(), 8);
}
