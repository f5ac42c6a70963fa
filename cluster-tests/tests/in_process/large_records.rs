//! Records of 10 MiB, the largest that a stream may take, by every way in and out.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use tonic::transport::Endpoint;
use tristream_base::memory::LIMIT_BYTES_MIN;
use tristream_client::domain::{PartitionKey, Record, ShardId};
use tristream_client::wire::tristream_client::TristreamClient;
use tristream_client::wire::{SubscribeRequest, subscribe_request};
use tristream_client::{Error, Options, Start};
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::kinesis;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};
use tristream_server::config::Config;

const STREAM: &str = "films";
const LIMIT: Duration = Duration::from_secs(60);
const KEY: &str = "k";
/// Of data and key.
const RECORD_BYTES: usize = 10 << 20;
/// Sequence numbers, in the order of the shard, and what each record begins with.
type Stored = Vec<(String, u8)>;

/// A record that says by its first byte which one it is. No block of it is like another.
fn film(number: u8) -> Bytes {
    let mut state = 7_u64;
    let mut data: Vec<u8> = vec![];
    while data.len() < RECORD_BYTES {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        data.extend(state.to_le_bytes());
    }
    data.truncate(RECORD_BYTES - KEY.len());
    data[0] = number;
    data.into()
}

async fn ask(cluster: &Cluster, seat: usize, call: &str, body: Value) -> anyhow::Result<Value> {
    let answer = kinesis(cluster.kinesis(seat), call, &body, LIMIT).await?;
    let text = answer.body.to_string();
    ensure!(answer.status == 200, "{call}: {} {:.300}", answer.status, text);
    Ok(answer.body)
}

/// Reads the shard from its beginning, a record a page.
async fn read(cluster: &Cluster, seat: usize, count: usize) -> anyhow::Result<Stored> {
    let begin =
        json!({ "StreamName": STREAM, "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON" });
    let mut iterator = ask(cluster, seat, "GetShardIterator", begin).await?["ShardIterator"].take();
    let mut stored = vec![];
    let plain = film(0);
    while stored.len() < count {
        let page = json!({ "ShardIterator": iterator });
        let mut page = ask(cluster, seat, "GetRecords", page).await?;
        iterator = page["NextShardIterator"].take();
        let records = page["Records"].as_array().context("no records")?;
        ensure!(records.len() < 2, "{} records in a page", records.len());
        for record in records {
            let data = STANDARD.decode(record["Data"].as_str().context("no data")?)?;
            ensure!(data[1..] == plain[1..], "node {seat} shows other data");
            let number = record["SequenceNumber"].as_str().context("no number")?;
            stored.push((number.to_owned(), data[0]));
        }
    }
    Ok(stored)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_of_10_mib_comes_through_every_way_and_a_restart() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream(STREAM, 1).await?;
    let patient = Options { deadline: LIMIT, ..Options::default() };
    let client = cluster.client(&[0, 1, 2], patient)?;
    let name = STREAM.parse()?;
    ensure!(put(&client, STREAM, KEY, film(0)).await.is_err(), "1 MiB is the default");
    let arn = format!("arn:aws:kinesis:us-east-1:000000000000:stream/{STREAM}");
    let size = json!({ "StreamARN": arn, "MaxRecordSizeInKiB": 10_240 });
    ask(&cluster, 0, "UpdateMaxRecordSize", size).await?;

    // Through the leader and through another node.
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    let mut stored: Stored = vec![];
    for (number, seat) in [(1, leader), (2, (leader + 1) % 3)] {
        let body = json!({ "StreamName": STREAM, "PartitionKey": KEY, "Data": STANDARD.encode(film(number)) });
        let answer = ask(&cluster, seat, "PutRecord", body).await?;
        stored.push((answer["SequenceNumber"].as_str().context("no number")?.to_owned(), number));
    }
    // By the native client, which may know the new size before its node does. Only that refusal is
    // repeated: after any other error, the record may have been stored.
    let attempt = async || match put(&client, STREAM, KEY, film(3)).await {
        Err(Error::Invalid(_)) => Ok(None),
        outcome => Ok(Some(outcome)),
    };
    let number = admin::wait("the native client's put", LIMIT, attempt).await??;
    stored.push((number.to_string(), 3));
    let producer = client.producer(&name).await?;
    let partition_key = PartitionKey::new(KEY).context("a key")?;
    let record = Record { partition_key, explicit_hash_key: None, origin: None, data: film(4) };
    stored.push((producer.send(record).await.outcome().await?.to_string(), 4));
    producer.close().await;
    // One byte more is too much.
    let longer = STANDARD.encode([&film(5)[..], b"x"].concat());
    let body = json!({ "StreamName": STREAM, "PartitionKey": KEY, "Data": longer });
    let answer = kinesis(cluster.kinesis(leader), "PutRecord", &body, LIMIT).await?;
    ensure!(answer.status == 400, "{} for a larger record", answer.status);

    let mut subscription = client.subscribe(&name, ShardId::from(0), Start::TrimHorizon).await?;
    let mut pushed: Stored = vec![];
    while pushed.len() < stored.len() {
        let event = subscription.next().await?.context("the shard is open")?;
        pushed.extend(event.records.iter().map(|r| (r.sequence_number.to_string(), r.data[0])));
        ensure!(event.records.iter().all(|r| r.data.len() == RECORD_BYTES - KEY.len()));
    }
    ensure!(pushed == stored, "pushed {pushed:?}, stored {stored:?}");
    drop((subscription, client));

    // From the disks.
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    for seat in 0..3 {
        let read = read(&cluster, seat, stored.len()).await?;
        ensure!(read == stored, "node {seat} has {read:?}, not {stored:?}");
    }
    Ok(())
}

/// Such a subscriber still answers pings, so no write timeout ends it.
#[tokio::test(flavor = "multi_thread")]
async fn subscribers_that_never_read_keep_other_readers_waiting_only_for_a_while()
-> anyhow::Result<()> {
    let least = |config: &mut Config| config.memory_limit_bytes = Some(LIMIT_BYTES_MIN);
    let cluster = Cluster::start_with(Storage::Real, least).await?;
    cluster.create_stream(STREAM, 1).await?;
    let arn = format!("arn:aws:kinesis:us-east-1:000000000000:stream/{STREAM}");
    let size = json!({ "StreamARN": arn, "MaxRecordSizeInKiB": 10_240 });
    ask(&cluster, 0, "UpdateMaxRecordSize", size).await?;
    let client = cluster.client(&[0], Options::default())?;
    let record = film(1);
    wait_until("the put", async || put(&client, STREAM, KEY, record.clone()).await.is_ok()).await?;

    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.config(0).own().peer))?;
    let mut node = TristreamClient::new(endpoint.connect().await?);
    let from = Some(subscribe_request::From::TrimHorizon(true));
    let request =
        SubscribeRequest { stream: STREAM.to_owned(), shard_index: 0, from, asks_settled: false };
    // Four records leave no room for a fifth one with its encoding.
    let mut unread = vec![];
    for _ in 0..4 {
        unread.push(node.subscribe(request.clone()).await?);
    }
    let used = async || admin::metric(cluster.kinesis(0), "tristream_response_memory_bytes").await;
    let are_held = async || used().await.is_ok_and(|bytes| bytes >= 4.0 * RECORD_BYTES as f64);
    wait_until("four unsent events", are_held).await?;
    wait_until("a page", async || read(&cluster, 0, 1).await.is_ok()).await
}
