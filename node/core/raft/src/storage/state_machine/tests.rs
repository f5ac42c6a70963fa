//! Which state a machine is restored to when checkpoints in its log are damaged, or power was lost.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tristream_base::disk::{Disk, Open, SimulatedDisk};
use tristream_base::entropy::OsEntropy;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::Tasks;
use tristream_log::{self as log, Entry, EntryKind, Log};
use tristream_proto::domain::{GroupId, NodeId};

use super::*;
use crate::types::RaftEntry;

/// Remembers what it was restored from.
#[derive(Default)]
struct Text(String);

impl crate::Machine for Text {
    type Reply = ();

    fn apply(&mut self, _: EntryId, _: &Bytes) -> Result<(), MachineError> {
        Ok(())
    }

    fn checkpoint(&self) -> Result<Bytes, MachineError> {
        Ok(self.0.clone().into())
    }

    fn restore(&mut self, from: Bytes) -> Result<(), MachineError> {
        self.0 = String::from_utf8_lossy(&from).into_owned();
        Ok(())
    }
}

fn id(index: u64) -> EntryId {
    EntryId { term: 1, node: NodeId(1), index }
}

async fn open(disk: &SimulatedDisk) -> (Log, GroupLog) {
    let config = log::Config { segment_bytes: 1 << 20, ..log::Config::new("log".into()) };
    let tasks = Tasks::new();
    let metrics = Arc::new(Metrics::new());
    let disk = Arc::new(disk.clone());
    let log = Log::open(config, disk, Arc::new(OsEntropy), tasks, metrics).await.expect("opens");
    let group = log.group(GroupId(7));
    (log, group)
}

/// A log of ten entries with checkpoints at 4 and 8, purged up to `purged`, closed.
async fn disk(purged: Option<u64>) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let (log, group) = open(&disk).await;
    let entry = |index| {
        let kind = EntryKind::Command;
        let payload = Bytes::from_static(b"x");
        Entry { id: id(index), kind, stamp_ms: 0, payload }
    };
    group.append((0..10).map(entry).collect(), Box::new(|_| {})).await.expect("taken");
    for (index, state) in [(4, "the older"), (8, "the newer")] {
        let state = Bytes::from_static(state.as_bytes());
        let state = convert::encode_checkpoint(&RaftMembership::default(), &state);
        group.checkpoint(id(index), state).await.expect("taken");
    }
    if let Some(index) = purged {
        group.purge(id(index)).await.expect("purged");
    }
    log.close().await.expect("closes");
    disk
}

/// Flips a bit in the state that a checkpoint holds.
async fn damage(disk: &SimulatedDisk, state: &str) {
    let path = Path::new("log/0000000001.seg");
    let file = disk.open(path, Open::Existing).expect("a segment");
    let bytes = file.read_at(0, file.len().expect("a length") as usize).await.expect("readable");
    let at = bytes.windows(state.len()).position(|window| window == state.as_bytes());
    disk.flip_bit(path, at.expect("it is there") as u64, 1).expect("flipped");
}

/// Restores a machine from a log in which the checkpoints `corrupted` were damaged after it was
/// opened. (A log that opens does not report checkpoints that are damaged already.)
async fn restored(disk: &SimulatedDisk, corrupted: &str) -> io::Result<(String, Option<u64>)> {
    let (log, _) = open(disk).await;
    if !corrupted.is_empty() {
        damage(disk, corrupted).await;
    }
    let repairing_log = RepairingLog::without_peers(log, GroupId(7));
    let (_, shared) = restore_text(&repairing_log).await?;
    let text = shared.machine.lock().0.clone();
    Ok((text, *shared.applied.borrow()))
}

/// openraft may still apply entries when its own task has ended.
async fn restore_text(log: &RepairingLog) -> io::Result<(StateMachine, Arc<Shared<Text>>)> {
    let shared = Shared::new(Text::default());
    Ok((StateMachine::restore(shared.clone(), log).await?, shared))
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_group_waits_for_what_is_being_applied() {
    let (log, _) = open(&disk(None).await).await;
    let repairing_log = RepairingLog::without_peers(log, GroupId(7));
    let (mut driver, shared) = restore_text(&repairing_log).await.unwrap();
    let mut end = std::pin::pin!(shared.end());
    assert!(futures::poll!(&mut end).is_pending());
    let entry = RaftEntry::new_blank(convert::log_id(id(9)));
    let applied = driver.apply(futures::stream::iter([Ok((entry, None))])).await;
    assert!(applied.is_err(), "it applies nothing more");
    assert!(*shared.applied.borrow() == Some(8), "it applies nothing more");
    assert!(futures::poll!(&mut end).is_pending());
    drop(driver);
    end.await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_checkpoint_is_stepped_over_to_the_one_before() {
    let disk = disk(None).await;
    let newer = restored(&disk, "").await.expect("restored");
    assert_eq!(newer, ("the newer".to_owned(), Some(8)));
    let older = restored(&disk, "the newer").await.expect("restored");
    assert_eq!(older, ("the older".to_owned(), Some(4)));
    let none = restored(&disk, "the older").await.expect("restored");
    assert_eq!(none, (String::new(), None));
}

/// openraft tells the leader that everything up to there is durable once the checkpoint is
/// installed.
#[tokio::test(start_paused = true)]
async fn an_installed_checkpoint_outlives_a_power_loss() {
    for seed in 0..4 {
        let disk = disk(None).await;
        let (log, _) = open(&disk).await;
        let repairing_log = RepairingLog::without_peers(log, GroupId(7));
        let restored_here = restore_text(&repairing_log).await;
        let (mut driver, _) = restored_here.expect("restored");
        disk.set_sync_latency(seed, Duration::from_millis(20), Duration::from_millis(20));
        let last_membership = RaftMembership::default();
        let state = convert::encode_checkpoint(&last_membership, &Bytes::from_static(b"sent"));
        let meta = SnapshotMetaOf { last_log_id: Some(convert::log_id(id(20))), last_membership };
        driver.install_snapshot(&meta, State::Received(state)).await.expect("installed");
        disk.power_loss(seed);
        let found = restored(&disk.restarted(), "").await.expect("restored");
        assert_eq!(found, ("sent".to_owned(), Some(20)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_purged_log_without_a_checkpoint_is_refused_and_not_begun_from_nothing() {
    let disk = disk(Some(4)).await;
    let older = restored(&disk, "the newer").await.expect("restored");
    assert_eq!(older, ("the older".to_owned(), Some(4)));
    for corrupted in ["the older", ""] {
        let refused = restored(&disk, corrupted).await.expect_err("entries 0 to 4 are nowhere");
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
        assert!(refused.to_string().contains("no checkpoint"), "{refused}");
    }
}
