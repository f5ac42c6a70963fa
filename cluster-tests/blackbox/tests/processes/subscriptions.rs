//! Subscriptions of registered consumers, through the AWS SDK and over HTTP/1.1 by hand: one that
//! stands does not notice that the shard's leader dies, and the shard's leader decides between two
//! that come through different nodes.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use aws_sdk_kinesis::types::{
    ShardIteratorType, StartingPosition, SubscribeToShardEvent, SubscribeToShardEventStream,
};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tristream_blackbox::clients::Kind;
use tristream_blackbox::clients::event_stream::{Answer, EventStream, Message, subscribe};
use tristream_blackbox::clients::generations;
use tristream_blackbox::clients::producers::{Pace, Producers};
use tristream_blackbox::clients::{aws_cli, sdk};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_checker::history::{self, Event, Shared, Stored};
use tristream_checker::promises;

const STREAM: &str = "pushed";
const SHARD: &str = "shardId-000000000000";
const PACE: Pace = Pace { batch_max: 20, pause: Duration::from_millis(5), again: true };
const LIMIT: Duration = Duration::from_secs(30);
/// An idle subscription gets an event every 5 s.
const SILENCE: Duration = Duration::from_secs(15);

#[tokio::test]
#[ignore = "slow: .ci/run processes"]
async fn subscriptions_outlive_the_leader_and_have_one_holder() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    let tested = all(&mut cluster).await;
    tested.with_context(|| cluster.last_words())
}

async fn all(cluster: &mut Cluster) -> anyhow::Result<()> {
    let any = cluster.kinesis("az-a")?;
    sdk::create_stream(&sdk::client(&any, 3), STREAM, 1).await?;
    admin::wait_all_led(&any, STREAM, 1, LIMIT).await?;
    the_leader_decides_between_two(cluster).await.context("two subscriptions")?;
    the_leader_dies_and_the_shard_is_split(cluster).await.context("a dead leader")
}

async fn register(address: &str, name: &str) -> anyhow::Result<String> {
    let client = sdk::client(address, 3);
    let summary = client.describe_stream_summary().stream_name(STREAM).send().await?;
    let stream = summary.stream_description_summary().context("no summary")?;
    let registered = client.register_stream_consumer().stream_arn(stream.stream_arn());
    let consumer = registered.consumer_name(name).send().await?;
    Ok(consumer.consumer().context("no consumer")?.consumer_arn().to_owned())
}

async fn begin(
    address: &str,
    consumer: &str,
    kind: &str,
) -> anyhow::Result<EventStream<TcpStream>> {
    let from = json!({ "Type": kind });
    let input = json!({ "ConsumerARN": consumer, "ShardId": SHARD, "StartingPosition": from });
    match subscribe(TcpStream::connect(address).await?, address, &input).await? {
        Answer::Begun(events) => Ok(events),
        Answer::Refused(status, why) => bail!("{status} {why}"),
    }
}

async fn next(events: &mut EventStream<TcpStream>) -> anyhow::Result<Message> {
    let message = timeout(SILENCE, events.next()).await.context("a silent subscription")??;
    message.context("the subscription ended")
}

async fn the_leader_decides_between_two(cluster: &Cluster) -> anyhow::Result<()> {
    let nodes = ZONES.iter().map(|zone| cluster.kinesis(zone));
    let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
    let consumer = register(&nodes[0], "contested").await?;
    let begun = Instant::now();
    let mut first = begin(&nodes[0], &consumer, "LATEST").await?;
    ensure!(!next(&mut first).await?.is_exception);
    let mut refusals = 0;
    let mut second = loop {
        let mut second = begin(&nodes[1 + refusals % 2], &consumer, "LATEST").await?;
        let message = next(&mut second).await?;
        if !message.is_exception {
            break second;
        }
        ensure!(message.name == "ResourceInUseException", "{message:?}");
        refusals += 1;
        sleep(Duration::from_millis(200)).await;
    };
    ensure!(refusals > 0 && begun.elapsed() >= Duration::from_secs(5), "{refusals} refusals");
    let ended = loop {
        let message = next(&mut first).await?;
        if message.is_exception {
            break message;
        }
    };
    ensure!(ended.name == "ResourceInUseException", "{ended:?}");
    ensure!(first.next().await?.is_none(), "the first one goes on");
    ensure!(!next(&mut second).await?.is_exception, "the second one does not go on");
    Ok(())
}

