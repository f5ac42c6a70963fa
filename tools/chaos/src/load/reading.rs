//! Reads a stream over the Kinesis API, through all generations of its shards.
//!
//! Invariant: the history has every record in the order in which its reader got it. Does not judge
//! records, but fails if a response names other children than ListShards does, or if a closed shard
//! has no end.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tristream_checker::history::{Event, SequenceNumber, ShardSeen, Shared, Stored, with};
use tristream_client::domain::HashKeyRange;

use super::page::{Children, Page};
use crate::cluster::unstalled;
use crate::port::{Port, Response, operation};

/// How many empty responses in a row a node may give while it says that there is more, or that it
/// may be stale.
const EMPTY_PAGES_MAX: u32 = 500;
/// Each of them takes an isolated node half a second, so their time is limited too.
const EMPTY_TIME_MAX: Duration = Duration::from_secs(30);
const EMPTY_PAUSE: Duration = Duration::from_millis(20);
const FAILURES_MAX: u32 = 3;
/// Enough to outlast the 5 s for which a full page blocks its shard, after each of several readers.
const THROTTLES_MAX: u32 = 240;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The end of a closed shard names other children than ListShards does.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct OtherChildren(String);

fn text(object: &Value, name: &str) -> anyhow::Result<String> {
    object[name].as_str().map(str::to_owned).with_context(|| format!("the response has no {name}"))
}

fn list<'a>(object: &'a Value, name: &str) -> &'a [Value] {
    object[name].as_array().map_or(&[], Vec::as_slice)
}

/// Calls an operation, and retries as an SDK does.
pub(crate) async fn call(port: &Port, name: &str, body: Value) -> anyhow::Result<Response> {
    let mut failures = 0;
    let mut throttles = 0;
    loop {
        let (is_throttled, is_final, error) = match port.kinesis(operation(name), &body).await {
            Ok(response) if response.status == 200 => return Ok(response),
            Ok(it) => (it.is_throttled(), it.status < 500, it.error()),
            Err(error) => (false, false, error),
        };
        if is_throttled {
            throttles += 1
        } else {
            failures += if is_final { FAILURES_MAX } else { 1 }
        }
        if failures >= FAILURES_MAX || throttles >= THROTTLES_MAX {
            return Err(error.context(format!("{name} failed")));
        }
        sleep(RETRY_PAUSE).await;
    }
}

pub(crate) async fn is_active(port: &Port, stream: &str) -> anyhow::Result<bool> {
    let summary = call(port, "DescribeStreamSummary", json!({"StreamName": stream})).await?;
    Ok(summary.body()["StreamDescriptionSummary"]["StreamStatus"] == "ACTIVE")
}

