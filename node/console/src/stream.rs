//! A stream's map: which shard had which hash keys when, and which keys bring a shard most.
//!
//! Invariant: a child is born at the moment at which its parents close, so the map has no gaps.
//! Must not know loads or leaders, which change more often than the map.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_proto::domain::{HashKey, Shard, ShardId, StreamName};
use tristream_router::Error;
use tristream_state::metadata::Stream;

use super::Console;
use super::backwards::Backwards;

/// Keys are counted among so many of a shard's newest records, and so many are named.
const COUNTED_MAX: usize = 500;
const KEYS_MAX: usize = 4;

#[derive(Serialize)]
struct Tile {
    id: ShardId,
    /// Its range within the hash keys, from 0 to 1.
    first: f64,
    last: f64,
    born: u64,
    closed: Option<u64>,
    parents: Vec<ShardId>,
}

impl Console {
    /// The shards of a stream, by their first hash keys.
    pub fn map(&self, name: &StreamName) -> Result<impl Serialize + use<>, Error> {
        let stream = self.known_stream(name)?;
        let mut shards: Vec<&Shard> = stream.map.shards().iter().collect();
        shards.sort_by_key(|shard| shard.range.first);
        let place = |key: HashKey| key.0 as f64 / u128::MAX as f64;
        let tiles = shards.into_iter().map(|shard| Tile {
            id: shard.id,
            first: place(shard.range.first),
            last: place(shard.range.last),
            born: born(&stream, shard),
            closed: shard.closed_second.map(|second| second * 1_000),
            parents: shard.parents.clone(),
        });
        Ok(tiles.collect::<Vec<_>>())
    }

    /// The most frequent partition keys among the newest records of a shard.
    #[boxed]
    pub async fn keys(&self, name: &StreamName, shard: ShardId) -> Result<Value, Error> {
        let records = match self.replica(&*self.known_stream(name)?, shard).await {
            // A new shard is in the map before it is open here.
            Err(Error::Unavailable(_)) => vec![],
            replica => Backwards::from_tip(&replica?).take(COUNTED_MAX).await?,
        };
        let mut counts = BTreeMap::<&str, usize>::new();
        for record in &records {
            *counts.entry(record.partition_key.as_str()).or_default() += 1;
        }
        let mut keys: Vec<_> = counts.into_iter().collect();
        keys.sort_by_key(|(_, count)| Reverse(*count));
        keys.truncate(KEYS_MAX);
        Ok(json!({ "counted": records.len(), "keys": keys }))
    }
}

/// When a shard began to take records, in milliseconds.
pub(super) fn born(stream: &Stream, shard: &Shard) -> u64 {
    let closed = shard.parents.iter().filter_map(|id| stream.map.get(*id)?.closed_second).max();
    (closed.unwrap_or(shard.creation_second) * 1_000).max(stream.created.0)
}
