//! A reader that begins in the middle of a shard, with every type of iterator that names a place
//! and with pushed subscriptions, each at any node.
//!
//! It reads part of the shard first, so it knows which record must come next. Must not know faults,
//! and must not judge.

use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tristream_checker::history::{Asked, Begun, History, Position, SequenceNumber, Tip};
use tristream_checker::promises::ranges_tile::tile;
use tristream_client::wire::SubscribeRequest;
use tristream_client::wire::subscribe_request::From as WireFrom;

use super::{Attempt, Phase, Response, Service, Silence, Testbed};
use crate::load::reading::shard_seen;

/// The name of this reader.
const READER: &str = "iterator_client";
const PAUSE: Duration = Duration::from_millis(90);
/// Longest pause between two attempts.
const PAUSE_MAX_MS: u64 = 700;
/// Most pages that are read before a place is chosen, and most records of a page.
const PAGES_MAX: u32 = 5;
const PAGE_MAX: u32 = 60;
/// Time limit for the first record.
const PATIENCE: Duration = Duration::from_secs(4);
/// Time limit for a response.
const CALL_PATIENCE: Duration = Duration::from_secs(7);

/// A record that was read.
#[derive(Clone, Copy)]
struct Known {
    number: SequenceNumber,
    /// Its number in the history; `None` if it is of an earlier round.
    record: Option<u64>,
    /// Its timestamp, in ms.
    stamp: u64,
}

/// A piece of a shard, without a gap.
struct Page {
    records: Vec<Known>,
    /// Whether no record is before it.
    is_first: bool,
}

/// Where to begin, and which record must come first.
struct Place {
    kind: &'static str,
    /// The request of GetShardIterator.
    body: Value,
    /// The request of a subscription.
    from: WireFrom,
    /// The record that must come first; none for `LATEST`.
    due: Option<Known>,
}

/// Begins at places by chance until the audit.
pub async fn run(seed: u64, testbed: &impl Testbed) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x5ee);
    testbed.reached(Phase::Storm).await;
    while testbed.phase() < Phase::Audit {
        sleep(Duration::from_millis(random.random_range(0..PAUSE_MAX_MS))).await;
        let Some(shard) = a_shard(&mut random, testbed).await? else { continue };
        let place = if random.random_ratio(1, 4) {
            Some(newest())
        } else {
            let page = read_some(&mut random, testbed, &shard).await?;
            page.and_then(|page| draw(&mut random, &page))
        };
        let Some(place) = place else { continue };
        if random.random_ratio(1, 3) {
            subscribe(&mut random, testbed, &shard, place).await?;
        } else {
            iterate(&mut random, testbed, &shard, place).await?;
        }
    }
    Ok(())
}

/// Calls a node of a random zone.
async fn call(
    random: &mut SmallRng,
    testbed: &impl Testbed,
    operation: &str,
    body: &Value,
) -> Result<Response, Silence> {
    let service = Service::Kinesis;
    let invocation = None;
    let patience = CALL_PATIENCE;
    testbed
        .send(random.random_range(0..3), Attempt { service, operation, body, invocation, patience })
        .await
}

/// The body of a response; `None` if the node could not be reached or could not serve, or if its
/// refusal may be right.
fn served(
    answer: Result<Response, Silence>,
    testbed: &impl Testbed,
) -> anyhow::Result<Option<Value>> {
    match answer {
        Ok(answer) if answer.status == 200 => Ok(Some(answer.body().clone())),
        Ok(answer) if answer.status < 500 && !testbed.explains(answer.exception()) => {
            Err(answer.error())
        }
        _ => Ok(None),
    }
}

fn number_of(record: &Value) -> anyhow::Result<SequenceNumber> {
    let number = record["SequenceNumber"].as_str().and_then(SequenceNumber::parse);
    number.context("a record without a sequence number")
}

