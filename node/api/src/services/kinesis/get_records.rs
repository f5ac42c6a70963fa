//! GetRecords: a page of records, and where the reader goes on (docs/reference/kinesis-api.md, "Reading").
//!
//! Invariant: an answer has `NextShardIterator` or `ChildShards`, never both: KCL refuses both and
//! neither. `MillisBehindLatest` is 0 at a confirmed tip, and 1 at any other; otherwise it is the age of
//! the last record in the answer, or, of an answer without records, of the shard's newest record.
//! The reader is at least that far back.

use tokio::time::Instant;
use tristream_base::planted;
use tristream_proto::domain::limits::{GET_RECORDS_BYTES_MAX, GET_RECORDS_COUNT_MAX};
use tristream_proto::domain::{IteratorError, Shard, ShardIterator, StoredRecord, Timestamp};
use tristream_router::router;
use tristream_state::shard::Page;

use super::address::Address;
use super::record_lists::Records;
use super::validate::{Checks, Text};
use super::{Api, Error, Members, Name, Reply, Stream, Value, encryption, shapes};

const ITERATOR: Text = Text::new(1, 512);

/// Reads on from an iterator.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    // The iterator names the stream; an ARN beside it only has to be well formed.
    let address = Address::take_arn(&mut input)?;
    let token = input.text("ShardIterator")?;
    let limit = input.integer("Limit")?;
    let dry_run = input.boolean("DryRun")?.unwrap_or(false);
    let mut checks = Checks::new();
    checks.integer("limit", limit, 1, GET_RECORDS_COUNT_MAX as i64);
    checks.required("shardIterator", &token);
    checks.text("shardIterator", token.as_deref(), ITERATOR);
    address.check(&mut checks);
    checks.finish()?;

    let iterator = open(api, &token.unwrap_or_default())?;
    let name = &Name::from(iterator.stream);
    let gone = || api.no_such_shard(name, iterator.shard);
    let known = (iterator.incarnation, iterator.shard);
    let stream = api.serving_since(name, known.0, known.1).await?.ok_or_else(gone)?;
    let shard = stream.map.get(iterator.shard).ok_or_else(gone)?;
    if stream.incarnation != iterator.incarnation {
        return Err(match api.aws_quirks {
            true => Error::Internal("an iterator of a former stream of this name".to_owned()),
            false => gone(),
        });
    }
    if dry_run {
        return Err(Error::DryRun);
    }
    let count_max = limit.map_or(GET_RECORDS_COUNT_MAX, |limit| limit as usize);
    let begun = Instant::now();
    let read = api.streams.read_counted(shard, iterator.position, count_max, GET_RECORDS_BYTES_MAX);
    let read = read.await.inspect_err(|error| api.count_failed_read(shard, error));
    let (page, stale) = read.map_err(|error| match error {
        router::Error::Throttled(_) => Error::ReadThrottled {
            shard: shard.id,
            stream: name.clone(),
            account: api.account.clone(),
        },
        router::Error::StreamNotFound(_) => gone(),
        router::Error::Damaged(why) => {
            tracing::info!(group = %shard.group, why, "cannot read damaged records");
            Error::Unknown("A record is damaged on disk, and has not been repaired yet. Try again, and see `tristream status`.".to_owned())
        }
        other => other.into(),
    })?;
    let behind = millis_behind(&page, stale, api.clock.now());
    api.count_read(shard, begun, &page, behind);
    // Some consumers drop or repeat the records of a response that ends the shard.
    let children = match page.at_end && page.records.is_empty() {
        true => children(&stream, shard),
        false => vec![],
    };
    let (next, children) = match children.is_empty() {
        // A fresh token also when nothing moved: the old one expires.
        true => (Some(api.shard_iterator(&stream, shard.id, page.next)), None),
        false => (None, Some(children)),
    };
    let output = Members::new()
        .with("Records", shown(api, &stream, page.records, page.encrypted))
        .with_some("NextShardIterator", next)
        .with("MillisBehindLatest", behind)
        .with_some("ChildShards", children);
    Ok(Reply { stale, ..output.into() })
}

/// The children of a closed shard. A shard that is sealed and not closed yet has none: its children
/// are not in the map, and nobody could read from them.
fn children(stream: &Stream, shard: &Shard) -> Vec<Value> {
    match shard.is_open() {
        true => vec![],
        false => shapes::children(stream.children_of(shard.id)),
    }
}

fn open(api: &Api, token: &str) -> Result<ShardIterator, Error> {
    let life = api.iterator_life;
    ShardIterator::open(token, &api.token_key, api.clock.now(), life).map_err(|error| match error {
        IteratorError::Invalid => Error::InvalidIterator,
        IteratorError::Expired { issued, now } => Error::IteratorExpired { issued, now, life },
    })
}

/// `MillisBehindLatest` of an answer with this page.
pub(super) fn millis_behind(page: &Page, is_stale: bool, now: Timestamp) -> u64 {
    if page.at_tip || page.at_end {
        return (is_stale && !page.at_end && !planted!(StaleLagIsZero)).into();
    }
    let given = page.records.last().map(|record| record.arrival);
    millis_since(given.or(page.newest_arrival).unwrap_or(now), now)
}

/// The lag of a reader for whom more records follow. It is never 0, even within the millisecond or when clocks differ.
pub(super) fn millis_since(reached: Timestamp, now: Timestamp) -> u64 {
    (now.since(reached).as_millis() as u64).max(1)
}

/// The records as an answer has them. `encrypted` is that of their [`Page`].
pub(super) fn shown(
    api: &Api,
    stream: &Stream,
    records: Vec<StoredRecord>,
    mut encrypted: Vec<bool>,
) -> Value {
    if encryption::is_pretended(api, stream) {
        encrypted = vec![true; records.len()];
    }
    Value::direct(Records(records, encrypted))
}
