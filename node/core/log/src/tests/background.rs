//! What the log does after a load: it returns memory, and cleans up without making commits wait.

use std::time::Duration;

use tokio::time::sleep;

use super::*;

const MIB: u64 = 1 << 20;
const GROUPS: u64 = 8;
/// What each group has in the first segment.
const GROUP_MIB: u64 = 5;

/// A log whose first segment is sealed, and is shared by [`GROUPS`] groups.
async fn shared_segment() -> (Bench, Log) {
    let mut bench = Bench::simulated();
    bench.config.segment_bytes = (GROUPS * GROUP_MIB + 1) * MIB;
    bench.config.rewrite_bytes_per_second = 64 * MIB;
    let log = bench.open().await;
    let payload = Bytes::from(vec![7; MIB as usize]);
    let turns = (0..GROUP_MIB).flat_map(|index| (1..=GROUPS).map(move |group| (group, index)));
    for (group, index) in turns.chain([(GROUPS, GROUP_MIB)]) {
        let entry = Entry { payload: payload.clone(), ..entry(1, index) };
        append(&log.group(GroupId(group)), vec![entry]).await.unwrap();
    }
    sealed(&log).await;
    assert_eq!(bench.segments().len(), 2);
    until(|| log.shared.pool.ready() > 0).await;
    (bench, log)
}

async fn remove(log: &Log, groups: Range<u64>) {
    for group in groups {
        log.remove(GroupId(group)).await.unwrap();
    }
}

/// On one disk, the sync of a commit waits for all bytes that another sync is flushing.
#[tokio::test(start_paused = true)]
async fn a_copy_never_has_much_to_sync() {
    let (mut bench, log) = shared_segment().await;
    let disk = bench.simulated.clone().unwrap();
    let mut most = 0;
    remove(&log, 1..3).await;
    until(|| {
        most = most.max(disk.unsynced_bytes());
        bench.segments()[0] != "0000000001.seg"
    })
    .await;
    assert!(most <= 2 * MIB, "{most}");
    bench.stop().await;
}

/// The shards of a deleted stream are removed one by one, and the copy begins after the first ones.
#[tokio::test(start_paused = true)]
async fn a_copy_is_given_up_when_most_of_it_dies() {
    let (mut bench, log) = shared_segment().await;
    remove(&log, 1..3).await;
    sleep(Duration::from_millis(50)).await;
    remove(&log, 3..GROUPS).await;
    until(|| bench.bytes() < bench.config.segment_bytes + 2 * GROUP_MIB * MIB).await;
    sleep(Duration::from_secs(5)).await;
    let text = bench.metrics.encode();
    let line = text.lines().find_map(|it| it.strip_prefix("tristream_log_rewritten_bytes_total "));
    let rewritten: u64 = line.unwrap().parse().unwrap();
    assert_eq!(rewritten / MIB, GROUP_MIB, "only the group that stays");
    assert_eq!(read_all(&log.group(GroupId(GROUPS))).await.len() as u64, GROUP_MIB + 1);
    bench.stop().await;
}

/// `set_len` runs on a blocking thread, whereas the last close of a file runs wherever its handle
/// is dropped.
#[tokio::test(start_paused = true)]
async fn a_segment_that_is_not_reused_is_emptied_before_it_is_closed() {
    let mut bench = Bench::simulated();
    let log = bench.open().await;
    let path = bench.path("too-short-to-reuse");
    let file = bench.disk.open(&path, Open::New).unwrap();
    file.write_synced(0, vec![vec![7; 4096].into()]).await.unwrap();
    let observer = bench.disk.open(&path, Open::Existing).unwrap();
    log.shared.pool.give(&path, file).await.unwrap();
    assert_eq!(observer.len().unwrap(), 0);
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn payloads_stay_in_memory_for_8_to_16_seconds() {
    let mut bench = Bench::simulated();
    let group = bench.open().await.group(GroupId(1));
    for second in 0..60 {
        // A pause in the load lets the whole cache expire.
        if second < 40 {
            append(&group, vec![entry(1, second)]).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        for index in 0..40.min(second + 1) {
            let age = second + 1 - index;
            let is_cached = group.is_in_memory(index);
            assert!(if is_cached { age <= 16 } else { age >= 8 }, "{index} at {age} s");
        }
    }
    assert_eq!(read_all(&group).await, entries(1, 0..40));
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn zeros_are_written_ahead_of_small_blocks_but_not_of_a_bulk_load() {
    let mut bench = Bench::simulated();
    bench.config.segment_bytes = 32 * MIB;
    let log = bench.open().await;
    let mut indexes = 0..;
    let mut zeros_after = async |blocks: usize, bytes: usize| {
        for index in indexes.by_ref().take(blocks) {
            let entry = Entry { payload: vec![7; bytes].into(), ..entry(1, index) };
            append(&log.group(GroupId(1)), vec![entry]).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
        let text = log.shared.metrics.encode();
        let count =
            text.lines().find_map(|it| it.strip_prefix("tristream_log_zero_fill_bytes_total "));
        count.unwrap().parse::<u64>().unwrap()
    };
    assert!(zeros_after(600, 80 << 10).await < 12 * MIB);
    assert!(zeros_after(600, 100).await > 32 * MIB);
    bench.stop().await;
}