/// A shard by chance, either of all shards, closed ones included, or of those that were open at one
/// moment. These must tile the key space: a KCL that starts with other ones reads too little
/// (docs/reference/kinesis-api.md, "ListShards filters").
async fn a_shard(random: &mut SmallRng, testbed: &impl Testbed) -> anyhow::Result<Option<String>> {
    let mut body = json!({ "StreamName": testbed.stream().as_str() });
    let moment = [None, Some("AT_LATEST"), Some("AT_TRIM_HORIZON")][random.random_range(0..3)];
    if let Some(moment) = moment {
        body["ShardFilter"] = json!({ "Type": moment });
    }
    let answer = call(random, testbed, "ListShards", &body).await;
    let Some(listing) = served(answer, testbed)? else { return Ok(None) };
    let shards = listing["Shards"].as_array().context("a listing without shards")?;
    if let Some(moment) = moment {
        let open = shards.iter().map(shard_seen).collect::<anyhow::Result<Vec<_>>>()?;
        let is_whole = tile(open.iter().map(|shard| shard.range));
        anyhow::ensure!(is_whole, "the shards {moment} do not tile the key space: {open:?}");
        testbed.count("moments_listed", 1);
    }
    let shard = shards.get(random.random_range(0..shards.len().max(1)));
    Ok(shard.and_then(|shard| shard["ShardId"].as_str()).map(str::to_owned))
}

async fn iterator(
    random: &mut SmallRng,
    testbed: &impl Testbed,
    shard: &str,
    from: &Value,
) -> anyhow::Result<Option<String>> {
    let mut body = from.clone();
    body["StreamName"] = json!(testbed.stream().as_str());
    body["ShardId"] = json!(shard);
    let answer = call(random, testbed, "GetShardIterator", &body).await;
    let iterator = served(answer, testbed)?;
    Ok(iterator.and_then(|answer| answer["ShardIterator"].as_str().map(str::to_owned)))
}

/// Reads some pages from the oldest record on and gives the last; none if it is empty or could not
/// be read.
async fn read_some(
    random: &mut SmallRng,
    testbed: &impl Testbed,
    shard: &str,
) -> anyhow::Result<Option<Page>> {
    let oldest = json!({ "ShardIteratorType": "TRIM_HORIZON" });
    let mut from = iterator(random, testbed, shard, &oldest).await?;
    let limit = random.random_range(2..PAGE_MAX);
    let mut page = None;
    for number in 0..random.random_range(1..=PAGES_MAX) {
        let Some(iterator) = from.take() else { break };
        let body = json!({ "ShardIterator": iterator, "Limit": limit });
        let answer = call(random, testbed, "GetRecords", &body).await;
        let Some(answer) = served(answer, testbed)? else { return Ok(None) };
        let records = answer["Records"].as_array().context("an answer without records")?;
        if records.is_empty() {
            break;
        }
        let records = records.iter().map(|record| known_record(record, shard, testbed));
        let records = records.collect::<anyhow::Result<Vec<_>>>()?;
        page = Some(Page { records, is_first: number == 0 });
        from = answer["NextShardIterator"].as_str().map(str::to_owned);
    }
    Ok(page)
}

fn known_record(record: &Value, shard: &str, testbed: &impl Testbed) -> anyhow::Result<Known> {
    let number = number_of(record)?;
    let data = STANDARD.decode(record["Data"].as_str().context("a record without data")?)?;
    let known = testbed.history(|history| match history.find(&data) {
        Some(id) => Some(Some(history[id].number)),
        None => history.is_settled(&Position { shard: shard.into(), number }).then_some(None),
    });
    let known = known.with_context(|| format!("no client sent {number} of {shard}"))?;
    let seconds = record["ApproximateArrivalTimestamp"].as_f64();
    let stamp = (seconds.context("a record without a stamp")? * 1000.0).round() as u64;
    Ok(Known { number, record: known, stamp })
}

fn newest() -> Place {
    let body = json!({ "ShardIteratorType": "LATEST" });
    let from = WireFrom::Latest(true);
    Place { kind: "latest", body, from, due: None }
}

/// Chooses a place within a page; none if the page does not show what must come there.
fn draw(random: &mut SmallRng, page: &Page) -> Option<Place> {
    let at = random.random_range(0..page.records.len());
    let Known { number, stamp, .. } = &page.records[at];
    let text = number.to_string();
    let (kind, body, from, due) = match random.random_range(0..3) {
        0 => {
            let body = by_number("AT_SEQUENCE_NUMBER", &text);
            ("at_sequence_number", body, WireFrom::AtSequenceNumber(text), at)
        }
        1 => {
            let body = by_number("AFTER_SEQUENCE_NUMBER", &text);
            ("after_sequence_number", body, WireFrom::AfterSequenceNumber(text), at + 1)
        }
        _ => {
            let due = page.records.partition_point(|known| known.stamp < *stamp);
            // Records of the same timestamp may be before the page.
            if due == 0 && !page.is_first {
                return None;
            }
            let seconds = *stamp as f64 / 1000.0;
            let body = json!({ "ShardIteratorType": "AT_TIMESTAMP", "Timestamp": seconds });
            ("at_timestamp", body, WireFrom::AtTimestampMs(*stamp), due)
        }
    };
    let due = page.records.get(due)?;
    Some(Place { kind, body, from, due: Some(*due) })
}

