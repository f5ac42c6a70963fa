//! A node whose cluster is itself, with one stream, for the unit tests here and in the server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tristream_base::clock::Clock;
use tristream_base::disk::SimulatedDisk;
use tristream_base::quotas::Quotas;
use tristream_base::tasks::Tasks;
use tristream_log as log;
use tristream_proto::domain::{GroupId, NodeId, Timestamp};
use tristream_raft::{Alone, Groups};
use tristream_state::metadata::cluster_version::NEWEST;
use tristream_state::metadata::{self, Command, StreamMode};
use tristream_state::shard::{Handle, Shards};

use super::{Parts, start};

const ME: NodeId = NodeId(1);
/// The first group after that of the metadata.
pub(super) const SHARD: GroupId = GroupId(1);
const NOW: Timestamp = Timestamp(1_790_000_005_000);
pub(super) const LONG: Duration = Duration::from_secs(60);

pub struct StillClock;

impl Clock for StillClock {
    fn now(&self) -> Timestamp {
        NOW
    }
}

pub struct Bench {
    pub tasks: Tasks,
    pub groups: Groups,
    pub shards: Shards,
    pub metadata: metadata::Handle,
}

/// A node with a stream of one shard, which leads.
pub async fn bench() -> Bench {
    let config = log::Config { segment_bytes: 1 << 20, ..log::Config::new("log".into()) };
    let Alone { groups, members, tasks, metrics, .. } =
        Alone::start(SimulatedDisk::new(), config, 500).await;
    let clock = Arc::new(StillClock);
    let shards = Shards::new(
        groups.clone(),
        ME,
        clock,
        tasks.clone(),
        metrics,
        &Quotas::Off,
        LONG,
        &Default::default(),
        Arc::new(tristream_state::shard::FakeKeys::default()),
    );

    let metadata = metadata::Handle::open(&groups, &members, NEWEST).await.expect("opens");
    metadata.watch_leader().wait_for(|now| now.ready_here).await.expect("leads");
    let create = Command::CreateStream {
        name: "orders".parse().expect("a name"),
        shard_count: 1,
        mode: StreamMode::Provisioned,
        now: NOW,
        record_bytes_max: 1 << 20,
        tags: BTreeMap::new(),
        nodes: vec![ME],
        settings: Default::default(),
    };
    metadata.propose(&create, LONG).await.expect("created");

    let groups_too = groups.clone();
    let shards_too = shards.clone();
    let parts = Parts {
        me: ME,
        metadata: metadata.clone(),
        shards: shards_too,
        groups: groups_too,
        logged: vec![],
        confirm: Arc::new(|| Box::pin(async { None })),
        rebalance_after: LONG,
    };
    start(parts, &tasks);

    let bench = Bench { tasks, groups, shards, metadata };
    bench.leader().await;
    bench
}

impl Bench {
    /// The shard, once this node leads it and its handle is open.
    pub async fn leader(&self) -> Handle {
        loop {
            let shard = self.shards.wait_open(SHARD, LONG).await.expect("open");
            let is_running = self.groups.status(SHARD).is_some_and(|now| now.stopped.is_none());
            if is_running && shard.leadership().ready_here && shard.status().stopped.is_none() {
                return shard;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Stops the group of the shard: the log refuses this, and openraft takes that for a disk that
/// fails.
pub async fn stop(shard: &Handle) {
    shard.propose_raw(vec![0u8; (256 << 20) + 1].into()).await;
}
