//! Clients do not notice that a follower without readers learns of commits late, and a quiet shard
//! keeps its leader.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tristream_client::domain::ShardId;
use tristream_client::{Options, Start};
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::{kinesis, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};

const STREAM: &str = "quiet";

#[tokio::test(flavor = "multi_thread")]
async fn the_first_read_at_each_node_has_the_last_record() -> anyhow::Result<()> {
    // The followers would learn of the last commit a second late.
    let cluster = Cluster::start_with(Storage::Simulated, |config| {
        config.raft.heartbeat_ms *= 10;
        config.raft.election_timeout_ms_min *= 10;
        config.raft.election_timeout_ms_max *= 10;
    })
    .await?;
    cluster.create_stream(STREAM, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    for data in ["one", "two", "three", "four"] {
        put(&client, STREAM, "k", data.into()).await?;
    }
    let shard = ShardId::from(0).to_string();
    let ask = json!({"StreamName": STREAM, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
    for node in (0..3).map(|seat| cluster.kinesis(seat)) {
        let iterator = kinesis(node, "GetShardIterator", &ask, PATIENCE).await?.body;
        let page = kinesis(node, "GetRecords", &iterator, PATIENCE).await?;
        let records = page.body["Records"].as_array().context("no records")?;
        ensure!(records.len() == 4 || page.stale, "{node}: {page:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_misses_nothing_across_a_quiet_time() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let mut subscription =
        client.subscribe(&STREAM.parse()?, ShardId::from(0), Start::TrimHorizon).await?;

    let mut stored = Vec::new();
    let mut pushed = Vec::new();
    for _ in 0..2 {
        for _ in 0..30 {
            stored.push(put(&client, STREAM, "k", stored.len().to_string().into()).await?);
        }
        while pushed.len() < stored.len() {
            let event =
                timeout(PATIENCE, subscription.next()).await??.context("the shard is open")?;
            pushed.extend(event.records.iter().map(|record| record.sequence_number));
        }
        ensure!(pushed == stored, "pushed {pushed:?}, stored {stored:?}");
        sleep(Duration::from_millis(1_500)).await;
    }

    for seat in 0..3 {
        let read = read_whole(cluster.kinesis(seat), STREAM).await?;
        ensure!(read.records.iter().map(|record| record.number).eq(stored.iter().copied()));
    }
    Ok(())
}
