//! A node whose disk has less free space than its reserve stores no records and serves everything
//! else, and two such nodes refuse puts. A node without a reserve stops when its disk is full.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde_json::json;
use tokio::time::timeout;
use tristream_client::domain::{NodeId, StreamName};
use tristream_client::{Client, Error, Options, Start};
use tristream_cluster_tests::clients::leases;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::{Fate, Load, put};
use tristream_cluster_tests::clusters::in_process::reading::{judge, kinesis, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

const STREAM: &str = "orders";
/// A stream of one shard, whose leader the test knows.
const PROBED: &str = "probed";
const DELETED: &str = "deleted";
const RESERVE_BYTES: u64 = 1 << 30;
const ROOM_BYTES: u64 = 1 << 40;
const LIMIT: Duration = Duration::from_secs(20);

/// A client that gives up after 1.5 s.
fn hasty() -> Options {
    Options {
        deadline: Duration::from_millis(1_500),
        attempt_timeout: Duration::from_millis(1_500),
        ..Options::default()
    }
}

fn is_full<T>(outcome: &Result<T, Error>) -> bool {
    matches!(outcome, Err(Error::StorageFull(_)))
}

fn set_capacity(cluster: &Cluster, seats: &[usize], bytes: u64) {
    seats.iter().for_each(|seat| cluster.disk(*seat).set_capacity(bytes));
}

async fn metric(cluster: &Cluster, seat: usize, name: &str) -> f64 {
    admin::metric(cluster.kinesis(seat), name).await.expect("the node has the metric")
}

async fn make_low(cluster: &Cluster, seat: usize, capacity: u64) -> anyhow::Result<()> {
    cluster.disk(seat).set_capacity(capacity);
    let is_low = async || metric(cluster, seat, "tristream_disk_low").await > 0.0;
    wait_until("the disk is low", is_low).await
}

async fn probe(client: &Client) -> Result<(), Error> {
    put(client, PROBED, "k", Bytes::from_static(b"probe")).await.map(drop)
}

/// Every node refuses puts on its native port and on its HTTP port, and the cluster's status names
/// the nodes whose disks are low.
async fn puts_are_refused(cluster: &Cluster, client: &Client, low: &[usize]) -> anyhow::Result<()> {
    wait_until("puts are refused", async || is_full(&probe(client).await)).await?;
    let body = json!({ "StreamName": PROBED, "PartitionKey": "k", "Data": "eA==" });
    for seat in 0..3 {
        // A new leader may learn of it last.
        wait_until("a put over HTTP is refused with the reason", async || {
            let answer = kinesis(cluster.kinesis(seat), "PutRecord", &body, LIMIT).await;
            answer.is_ok_and(|answer| {
                let words = answer.body["message"].as_str().unwrap_or_default();
                let name = answer.body["__type"] == "ServiceUnavailableException";
                answer.status == 503 && name && words.contains("nearly full")
            })
        })
        .await?;
    }
    wait_until("the cluster's status names the disk", async || {
        let Ok(status) = client.cluster_status().await else { return false };
        let is_low = |node: &tristream_client::wire::NodeStatus| {
            node.storage.as_ref().is_some_and(|disk| disk.low)
        };
        let lows: Vec<bool> = status.nodes.iter().map(is_low).collect();
        (0..3).all(|seat| lows.get(seat) == Some(&low.contains(&seat)))
    })
    .await
}

async fn new_streams_are_refused(client: &Client) -> anyhow::Result<()> {
    let mut count = 0;
    wait_until("new streams are refused", async || {
        count += 1;
        // The leader of the metadata group may learn of it last.
        let name: StreamName = format!("new-{count}").parse().expect("a legal name");
        is_full(&client.create_stream(&name, Some(1)).await)
    })
    .await
}

async fn a_shard_is_split(cluster: &Cluster, client: &Client) -> anyhow::Result<()> {
    let name: StreamName = PROBED.parse()?;
    client.update_shard_count(&name, 2).await.context("a change of shards needs no room")?;
    wait_until("there are two shards", async || {
        let body = json!({ "StreamName": PROBED });
        let answer = kinesis(cluster.kinesis(0), "DescribeStreamSummary", &body, LIMIT).await;
        answer.is_ok_and(|answer| {
            let summary = &answer.body["StreamDescriptionSummary"];
            summary["OpenShardCount"] == 2 && summary["StreamStatus"] == "ACTIVE"
        })
    })
    .await
}

async fn a_stream_is_deleted(client: &Client) -> anyhow::Result<()> {
    let name: StreamName = DELETED.parse()?;
    client.delete_stream(&name).await.context("a deletion needs no room")?;
    wait_until("the stream is gone", async || {
        matches!(client.describe_stream(&name).await, Err(Error::StreamNotFound(_)))
    })
    .await
}

async fn somebody_is_elected(cluster: &mut Cluster, leader: usize) -> anyhow::Result<()> {
    cluster.crash(leader).await?;
    let others: Vec<usize> = (0..3).filter(|seat| *seat != leader).collect();
    let client = cluster.client(&others, hasty())?;
    let name: StreamName = STREAM.parse()?;
    wait_until("the others lead every shard", async || {
        // Nodes are numbered from 1, and the seats are in that order.
        let led = |node: &Option<NodeId>| node.is_some_and(|node| node.0 as usize != leader + 1);
        let described = client.describe_stream(&name).await;
        described.is_ok_and(|stream| stream.leaders.iter().all(led))
    })
    .await?;
    cluster.run(leader).await?;
    cluster.wait_ready(&[leader]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_reserve_puts_and_new_streams_are_refused_and_nothing_else() -> anyhow::Result<()>
{
    let mut cluster = Cluster::start_with(Storage::Simulated, |config| {
        config.log.reserve_bytes = Some(RESERVE_BYTES);
    })
    .await?;
    for (name, shards) in [(STREAM, 3), (PROBED, 1), (DELETED, 1)] {
        cluster.create_stream(name, shards).await?;
    }
    let client = cluster.client(&[0, 1, 2], hasty())?;
    let load = Load::start(&client, STREAM, "w", 4);
    load.wait_acked(50).await?;
    let leader = cluster.leader(&[0, 1, 2], PROBED).await?;
    let follower = (leader + 1) % 3;

    let followers = [follower, (leader + 2) % 3];
    set_capacity(&cluster, &followers, RESERVE_BYTES - 1);
    puts_are_refused(&cluster, &client, &followers).await.context("both followers are low")?;
    new_streams_are_refused(&client).await?;
    let patient = cluster.client(&[0, 1, 2], Options::default())?;
    a_shard_is_split(&cluster, &patient).await?;
    a_stream_is_deleted(&patient).await?;
    leases::create(cluster.kinesis(follower)).await?;
    leases::call(cluster.kinesis(follower), "UpdateItem", leases::renewal("shard", 0, "a")).await?;
    for seat in 0..3 {
        let read = read_whole(cluster.kinesis(seat), STREAM).await?;
        ensure!(read.records.len() >= 50, "{} records can be read", read.records.len());
    }
    somebody_is_elected(&mut cluster, leader).await?;
    set_capacity(&cluster, &followers, ROOM_BYTES);
    load.wait_acked(50).await.context("there is room again")?;

    wait_until("the probed shard is led", async || probe(&client).await.is_ok()).await?;
    let leader = cluster.leader(&[0, 1, 2], PROBED).await?;
    let low = [leader, (leader + 1) % 3];
    set_capacity(&cluster, &low, RESERVE_BYTES - 1);
    puts_are_refused(&cluster, &client, &low).await.context("a leader's disk is low")?;
    cluster.disk(leader).set_capacity(ROOM_BYTES);
    load.wait_acked(50).await.context("there is room again")?;

    let attempts = load.finish().await?;
    let told = |why: &String| why.contains("nearly full");
    let refused = attempts.iter().filter(|a| matches!(&a.fate, Fate::Refused(why) if told(why)));
    ensure!(refused.count() > 0, "the load was never refused for want of room");
    for seat in 0..3 {
        let read = read_whole(cluster.kinesis(seat), STREAM).await?;
        judge(&attempts, &read).with_context(|| format!("as node {seat} reads"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fills_to_the_end_stops_its_node_and_loses_nothing() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(Storage::Simulated, |config| {
        config.log.reserve_bytes = Some(0);
        config.log.segment_bytes = 1 << 20;
    })
    .await?;
    cluster.create_stream(STREAM, 3).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let load = Load::start(&client, STREAM, "w", 8);
    load.wait_acked(50).await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    for seat in [(leader + 1) % 3, leader] {
        cluster.disk(seat).set_capacity(0);
        let reason = cluster.failure(seat).await?;
        ensure!(reason.contains("Committer"), "{reason}");
        load.wait_acked(50).await.context("two nodes go on")?;
        timeout(LIMIT, cluster.stop(seat)).await.context("it stops")??;
        cluster.disk(seat).power_loss(7);
        cluster.disk(seat).set_capacity(ROOM_BYTES);
        cluster.run(seat).await?;
        cluster.wait_ready(&[seat]).await?;
        load.wait_acked(50).await?;
    }
    let attempts = load.finish().await?;
    for seat in 0..3 {
        judge(&attempts, &read_whole(cluster.kinesis(seat), STREAM).await?)
            .with_context(|| format!("as node {seat} reads"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_full_node_hands_over_stores_no_records_serves_reads_and_catches_up()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(Storage::Simulated, |config| {
        config.log.reserve_bytes = Some(RESERVE_BYTES);
        config.raft.rebalance_after_ms = 500;
    })
    .await?;
    cluster.create_stream(PROBED, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let full = cluster.leader(&[0, 1, 2], PROBED).await?;
    let mut subscription = client.subscribe(&PROBED.parse()?, 0.into(), Start::TrimHorizon).await?;
    probe(&client).await?;
    while subscription.next().await?.context("the shard is open")?.records.is_empty() {}

    make_low(&cluster, full, RESERVE_BYTES / 4).await?;
    let leader = async || cluster.leader(&[0, 1, 2], PROBED).await.unwrap_or(full);
    wait_until("another node leads", async || leader().await != full).await?;
    for _ in 0..10 {
        put(&client, PROBED, "k", vec![b'x'; 100_000].into()).await?;
    }
    let mut pushed = 0;
    while pushed < 10 {
        let event = timeout(LIMIT, subscription.next()).await??;
        pushed += event.context("the shard is open")?.records.len();
    }
    cluster.create_stream(STREAM, 3).await?;
    let load = Load::start_at(cluster.kinesis(full), STREAM, "w", 4);
    load.wait_acked(30).await?;
    let attempts = load.finish().await?;
    judge(&attempts, &read_whole(cluster.kinesis(full), STREAM).await?)?;
    ensure!(leader().await != full, "the leadership has returned");
    let stored = metric(&cluster, full, "tristream_log_bytes").await;
    ensure!(stored < 1e6, "the full node stores {stored} bytes");

    let other = 3 - full - leader().await;
    cluster.crash(full).await?;
    cluster.run(full).await?;
    cluster.wait_ready(&[full]).await?;
    ensure!(read_whole(cluster.kinesis(full), PROBED).await?.records.len() == 11);

    cluster.crash(other).await?;
    let hasty = cluster.client(&[0, 1, 2], hasty())?;
    wait_until("puts are refused", async || is_full(&probe(&hasty).await)).await?;
    cluster.disk(full).set_capacity(ROOM_BYTES);
    wait_until("the node has caught up", async || probe(&client).await.is_ok()).await?;
    judge(&attempts, &read_whole(cluster.kinesis(full), STREAM).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_expire_on_a_full_node_that_no_trim_reaches() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(Storage::Simulated, |config| {
        config.log.reserve_bytes = Some(RESERVE_BYTES);
        config.log.segment_bytes = 8 << 20;
        config.retention_override_seconds = Some(6);
    })
    .await?;
    cluster.create_stream(PROBED, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let full = (cluster.leader(&[0, 1, 2], PROBED).await? + 1) % 3;
    for _ in 0..4 {
        put(&client, PROBED, "k", vec![b'x'; 500_000].into()).await?;
    }
    let stored = async || metric(&cluster, full, "tristream_log_bytes").await;
    wait_until("the node has the records", async || stored().await > 2e6).await?;
    // The leader sends no snapshot before the last record that the node has is expired too.
    tokio::time::sleep(Duration::from_secs(3)).await;
    probe(&client).await?;
    make_low(&cluster, full, RESERVE_BYTES - 1).await?;
    probe(&client).await?;
    wait_until("their space is free", async || stored().await < 1e6).await?;
    ensure!(metric(&cluster, full, "tristream_disk_low").await > 0.0);
    Ok(())
}