/// An iterator after this record, or else at the oldest.
pub(crate) async fn iterator_after(
    port: &Port,
    stream: &str,
    shard: &str,
    record: Option<&SequenceNumber>,
) -> anyhow::Result<String> {
    let mut body =
        json!({"StreamName": stream, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
    if let Some(record) = record {
        body["ShardIteratorType"] = "AFTER_SEQUENCE_NUMBER".into();
        body["StartingSequenceNumber"] = record.to_string().into();
    }
    text(call(port, "GetShardIterator", body).await?.body(), "ShardIterator")
}

/// All shards that the node lists, parents before children.
pub(crate) async fn shards(port: &Port, stream: &str) -> anyhow::Result<Vec<ShardSeen>> {
    let mut request = json!({"StreamName": stream});
    let mut seen = Vec::new();
    loop {
        let response = call(port, "ListShards", request).await?;
        let page = response.body();
        for shard in list(page, "Shards") {
            seen.push(shard_seen(shard)?);
        }
        let Ok(token) = text(page, "NextToken") else { break };
        ensure!(!list(page, "Shards").is_empty(), "an empty page of ListShards has a NextToken");
        request = json!({"NextToken": token});
    }
    seen.sort_by(|one, other| one.shard.cmp(&other.shard));
    Ok(seen)
}

/// Parses a shard of a ListShards response.
pub fn shard_seen(shard: &Value) -> anyhow::Result<ShardSeen> {
    let key = |name| anyhow::Ok(text(&shard["HashKeyRange"], name)?.parse()?);
    let parents = ["ParentShardId", "AdjacentParentShardId"];
    Ok(ShardSeen {
        shard: text(shard, "ShardId")?,
        range: HashKeyRange { first: key("StartingHashKey")?, last: key("EndingHashKey")? },
        parents: parents.iter().flat_map(|name| text(shard, name)).collect(),
        open: shard["SequenceNumberRange"]["EndingSequenceNumber"].is_null(),
    })
}

/// Follows the roots and their descendants. As in the KCL, a shard begins once all of its parents
/// have ended. `follow` also gets a number that spreads the shards over the nodes.
pub(crate) async fn follow_all<F: Future<Output = anyhow::Result<Children>>>(
    roots: Vec<String>,
    follow: impl Fn(String, usize) -> F,
) -> anyhow::Result<()> {
    let begin = |shard: String, turn| follow(shard.clone(), turn).map_ok(|next| (shard, next));
    let mut readers: FuturesUnordered<_> =
        (0..).zip(roots).map(|(turn, root)| begin(root, turn)).collect();
    let mut ended = BTreeSet::new();
    while let Some(end) = readers.next().await {
        let (shard, children) = end?;
        ended.insert(shard);
        for (child, parents) in children {
            if parents.iter().all(|parent| ended.contains(parent)) {
                readers.push(begin(child, ended.len()));
            }
        }
    }
    Ok(())
}

/// Reads the whole stream from one node after the last put. The history gets the records once all
/// are read.
pub async fn read_all(
    port: &Port,
    stream: &str,
    reader: &'static str,
    history: &Shared,
) -> anyhow::Result<()> {
    read_all_keeping(port, stream, reader, history, &mut |_| true).await
}

/// The same, but the history gets only the records that `keeps` accepts.
pub(crate) async fn read_all_keeping(
    port: &Port,
    stream: &str,
    reader: &'static str,
    history: &Shared,
    keeps: &mut (dyn FnMut(&Stored) -> bool + Send),
) -> anyhow::Result<()> {
    let map = shards(port, stream).await?;
    let mut events = vec![Event::Map(map.clone())];
    for shard in &map {
        let children = map.iter().filter(|other| other.parents.contains(&shard.shard));
        let children = children.map(|child| &child.shard).collect();
        let records = read_shard(port, stream, shard, children, keeps).await;
        if records.is_err() && has_expired(port, stream, shard, history).await {
            continue;
        }

        if records.as_ref().is_err_and(|error| error.is::<OtherChildren>()) {
            // A list that has a shard as closed cannot be too old for its children, so it is wrong.
            with(history, |history| history.push(Event::Map(map.clone())));
        }

        let records = records.with_context(|| format!("{reader} cannot read {}", shard.shard))?;
        events.extend(records.into_iter().map(|record| Event::Read(reader, record)));
        events.push(Event::ReadAll(reader, shard.shard.clone()));
    }
    with(history, |history| events.into_iter().for_each(|event| history.push(event)));
    Ok(())
}

/// A closed shard of a long run may expire while it is read.
async fn has_expired(port: &Port, stream: &str, shard: &ShardSeen, history: &Shared) -> bool {
    let may_have = !shard.open && with(history, |history| history.is_past_retention(0));
    let lacks_it = |map: Vec<ShardSeen>| map.iter().all(|other| other.shard != shard.shard);
    may_have && shards(port, stream).await.is_ok_and(lacks_it)
}

async fn read_shard(
    port: &Port,
    stream: &str,
    shard: &ShardSeen,
    children: BTreeSet<&String>,
    keeps: &mut (dyn FnMut(&Stored) -> bool + Send),
) -> anyhow::Result<Vec<Stored>> {
    let mut iterator = iterator_after(port, stream, &shard.shard, None).await?;
    let mut records = Vec::new();
    let mut empty = 0;
    let mut spent = Duration::ZERO;

    loop {
        let asked = Instant::now();
        let response = call(port, "GetRecords", json!({"ShardIterator": iterator})).await?;
        let page = Page::parse(&shard.shard, &response.bytes)?;
        let is_at_tip = page.is_at_tip();
        empty = if page.records.is_empty() { empty + 1 } else { 0 };
        records.extend(page.records.into_iter().filter(|it| keeps(it)).map(Stored::abridged));

        let Some(next) = page.next else {
            ensure!(!shard.open, "an open shard ends");
            let named: BTreeSet<&String> = page.children.keys().collect();
            let difference = || format!("its end names {named:?}, and ListShards {children:?}");
            ensure!(named == children, OtherChildren(difference()));
            return Ok(records);
        };
        iterator = next;

        if empty > 0 {
            // This reading decides what is lost, so a false lag must not end it. The live readers
            // judge the lag.
            if shard.open && is_at_tip && !response.is_stale {
                return Ok(records);
            }
            spent =
                if empty == 1 { Duration::ZERO } else { spent + unstalled(asked, EMPTY_TIME_MAX) };
            let is_patient = empty <= EMPTY_PAGES_MAX && spent < EMPTY_TIME_MAX;
            let behind = page.behind_ms.unwrap_or_default();
            ensure!(is_patient, "{empty} empty responses, {behind} ms behind");
            sleep(EMPTY_PAUSE).await;
        }
    }
}
