//! Ages across restarts, losses, and between nodes.

use std::path::Path;

use tristream_base::disk::{Open, SimulatedDisk};

use super::*;

const GROUP: GroupId = GroupId(7);
const KEPT: Duration = Duration::from_secs(32);

async fn open(disk: &SimulatedDisk) -> Ages {
    let dir = Path::new("/data");
    disk.create_dir_all(dir).expect("a directory");
    Ages::open(Arc::new(disk.clone()), dir).await
}

async fn pass(seconds: u64) {
    tokio::time::advance(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn time_that_a_node_was_off_ages_nothing() {
    let disk = SimulatedDisk::new();
    let ages = open(&disk).await;
    assert!(ages.begins_anew());
    ages.see(GROUP, 5, KEPT);
    pass(20).await;
    ages.save().await.expect("saved");
    drop(ages);
    pass(100_000).await;
    let ages = open(&disk).await;
    assert!(!ages.begins_anew());
    assert_eq!(ages.held(GROUP, KEPT), None);
    pass(11).await;
    assert_eq!(ages.held(GROUP, KEPT), None);
    pass(1).await;
    assert_eq!(ages.held(GROUP, KEPT), Some(5));
}

#[tokio::test(start_paused = true)]
async fn a_crash_makes_entries_younger_and_never_older() {
    let disk = SimulatedDisk::new();
    let ages = open(&disk).await;
    ages.see(GROUP, 5, KEPT);
    pass(10).await;
    ages.save().await.expect("saved");
    // The following changes are not saved before the power fails.
    ages.see(GROUP, 6, KEPT);
    pass(22).await;
    assert_eq!(ages.held(GROUP, KEPT), Some(5));
    disk.power_loss(1);
    let disk = disk.restarted();
    let ages = open(&disk).await;
    ages.see(GROUP, 6, KEPT);
    for (seconds, held) in [(21, None), (1, Some(5)), (9, Some(5)), (1, Some(6))] {
        pass(seconds).await;
        assert_eq!(ages.held(GROUP, KEPT), held);
    }
}

#[tokio::test(start_paused = true)]
async fn after_damage_entries_count_as_seen_just_now() {
    let disk = SimulatedDisk::new();
    let ages = open(&disk).await;
    ages.see(GROUP, 5, KEPT);
    pass(40).await;
    ages.save().await.expect("saved");
    let file = disk.open(Path::new("/data/ages"), Open::Existing).expect("there");
    file.write_at(20, vec![bytes::Bytes::from_static(b"?")]).await.expect("written");
    let ages = open(&disk).await;
    assert!(!ages.begins_anew(), "stamps are not asked in its place");
    ages.see(GROUP, 5, KEPT);
    pass(31).await;
    assert_eq!(ages.held(GROUP, KEPT), None);
    pass(1).await;
    assert_eq!(ages.held(GROUP, KEPT), Some(5));
    ages.save().await.expect("saved over the damaged one");
    assert_eq!(open(&disk).await.held(GROUP, KEPT), Some(5));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_away_learns_the_ages_from_another() {
    let one = open(&SimulatedDisk::new()).await;
    let other = open(&SimulatedDisk::new()).await;
    one.see(GROUP, 5, KEPT);
    pass(10).await;
    one.see(GROUP, 9, KEPT);
    pass(22).await;
    other.see(GROUP, 9, KEPT);
    assert_eq!(other.held(GROUP, KEPT), None);
    let told = one.tell(GROUP);
    // A delayed report does not make entries older.
    pass(3).await;
    other.believe(GROUP, &told, KEPT);
    assert_eq!(other.held(GROUP, KEPT), Some(5));
    pass(9).await;
    assert_eq!(other.held(GROUP, KEPT), Some(5));
    pass(1).await;
    assert_eq!(other.held(GROUP, KEPT), Some(9));
}

#[tokio::test(start_paused = true)]
async fn groups_that_are_gone_are_forgotten() {
    let disk = SimulatedDisk::new();
    let ages = open(&disk).await;
    ages.see(GROUP, 5, KEPT);
    pass(3_599).await;
    ages.see(GroupId(8), 5, KEPT);
    ages.save().await.expect("saved");
    assert_eq!(ages.inner.groups.lock().len(), 2);
    pass(1).await;
    ages.save().await.expect("saved");
    assert_eq!(ages.inner.groups.lock().len(), 1);
}
