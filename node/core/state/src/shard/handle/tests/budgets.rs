//! Pages and puts within the node's memory budgets.

use bytes::Bytes;
use futures::poll;

use super::*;

const BEGIN: RecordPosition = RecordPosition { index: 0, position: 0 };

fn large(count: usize, bytes: usize) -> Vec<Record> {
    vec![Record { data: Bytes::from(vec![7; bytes]), ..records(&["k"]).remove(0) }; count]
}

#[tokio::test(start_paused = true)]
async fn pages_that_are_kept_make_later_ones_smaller_and_then_make_readers_wait() {
    let bench = bench(SimulatedDisk::new()).await;
    let handle = bench.open(3, &shard()).await;
    let budget = &bench.budgets.responses;
    put(&handle, large(4, 500_000)).await;
    let mut kept = vec![];
    let refused = loop {
        match handle.read(BEGIN, 100, usize::MAX).await {
            Ok(page) => kept.push(page),
            Err(error) => break error,
        }
        assert!(budget.used_bytes() <= budget.budget_bytes());
        assert!(kept.len() < 200);
    };
    assert_eq!(refused, ReadError::Busy);
    let first = &kept[0];
    let last = &kept[kept.len() - 1];
    assert_eq!((first.records.len(), last.records.len(), last.at_tip), (4, 1, false));
    let at_tip = handle.read(first.next, 100, usize::MAX).await.expect("it needs no room");
    assert!(at_tip.at_tip);
    assert!(at_tip.records.is_empty());

    let mut waiting = Box::pin(handle.read(BEGIN, 100, usize::MAX));
    assert!(poll!(&mut waiting).is_pending());
    drop(kept);
    assert!(!waiting.await.expect("there is room").records.is_empty());
    assert_eq!(budget.used_bytes(), 0);
}

/// A subscription is not polled while its client does not read.
#[tokio::test(start_paused = true)]
async fn a_reader_that_stands_still_in_line_holds_up_nobody() {
    let bench = bench(SimulatedDisk::new()).await;
    let handle = bench.open(3, &shard()).await;
    let budget = &bench.budgets.responses;
    put(&handle, large(1, 10)).await;
    let others = budget.charge(budget.budget_bytes());
    let mut stalled = Box::pin(handle.read(BEGIN, 100, usize::MAX));
    assert!(poll!(&mut stalled).is_pending());
    drop(others);
    assert_eq!(handle.read(BEGIN, 100, usize::MAX).await.map(|page| page.records.len()), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn puts_that_wait_at_all_shards_together_are_bounded() {
    let bench = bench(SimulatedDisk::new()).await;
    let mut shards = vec![];
    for id in 3..9 {
        shards.push(bench.open(id, &shard()).await);
    }
    let mut waiting = vec![];
    let mut throttled = 0;
    for shard in &shards {
        let mut put = Box::pin(shard.append(large(9, 1 << 20), LONG));
        assert!(poll!(&mut put).is_pending(), "48 MiB may wait");
        waiting.push(put);
    }
    for shard in &shards {
        let refused = poll!(Box::pin(shard.append(large(1, 10), LONG)));
        throttled += usize::from(matches!(
            refused,
            std::task::Poll::Ready(Err(AppendError::Throttled { .. }))
        ));
    }
    assert_eq!(throttled, shards.len());
    drop(waiting);
    put(&shards[0], large(1, 10)).await;
}

#[tokio::test(start_paused = true)]
async fn a_reader_whose_entry_leaves_memory_while_it_waits_takes_its_turn_at_the_disk() {
    let bench = bench(SimulatedDisk::new()).await;
    let handle = bench.open(3, &shard()).await;
    let budget = &bench.budgets.responses;
    let from = put(&handle, large(1, 10)).await[0].position();
    let others = budget.charge(budget.budget_bytes());
    let turn = budget.disk_read().await;
    let mut read = Box::pin(handle.read(from, 1, usize::MAX));
    assert!(poll!(&mut read).is_pending());
    assert!(handle.has_records_from(from));
    let last = put(&handle, large(2, 1 << 20)).await[1].position();
    drop(others);
    assert!(timeout(Duration::from_secs(1), &mut read).await.is_err(), "the disk is taken");
    drop(turn);
    assert_eq!(read.await.map(|page| page.records.len()), Ok(1));
    assert!(!handle.has_records_from(last.next()));
}

#[tokio::test(start_paused = true)]
async fn a_page_from_another_node_counts_against_the_budget() {
    let holder = bench(SimulatedDisk::new()).await;
    let here = bench(SimulatedDisk::new()).await;
    let handle = holder.open(3, &shard()).await;
    let budget = &here.budgets.responses;
    put(&handle, large(4, 500_000)).await;
    let size = pages::Size { count_max: 100, bytes_max: 10 << 20, may_shrink: true };
    let fetch = |waits| {
        let handle = handle.clone();
        here.shards.fetch(size, waits, move |count, bytes| {
            let handle = handle.clone();
            async move { handle.read(BEGIN, count, bytes).await.map(|page| (page, ())) }
        })
    };
    for waits in [false, true] {
        let (page, ()) = fetch(waits).await.expect("there is room");
        assert_eq!(page.records.len(), 4);
        assert!(budget.used_bytes() > 2_000_000);
        drop(page);
        assert_eq!(budget.used_bytes(), 0);
        let _others = budget.charge(budget.budget_bytes());
        assert_eq!(fetch(waits).await.err(), Some(ReadError::Busy));
    }
}
