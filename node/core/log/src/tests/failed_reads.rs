//! A read that fails is no damage: it deletes nothing, and holds up no other segment.

use std::time::Duration;

use tristream_base::disk::Lasting;

use super::segment::ALIGN_BYTES;
use super::*;

/// A group that needs only its checkpoint, which is in the first segment.
const IDLE: GroupId = GroupId(1);
const BUSY: GroupId = GroupId(2);
const FIRST: &str = "0000000001.seg";
const STATE: Bytes = Bytes::from_static(b"the only state");
const COUNT: u64 = 60;

fn large(index: u64) -> Entry {
    Entry { payload: vec![index as u8; 1000].into(), ..entry(1, index) }
}

/// A log with several sealed segments, and no cache.
async fn filled(bench: &mut Bench) -> Log {
    bench.config.segment_bytes = 12 * ALIGN_BYTES;
    bench.config.tail_bytes = 0;
    bench.config.rewrite_bytes_per_second = 0;
    let log = bench.open().await;

    let idle = log.group(IDLE);
    append(&idle, entries(1, 0..3)).await.unwrap();
    idle.checkpoint(id(1, 2), STATE).await.unwrap();
    idle.purge(id(1, 2)).await.unwrap();

    for index in 0..COUNT {
        append(&log.group(BUSY), vec![large(index)]).await.unwrap();
    }
    sealed(&log).await;
    log
}

async fn purge_busy(log: &Log) {
    log.group(BUSY).checkpoint(id(1, COUNT - 1), STATE).await.unwrap();
    log.group(BUSY).purge(id(1, COUNT - 1)).await.unwrap();
}

fn has_first(bench: &Bench) -> bool {
    bench.segments().iter().any(|name| name == FIRST)
}

#[tokio::test(start_paused = true)]
async fn compaction_skips_a_segment_that_it_cannot_read_and_returns_to_it() {
    let mut bench = Bench::simulated();
    let log = filled(&mut bench).await;
    let disk = bench.simulated.clone().unwrap();
    assert!(bench.segments().len() > 4);

    disk.fail_reads(u32::MAX);
    purge_busy(&log).await;
    until(|| bench.segments().len() <= 3).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(has_first(&bench));

    disk.fail_reads(0);
    until(|| !has_first(&bench)).await;
    drop(log);
    let log = bench.reopen().await;
    assert_eq!(log.group(IDLE).read_checkpoint(id(1, 2)).await.unwrap(), Some(STATE));
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_whose_read_has_failed_is_listed_again_once_it_can_be_read() {
    let mut bench = Bench::simulated();
    let log = filled(&mut bench).await;
    let disk = bench.simulated.clone().unwrap();
    let idle = log.group(IDLE);

    disk.fail_reads(u32::MAX);
    let error = idle.read_checkpoint(id(1, 2)).await.unwrap_err();
    assert_ne!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    assert_eq!(idle.checkpoints(), []);
    assert_eq!(idle.bad_checkpoints(), [id(1, 2)]);
    assert_eq!(log.groups_with_failed_reads(), [IDLE]);

    disk.fail_reads(0);
    idle.read_bad_checkpoints().await;
    assert_eq!(idle.checkpoints(), [id(1, 2)]);
    assert_eq!(log.groups_with_failed_reads(), []);
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_segment_with_an_unreadable_checkpoint_goes_once_that_is_replaced() {
    let mut bench = Bench::simulated();
    let log = filled(&mut bench).await;
    let disk = bench.simulated.clone().unwrap();
    disk.fail_reads_of(&bench.path(FIRST), 0..u64::MAX, Lasting::ForEver).unwrap();

    purge_busy(&log).await;
    until(|| log.group(IDLE).lacks_first_checkpoint()).await;
    assert!(has_first(&bench));

    log.group(IDLE).checkpoint(id(1, 2), STATE).await.unwrap();
    until(|| !has_first(&bench)).await;
    assert_eq!(log.group(IDLE).read_checkpoint(id(1, 2)).await.unwrap(), Some(STATE));
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn entries_and_seeks_fail_while_the_disk_does_and_nothing_is_faulty() {
    let mut bench = Bench::simulated();
    let log = filled(&mut bench).await;
    let disk = bench.simulated.clone().unwrap();
    let busy = log.group(BUSY);
    let whole: Vec<Entry> = (0..COUNT).map(large).collect();

    disk.fail_reads(u32::MAX);
    let read = busy.read(0..COUNT, usize::MAX).await.unwrap_err();
    let seek = busy.find_stamp(whole[3].stamp_ms).await.unwrap_err();
    assert!(Unreadable::of(&read).is_some(), "{read}");
    assert!(Unreadable::of(&seek).is_some(), "{seek}");
    assert_eq!(log.faulty(), []);

    disk.fail_reads(0);
    assert_eq!(read_all(&busy).await, whole);
    assert_eq!(busy.find_stamp(whole[3].stamp_ms).await.unwrap(), Some(3));
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_too_short_is_damaged() {
    let mut bench = Bench::simulated();
    let log = filled(&mut bench).await;
    let busy = log.group(BUSY);

    // The entry is in the open segment, and then in a sealed one, which loses its footer too.
    for index in [COUNT - 1, 2] {
        let place = faults::place_of(&log, BUSY, index).await;
        let path = bench.path(&segment::name(place.segment));
        let file = bench.disk.open(&path, Open::Existing).unwrap();
        file.set_len(place.offset + 100).await.unwrap();

        let error = busy.read(index..COUNT, 1).await.unwrap_err();
        assert_eq!(Faulty::of(&error), Some(Faulty { group: BUSY, index }), "{error}");
    }
    assert!(!busy.has_failed_reads());
    bench.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_of_a_rebuilt_footer_stops_the_node() {
    let mut bench = Bench::simulated();
    let log = filled(&mut bench).await;
    let disk = bench.simulated.clone().unwrap();
    let end = bench.content(FIRST).await.len() as u64;
    disk.fail_reads_of(&bench.path(FIRST), end - ALIGN_BYTES..end, Lasting::ForEver).unwrap();

    disk.fail_syncs(1);
    assert!(log.group(BUSY).repair_footer_of(0).await.is_err());
    assert!(bench.failure().await.starts_with("LogMaintenance"));
    bench.stop().await;
}
