//! Finds records in a replica of each shard: the newest, those of a key, of a time, or of a
//! sequence number.
//!
//! Invariant: an answer is bounded in rows, bytes and work; where there is more, it says how to go
//! on. Must not know whether other replicas have newer records.

mod by_time;
mod row;

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{
    HashKey, SequenceNumber, Shard, ShardId, StoredRecord, StreamName, Timestamp,
};
use tristream_proto::wire::RecordReceipt;
use tristream_router::{Error, Replica};
use tristream_state::metadata::{Distribution, Stream};

use super::Console;
use super::backwards::Backwards;
use by_time::Bookmark;
use row::Row;

const ROWS_MAX: usize = 24;
/// Shards in one response: of the newest records, and of those from a time on.
const NEWEST_SHARDS_MAX: usize = 12;
const MERGED_SHARDS_MAX: usize = 32;
/// User records that are shown of an aggregated record: in a list of records, and when it is looked
/// up by its number.
const LISTED_USER_RECORDS_MAX: usize = 3;
const USER_RECORDS_MAX: usize = 500;
const READ_BYTES_MAX: usize = 1 << 20;
/// How long one request looks for a key. There is no index of keys.
const SEARCH_TIME: Duration = Duration::from_millis(80);
/// How long a lookup waits for a record that this node may not know to be committed yet.
const COMMIT_TIME: Duration = Duration::from_millis(100);

/// What somebody looks for.
#[derive(Debug)]
pub enum Search {
    /// The newest few records of each shard.
    Newest(Shards),
    /// The records from a time on, in the order of their arrival.
    Time {
        /// Of which shards.
        shards: Shards,
        /// The time.
        from: Timestamp,
        /// The last record of the previous page.
        after: Option<Bookmark>,
    },
    /// The records of a partition key, newest first, through splits and merges, also within
    /// aggregated records.
    Key {
        /// The key.
        key: String,
        /// The last record that an earlier search looked at.
        before: Option<SequenceNumber>,
    },
    /// One record.
    Number(SequenceNumber),
}

/// Which of the shards that have records are searched. Open shards come first.
#[derive(Clone, Copy, Debug)]
pub struct Shards {
    /// Only this one.
    pub only: Option<ShardId>,
    /// How many to leave out at the beginning.
    pub skip: usize,
}

impl Shards {
    /// Keeps the first `count` replicas, and returns the `skip` that leads to the others.
    fn limit(self, replicas: &mut Vec<(ShardId, Replica)>, count: usize) -> Option<usize> {
        let has_more = replicas.len() > count;
        replicas.truncate(count);
        has_more.then(|| self.skip + count)
    }
}

#[derive(Default, Serialize)]
struct Found {
    records: Vec<Row>,
    /// If there are more records: the `after` or `before` that leads to them.
    next: Option<String>,
    /// If there are more shards: the `skip` that leads to them.
    next_shards: Option<usize>,
    /// Of a key: the arrival of the oldest record that was looked at.
    reached: Option<Timestamp>,
}

impl Console {
    /// Records of a stream.
    pub async fn records(
        &self,
        name: &StreamName,
        search: Search,
    ) -> Result<impl Serialize + use<>, Error> {
        let stream = self.known_stream(name)?;
        match search {
            Search::Newest(shards) => self.newest(&stream, shards).await,
            Search::Time { shards, from, after } => {
                self.of_time(&stream, shards, from, after).await
            }
            Search::Key { key, before } => self.of_key(&stream, &key, before).await,
            Search::Number(number) => self.of_number(&stream, number).await,
        }
    }

    /// The receipt of a record; `None` if the replica that is read does not have it.
    #[boxed]
    pub async fn receipt(
        &self,
        name: &StreamName,
        number: SequenceNumber,
    ) -> Result<Option<RecordReceipt>, Error> {
        let stream = self.known_stream(name)?;
        // The router would ask a quorum about such a record, which wakes the group.
        if self.of_number(&stream, number).await?.records.is_empty() {
            return Ok(None);
        }
        self.parts.handles.puts.receipt(&stream, number).await
    }

    pub(super) async fn replica(&self, stream: &Stream, id: ShardId) -> Result<Replica, Error> {
        self.parts.handles.reads.replica_of(stream.map.get(id).ok_or(Error::NoShard(id))?).await
    }

