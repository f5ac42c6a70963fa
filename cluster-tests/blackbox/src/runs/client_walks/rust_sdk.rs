//! Walks the AWS SDK for Rust through the life of a stream, as the programs in
//! `cluster-tests/clients` do for others.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use aws_sdk_kinesis::Client;
use aws_sdk_kinesis::primitives::Blob;
use aws_sdk_kinesis::types::{
    ConsumerStatus, PutRecordsRequestEntry, Record, ShardIteratorType, StartingPosition,
    SubscribeToShardEventStream,
};
use tristream_client::Credentials;

use crate::clients::sdk;
use crate::clusters::admin;

const KEYS: [&str; 8] = ["key-0", "key-1", "key-2", "key-3", "key-4", "key-5", "key-6", "key-7"];
/// Attempts of a call, as the SDK makes them by default.
const ATTEMPTS: u32 = 3;
/// For a split or a consumer.
const CHANGE_LIMIT: Duration = Duration::from_secs(60);

/// The data of each key, in its order.
pub(super) type Records = BTreeMap<String, Vec<String>>;

/// A stream, and what was put into it.
pub(super) struct Walk<'a> {
    pub(super) kinesis: Client,
    stream: &'a str,
    pub(super) sent: Records,
}

/// The whole walk. Says its steps on standard output, and reads a line from standard input halfway.
pub async fn walk(stream: &str) -> anyhow::Result<()> {
    let kinesis = connect()?;
    say(&format!("version {}", aws_sdk_kinesis::meta::PKG_VERSION))?;

    say("step create a stream")?;
    let mut walk = Walk::create(kinesis.clone(), stream).await?;

    say("step put records")?;
    walk.put("first").await?;
    say("halfway")?;
    std::io::stdin().read_line(&mut String::new())?;
    walk.put("second").await?;

    say("step read them")?;
    walk.check(walk.read_all().await?)?;

    say("step split a shard")?;
    walk.split().await?;
    walk.put("third").await?;
    walk.check(walk.read_all().await?)?;

    say("step ask for a stream that does not exist")?;
    match kinesis.describe_stream_summary().stream_name("missing").send().await {
        Err(error) if sdk::code(&error) == Some("ResourceNotFoundException") => {}
        other => bail!("{other:?}"),
    }

    say("step tag the stream")?;
    let add = kinesis.add_tags_to_stream().stream_name(stream);
    add.tags("team", "orders").tags("stage", "test").send().await?;
    kinesis.remove_tags_from_stream().stream_name(stream).tag_keys("stage").send().await?;
    let listed = kinesis.list_tags_for_stream().stream_name(stream).send().await?;
    let tags: Vec<_> = listed.tags().iter().map(|tag| (tag.key(), tag.value())).collect();
    ensure!(tags == [("team", Some("orders"))], "{tags:?}");

    say("step change the retention")?;
    let longer = kinesis.increase_stream_retention_period().stream_name(stream);
    longer.retention_period_hours(48).send().await?;
    let described = kinesis.describe_stream_summary().stream_name(stream).send().await?;
    let summary = described.stream_description_summary().context("no summary")?;
    ensure!(summary.retention_period_hours() == 48, "{summary:?}");

    say("step register a consumer")?;
    let consumer = walk.register(summary.stream_arn()).await?;

    say("step subscribe")?;
    walk.check(walk.subscribe_all(&consumer).await?)?;

    say("step delete the stream")?;
    kinesis.deregister_stream_consumer().consumer_arn(&consumer).send().await?;
    sdk::delete_stream(&kinesis, stream).await
}

/// The client that the environment describes.
fn connect() -> anyhow::Result<Client> {
    let variable = |name: &'static str| std::env::var(name).context(name);
    let key = Credentials {
        access_key_id: variable("AWS_ACCESS_KEY_ID")?,
        secret_access_key: variable("AWS_SECRET_ACCESS_KEY")?,
    };
    let authority = std::env::var_os("AWS_CA_BUNDLE").map(PathBuf::from);
    sdk::client_with(&variable("AWS_ENDPOINT_URL")?, &key, authority.as_deref(), ATTEMPTS)
}

