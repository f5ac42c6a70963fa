//! A node whose disk is restored from an older copy.

use std::path::Path;

use super::trio::{Trio, collect, in_time, pause};
use super::*;

/// What a power loss would leave of this disk, as a disk of its own.
async fn copy_of(disk: &SimulatedDisk) -> SimulatedDisk {
    let copy = SimulatedDisk::new();
    let dir = Path::new("log");
    copy.create_dir_all(dir).expect("a directory");
    for name in disk.list(dir).expect("a directory") {
        let path = dir.join(name);
        let file = copy.open(&path, Open::New).expect("a new file");
        let bytes = disk.synced(&path).expect("a file").into();
        file.write_at(0, vec![bytes]).await.expect("written");
        file.sync().await.expect("synced");
    }
    copy.sync_dir(dir).await.expect("synced");
    copy
}

#[tokio::test(start_paused = true)]
async fn a_stale_disk_is_detected_by_the_same_leader_and_refilled_by_a_new_one() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.led_by(NodeId(1)).await;
        trio.collect(0..4).await;
        trio.stop().await;
        let past = copy_of(&trio.seats[2].disk).await;
        trio.start(2).await.expect("opens");
        trio.collect(4..8).await;
        trio.stop().await;
        assert_eq!(trio.leader(), Some(NodeId(1)), "it stayed");

        trio.seats[2].disk = past;
        trio.start(2).await.expect("opens");
        while trio.running[0].peers_with_lost_entries() == 0 {
            pause().await;
        }
        let warnings = trio.running[0].groups.warnings().texts();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("az-3 is missing"), "{warnings:?}");
        trio.led_by(NodeId(2)).await;
        collect(&trio.groups, 8..10).await;
        while !trio.running[0].groups.warnings().texts().is_empty() {
            pause().await;
        }
        trio.collect(10..12).await;
    })
    .await;
}
