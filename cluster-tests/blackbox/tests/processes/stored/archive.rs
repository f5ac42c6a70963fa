//! The clusters of releases since 0.8.0 with an archive, a queue and a channel open whole, and
//! their archives restore.
//!
//! Each stored file holds `data`, `archive` and `expected.json`. The nodes keep archived records
//! for only three seconds, so reads come from the archive. The queue `mail` and the channel read
//! the stream `tasks`, whose records are numbers.

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};
use tristream_blackbox::command;

use super::{call, digest, extract, move_in, objects, without_data};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    /// The number and the digest of the sorted lines that `tristream tail` prints for the stream
    /// `orders`.
    orders: (usize, String),
    /// The ARN of the queue.
    queue: String,
    waiting: Vec<u32>,
    dead: Vec<u32>,
    channels: Vec<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_502ab28_opens_whole() -> anyhow::Result<()> {
    opens_whole("502ab28-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_577767f_opens_whole() -> anyhow::Result<()> {
    opens_whole("577767f-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_7db41dc_opens_whole() -> anyhow::Result<()> {
    opens_whole("7db41dc-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_525c0e2_opens_whole() -> anyhow::Result<()> {
    opens_whole("525c0e2-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_35ea9f6_opens_whole() -> anyhow::Result<()> {
    opens_whole("35ea9f6-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_5e1a049_opens_whole() -> anyhow::Result<()> {
    opens_whole("5e1a049-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_502ab28_restores_whole() -> anyhow::Result<()> {
    restores_whole("502ab28-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_577767f_restores_whole() -> anyhow::Result<()> {
    restores_whole("577767f-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_7db41dc_restores_whole() -> anyhow::Result<()> {
    restores_whole("7db41dc-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_525c0e2_restores_whole() -> anyhow::Result<()> {
    restores_whole("525c0e2-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_35ea9f6_restores_whole() -> anyhow::Result<()> {
    restores_whole("35ea9f6-archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_5e1a049_restores_whole() -> anyhow::Result<()> {
    restores_whole("5e1a049-archive").await
}

async fn opens_whole(name: &str) -> anyhow::Result<()> {
    let (stored, expected) = extract(name)?;
    let mut cluster = without_data().await?;
    move_in(stored.path(), &cluster, &ZONES)?;
    // The stored settings name the directory in which the archive was written.
    let archive = format!("--archive={}", stored.path().join("archive").display());
    cluster.use_up_arguments(&[&archive]);
    cluster.up().await?;
    compare(&cluster, &expected).await.with_context(|| cluster.last_words())?;
    channel_continues(&cluster).await.with_context(|| cluster.last_words())?;
    // The archive takes the new record, in a new restore point.
    run(&cluster, "backup").await?;
    cluster.stop().await
}

async fn restores_whole(name: &str) -> anyhow::Result<()> {
    let (stored, expected) = extract(name)?;
    let mut cluster = without_data().await?;
    let archive = stored.path().join("archive");
    command::stdout(cluster.tristream("restore --verify").arg(&archive), PROCESS_LIMIT).await?;
    let mut restore = cluster.tristream("restore --adopt --data-dir");
    command::stdout(restore.arg(cluster.data_dir()).arg(archive), PROCESS_LIMIT).await?;
    cluster.up().await?;
    compare(&cluster, &expected).await.with_context(|| cluster.last_words())?;
    cluster.stop().await
}

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), PROCESS_LIMIT).await
}

async fn compare(cluster: &Cluster, expected: &Expected) -> anyhow::Result<()> {
    let tail = run(cluster, "tail orders --from trim-horizon --no-follow").await?;
    let mut lines: Vec<&str> = tail.lines().collect();
    lines.sort();
    let orders = (lines.len(), digest(lines.join("\n").as_bytes()));
    ensure!(orders == expected.orders, "the records differ: {orders:?}");
    for address in cluster.addresses() {
        admin::wait_whole(&address, PROCESS_LIMIT).await?;
        let channels = channels(&address).await?;
        let names = channels.iter().map(|it| &it["ChannelName"]);
        ensure!(names.eq(&expected.channels), "{address}: {channels:?}");
        let queue = call(&address, "DescribeQueue", json!({ "QueueARN": expected.queue })).await?;
        ensure!(queue["QueueDescription"]["QueueStatus"] == "ACTIVE", "{address}: {queue}");
    }
    for (flags, wanted) in [("--ack", &expected.waiting), ("--dead", &expected.dead)] {
        let found = receive(cluster, flags, wanted.len()).await?;
        ensure!(found == *wanted, "`queue receive {flags}` prints {found:?}");
    }
    run(cluster, "queue restore mail --all").await?;
    let restored = receive(cluster, "--ack", expected.dead.len()).await?;
    ensure!(restored == expected.dead, "the restored dead letters are {restored:?}");
    admin::wait("the queue to be empty", PROCESS_LIMIT, async || {
        let queue: Value = serde_json::from_str(&run(cluster, "queue show mail --json").await?)?;
        let counts = ["waiting", "in_flight", "dead", "expired"];
        ensure!(counts.iter().all(|count| queue[count] == 0), "{queue}");
        Ok(Some(()))
    })
    .await
}

/// The sorted numbers in the next `count` records of the queue.
async fn receive(cluster: &Cluster, flags: &str, count: usize) -> anyhow::Result<Vec<u32>> {
    let line = format!("queue receive mail {flags} --count {count} --wait 20 --json");
    let mut numbers = Vec::new();
    for line in run(cluster, &line).await?.lines() {
        let record: Value = serde_json::from_str(line)?;
        numbers.push(record["data"].as_str().context("a record without data")?.parse()?);
    }
    numbers.sort();
    Ok(numbers)
}

async fn channels(address: &str) -> anyhow::Result<Vec<Value>> {
    let mut listed = call(address, "ListChannels", json!({})).await?;
    Ok(serde_json::from_value(listed["ChannelSummaries"].take())?)
}

/// The worker delivers a new record, and none of those that are older than the channel.
async fn channel_continues(cluster: &Cluster) -> anyhow::Result<()> {
    let address = cluster.kinesis(ZONES[0])?;
    let unbuffered = json!({
        "ChannelARN": channels(&address).await?[0]["ChannelARN"],
        "S3DestinationConfiguration": { "DataFreshnessInSeconds": 0 },
    });
    call(&address, "UpdateChannel", unbuffered).await?;
    run(cluster, "put tasks new --key new").await?;
    let bucket = cluster.data_dir().join("buckets/lake");
    admin::wait("the channel", PROCESS_LIMIT, async || {
        let found = objects(&bucket)?;
        // Zstandard stores so short a text as it is, after a header.
        let is_new = |object: &[u8]| object.len() < 20 && object.ends_with(b"new\n");
        ensure!(found.len() == 1 && is_new(&found[0]), "the bucket holds {found:?}");
        Ok(Some(()))
    })
    .await
}