impl<'a> Walk<'a> {
    /// Creates a stream of three shards.
    pub(super) async fn create(kinesis: Client, stream: &'a str) -> anyhow::Result<Walk<'a>> {
        sdk::create_stream(&kinesis, stream, 3).await?;
        Ok(Walk { kinesis, stream, sent: Records::new() })
    }

    /// Puts one record of each key with a call of its own, then one more of each in a batch.
    pub(super) async fn put(&mut self, data: &str) -> anyhow::Result<()> {
        let single = format!("{data}, single");
        let batched = format!("{data}, batched");
        let mut records = Vec::new();
        for key in KEYS {
            let put = self.kinesis.put_record().stream_name(self.stream).partition_key(key);
            put.data(Blob::new(single.as_str())).send().await?;
            let entry = PutRecordsRequestEntry::builder().partition_key(key);
            records.push(entry.data(Blob::new(batched.as_str())).build()?);
            let sent = self.sent.entry(key.to_owned()).or_default();
            sent.extend([single.clone(), batched.clone()]);
        }
        for _ in 0..10 {
            let put = self.kinesis.put_records().stream_name(self.stream);
            let answer = put.set_records(Some(records.clone())).send().await?;
            let mut results = answer.records().iter();
            records.retain(|_| results.next().is_none_or(|result| result.error_code().is_some()));
            if records.is_empty() {
                return Ok(());
            }
        }
        bail!("some records of a batch were refused ten times")
    }

    fn check(&self, read: Records) -> anyhow::Result<()> {
        ensure!(read == self.sent, "read {read:?}, sent {:?}", self.sent);
        Ok(())
    }

    /// Parents are listed before their children.
    async fn read_all(&self) -> anyhow::Result<Records> {
        let mut read = Records::new();
        for shard in sdk::shards(&self.kinesis, self.stream).await? {
            let mut next = Some(sdk::oldest(&self.kinesis, self.stream, &shard).await?);
            while let Some(iterator) = next.take() {
                let answer = self.kinesis.get_records().shard_iterator(iterator).send().await?;
                collect(&mut read, answer.records())?;
                if answer.millis_behind_latest() != Some(0) {
                    next = answer.next_shard_iterator().map(str::to_owned);
                }
            }
        }
        Ok(read)
    }

    /// Splits the first shard.
    pub(super) async fn split(&self) -> anyhow::Result<()> {
        let listed = self.kinesis.list_shards().stream_name(self.stream).send().await?;
        let shard = listed.shards().first().context("no shard")?;
        let range = shard.hash_key_range().context("no range")?;
        let middle = range.ending_hash_key().parse::<u128>()? / 2;
        let split = self.kinesis.split_shard().stream_name(self.stream);
        let split =
            split.shard_to_split(shard.shard_id()).new_starting_hash_key(middle.to_string());
        split.send().await?;
        sdk::wait_shards(&self.kinesis, self.stream, 4, CHANGE_LIMIT).await
    }

    async fn register(&self, stream_arn: &str) -> anyhow::Result<String> {
        let register = self.kinesis.register_stream_consumer().stream_arn(stream_arn);
        let registered = register.consumer_name("walk").send().await?;
        let arn = registered.consumer().context("no consumer")?.consumer_arn().to_owned();
        admin::wait("the consumer to be active", CHANGE_LIMIT, async || {
            let look = self.kinesis.describe_stream_consumer().consumer_arn(&arn).send().await?;
            let described = look.consumer_description().context("no description")?;
            Ok((*described.consumer_status() == ConsumerStatus::Active).then_some(()))
        })
        .await?;
        Ok(arn)
    }

    async fn subscribe_all(&self, consumer: &str) -> anyhow::Result<Records> {
        let mut read = Records::new();
        for shard in sdk::shards(&self.kinesis, self.stream).await? {
            let oldest = StartingPosition::builder().r#type(ShardIteratorType::TrimHorizon);
            let subscribe = self.kinesis.subscribe_to_shard().consumer_arn(consumer);
            let subscribe = subscribe.shard_id(shard).starting_position(oldest.build()?);
            let mut events = subscribe.send().await?.event_stream;
            while let Some(event) = events.recv().await? {
                if let SubscribeToShardEventStream::SubscribeToShardEvent(event) = event {
                    collect(&mut read, event.records())?;
                    if event.millis_behind_latest() == 0 {
                        break;
                    }
                }
            }
        }
        Ok(read)
    }
}

fn collect(read: &mut Records, records: &[Record]) -> anyhow::Result<()> {
    for record in records {
        let key = record.partition_key().context("a record without its key")?.to_owned();
        let data = String::from_utf8(record.data().as_ref().to_vec())?;
        read.entry(key).or_default().push(data);
    }
    Ok(())
}

fn say(words: &str) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{words}")?)
}
