//! Batches the small puts of concurrent callers. The first few get their own requests, and the rest
//! share requests. A put is small if it has few records per shard: a single record, or a batch that
//! is spread over many shards.
//!
//! Invariant: a put without concurrent ones is sent at once. Must not know how records are batched:
//! a shared [`Producer`] does that.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_proto::domain::{HashKey, Incarnation, Record, SequenceNumber, StreamName};

use crate::client::Client;
use crate::error::Error;
use crate::lanes::IN_FLIGHT_MAX;
use crate::map_cache::StreamDescription;
use crate::options::Options;
use crate::producer::{self, Producer};

/// How many concurrent single-record puts to a stream get their own requests.
const SINGLES_ALONE_MAX: usize = 4;
/// A log entry costs the nodes about as much work as this many records. A put with at least this
/// many records per shard therefore gains little from sharing requests.
const RECORDS_WORTH_AN_ENTRY: usize = 20;

/// An incarnation of a stream, and a kind of put.
type Key = (StreamName, Incarnation, Kind);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Single,
    Batch,
}

/// The small puts under way, by stream.
#[derive(Default)]
pub(crate) struct SmallPuts {
    streams: Mutex<HashMap<Key, Puts>>,
}

#[derive(Default)]
struct Puts {
    /// The number of requests in flight that are not shared.
    alone: usize,
    together: Weak<Producer>,
}

/// A put that has requests of its own.
struct Alone<'a> {
    small_puts: &'a SmallPuts,
    key: Key,
    requests: usize,
}

impl Drop for Alone<'_> {
    fn drop(&mut self) {
        let mut streams = self.small_puts.streams.lock();
        if let Some(puts) = streams.get_mut(&self.key) {
            puts.alone -= self.requests;
            if puts.alone == 0 && puts.together.strong_count() == 0 {
                streams.remove(&self.key);
            }
        }
    }
}

/// Stores records, together with those of other callers if they are a small put. Returns their
/// outcomes in their order.
pub(crate) async fn put(
    client: &Client,
    name: &StreamName,
    records: Vec<Record>,
) -> Vec<Result<SequenceNumber, Error>> {
    let until = Instant::now() + client.options().deadline;
    let stream = match client.stream(name).await {
        Ok(stream) => stream,
        Err(error) => return records.iter().map(|_| Err(error.clone())).collect(),
    };
    let keys = hash_keys(&records);
    let count = records.len();
    let small = small(client.options(), &stream, &records, &keys);
    match small.map(|(kind, requests)| enter(client, &stream, kind, requests)).transpose() {
        Ok(_alone) => producer::put_to(client, stream, records, keys).await,
        Err(producer) => producer.put_until(records, keys, until).await.unwrap_or_else(|| {
            let error =
                Error::Unavailable("too many records are waiting for a response".to_owned());
            vec![Err(error.at_deadline(client.options().deadline)); count]
        }),
    }
}

/// The hash key of each record. Consecutive records with the same key are hashed only once.
fn hash_keys(records: &[Record]) -> Vec<HashKey> {
    let runs = records.chunk_by(|a, b| {
        (&a.partition_key, a.explicit_hash_key) == (&b.partition_key, b.explicit_hash_key)
    });
    runs.flat_map(|run| std::iter::repeat_n(run[0].hash_key(), run.len())).collect()
}

/// If the put is small and may share requests with others, returns its kind and how many requests
/// it needs alone.
fn small(
    options: &Options,
    stream: &StreamDescription,
    records: &[Record],
    keys: &[HashKey],
) -> Option<(Kind, usize)> {
    // Two kinds of put never share a request. A caller that sets origins may retry a put that is
    // still in flight, and the retry must not join the original's request. A caller that turned off
    // `retry_unknown` must not get an unknown outcome because of another caller's deadline.
    if !options.retry_unknown || records.iter().any(|record| record.origin.is_some()) {
        return None;
    }
    if records.len() == 1 {
        return Some((Kind::Single, 1));
    }
    // A put on the shared producer has one deadline for all its records, which may be too short for
    // a batch that does not fit in one request.
    let fits_a_request = records.len() <= options.request_records_max
        && records.iter().map(producer::cost).sum::<usize>() <= options.request_bytes_max;
    let is_scattered =
        |shards: usize| shards > 1 && records.len() < shards * RECORDS_WORTH_AN_ENTRY;
    if !fits_a_request || !is_scattered(stream.map.shards().len()) {
        return None;
    }
    let shards: BTreeSet<_> = keys.iter().map(|key| stream.map.owner(*key).id).collect();
    is_scattered(shards.len()).then_some((Kind::Batch, shards.len()))
}

/// Reserves separate requests for a put, or else returns the shared producer that must send it.
fn enter<'a>(
    client: &'a Client,
    stream: &Arc<StreamDescription>,
    kind: Kind,
    requests: usize,
) -> Result<Alone<'a>, Arc<Producer>> {
    let small_puts = client.small_puts();
    let key = (stream.name.clone(), stream.incarnation, kind);
    let mut streams = small_puts.streams.lock();
    if !streams.contains_key(&key) {
        streams.retain(|_, puts| puts.alone > 0 || puts.together.strong_count() > 0);
    }
    let puts = streams.entry(key.clone()).or_default();
    let goes_alone = match kind {
        Kind::Single => puts.alone < SINGLES_ALONE_MAX,
        // If other batches already share requests, join them. Alone, this batch would need as many
        // requests as all of them together.
        Kind::Batch if puts.together.strong_count() > 0 => false,
        Kind::Batch => puts.alone == 0 || puts.alone + requests <= IN_FLIGHT_MAX,
    };
    if goes_alone {
        puts.alone += requests;
        return Ok(Alone { small_puts, key, requests });
    }
    Err(puts.together.upgrade().unwrap_or_else(|| {
        let producer = Arc::new(Producer::start(client.clone(), stream.clone()));
        puts.together = Arc::downgrade(&producer);
        producer
    }))
}
