//! A node whose cluster is itself, with one stream: what happens when the group of its shard stops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tristream_proto::domain::{GroupId, NodeId, PartitionKey, Record, RecordPosition, Timestamp};

use super::{Parts, start};
use crate::clock::Clock;
use crate::disk::SimulatedDisk;
use crate::entropy::OsEntropy;
use crate::log::{self, Log};
use crate::members::{Member, Members};
use crate::metadata::cluster_version::NEWEST;
use crate::metadata::{self, Command, StreamMode};
use crate::metrics::Metrics;
use crate::net::{Net, Peers, TcpNet};
use crate::quotas::Quotas;
use crate::raft::{self, Groups};
use crate::shard::{Handle, Shards};
use crate::tasks::Tasks;

const ME: NodeId = NodeId(1);
/// The first group after that of the metadata.
const SHARD: GroupId = GroupId(1);
const NOW: Timestamp = Timestamp(1_790_000_005_000);
const LONG: Duration = Duration::from_secs(60);

pub(crate) struct StillClock;

impl Clock for StillClock {
    fn now(&self) -> Timestamp {
        NOW
    }
}

pub(crate) struct Bench {
    pub(super) tasks: Tasks,
    pub(super) groups: Groups,
    shards: Shards,
    pub(crate) metadata: metadata::Handle,
}

/// A node with a stream of one shard, which leads.
pub(crate) async fn bench() -> Bench {
    let (tasks, metrics) = (Tasks::new(), Arc::new(Metrics::new()));
    let config = log::Config { segment_bytes: 1 << 20, ..log::Config::new("log".into()) };
    let (disk, entropy) = (Arc::new(SimulatedDisk::new()), Arc::new(OsEntropy));
    let log = Log::open(config, disk, entropy, tasks.clone(), metrics.clone());
    let log = log.await.expect("the log opens");
    let me = Member {
        node: ME,
        name: "az-a".to_owned(),
        az: "az-a".to_owned(),
        peer: "127.0.0.1:1".to_owned(),
        kinesis: String::new(),
    };
    let members =
        Members { cluster: "c".to_owned(), me: ME, members: vec![me], ..Members::default() };
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let peers = Peers::new(&net, &members).expect("peers");
    let config = raft::Config {
        heartbeat: Duration::from_millis(500),
        election_timeout_min: Duration::from_millis(2_000),
        election_timeout_max: Duration::from_millis(3_000),
        knows_pulses: true,
        renewal: None,
    };
    let (of_tasks, of_metrics) = (tasks.clone(), metrics.clone());
    let groups = Groups::new(&config, log, &peers, &OsEntropy, of_tasks, of_metrics);
    let groups = groups.expect("groups");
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
        Arc::new(crate::shard::FakeKeys::default()),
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
    let (groups_too, shards_too) = (groups.clone(), shards.clone());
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
    pub(crate) async fn leader(&self) -> Handle {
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

/// Stops the group of the shard: the log refuses this, and openraft takes that for a disk that fails.
pub(crate) async fn stop(shard: &Handle) {
    shard.propose_raw(vec![0u8; (256 << 20) + 1].into()).await;
}

async fn put(shard: &Handle, text: &str) {
    let record = Record {
        partition_key: PartitionKey::new(text).expect("a legal key"),
        explicit_hash_key: None,
        origin: None,
        data: Bytes::new(),
    };
    shard.append(vec![record], LONG).await.expect("stored");
}

async fn keys(shard: &Handle) -> Vec<String> {
    let page = shard.read(RecordPosition::default(), 100, usize::MAX).await.expect("readable");
    page.records.iter().map(|record| record.partition_key.as_str().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_group_that_has_stopped_is_opened_again() {
    let bench = bench().await;
    for round in 0..3 {
        let shard = bench.leader().await;
        put(&shard, &round.to_string()).await;
        stop(&shard).await;
        timeout(LONG, shard.closed()).await.expect("it is not opened again");
    }
    let shard = timeout(LONG, bench.leader()).await.expect("it does not lead again");
    put(&shard, "3").await;
    assert_eq!(keys(&shard).await, ["0", "1", "2", "3"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_cannot_be_opened_again_serves_old_records_and_leaves_the_node_alone() {
    let bench = bench().await;
    let shard = bench.leader().await;
    put(&shard, "0").await;
    shard.propose_raw(Bytes::from_static(b"\xffno command")).await;
    timeout(LONG, shard.closed()).await.expect("nobody tries to open it again");
    let failure = timeout(Duration::from_secs(1_200), bench.tasks.failure()).await;
    assert!(failure.is_err(), "one shard took the node with it: {failure:?}");
    assert!(bench.groups.status(SHARD).is_none(), "it runs, although it cannot apply its log");
    let shard = bench.shards.get(SHARD).expect("it can still be read");
    assert_eq!(keys(&shard).await, ["0"]);
}
