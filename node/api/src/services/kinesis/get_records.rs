//! GetRecords: a page of records, and where the reader continues (docs/reference/kinesis-api.md,
//! "Reading").
//!
//! Invariant: a response has exactly one of `NextShardIterator` and `ChildShards`, as the KCL
//! requires. `MillisBehindLatest` is 0 at a confirmed tip, and 1 at any other tip. Otherwise it is
//! the age of the response's last record or, if it has none, of the shard's newest record. The
//! reader is at least that far behind.

use tokio::time::Instant;
use tristream_base::faults::CallFault;
use tristream_base::planted;
use tristream_faults::Kind;
use tristream_proto::domain::limits::{GET_RECORDS_BYTES_MAX, GET_RECORDS_COUNT_MAX};
use tristream_proto::domain::{IteratorError, Shard, ShardIterator, StoredRecord, Timestamp};
use tristream_router as router;
use tristream_state::shard::Page;

use super::address::Address;
use super::record_lists::Records;
use super::validate::{Checks, Text};
use super::{Api, Error, Members, Name, Reply, Stream, Value, injected, shapes};

const ITERATOR: Text = Text::new(1, 512);

/// Reads the page that begins at an iterator.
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
    let stream = api.serving_since(name, iterator.incarnation, iterator.shard).await?;
    let stream = stream.ok_or_else(gone)?;
    let shard = stream.map.get(iterator.shard).ok_or_else(gone)?;
    if stream.incarnation != iterator.incarnation {
        if api.aws_quirks {
            return Err(Error::Internal("an iterator of a former stream of this name".to_owned()));
        }
        return Err(gone());
    }
    if dry_run {
        return Err(Error::DryRun);
    }

    let count_max = limit.map_or(GET_RECORDS_COUNT_MAX, |limit| limit as usize);
    let begun = Instant::now();
    let read = api.streams.read_counted(shard, iterator.position, count_max, GET_RECORDS_BYTES_MAX);
    let (mut page, stale) = match read.await {
        Ok(read) => read,
        Err(error) => {
            api.count_failed_read(shard, &error);
            return Err(read_error(api, name, shard, error));
        }
    };
    if !page.records.is_empty()
        && let Some(fault) = injected::meet(&stream, Kind::EmptyPage, Some(shard.id))
    {
        fault.count_hit();
        page = Page {
            next: iterator.position,
            newest_arrival: page.newest_arrival,
            ..Page::default()
        };
    }
    let behind = millis_behind(&page, stale, api.clock.now());
    api.count_read(shard, begun, &page, behind);

    // Some consumers drop or repeat the records of a response that ends the shard, so only a
    // response without records ends it.
    let may_end_shard = page.at_end && (page.records.is_empty() || ends_as_aws(&stream, shard));
    let children = if may_end_shard { children(&stream, shard) } else { vec![] };
    let (next, children) = if children.is_empty() {
        // The token is new even if the position is the same, because the old one expires.
        (Some(api.shard_iterator(&stream, shard.id, page.next)), None)
    } else {
        (None, Some(children))
    };

    let output = Members::new()
        .with("Records", shown(page.records, page.encrypted))
        .with_some("NextShardIterator", next)
        .with("MillisBehindLatest", behind)
        .with_some("ChildShards", children);
    Ok(Reply { stale, ..output.into() })
}

/// Whether a fault lets a page with records end its shard.
fn ends_as_aws(stream: &Stream, shard: &Shard) -> bool {
    if shard.is_open() {
        return false;
    }

    let fault = injected::meet(stream, Kind::RecordsAtEnd, None);
    fault.inspect(CallFault::count_hit).is_some()
}

/// Translates the reason why a shard could not be read.
fn read_error(api: &Api, stream: &Name, shard: &Shard, error: router::Error) -> Error {
    match error {
        router::Error::Throttled(_) => Error::ReadThrottled {
            shard: shard.id,
            stream: stream.clone(),
            account: api.account.clone(),
        },
        router::Error::StreamNotFound(_) => api.no_such_shard(stream, shard.id),
        other => other.into(),
    }
}

/// The children of a closed shard. A shard that is sealed and not closed yet has none: its children
/// are not in the map, and nobody could read from them.
fn children(stream: &Stream, shard: &Shard) -> Vec<Value> {
    if shard.is_open() { vec![] } else { shapes::children(stream.children_of(shard.id)) }
}

/// Decodes a token, and checks its expiry.
fn open(api: &Api, token: &str) -> Result<ShardIterator, Error> {
    let life = api.iterator_life;
    ShardIterator::open(token, &api.token_key, api.clock.now(), life).map_err(|error| match error {
        IteratorError::Invalid => Error::InvalidIterator,
        IteratorError::Expired { issued, now } => Error::IteratorExpired { issued, now, life },
    })
}

/// `MillisBehindLatest` of a response with this page.
pub(super) fn millis_behind(page: &Page, is_stale: bool, now: Timestamp) -> u64 {
    if page.at_tip || page.at_end {
        // A lag of 0 promises that no newer record exists.
        let may_have_more = is_stale && !page.at_end;
        return u64::from(may_have_more && !planted!(StaleLagIsZero));
    }

    let last_arrival = page.records.last().map(|record| record.arrival);
    millis_since(last_arrival.or(page.newest_arrival).unwrap_or(now), now)
}

/// The lag of a reader for whom more records follow. It is never 0, even within the millisecond or
/// when clocks differ.
pub(super) fn millis_since(reached: Timestamp, now: Timestamp) -> u64 {
    (now.since(reached).as_millis() as u64).max(1)
}

/// The records as a response shows them. `encrypted` is that of their [`Page`].
pub(super) fn shown(records: Vec<StoredRecord>, encrypted: Vec<bool>) -> Value {
    Value::direct(Records(records, encrypted))
}