async fn the_leader_dies_and_the_shard_is_split(cluster: &mut Cluster) -> anyhow::Result<()> {
    let history = Shared::default();
    let leader = admin::view(&cluster.kinesis("az-a")?).await?;
    let leader = leader.leader(STREAM, SHARD).context("no leader")?.to_owned();
    let survivor = ZONES.into_iter().find(|zone| **zone != *leader).context("no survivor")?;
    let survivor = cluster.kinesis(survivor)?;
    let by_sdk = register(&survivor, "sdk").await?;
    let by_hand = register(&survivor, "hand").await?;

    let mut clients = vec![];
    for number in 0..2 {
        clients.push((format!("p{number}"), Kind::RustSdk(1).start(cluster, number).await?));
    }
    let mut producers = Producers::start(clients, STREAM, 1, PACE, &history);

    let work = async {
        producers.wait_acks(200, LIMIT).await.context("before the kill")?;
        cluster.kill(&leader).await?;
        admin::wait_leader(&survivor, STREAM, SHARD, Some(&leader), LIMIT).await?;
        producers.wait_acks(200, LIMIT).await.context("with one dead")?;

        let client = sdk::client(&survivor, 3);
        let half = (1_u128 << 127).to_string();
        let split = client.split_shard().stream_name(STREAM).shard_to_split(SHARD);
        split.new_starting_hash_key(half).send().await?;
        sdk::wait_shards(&client, STREAM, 2, LIMIT).await?;
        producers.wait_acks(50, LIMIT).await.context("after the split")?;
        producers.stop().await?;
        anyhow::Ok(())
    };

    let ((), sdk_records, http_records) = tokio::try_join!(
        work,
        async { read_by_sdk(&survivor, &by_sdk).await.context("the SDK") },
        async { read_by_hand(&survivor, &by_hand).await.context("HTTP/1.1") },
    )?;

    history::with(&history, |history| {
        for (reader, records) in [("sdk", sdk_records), ("hand", http_records)] {
            records.into_iter().for_each(|record| history.push(Event::Read(reader, record)));
            history.push(Event::ReadAll(reader, SHARD.to_owned()));
        }
    });
    generations::read_all(&survivor, STREAM, "get-records", &history).await?;
    history::with(&history, |history| promises::demand(history))
}

/// All records of the shard, from one subscription.
async fn read_by_sdk(address: &str, consumer: &str) -> anyhow::Result<Vec<Stored>> {
    let from = StartingPosition::builder().r#type(ShardIteratorType::TrimHorizon).build()?;
    let begun = sdk::client(address, 1).subscribe_to_shard().consumer_arn(consumer);
    let mut begun = begun.shard_id(SHARD).starting_position(from).send().await?;
    let mut records = vec![];
    loop {
        let event = timeout(SILENCE, begun.event_stream.recv()).await.context("silent")??;
        let event = event.context("the subscription ended before the shard")?;
        let SubscribeToShardEventStream::SubscribeToShardEvent(event) = event else {
            bail!("{event:?}")
        };
        let SubscribeToShardEvent { records: new, child_shards, .. } = event;
        for record in new {
            records.push(sdk::stored(SHARD, &record)?);
        }
        if let Some(children) = child_shards {
            ensure!(children.len() == 2, "{children:?}");
            ensure!(begun.event_stream.recv().await?.is_none(), "goes on after the end");
            return Ok(records);
        }
    }
}

/// The same over HTTP/1.1.
async fn read_by_hand(address: &str, consumer: &str) -> anyhow::Result<Vec<Stored>> {
    let mut events = begin(address, consumer, "TRIM_HORIZON").await?;
    let mut records = vec![];
    loop {
        let Message { is_exception, payload, .. } = next(&mut events).await?;
        ensure!(!is_exception, "{payload}");
        for record in payload["Records"].as_array().context("no records")? {
            records.push(aws_cli::stored(SHARD, record)?);
        }
        if payload["ChildShards"] != Value::Null {
            ensure!(events.next().await?.is_none(), "goes on after the end");
            return Ok(records);
        }
    }
}
