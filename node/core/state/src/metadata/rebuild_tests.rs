//! The view after a restart, on a real group with one member: the log rebuilds it, purged or not.

use tristream_base::disk::SimulatedDisk;
use tristream_base::tasks::Tasks;
use tristream_log::{self as log, Log};
use tristream_raft::Alone;

use super::cluster_version::{FIRST, NEWEST};
use super::testing::{Trial, create, resharding};
use super::*;

const LONG: Duration = Duration::from_secs(60);

/// One process of the node.
struct Life {
    log: Log,
    tasks: Tasks,
    groups: Groups,
    members: Members,
}

impl Life {
    async fn begin(disk: &SimulatedDisk) -> Life {
        let config = log::Config { segment_bytes: 1 << 20, ..log::Config::new("log".into()) };
        let Alone { log, tasks, groups, members, .. } =
            Alone::start(disk.restarted(), config, 50).await;
        Life { log, tasks, groups, members }
    }

    /// Opens the metadata group, and waits until it leads.
    async fn lead(&self) -> Handle {
        let handle = Handle::open(&self.groups, &self.members, NEWEST).await.expect("opens");
        let mut leader = handle.watch_leader();
        let leads = timeout_at(Instant::now() + LONG, leader.wait_for(|now| now.ready_here)).await;
        leads.expect("in time").expect("leads");
        handle
    }

    async fn end(self) {
        self.groups.close_all().await;
        // It fails if the power was lost.
        let _ = self.log.close().await;
        self.tasks.shutdown().await;
    }
}

/// The view without its index: a restart adds entries.
fn content(handle: &Handle) -> View {
    View { applied: 0, ..View::clone(&handle.view()) }
}

async fn purged(handle: &Handle, upto: u64) {
    let is_purged = async {
        while handle.group.purged() < Some(upto) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout_at(Instant::now() + LONG, is_purged).await.expect("the log is purged in time");
}

#[tokio::test(start_paused = true)]
async fn after_a_power_loss_at_any_step_the_view_is_that_of_a_node_that_never_stopped() {
    let disk = SimulatedDisk::new();
    disk.set_sync_latency(1, Duration::from_millis(1), Duration::from_millis(20));
    let mut never_stopped = Trial::default();
    let mut compactions = 0;
    for (step, command) in (0..).zip(resharding()) {
        let life = Life::begin(&disk).await;
        let handle = life.lead().await;
        assert_eq!(content(&handle), never_stopped.view, "before step {step}");
        never_stopped.done(&command);
        let (_, outcome) = handle.propose(&command, LONG).await.expect("leads");
        assert_eq!(outcome, Outcome::Done);
        let upto = handle.compact(6, LONG).await.expect("open");
        compactions += u64::from(upto.is_some());
        // Every other time the power fails while the log is being purged.
        if let Some(upto) = upto
            && compactions % 2 == 0
        {
            purged(&handle, upto).await;
        }
        disk.power_loss(step);
        life.end().await;
    }
    let handle = Life::begin(&disk).await.lead().await;
    assert_eq!(content(&handle), never_stopped.view);
    assert!(compactions > 3, "{compactions} compactions");
    assert!(handle.group.purged().is_some(), "{compactions} compactions");
}

#[tokio::test(start_paused = true)]
async fn a_start_applies_few_commands_again() {
    let life = Life::begin(&SimulatedDisk::new()).await;
    let handle = life.lead().await;
    for name in ["a", "b", "c"] {
        let mut command = create(name, 1, StreamMode::Provisioned);
        let Command::CreateStream { tags, .. } = &mut command else { unreachable!() };
        tags.insert("large".to_owned(), "x".repeat(100 << 10));
        handle.propose(&command, LONG).await.expect("leads");
    }
    let has_checkpoint = async {
        while handle.group.checkpointed().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout_at(Instant::now() + LONG, has_checkpoint).await.expect("it takes one by itself");
    life.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_refuses_growth_beyond_the_limit_and_checkpoints_large_metadata_less_often() {
    let life = Life::begin(&SimulatedDisk::new()).await;
    let size_limit = Arc::new(size::Limit::new(8 << 20));
    let handle = Handle { size_limit, ..life.lead().await };
    let mut created = 0;
    let mut checkpoints = std::collections::BTreeSet::new();
    for stream in 0..100 {
        let mut command = create(&format!("s{stream}"), 1, StreamMode::Provisioned);
        let Command::CreateStream { tags, .. } = &mut command else { unreachable!() };
        tags.insert("large".to_owned(), "x".repeat(100 << 10));
        match handle.propose(&command, LONG).await.expect("leads").1 {
            Outcome::Done => created += 1,
            Outcome::ChangeLimit { reason } if is_full(&reason) => {}
            other => panic!("{other:?}"),
        }
        checkpoints.extend(handle.group.checkpointed());
    }
    assert_eq!((created, handle.view().streams.len()), (81, 81));
    assert!(checkpoints.len() < 16, "27 if one followed every 256 KiB: {checkpoints:?}");
    life.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_program_that_is_too_old_for_the_cluster_is_refused() {
    let disk = SimulatedDisk::new();
    let life = Life::begin(&disk).await;
    let handle = life.lead().await;
    handle.raise_cluster_version(NEWEST, LONG).await.expect("leads");
    life.end().await;
    for has_checkpoint in [false, true] {
        let life = Life::begin(&disk).await;
        let refused = Handle::open(&life.groups, &life.members, FIRST).await;
        let refused = format!("{:#}", refused.err().expect("refused"));
        assert!(refused.contains("start the newer binary"), "{has_checkpoint}: {refused}");
        life.end().await;
        let life = Life::begin(&disk).await;
        life.lead().await.group.checkpoint().await.expect("taken");
        life.end().await;
    }
}
