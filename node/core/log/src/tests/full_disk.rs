//! Space comes back on a disk that has little left.

use std::time::Duration;

use tristream_base::disk::Storage;

use super::space::all;
use super::*;

const KIB: u64 = 1 << 10;
const STAYS: GroupId = GroupId(1);
const GOES: GroupId = GroupId(2);

fn free(bench: &Bench) -> u64 {
    futures::executor::block_on(bench.disk.space(&bench.config.dir)).unwrap().free_bytes
}

fn leave(bench: &Bench, bytes: u64) {
    let disk = bench.simulated.as_ref().unwrap();
    disk.set_capacity(1 << 30);
    disk.set_capacity((1 << 30) - free(bench) + bytes);
}

/// Reports the disk to the log for a while, as a node does. Returns whether the reserve is free
/// then.
async fn frees(bench: &Bench, log: &Log, reserve_bytes: u64) -> bool {
    for _ in 0..5 {
        let free_bytes = free(bench);
        let total_bytes = 0;
        let is_low = free_bytes < reserve_bytes;
        log.set_storage(Storage { free_bytes, total_bytes, reserve_bytes, is_low });
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    free(bench) >= reserve_bytes
}

/// A log without spare files, to which each round has appended `stays` and `goes` KiB for the two
/// groups.
async fn filled(rounds: u64, stays: u64, goes: u64) -> (Bench, Log) {
    let mut bench = Bench::simulated();
    bench.config.scrub_bytes_per_second = 0;
    let log = bench.open().await;
    log.set_storage(Storage {
        free_bytes: 0,
        total_bytes: 0,
        reserve_bytes: u64::MAX,
        is_low: false,
    });
    for round in 0..rounds {
        for (group, each) in [(STAYS, stays), (GOES, goes)] {
            append(&log.group(group), all(round * each..(round + 1) * each)).await.unwrap();
        }
    }
    (bench, log)
}

#[tokio::test(start_paused = true)]
async fn a_removal_frees_a_disk_that_has_less_than_a_segment_left() {
    let (mut bench, log) = filled(1, 1, 700).await;
    leave(&bench, 400 * KIB);
    log.remove(GOES).await.unwrap();
    until(|| free(&bench) > 800 * KIB).await;
    bench.lose_power(1).await;
    assert_eq!(read_all(&bench.open().await.group(STAYS)).await, all(0..1));
}

#[tokio::test(start_paused = true)]
async fn expired_entries_leave_the_newest_segment_also_after_a_restart() {
    for restarts in [false, true] {
        let (mut bench, mut log) = filled(1, 1, 700).await;
        log.group(GOES).purge(id(1, 698)).await.unwrap();
        leave(&bench, 400 * KIB);
        if restarts {
            log = bench.reopen().await;
        }
        assert!(frees(&bench, &log, 800 * KIB).await, "restarts: {restarts}");
        bench.lose_power(2).await;
        assert_eq!(read_all(&bench.open().await.group(GOES)).await, all(699..700));
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_part_of_each_segment_is_freed_and_then_nothing_is_copied_again() {
    let (bench, log) = filled(30, 90, 10).await;
    leave(&bench, 1100 * KIB);
    log.remove(GOES).await.unwrap();
    assert!(frees(&bench, &log, 1300 * KIB).await);
    assert!(!frees(&bench, &log, 2500 * KIB).await);
    let settled = bench.segments();
    assert!(!frees(&bench, &log, 2500 * KIB).await);
    assert_eq!(bench.segments(), settled);
    assert_eq!(read_all(&log.group(STAYS)).await, all(0..2700));
}

#[tokio::test(start_paused = true)]
async fn spare_files_go_first() {
    let (bench, log) = filled(30, 1, 40).await;
    for group in [STAYS, GOES] {
        log.group(group).purge(id(1, 9_999)).await.unwrap();
    }
    until(|| log.shared.pool.ready() > 0).await;
    leave(&bench, 0);
    assert!(frees(&bench, &log, 1000 * KIB).await);
    assert_eq!(log.shared.pool.ready(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_used_up_its_reserve_opens_with_no_byte_free() {
    let (mut bench, log) = filled(1, 1, 700).await;
    append(&log.group(STAYS), all(1..2)).await.unwrap();
    leave(&bench, 4000 * KIB);
    assert!(!frees(&bench, &log, 10_000 * KIB).await);
    leave(&bench, 0);
    bench.kill().await;
    let log = bench.open().await;
    log.remove(GOES).await.unwrap();
    assert!(frees(&bench, &log, 800 * KIB).await);
    assert_eq!(read_all(&log.group(STAYS)).await, all(0..2));
}