fn by_number(kind: &str, number: &str) -> Value {
    json!({ "ShardIteratorType": kind, "StartingSequenceNumber": number })
}

impl Place {
    fn asked(&self, told: usize, history: &History) -> Asked {
        match self.due {
            None => Asked::Latest { told },
            Some(Known { record, number, .. }) => {
                Asked::Record { id: record.and_then(|record| history.numbered(record)), number }
            }
        }
    }
}

fn events(testbed: &impl Testbed) -> usize {
    testbed.history(|history| history.moment())
}

/// `asked` and `told` count the events before the request for the place, and before its response.
fn note(
    testbed: &impl Testbed,
    way: &str,
    shard: &str,
    place: &Place,
    (asked, told): (usize, usize),
    first: Option<SequenceNumber>,
) {
    testbed.count(&format!("{way}_{}", place.kind), 1);
    if place.due.is_none() {
        let shard = shard.to_owned();
        let upto = first;
        testbed.history(|history| {
            history.note_first_after_latest(Tip { reader: READER, shard, asked, upto })
        });
    }
    let reader = READER;
    let shard = shard.to_owned();
    testbed.history(|history| {
        let asked = place.asked(told, history);
        history.note_begun(Begun { reader, shard, asked, first });
    });
}

/// Begins with an iterator, and notes the first record behind it.
async fn iterate(
    random: &mut SmallRng,
    testbed: &impl Testbed,
    shard: &str,
    place: Place,
) -> anyhow::Result<()> {
    let asked = events(testbed);
    let Some(mut from) = iterator(random, testbed, shard, &place.body).await? else {
        return Ok(());
    };
    let told = events(testbed);
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until && testbed.phase() < Phase::Audit {
        let body = json!({ "ShardIterator": from, "Limit": 1 });
        let answer = call(random, testbed, "GetRecords", &body).await;
        if let Some(answer) = served(answer, testbed)? {
            let record = answer["Records"].get(0);
            let first = record.map(number_of).transpose()?;
            let next = answer["NextShardIterator"].as_str();
            // At the end of the shard only newer records may follow.
            let at_tip = answer["MillisBehindLatest"] == 0 && place.due.is_some();
            if first.is_some() || next.is_none() || at_tip {
                note(testbed, "iterators", shard, &place, (asked, told), first);
                return Ok(());
            }
            from = next.unwrap_or_default().to_owned();
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Begins with a subscription, and notes the first record that it pushes.
async fn subscribe(
    random: &mut SmallRng,
    testbed: &impl Testbed,
    shard: &str,
    place: Place,
) -> anyhow::Result<()> {
    let index = shard.rsplit('-').next().and_then(|digits| digits.parse().ok());
    let index: u32 = index.with_context(|| format!("{shard} is no shard"))?;
    let stream = testbed.stream().to_string();
    let from = Some(place.from.clone());
    let asked = events(testbed);
    let begun = testbed
        .subscribe(
            random.random_range(0..3),
            SubscribeRequest { stream, shard_index: index, from, asks_settled: false },
        )
        .await;
    let Ok(mut subscription) = begun else { return Ok(()) };
    let mut told = None;
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until && testbed.phase() < Phase::Audit {
        let mut records = Vec::new();
        // The node may be cut off, or may refuse.
        let Ok(event) = subscription.next(&mut records).await else { return Ok(()) };
        let told = *told.get_or_insert_with(|| events(testbed));
        let first = records.into_iter().next().map(|record| record.position.number);
        // The end of a replica need not be the end of the shard.
        if first.is_some() || !event.children.is_empty() {
            note(testbed, "subscriptions", shard, &place, (asked, told), first);
            return Ok(());
        }
    }
    Ok(())
}
