//! Disks that fail to read, for a while or for good, on one node or on all.

use tristream_base::disk::Lasting;

use super::trio::{Trio, Words, collect, pause, purge};
use super::*;

const GROUP: GroupId = GroupId(7);
/// Longer than the log keeps entries in memory.
const CACHE_TIME: Duration = Duration::from_secs(20);

/// The pauses between repairs grow to a minute.
async fn in_time(test: impl Future<Output = ()>) {
    tokio::time::timeout(5 * LONG, test).await.expect("in time");
}

fn fail_all_reads(trio: &Trio, are_failing: bool) {
    for seat in &trio.seats {
        seat.disk.fail_reads(if are_failing { u32::MAX } else { 0 });
    }
}

/// Makes the first `bytes` of the node's log unreadable for good.
async fn spoil(trio: &Trio, node: usize, bytes: &str) {
    let disk = &trio.seats[node].disk;
    let (path, at) = locate(disk, bytes).await;
    disk.fail_reads_of(&path, at..at + 1, Lasting::ForEver).expect("it exists");
}

/// Makes the node's only checkpoint unreadable, and waits until the node has replaced it.
async fn outlives_its_checkpoint(trio: &Trio, node: usize) {
    let log = &trio.groups[node].inner.log;
    log.settle().await.expect("synced");
    spoil(trio, node, "collected:").await;
    let checkpoint = log.state().checkpoint.expect("it has one");
    assert!(log.read_checkpoint(checkpoint).await.is_err());

    recovered(&trio.groups[node]).await;
    for checkpoint in log.checkpoints() {
        log.read_checkpoint(checkpoint).await.expect("readable");
    }
}

async fn recovered(group: &Group<Words>) {
    while group.inner.log.has_failed_reads() {
        pause().await;
    }
}

async fn restart_all(trio: &mut Trio) {
    for _ in 0..3 {
        trio.stop().await;
    }
    for node in 0..3 {
        trio.start(node).await.expect("opens");
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_waits_while_all_disks_fail_and_no_replica_stops() {
    in_time(async {
        let mut trio = Trio::open(GROUP).await;
        trio.collect(0..8).await;
        for group in &trio.groups {
            group.checkpoint().await.expect("taken");
            group.inner.log.settle().await.expect("synced");
        }

        fail_all_reads(&trio, true);
        for group in &trio.groups {
            assert!(group.purge_trimmed(LONG).await.is_err());
        }
        tokio::time::sleep(CACHE_TIME).await;
        trio.collect(8..10).await;
        assert!(trio.groups.iter().all(|group| group.purged().is_none()));

        fail_all_reads(&trio, false);
        for group in &trio.groups {
            recovered(group).await;
            purge(group).await;
        }
        restart_all(&mut trio).await;
        trio.collect(10..12).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_catches_up_although_its_leader_can_read_nothing() {
    in_time(async {
        let trio = Trio::open(GROUP).await;
        trio.collect(0..2).await;
        trio.led_by(NodeId(1)).await;
        trio.hold_entries(2, true);
        collect(&trio.groups[..2], 2..40).await;
        tokio::time::sleep(CACHE_TIME).await;

        trio.seats[0].disk.fail_reads(u32::MAX);
        trio.hold_entries(2, false);
        trio.collect(40..42).await;
        assert!(trio.groups.iter().all(|group| group.stopped().is_none()));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_stays_unreadable_is_replaced_from_a_peer() {
    in_time(async {
        let trio = Trio::open(GROUP).await;
        trio.collect(0..8).await;
        tokio::time::sleep(CACHE_TIME).await;
        let log = &trio.groups[2].inner.log;
        let whole = log.read(0..u64::MAX, usize::MAX).await.expect("readable");

        spoil(&trio, 2, "word 003").await;
        assert!(log.read(0..u64::MAX, usize::MAX).await.expect("a part").len() < whole.len());
        recovered(&trio.groups[2]).await;
        assert_eq!(log.read(0..u64::MAX, usize::MAX).await.expect("readable"), whole);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_keeps_failing_gets_fewer_and_fewer_repairs() {
    in_time(async {
        let trio = Trio::open(GROUP).await;
        trio.collect(0..40).await;
        tokio::time::sleep(CACHE_TIME).await;
        let log = &trio.groups[2].inner.log;
        let disk = &trio.seats[2].disk;

        disk.fail_reads(u32::MAX);
        for index in 0..40 {
            assert!(log.read(index..index + 1, 1).await.is_err());
        }

        // The pauses of a minute are 2, 4, 8, 16 and 32 s.
        tokio::time::sleep(LONG).await;
        let repairs = trio.running[2].repaired_entries();
        assert!((1..=6).contains(&repairs), "{repairs} repairs");

        disk.fail_reads(0);
        recovered(&trio.groups[2]).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_that_stays_unreadable_is_replaced_from_memory() {
    in_time(async {
        let mut trio = Trio::open(GROUP).await;
        trio.collect(0..8).await;
        purge(&trio.groups[0]).await;
        trio.collect(8..10).await;
        trio.stop().await;
        trio.stop().await;

        outlives_its_checkpoint(&trio, 0).await;
        assert_eq!(trio.groups[0].purged(), *trio.groups[0].applied().borrow());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_checkpoint_before_retained_entries_is_replaced_from_a_peer() {
    for peers_have_one in [true, false] {
        in_time(async {
            let trio = Trio::open(GROUP).await;
            trio.collect(0..8).await;
            if peers_have_one {
                trio.others_purge().await;
            }
            purge(&trio.groups[2]).await;
            let purged = trio.groups[2].purged();
            for group in &trio.groups {
                group.amend(|words| words.retained_from = purged.map(|index| index + 1));
            }
            trio.collect(8..12).await;

            outlives_its_checkpoint(&trio, 2).await;
            assert_eq!(trio.groups[2].purged(), purged, "it keeps every retained entry");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_dormant_replica_replaces_its_checkpoint_without_waking() {
    in_time(async {
        let trio = Trio::open(GROUP).await;
        trio.collect(0..2).await;
        for group in &trio.groups {
            purge(group).await;
            group.retire();
        }
        let has_ended =
            |group: &Group<Words>| group.inner.has_ended.load(atomic::Ordering::Relaxed);
        while !trio.groups.iter().all(has_ended) {
            pause().await;
        }

        outlives_its_checkpoint(&trio, 2).await;
        assert!(!trio.groups[2].is_woken());
    })
    .await;
}