    /// The replicas of those shards that may have records from the time `from` on.
    pub(super) async fn replicas(
        &self,
        stream: &Stream,
        Shards { only, skip }: Shards,
        from: Timestamp,
    ) -> Vec<(ShardId, Replica)> {
        let closed = stream.map.shards().iter().rev().filter(|shard| !shard.is_open());
        let mut shards: Vec<&Shard> = stream.map.open().chain(closed).collect();
        shards.retain(|shard| only.is_none_or(|id| id == shard.id));

        let mut all = self.parts.handles.reads.replicas(&shards).await;
        let replicas = shards.iter().filter_map(|it| Some((it.id, all.remove(&it.group)?)));
        let recent = replicas.filter(|(_, replica)| {
            let last = replica.summary.last_sequence_number();
            last.is_some_and(|last| last.record_second >= from.seconds())
        });
        recent.skip(skip).collect()
    }

    async fn newest(&self, stream: &Stream, shards: Shards) -> Result<Found, Error> {
        let mut replicas = self.replicas(stream, shards, Timestamp(0)).await;
        let next_shards = shards.limit(&mut replicas, NEWEST_SHARDS_MAX);

        let mut found = Found { next_shards, ..Found::default() };
        for (_, replica) in &replicas {
            let records = Backwards::from_tip(replica).take(ROWS_MAX / replicas.len()).await?;
            found.records.extend(listed(&records, stream).await);
        }
        Ok(found)
    }

    async fn of_time(
        &self,
        stream: &Stream,
        shards: Shards,
        from: Timestamp,
        after: Option<Bookmark>,
    ) -> Result<Found, Error> {
        let mut replicas = self.replicas(stream, shards, from).await;
        let next_shards = shards.limit(&mut replicas, MERGED_SHARDS_MAX);

        let merged = by_time::merge(&replicas, from, after).await?;
        let records = listed(&merged.records, stream).await;
        let next = merged.next.map(|bookmark| bookmark.to_string());
        Ok(Found { records, next, next_shards, reached: None })
    }

    async fn of_key(
        &self,
        stream: &Stream,
        key: &str,
        before: Option<SequenceNumber>,
    ) -> Result<Found, Error> {
        let hash = HashKey::of(key);
        let until = Instant::now() + SEARCH_TIME;
        let mut found = Found::default();
        // Children have higher ids than their parents.
        for shard in stream.map.shards().iter().rev() {
            let may_have_it =
                shard.range.contains(hash) || stream.settings.distribution == Distribution::Auto;
            if !may_have_it || before.is_some_and(|it| it.shard < shard.id) {
                continue;
            }
            let replica = self.replica(stream, shard.id).await?;
            let mut backwards = Backwards::from_tip(&replica);
            if let Some(before) = before.filter(|before| before.shard == shard.id) {
                backwards = backwards.before(before.position());
            }
            while let Some(records) = backwards.step().await? {
                let is_late = Instant::now() > until;
                for (place, record) in records.iter().enumerate() {
                    found.records.extend(Row::of_key(record, &stream.map, key, ROWS_MAX));
                    if found.records.len() == ROWS_MAX || (is_late && place + 1 == records.len()) {
                        let next = Some(record.sequence_number.to_string());
                        return Ok(Found { next, reached: Some(record.arrival), ..found });
                    }
                }
                // Entries in memory are read without a wait, and puts share this thread.
                tokio::task::yield_now().await;
            }
        }
        Ok(found)
    }

    async fn of_number(&self, stream: &Stream, number: SequenceNumber) -> Result<Found, Error> {
        if stream.map.get(number.shard).is_none() {
            return Ok(Found::default());
        }
        let replica = self.replica(stream, number.shard).await?;
        let at = number.position();
        replica.wait_applied(at.index, COMMIT_TIME).await;
        let page = replica.peek(at, at.index, 1, READ_BYTES_MAX).await?;
        let records = page.records.iter().filter(|record| record.sequence_number == number);
        let rows = records.map(|record| Row::of(record, &stream.map, USER_RECORDS_MAX));
        Ok(Found { records: rows.collect(), ..Found::default() })
    }
}

async fn listed(records: &[StoredRecord], stream: &Stream) -> Vec<Row> {
    let mut rows = vec![];
    for record in records {
        rows.push(Row::of(record, &stream.map, LISTED_USER_RECORDS_MAX));
        // Unpacking computes digests, and puts share this thread.
        tokio::task::yield_now().await;
    }
    rows
}
