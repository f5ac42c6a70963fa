//! Finds records in this node's own replicas: the newest, those of a key, of a time, or of a sequence number.
//!
//! Invariant: an answer is bounded in rows, bytes and work; where there is more, it says how to go on. Must not know
//! whether other nodes have newer records.

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use tristream_proto::domain::{
    HashKey, ReadFrom, SequenceNumber, ShardId, StoredRecord, StreamName, Timestamp,
};
use tristream_proto::wire::RecordReceipt;

use super::Console;
use super::backwards::Backwards;
use crate::metadata::{Distribution, Stream};
use crate::router::Error;
use crate::shard::Handle;

const ROWS_MAX: usize = 24;
const SHARDS_MAX: usize = 12;
/// Bytes of a record's data that are shown.
const SHOWN_BYTES_MAX: usize = 1 << 10;
const READ_BYTES_MAX: usize = 1 << 20;
/// How long one request looks for a key. There is no index of keys.
const SEARCH_TIME: Duration = Duration::from_millis(80);

/// What somebody looks for.
#[derive(Debug)]
pub enum Search {
    /// A few records of each shard that has any, open shards first.
    Shards {
        /// The first ones from this time on, or else the newest.
        from: Option<Timestamp>,
        /// Only of this shard.
        only: Option<ShardId>,
        /// Shards to leave out at the beginning.
        skip: usize,
    },
    /// The records of a partition key, newest first, through splits and merges.
    Key {
        /// The key.
        key: String,
        /// The last record that an earlier search looked at.
        before: Option<SequenceNumber>,
    },
    /// One record.
    Number(SequenceNumber),
}

#[derive(Default, Serialize)]
struct Found {
    records: Vec<Row>,
    /// If there is more: the `skip` or `before` that leads to it.
    next: Option<String>,
    /// Of a key: the arrival of the oldest record that was looked at.
    reached: Option<Timestamp>,
}

#[derive(Serialize)]
struct Row {
    shard: ShardId,
    number: SequenceNumber,
    time: Timestamp,
    key: String,
    /// The beginning of the data: text, or else hex digits.
    data: String,
    is_text: bool,
    is_cut: bool,
    bytes: usize,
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
            Search::Shards { from, only, skip } => self.of_shards(&stream, from, only, skip).await,
            Search::Key { key, before } => self.of_key(&stream, &key, before).await,
            Search::Number(number) => self.of_number(&stream, number).await,
        }
    }

    /// The receipt of a record; `None` if this node's replica does not have it.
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
        self.parts.router.receipt(&stream, number).await
    }

    pub(super) fn replica(&self, stream: &Stream, id: ShardId) -> Result<Handle, Error> {
        let shard = stream.map.get(id).ok_or(Error::NoShard(id))?;
        let replica = self.parts.router.local_shard(shard.group);
        replica.ok_or_else(|| Error::Unavailable(format!("{id} is not open on this node yet")))
    }

    async fn of_shards(
        &self,
        stream: &Stream,
        from: Option<Timestamp>,
        only: Option<ShardId>,
        skip: usize,
    ) -> Result<Found, Error> {
        let closed = stream.map.shards().iter().rev().filter(|shard| !shard.is_open());
        let second = from.map_or(0, Timestamp::seconds);
        let mut replicas: Vec<Handle> = (stream.map.open().chain(closed))
            .filter(|shard| only.is_none_or(|only| only == shard.id))
            .filter_map(|shard| self.parts.router.local_shard(shard.group))
            .filter(|it| it.last_sequence_number().is_some_and(|last| last.record_second >= second))
            .skip(skip)
            .take(SHARDS_MAX + 1)
            .collect();
        let next = (replicas.len() > SHARDS_MAX).then(|| (skip + SHARDS_MAX).to_string());
        replicas.truncate(SHARDS_MAX);
        let mut found = Found { next, ..Found::default() };
        for replica in &replicas {
            let count = ROWS_MAX / replicas.len();
            let records = match from {
                None => Backwards::from_tip(replica).take(count).await?,
                Some(time) => {
                    let first = replica.seek(ReadFrom::Time(time)).await?;
                    replica.peek(first, u64::MAX, count, READ_BYTES_MAX).await?.records
                }
            };
            found.records.extend(records.iter().map(Row::of));
        }
        Ok(found)
    }

    async fn of_key(
        &self,
        stream: &Stream,
        key: &str,
        before: Option<SequenceNumber>,
    ) -> Result<Found, Error> {
        let (hash, until) = (HashKey::of(key), Instant::now() + SEARCH_TIME);
        let mut found = Found::default();
        // Children have higher ids than their parents.
        for shard in stream.map.shards().iter().rev() {
            let may_have_it =
                shard.range.contains(hash) || stream.settings.distribution == Distribution::Auto;
            if !may_have_it || before.is_some_and(|it| it.shard < shard.id) {
                continue;
            }
            let replica = self.replica(stream, shard.id)?;
            let mut backwards = Backwards::from_tip(&replica);
            if let Some(before) = before.filter(|before| before.shard == shard.id) {
                backwards = backwards.before(before.position());
            }
            while let Some(records) = backwards.step().await? {
                let is_late = Instant::now() > until;
                for (place, record) in records.iter().enumerate() {
                    if record.partition_key.as_str() == key {
                        found.records.push(Row::of(record));
                    }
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
        let (replica, at) = (self.replica(stream, number.shard)?, number.position());
        let page = replica.peek(at, at.index, 1, READ_BYTES_MAX).await?;
        let records = page.records.iter().filter(|record| record.sequence_number == number);
        Ok(Found { records: records.map(Row::of).collect(), ..Found::default() })
    }
}

impl Row {
    fn of(record: &StoredRecord) -> Row {
        let (data, is_text) = beginning(&record.data);
        Row {
            shard: record.sequence_number.shard,
            number: record.sequence_number,
            time: record.arrival,
            key: record.partition_key.as_str().to_owned(),
            data,
            is_text,
            is_cut: record.data.len() > SHOWN_BYTES_MAX,
            bytes: record.data.len(),
        }
    }
}

/// What is shown of some data, and whether that is text.
fn beginning(data: &[u8]) -> (String, bool) {
    let shown = &data[..data.len().min(SHOWN_BYTES_MAX)];
    match str::from_utf8(shown) {
        Ok(text) => (text.to_owned(), true),
        Err(error) if error.error_len().is_none() && shown.len() < data.len() => {
            beginning(&shown[..error.valid_up_to()])
        }
        Err(_) => {
            let digits = shown.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            (digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect(), false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_letters_and_other_data_is_hex() {
        assert_eq!(beginning("€".repeat(400).as_bytes()), ("€".repeat(341), true));
        assert_eq!(beginning(b"\x0a\xe2"), ("0ae2".to_owned(), false));
        assert_eq!(beginning(b""), (String::new(), true));
    }
}
