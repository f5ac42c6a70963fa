//! Sectors that stay unreadable: once their bytes are replaced, no start needs them.

use tristream_base::disk::Lasting;

use super::faults::{GROUP, large, place_of, sealed_log};
use super::*;
use crate::committer::BAD_SEGMENTS_MAX;

const COUNT: u64 = 20;
const SECTOR_BYTES: u64 = 512;

fn spoil(bench: &Bench, segment: u64, offset: u64) {
    let path = bench.path(&super::segment::name(segment));
    let disk = bench.simulated.as_ref().unwrap();
    disk.fail_reads_of(&path, offset..offset + SECTOR_BYTES, Lasting::ForEver).unwrap();
}

fn whole() -> Vec<Entry> {
    (0..COUNT).map(|index| large(1, index)).collect()
}

/// Gives the newest entry a bad sector, and replaces the entry. Returns its segment.
async fn spoil_and_repair(bench: &Bench, log: &Log) -> u64 {
    let group = log.group(GROUP);
    let newest = COUNT - 1;
    let place = place_of(log, GROUP, newest).await;
    spoil(bench, place.segment, place.offset);

    assert!(group.read(newest..COUNT, usize::MAX).await.is_err());
    assert!(group.stays_unreadable(newest).await);
    group.repair(large(1, newest)).await.unwrap();
    place.segment
}

#[tokio::test]
async fn a_replaced_entry_of_the_newest_segment_stays_replaced() {
    for is_orderly in [true, false] {
        let mut bench = Bench::simulated();
        let log = sealed_log(&mut bench, COUNT).await;
        spoil_and_repair(&bench, &log).await;

        let log = if is_orderly {
            bench.reopen().await
        } else {
            sealed(&log).await;
            bench.lose_power(1).await;
            bench.open().await
        };

        assert_eq!(read_all(&log.group(GROUP)).await, whole());
        bench.stop().await;
    }
}

#[tokio::test]
async fn the_file_with_a_bad_sector_leaves_the_disk() {
    let mut bench = Bench::simulated();
    sealed_log(&mut bench, COUNT).await;
    bench.config.rewrite_bytes_per_second = 1 << 40;
    let log = bench.reopen().await;

    let bad = spoil_and_repair(&bench, &log).await;
    until(|| !bench.segments().contains(&super::segment::name(bad))).await;

    // A file that was used again would make some of these unreadable.
    let group = log.group(GROUP);
    let more = Vec::from_iter((COUNT..3 * COUNT).map(|index| large(1, index)));
    for entry in &more {
        append(&group, vec![entry.clone()]).await.unwrap();
    }
    drop((log, group));
    bench.lose_power(1).await;

    assert_eq!(read_all(&bench.open().await.group(GROUP)).await, [whole(), more].concat());
    bench.stop().await;
}

#[tokio::test]
async fn a_disk_on_which_every_replacement_is_unreadable_does_not_fill_up() {
    let mut bench = Bench::simulated();
    let log = sealed_log(&mut bench, COUNT).await;
    let group = log.group(GROUP);
    let small = Entry { payload: "small".into(), ..large(1, COUNT) };
    append(&group, vec![small.clone()]).await.unwrap();
    let before = bench.segments().len();

    bench.simulated.as_ref().unwrap().fail_reads(u32::MAX);
    for _ in 0..2 * BAD_SEGMENTS_MAX {
        assert!(group.stays_unreadable(COUNT).await);
        group.repair(small.clone()).await.unwrap();
    }

    let added = bench.segments().len() - before;
    assert!(added <= BAD_SEGMENTS_MAX + 1, "{added} segments");
    bench.stop().await;
}

#[tokio::test]
async fn an_unreadable_footer_is_rebuilt_from_its_blocks() {
    for is_at_start in [true, false] {
        let mut bench = Bench::simulated();
        let mut log = sealed_log(&mut bench, COUNT).await;
        let segment = place_of(&log, GROUP, 0).await.segment;
        let trailer = log.shared.state.lock().segments[&segment].trailer().unwrap();
        spoil(&bench, segment, trailer.blocks_end);

        if is_at_start {
            log = bench.reopen().await;
        } else {
            assert!(log.group(GROUP).stays_unreadable(0).await);
            log.group(GROUP).repair_footer_of(0).await.unwrap();
        }

        assert_eq!(read_all(&log.group(GROUP)).await, whole(), "at the start: {is_at_start}");
        bench.stop().await;
    }
}
