//! A closed shard is no Raft group: it is read without one, and wakes for a subscriber, a replica
//! that lags, and expiry.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tristream_client::Options;
use tristream_cluster_tests::clients::event_stream::{Answer, subscribe};
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::kinesis;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

const STREAM: &str = "orders";
const OTHER: &str = "other";
const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/orders";
const PARENT: &str = "shardId-000000000000";
const LIMIT: Duration = Duration::from_secs(20);
/// Longer than a replica stays awake without a leader.
const A_WHILE: Duration = Duration::from_secs(3);

/// Calls until the first node says yes.
async fn call(cluster: &Cluster, operation: &str, mut input: Value) -> anyhow::Result<Value> {
    input["StreamARN"] = json!(ARN);
    admin::wait(operation, LIMIT, async || {
        let answer = kinesis(cluster.kinesis(0), operation, &input, LIMIT).await?;
        ensure!(answer.status == 200, "{answer:?}");
        Ok(Some(answer.body))
    })
    .await
}

/// Creates the stream, puts a record, and closes the shard.
async fn close_a_shard(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.create_stream(STREAM, 1).await?;
    call(cluster, "IncreaseStreamRetentionPeriod", json!({"RetentionPeriodHours": 8_760})).await?;
    let client = cluster.client(&[0, 1], Options::default())?;
    wait_until("an ack", async || put(&client, STREAM, "k", "one".into()).await.is_ok()).await?;
    call(cluster, "SplitShard", json!({"ShardToSplit": PARENT, "NewStartingHashKey": "77"}))
        .await?;
    cluster.wait_active(STREAM).await.map(drop)
}

/// Waits until the closed shard is dormant at these nodes. Gives its term.
async fn dormant(cluster: &Cluster, seats: &[usize]) -> anyhow::Result<u64> {
    let mut term = 0;
    for &seat in seats {
        let look = async || Ok(admin::view(cluster.kinesis(seat)).await?.dormant_groups.pop());
        term = term.max(admin::wait("dormancy", 3 * LIMIT, look).await?.term);
    }
    Ok(term)
}

/// How many records a node shows of the closed shard from there on, if it shows its end.
async fn read(cluster: &Cluster, seat: usize, from: &str) -> Option<usize> {
    let node = cluster.kinesis(seat);
    let ask = json!({"StreamName": STREAM, "ShardId": PARENT, "ShardIteratorType": from});
    let begun = kinesis(node, "GetShardIterator", &ask, LIMIT).await.ok()?;
    let page = kinesis(node, "GetRecords", &begun.body, LIMIT).await.ok()?;
    let end = match page.body.get("NextShardIterator") {
        Some(next) => {
            kinesis(node, "GetRecords", &json!({"ShardIterator": next}), LIMIT).await.ok()?
        }
        None => page.clone(),
    };
    let is_whole = !page.stale && !end.stale && end.body["ChildShards"].is_array();
    if is_whole { page.body["Records"].as_array().map(Vec::len) } else { None }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dormant_shard_is_read_and_wakes_for_a_subscriber_and_to_expire() -> anyhow::Result<()> {
    let cluster =
        Cluster::start_with(Storage::Real, |it| it.retention_override_seconds = Some(2)).await?;
    close_a_shard(&cluster).await?;
    let consumer = call(&cluster, "RegisterStreamConsumer", json!({"ConsumerName": "c"})).await?;
    let term = dormant(&cluster, &[0, 1, 2]).await?;
    for seat in 0..3 {
        ensure!(read(&cluster, seat, "TRIM_HORIZON").await > Some(0));
        ensure!(read(&cluster, seat, "LATEST").await == Some(0));
    }

    let node = cluster.kinesis(1);
    let from = json!({"Type": "TRIM_HORIZON"});
    let consumer = &consumer["Consumer"]["ConsumerARN"];
    let input = json!({"ConsumerARN": consumer, "ShardId": PARENT, "StartingPosition": from});
    // A subscription is served without a leader, too, if the election takes long.
    admin::wait("a leader that decides on a subscription", 3 * LIMIT, async || {
        let Answer::Begun(mut events) =
            subscribe(TcpStream::connect(node).await?, node, &input).await?
        else {
            bail!("the subscription was refused");
        };
        let event = events.next().await?.context("no event")?.payload;
        assert_eq!(event["Records"][0]["Data"], "b25l", "{event}");
        let end = events.next().await?.context("no end")?.payload;
        assert!(end["ChildShards"].is_array(), "{end}");
        Ok((dormant(&cluster, &[0, 1, 2]).await? > term).then_some(()))
    })
    .await?;

    call(&cluster, "DecreaseStreamRetentionPeriod", json!({"RetentionPeriodHours": 24})).await?;
    wait_until("the shard has expired", async || {
        let listed = call(&cluster, "ListShards", json!({})).await;
        listed.is_ok_and(|listed| listed["Shards"][0]["ShardId"] != PARENT)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_saw_a_shard_wakes_it() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream(OTHER, 1).await?;
    cluster.crash(2).await?;
    close_a_shard(&cluster).await?;
    // A leader would wait for the third node. Replicas that start with all of the shard elect none.
    let mut is_dormant = false;
    for _ in 0..10 {
        // A log saves what is committed only with its next write.
        let client = cluster.client(&[0, 1], Options::default())?;
        wait_until("an ack", async || put(&client, OTHER, "k", "one".into()).await.is_ok()).await?;
        cluster.crash(0).await?;
        cluster.crash(1).await?;
        cluster.run(0).await?;
        cluster.run(1).await?;
        cluster.wait_ready(&[0, 1]).await?;
        tokio::time::sleep(A_WHILE).await;
        is_dormant = !admin::view(cluster.kinesis(0)).await?.dormant_groups.is_empty();
        if is_dormant {
            break;
        }
    }
    ensure!(is_dormant, "the closed shard is led after every start");
    cluster.run(2).await?;
    // Before any read, which would wake the others too.
    dormant(&cluster, &[2, 1, 0]).await?;
    ensure!(read(&cluster, 2, "TRIM_HORIZON").await > Some(0));
    Ok(())
}
