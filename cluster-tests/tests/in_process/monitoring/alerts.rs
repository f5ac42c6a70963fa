//! Causes the condition of each alert rule in real nodes, and checks that the rule fires on their
//! metrics.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::process::Command;
use tristream_base::quotas::{Figures, Quotas};
use tristream_client::Options;
use tristream_client::domain::Durability;
use tristream_cluster_tests::clients::{leases, raw_http};
use tristream_cluster_tests::clusters::in_process::load::{Load, put};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_cluster_tests::clusters::processes::{self, ZONES};
use tristream_cluster_tests::clusters::{admin, binary};
use tristream_cluster_tests::command;
use tristream_server::config::Config;

use super::ALERTS;
use super::prometheus::Expected::{Fires, Silent};
use super::prometheus::{Prometheus, page};

const STREAM: &str = "orders";
const JOB: &str = r#"job="tristream""#;
const GIB: u64 = 1 << 30;

#[test]
fn every_rule_has_a_test() {
    let tests: String =
        concat!(include_str!("alerts.rs"), include_str!("queues.rs")).split_whitespace().collect();
    let names = ALERTS.split("- alert:").skip(1).filter_map(|rule| rule.split_whitespace().next());
    let names: Vec<&str> = names.collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(tests.contains(&format!("Fires({name:?},")), "no test causes {name}");
    }
}

/// A cluster with a stream of one shard.
async fn start(
    storage: Storage,
    change: impl Fn(&mut Config),
) -> anyhow::Result<(Cluster, Prometheus)> {
    let cluster = Cluster::start_with(storage, change).await?;
    cluster.create_stream(STREAM, 1).await?;
    let targets = (0..3).map(|seat| cluster.kinesis(seat).to_owned()).collect();
    Ok((cluster, Prometheus::new(targets)))
}

fn instance(seat: usize) -> String {
    format!("instance={:?}", ZONES[seat])
}

/// Calls PutRecords with `count` records of one key, and returns the response.
async fn put_records(address: &str, stream: &str, count: usize) -> anyhow::Result<Value> {
    let records = vec![json!({ "PartitionKey": "k", "Data": "eA==" }); count];
    let request = json!({ "StreamName": stream, "Records": records });
    raw_http::kinesis(address, "PutRecords", &request, PATIENCE).await?.json()
}

