//! Reads a stream from one node over HTTP, and judges it against what the writers know.
//!
//! Must not know how the records were put.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use serde_json::{Value, json};
use tristream_client::domain::SequenceNumber;

use super::load::{Attempt, Fate};
use crate::clients::raw_http;
use crate::clusters::admin;

/// An answer over HTTP.
#[derive(Clone, Debug)]
pub struct Answer {
    /// HTTP status code.
    pub status: u16,
    /// Whether the node says that its answer may be stale.
    pub stale: bool,
    /// The body.
    pub body: Value,
}

/// One Kinesis operation at `address`, on a connection of its own.
pub async fn kinesis(
    address: &str,
    operation: &str,
    body: &Value,
    limit: Duration,
) -> anyhow::Result<Answer> {
    let answer = raw_http::kinesis(address, operation, body, limit).await?;
    ensure!(answer.header("transfer-encoding").is_none(), "a chunked body: {:?}", answer.headers);
    let body = if answer.body.is_empty() { Value::Null } else { answer.json()? };
    let stale = answer.header("x-tristream-stale") == Some("true");
    Ok(Answer { status: answer.status, stale, body })
}

/// A record as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Its shard.
    pub shard: String,
    /// Its number.
    pub number: SequenceNumber,
    /// Its partition key.
    pub key: String,
    /// Its data.
    pub data: String,
}

/// All that a node serves of a stream, shard by shard, up to the tip it knows.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// In the order of each shard.
    pub records: Vec<Stored>,
    /// Some answer was marked stale.
    pub stale: bool,
}

/// Reads everything that the node at `address` has.
pub async fn read_all(address: &str, stream: &str) -> anyhow::Result<Contents> {
    let limit = Duration::from_secs(20);
    let shards = kinesis(address, "ListShards", &json!({ "StreamName": stream }), limit).await?;
    ensure!(shards.status == 200, "ListShards: {shards:?}");
    let mut contents = Contents::default();
    for shard in shards.body["Shards"].as_array().context("no shards")? {
        let shard = shard["ShardId"].as_str().context("no shard id")?;
        let ask =
            json!({ "StreamName": stream, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" });
        let begun = kinesis(address, "GetShardIterator", &ask, limit).await?;
        ensure!(begun.status == 200, "GetShardIterator: {begun:?}");
        let mut iterator = begun.body["ShardIterator"].clone();
        loop {
            let page = json!({ "ShardIterator": iterator });
            let page = kinesis(address, "GetRecords", &page, limit).await?;
            ensure!(page.status == 200, "GetRecords: {page:?}");
            contents.stale |= page.stale;
            let records = page.body["Records"].as_array().context("no records")?;
            for record in records {
                contents.records.push(stored(shard, record)?);
            }
            iterator = page.body["NextShardIterator"].clone();
            if records.is_empty() && page.body["MillisBehindLatest"] == json!(0) {
                break;
            }
            if iterator.is_null() || (records.is_empty() && page.stale) {
                break;
            }
        }
    }
    Ok(contents)
}

/// Reads everything once the node's answers are not stale.
pub async fn read_whole(address: &str, stream: &str) -> anyhow::Result<Contents> {
    admin::wait(&format!("a current read from {address}"), super::PATIENCE, async || {
        let read = read_all(address, stream).await?;
        ensure!(!read.stale, "it is stale, with {} records", read.records.len());
        Ok(Some(read))
    })
    .await
}

fn stored(shard: &str, record: &Value) -> anyhow::Result<Stored> {
    let text = |name: &str| record[name].as_str().with_context(|| format!("no {name}"));
    let data = base64::engine::general_purpose::STANDARD.decode(text("Data")?)?;
    let number = text("SequenceNumber")?;
    Ok(Stored {
        shard: shard.to_owned(),
        number: number.parse().map_err(|error| anyhow::anyhow!("{number}: {error}"))?,
        key: text("PartitionKey")?.to_owned(),
        data: String::from_utf8(data)?,
    })
}

/// Compares what was read with the writers' outcomes: every acked record is there once, under its number; none is there
/// that was refused or never sent; numbers rise; each writer's records are in its order.
pub fn judge(attempts: &[Attempt], read: &Contents) -> anyhow::Result<()> {
    check_prefix(attempts, read)?;
    let there: BTreeMap<&str, SequenceNumber> =
        read.records.iter().map(|record| (record.data.as_str(), record.number)).collect();
    for attempt in attempts {
        if let Fate::Acked(number) = &attempt.fate {
            match there.get(attempt.data().as_str()) {
                None => bail!("{} was acked as {number} and is lost", attempt.data()),
                Some(at) if at != number => {
                    bail!("{} was acked as {number} and is at {at}", attempt.data())
                }
                Some(_) => {}
            }
        }
    }
    Ok(())
}

/// The part of `judge` that holds for a replica that does not have everything yet.
pub fn check_prefix(attempts: &[Attempt], read: &Contents) -> anyhow::Result<()> {
    let sent: BTreeMap<String, &Fate> = attempts.iter().map(|a| (a.data(), &a.fate)).collect();
    let mut seen = BTreeSet::new();
    let mut last_of_shard: BTreeMap<&str, SequenceNumber> = BTreeMap::new();
    let mut last_of_key: BTreeMap<&str, u64> = BTreeMap::new();
    for Stored { shard, number, key, data } in &read.records {
        ensure!(seen.insert(data), "{data} is there twice");
        match sent.get(data.as_str()) {
            None => bail!("{data} was never sent"),
            Some(Fate::Refused(why)) => bail!("{data} was refused ({why}) and is there"),
            Some(Fate::Acked(at)) => {
                ensure!(at == number, "{data} acked as {at}, read as {number}")
            }
            Some(Fate::Unknown(_)) => {}
        }
        if let Some(last) = last_of_shard.insert(shard, *number) {
            ensure!(last < *number, "{number} comes after {last} in {shard}");
        }
        let count: u64 = data.rsplit('/').next().unwrap_or_default().parse()?;
        if let Some(last) = last_of_key.insert(key, count) {
            ensure!(last < count, "{data} comes after {last} of its writer");
        }
    }
    Ok(())
}