async fn create_on_demand(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let request = json!({ "StreamName": name, "StreamModeDetails": { "StreamMode": "ON_DEMAND" } });
    raw_http::kinesis(cluster.kinesis(0), "CreateStream", &request, PATIENCE).await?;
    cluster.wait_active(name).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn nodes_that_fail_one_after_the_other() -> anyhow::Result<()> {
    let (mut cluster, mut prometheus) = start(Storage::Simulated, |_| {}).await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    let first = (leader + 1) % 3;
    let second = (leader + 2) % 3;
    let load = Load::start_at(cluster.kinesis(leader), STREAM, "w", 1);
    prometheus.during(async || load.wait_acked(10).await, &[Silent(".+")]).await?;
    load.finish().await?;

    cluster.crash(first).await?;
    let down = [Fires("TristreamNodeDown", &instance(first)), Silent("TristreamNoMajority")];
    prometheus.wait(&down).await?;
    cluster.crash(second).await?;
    let critical = [Fires("TristreamNoMajority", JOB), Fires("TristreamGroupsWithoutLeader", JOB)];
    prometheus.wait(&critical).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn two_of_six_nodes_that_share_shards() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    for _ in 0..3 {
        cluster.add().await?;
    }
    cluster.create_stream(STREAM, 4).await?;
    let targets = (0..6).map(|seat| cluster.kinesis(seat).to_owned()).collect();
    let mut prometheus = Prometheus::new(targets);
    prometheus.wait(&[Silent("TristreamGroupsWithoutLeader")]).await?;
    // Half of the shards are on the added nodes, and the others keep their leaders.
    cluster.crash(3).await?;
    cluster.crash(4).await?;
    prometheus.wait(&[Fires("TristreamGroupsWithoutLeader", JOB)]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_link_that_stays_cut() -> anyhow::Result<()> {
    let (cluster, mut prometheus) = start(Storage::Simulated, |_| {}).await?;
    cluster.wires().cut(0, 2);
    prometheus.wait(&[Fires("TristreamLinkCut", JOB)]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn puts_through_a_partitioned_node() -> anyhow::Result<()> {
    let (cluster, mut prometheus) =
        start(Storage::Simulated, |config| config.put_deadline_ms = 1_500).await?;
    let seat = (cluster.leader(&[0, 1, 2], STREAM).await? + 1) % 3;
    let address = cluster.kinesis(seat);
    let stores = async || put_records(address, STREAM, 1).await;
    let succeeds = async || stores().await.is_ok_and(|it| it["FailedRecordCount"] == 0);
    wait_until("the node knows the stream", succeeds).await?;

    cluster.wires().isolate(seat);
    let fail = [Fires("TristreamPutsFail", JOB)];
    prometheus.during(async || stores().await.map(drop), &fail).await.context("in the router")?;
    // The node cannot tell whether the stream was created meanwhile, so these puts do not reach the
    // router.
    let unknown = async || put_records(address, "unknown", 1).await.map(drop);
    prometheus.during(unknown, &fail).await.context("before the router")?;

    cluster.wires().rejoin(seat);
    prometheus.during(async || stores().await.map(drop), &[Silent("TristreamPutsFail")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_node_that_restarts_again_and_again() -> anyhow::Result<()> {
    let (mut cluster, mut prometheus) = start(Storage::Simulated, |_| {}).await?;
    let restart = async || {
        let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
        cluster.stop(leader).await?;
        cluster.run(leader).await?;
        cluster.wait_ready(&[0, 1, 2]).await
    };
    prometheus.during(restart, &[Fires("TristreamLeadersKeepChanging", JOB)]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_replica_that_receives_nothing() -> anyhow::Result<()> {
    let (mut cluster, mut prometheus) = start(Storage::Simulated, |_| {}).await?;
    cluster.crash(2).await?;
    let load = Load::start(&cluster.client(&[0, 1], Options::default())?, STREAM, "w", 1);
    // With one writer, each put is an entry.
    let reported = async || {
        let pages = [page(cluster.kinesis(0)).await?, page(cluster.kinesis(1)).await?].concat();
        let lags = pages.lines().filter(|line| line.starts_with("tristream_replica_lag_entries"));
        let lags = lags.filter_map(|line| line.split_once(r#"node="3"} "#)?.1.parse::<u64>().ok());
        anyhow::Ok(lags.sum::<u64>())
    };
    prometheus.rising = Some("tristream_replica_lag_entries");
    let grow = async || {
        let before = reported().await?;
        wait_until("the lag grows", async || reported().await.is_ok_and(|now| now > before + 30))
            .await
    };
    prometheus.during(grow, &[Fires("TristreamReplicaFallsBehind", r#"node="3""#)]).await?;
    load.finish().await?;
    prometheus.wait(&[Silent("TristreamReplicaFallsBehind")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_lower_durability_on_one_node_and_on_all() -> anyhow::Result<()> {
    let on_one = |config: &mut Config| {
        if config.az == ZONES[1] {
            config.durability = Durability::LeaderMemory;
        }
    };
    let (_cluster, mut prometheus) = start(Storage::Simulated, on_one).await?;
    let disagreement = Fires("TristreamDurabilityDisagreement", &instance(1));
    prometheus.wait(&[disagreement, Silent("TristreamDurabilityTurnedDown")]).await?;

    let on_all = |config: &mut Config| config.durability = Durability::LeaderMemory;
    let cluster = Cluster::start_with(Storage::Simulated, on_all).await?;
    let mut prometheus = Prometheus::new(vec![cluster.kinesis(0).to_owned()]);
    let turned_down = Fires("TristreamDurabilityTurnedDown", r#"level="leader-memory""#);
    prometheus.wait(&[turned_down, Silent("TristreamDurabilityDisagreement")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_node_that_starts_from_a_stale_data_directory() -> anyhow::Result<()> {
    let (mut cluster, _) = start(Storage::Real, |_| {}).await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    let seat = (leader + 1) % 3;
    let directory = cluster.data_dir(seat);
    let stale = cluster.directory().join("stale");
    cluster.stop(seat).await?;
    let copied = Command::new("cp").arg("-R").arg(&directory).arg(&stale).status().await?;
    ensure!(copied.success(), "cp ended with {copied}");
    cluster.run(seat).await?;
    cluster.wait_ready(&[seat]).await?;
    let load = Load::start_at(cluster.kinesis(leader), STREAM, "w", 1);
    load.wait_acked(50).await?;
    load.finish().await?;
    admin::wait_caught_up(cluster.kinesis(leader), ZONES[seat], PATIENCE).await?;

    crate::old_folder::go_back_unnoticed(&mut cluster, seat, &stale).await?;
    let leader = cluster.leader(&[leader], STREAM).await?;
    let mut prometheus = Prometheus::new(vec![cluster.kinesis(leader).to_owned()]);
    prometheus.wait(&[Fires("TristreamPeerLostMemory", JOB)]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_leader_that_lacks_committed_records() -> anyhow::Result<()> {
    let (mut cluster, mut prometheus) = start(Storage::Real, |_| {}).await?;
    crate::shortened_log::diverge(&mut cluster).await?;
    prometheus.wait(&[Fires("TristreamHistoriesDiffer", &instance(0))]).await?;
    crate::shortened_log::keeps_its_records(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_new_node_that_stops_before_it_has_its_replicas() -> anyhow::Result<()> {
    let (mut cluster, mut prometheus) = start(Storage::Simulated, |_| {}).await?;
    let client = cluster.client(&[0, 1], Options { deadline: PATIENCE, ..Options::default() })?;
    for _ in 0..40 {
        put(&client, STREAM, "k", Bytes::from(vec![b'x'; 1_000_000])).await?;
    }
    client.set_move_rate(NonZeroU64::new(1 << 20)).await?;
    cluster.wipe(2).await?;
    cluster.run(2).await?;
    cluster.wait_ready(&[2]).await?;
    cluster.crash(2).await?;
    prometheus.wait(&[Fires("TristreamMovesWait", JOB)]).await?;
    client.set_move_rate(None).await?;
    cluster.run(2).await?;
    prometheus.wait(&[Silent("TristreamMovesWait")]).await
}

/// The file and offset of each copy of `mark` in the log of a data directory.
fn copies(directory: &Path, mark: &str) -> anyhow::Result<Vec<(PathBuf, u64)>> {
    let mut copies = Vec::new();
    for file in std::fs::read_dir(directory.join("log"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            let bytes = std::fs::read(&path)?;
            let found = memchr::memmem::find_iter(&bytes, mark);
            copies.extend(found.map(|at| (path.clone(), at as u64)));
        }
    }
    Ok(copies)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_damaged_entry_that_cannot_be_repaired() -> anyhow::Result<()> {
    let (mut cluster, mut prometheus) =
        start(Storage::Real, |config| config.log.segment_bytes = 1 << 20).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let directory = cluster.data_dir(2);
    // Damage at the very end of the log would count as a torn write.
    for mark in ["<damaged>", "<next>", "<last>"] {
        put(&client, STREAM, "k", Bytes::from(mark)).await?;
        let is_written = async || copies(&directory, mark).is_ok_and(|it| !it.is_empty());
        wait_until("the record is on disk", is_written).await?;
    }
    cluster.crash(2).await?;
    for (path, at) in copies(&directory, "<damaged>")? {
        File::options().write(true).open(path)?.write_all_at(b"!", at)?;
    }
    cluster.wires().isolate(2);
    cluster.run(2).await?;
    let found = async || {
        let metric = async |name| admin::metric(cluster.kinesis(2), name).await.unwrap_or(0.0);
        metric("tristream_log_faulty_entries_total").await > 0.0
            && metric("tristream_groups").await > 0.0
    };
    wait_until("the node runs its metadata group and has found the damage", found).await?;
    // Prometheus has never seen this node without damage, as after a long outage.
    let damage = Fires("TristreamDiskRots", &instance(2));
    prometheus.wait(&[damage, Fires("TristreamGroupStopped", JOB)]).await?;
    cluster.wires().rejoin(2);
    prometheus.wait(&[Silent("TristreamGroupStopped")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_disk_whose_reads_fail() -> anyhow::Result<()> {
    let (cluster, mut prometheus) =
        start(Storage::Simulated, |config| config.log.tail_bytes = 1 << 20).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    for _ in 0..8 {
        put(&client, STREAM, "k", Bytes::from(vec![7; 1 << 19])).await?;
    }
    prometheus.wait(&[Silent("TristreamDiskReadsFail")]).await?;

    cluster.disk(1).fail_reads(u32::MAX);
    let address = cluster.kinesis(1);
    let oldest = json!({"StreamName": STREAM, "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    let read = async || {
        let iterator = raw_http::kinesis(address, "GetShardIterator", &oldest, PATIENCE).await?;
        raw_http::kinesis(address, "GetRecords", &iterator.json()?, PATIENCE).await.map(drop)
    };
    let node = instance(1);
    let expected = [Fires("TristreamDiskReadsFail", &node), Silent("TristreamDiskRots")];
    prometheus.during(read, &expected).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_disk_that_is_slow_and_then_fills_up() -> anyhow::Result<()> {
    let (cluster, mut prometheus) =
        start(Storage::Simulated, |config| config.log.reserve_bytes = Some(GIB)).await?;
    let slow = Duration::from_millis(150);
    let node = instance(1);
    cluster.disk(1).set_sync_latency(1, slow, slow);
    let load = Load::start_at(cluster.kinesis(0), STREAM, "w", 1);
    let syncs = async || admin::metric(cluster.kinesis(1), "tristream_fsyncs_total").await;
    let sync = async || {
        let before = syncs().await?;
        wait_until("the disk syncs", async || syncs().await.is_ok_and(|now| now > before)).await
    };
    prometheus.during(sync, &[Fires("TristreamDiskSlow", &node)]).await?;
    load.finish().await?;

    cluster.disk(1).set_capacity(2 * GIB - 1);
    prometheus.wait(&[Fires("TristreamDiskFillsUp", &node), Silent("TristreamDiskFull")]).await?;
    cluster.disk(1).set_capacity(GIB - 1);
    prometheus.wait(&[Fires("TristreamDiskFull", &node)]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn records_that_expire_without_a_quorum() -> anyhow::Result<()> {
    let (cluster, mut prometheus) =
        start(Storage::Simulated, |config| config.retention_override_seconds = Some(3)).await?;
    // The load goes on until the partition, so that there are records left to expire.
    let load = Load::start_at(cluster.kinesis(0), STREAM, "w", 1);
    load.wait_acked(5).await?;
    (0..3).for_each(|seat| cluster.wires().isolate(seat));
    prometheus.wait(&[Fires("TristreamTrimmingPaused", JOB)]).await?;
    (0..3).for_each(|seat| cluster.wires().rejoin(seat));
    load.finish().await?;
    prometheus.wait(&[Silent("TristreamTrimmingPaused")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn puts_to_an_on_demand_stream_that_a_quota_refuses_in_part() -> anyhow::Result<()> {
    let quotas = Quotas::Full(Figures { write_records_per_second: 100, ..Figures::default() });
    let (cluster, mut prometheus) =
        start(Storage::Simulated, |config| config.quotas = quotas.clone()).await?;
    create_on_demand(&cluster, "limited").await?;
    let exceed = async || {
        // The quota has room for some records after this pause, and never for all.
        tokio::time::sleep(Duration::from_millis(200)).await;
        put_records(cluster.kinesis(0), "limited", 500).await.map(drop)
    };
    prometheus.during(exceed, &[Fires("TristreamPutsThrottled", JOB)]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_hot_key_and_a_clock_that_is_set() -> anyhow::Result<()> {
    let (cluster, mut prometheus) = start(Storage::Simulated, |_| {}).await?;
    create_on_demand(&cluster, "hot").await?;
    let overload = async || {
        for _ in 0..10 {
            put_records(cluster.kinesis(0), "hot", 500).await?;
        }
        Ok(())
    };
    prometheus.during(overload, &[Fires("TristreamHotKey", JOB)]).await?;

    let steps = async || admin::metric(cluster.kinesis(1), "tristream_clock_steps_total").await;
    prometheus.scrape().await?;
    cluster.clock(1).set_ahead(3_600_000);
    wait_until("the node notices it", async || steps().await.is_ok_and(|it| it > 0.0)).await?;
    // The second scrape makes it a single step.
    prometheus.scrape().await?;
    prometheus.scrape().await?;
    prometheus.evaluate(&[Fires("TristreamClockWasSet", &instance(1))]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_consumer_that_stands_still_for_most_of_the_retention_period() -> anyhow::Result<()> {
    // Nodes within this process do not measure lag.
    let up_arguments = ["--retention-override", "5s"].map(str::to_owned).to_vec();
    let options = processes::Options { up_arguments, ..processes::Options::default() };
    let cluster = processes::Cluster::start(options).await?;
    let run = async |line: &str| command::stdout(&mut cluster.tristream(line), PATIENCE).await;
    run("stream create orders --shards 1 --wait").await?;
    run("stream settings orders --retention 365d").await?;
    let addresses = cluster.addresses();
    let address = cluster.kinesis(ZONES[0])?;
    let put = async || put_records(&address, STREAM, 1).await.map(drop);
    put().await?;
    leases::create(&address).await?;
    leases::put_lease(&address, "shardId-000000000000", "TRIM_HORIZON", "worker").await?;
    let is_exported_once = async || {
        let pages = futures::future::join_all(addresses.iter().map(|it| page(it))).await;
        let pages: String = pages.into_iter().flatten().collect();
        pages.matches("tristream_consumer_lag_seconds{").count() == 1
    };
    wait_until("a node exports the lag", is_exported_once).await?;
    let mut prometheus = Prometheus::new(addresses.clone());
    prometheus.wait(&[Silent("TristreamConsumerNearsRetention")]).await?;
    run("stream settings orders --retention 1d").await?;
    let labels = r#"consumer="leases",kind="kcl",stream="orders""#;
    prometheus.during(put, &[Fires("TristreamConsumerNearsRetention", labels)]).await?;
    wait_until("only one node exports the lag", is_exported_once).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn more_connections_than_a_node_admits() -> anyhow::Result<()> {
    const FILES_MAX: usize = 100;
    // A node serves its metrics while it waits for the other two.
    let unstarted = Cluster::prepare(Storage::Real, |_| {})?;
    let address = unstarted.kinesis(0);
    let settings = unstarted.directory().join("node.toml");
    std::fs::write(&settings, toml::to_string(unstarted.config(0))?)?;
    let mut node = Command::new("sh");
    node.args(["-c", &format!(r#"ulimit -n {FILES_MAX} && exec "$0" node --config "$1""#)]);
    node.arg(tokio::task::spawn_blocking(binary::tristream).await??).arg(&settings);
    let _node = node.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let serves = async || wait_until("the node serves", async || page(address).await.is_ok()).await;
    serves().await?;
    let crowd = async || {
        let connections = (0..FILES_MAX).map(|_| TcpStream::connect(address));
        let connections = futures::future::try_join_all(connections).await?;
        wait_until("the node refuses one more", async || page(address).await.is_err()).await?;
        drop(connections);
        serves().await
    };
    let refused = Fires("TristreamConnectionsRefused", r#"port="kinesis""#);
    Prometheus::new(vec![address.to_owned()]).during(crowd, &[refused]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_certificate_that_nobody_renews() -> anyhow::Result<()> {
    /// For how long a certificate of `tristream up` is valid.
    const VALID_DAYS: u64 = 825;
    let cluster = super::start_with_tls(&[]).await?;
    let mut prometheus = Prometheus::new(vec![cluster.kinesis(ZONES[0])?]);
    let node = instance(0);
    let expires = Fires("TristreamCertificateExpires", &node);
    let silent = Silent("TristreamCertificateExpires");
    for (days, expected) in
        [(VALID_DAYS - 16, silent), (VALID_DAYS - 12, expires), (VALID_DAYS + 2, expires)]
    {
        prometheus.later = Duration::from_secs(days * 86_400);
        prometheus.wait(&[expected]).await.with_context(|| format!("after {days} days"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_delivery_that_is_blocked_and_then_cannot_start() -> anyhow::Result<()> {
    let cluster = processes::Cluster::start(processes::Options::default()).await?;
    let address = &cluster.addresses()[0];
    let job = r#"consumer="firehose.clicks""#;
    let mut prometheus = Prometheus::new(cluster.addresses().to_vec());
    super::create_delivery(address).await?;
    std::fs::create_dir_all(cluster.data_dir().join("buckets"))?;
    std::fs::write(cluster.data_dir().join("buckets/lake"), "not a directory")?;
    super::firehose(address, "PutRecord", json!({"Record": {"Data": "eA=="}})).await?;
    prometheus.wait(&[Fires("TristreamJobBlocked", job), Silent("TristreamJobFailing")]).await?;
    std::fs::write(cluster.data_dir().join("worker/worker.toml"), "# No bucket is listed.")?;
    prometheus.wait(&[Fires("TristreamJobFailing", job), Silent("TristreamJobBlocked")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn an_archive_that_disappears_and_returns() -> anyhow::Result<()> {
    let parent = tempfile::tempdir()?;
    let [archive, away] = ["archive", "away"].map(|name| parent.path().join(name));
    let flag = format!("--archive={}", archive.display());
    let cluster =
        super::start_with_tls(&[&flag, "--archive-interval=1s", "--stream=orders:1"]).await?;
    let mut prometheus = Prometheus::new(cluster.addresses().to_vec());
    command::stdout(&mut cluster.tristream("backup"), PATIENCE).await?;
    std::fs::rename(&archive, &away)?;
    command::stdout(&mut cluster.tristream("put orders one"), PATIENCE).await?;
    let all = [
        Fires("TristreamArchiveFailing", JOB),
        Fires("TristreamArchiveFallsBehind", JOB),
        Fires("TristreamRestorePointOld", JOB),
    ];
    prometheus.wait(&all).await?;
    std::fs::rename(&away, &archive)?;
    prometheus.wait(&[Silent("Tristream(Archive|RestorePoint).+")]).await
}

/// The agent's own tests show that it has these counters, and when they rise.
#[tokio::test]
#[ignore = "needs promtool: .ci/run alerts"]
async fn an_agent_that_discards_rejects_or_loses_lines() -> anyhow::Result<()> {
    let labels = r#"job="agent",instance="web",pattern="/var/log/app.log""#;
    for (counter, alert) in [
        ("discarded_rejects", "TristreamAgentDiscardsRejects"),
        ("lost_bytes", "TristreamAgentLosesLines"),
        ("missing_files", "TristreamAgentLosesLines"),
    ] {
        let name = format!("tristream_agent_{counter}_total{{{labels}}}");
        let series = [json!({ "series": name, "values": "0x10 1x90" })];
        Prometheus::evaluate_at(10, &series, &[Silent("TristreamAgent.+")]).await?;
        Prometheus::evaluate_at(12, &series, &[Fires(alert, labels)]).await?;
        Prometheus::evaluate_at(90, &series, &[Silent("TristreamAgent.+")]).await?;
    }
    Ok(())
}

/// `panics` and the tests of mappings show when these counters rise.
#[tokio::test]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_task_that_panics_and_a_job_that_discards_records() -> anyhow::Result<()> {
    let job = r#"consumer="billing",stream="orders""#;
    let node = instance(0);
    let rising = |name: &str, labels: String| {
        let series = format!("tristream_{name}_total{{{JOB},{node}{labels}}}");
        [json!({ "series": series, "values": "0x10 1x10" })]
    };
    let records = |outcome: &str| rising("job_records", format!(",{job},outcome={outcome:?}"));
    let silent = Silent("TristreamTaskPanicked|TristreamJobDiscardsRecords");

    for (series, expected) in [
        (rising("task_restarts", String::new()), Fires("TristreamTaskPanicked", &node)),
        (records("discarded"), Fires("TristreamJobDiscardsRecords", job)),
        (records("set_aside"), silent),
    ] {
        Prometheus::evaluate_at(10, &series, &[silent]).await?;
        Prometheus::evaluate_at(12, &series, &[expected]).await?;
    }
    Ok(())
}
