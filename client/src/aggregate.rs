//! Unpacks the aggregated records of the Kinesis Producer Library (KPL) by the rules of the Kinesis
//! Client Library (KCL). An aggregated record is a magic number, a protobuf message, and the MD5
//! digest of that message:
//!
//! ```text
//! AggregatedRecord  1: repeated string partition keys, 2: repeated string explicit hash keys,
//!                   3: repeated Record
//! Record            1: required uint64 key index, 2: optional uint64 hash key index,
//!                   3: required bytes data
//! ```
//!
//! Pure. Invariant: user records are decoded one at a time and share the memory of the stored
//! record, so a record with a million entries does not become a million allocations. Must not know
//! how records are read.

mod protobuf;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use md5::{Digest, Md5};
use tristream_proto::domain::{
    HashKey, HashKeyRange, PartitionKey, SequenceNumber, StoredRecord, Timestamp,
};

use crate::subscription::Event;
use protobuf::{Fields, Value};

const MAGIC: [u8; 4] = [0xf3, 0x89, 0x9a, 0xc2];
const DIGEST_BYTES: usize = 16;

/// A record as the application wrote it: one entry of an aggregated record, or a whole record that
/// is not aggregated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserRecord {
    /// The sequence number of the stored record. All entries of an aggregated record share it.
    pub sequence_number: SequenceNumber,
    /// The position within the aggregated record, from 0. It is 0 if the record is not aggregated.
    pub subsequence_number: u64,
    /// Whether it is an entry of an aggregated record.
    pub aggregated: bool,
    /// The arrival time of the stored record.
    pub arrival: Timestamp,
    /// Its own partition key, which may differ from that of the stored record.
    pub partition_key: PartitionKey,
    /// Its explicit hash key. Only aggregated records retain one.
    pub explicit_hash_key: Option<HashKey>,
    /// Its data.
    pub data: Bytes,
}

impl From<&StoredRecord> for UserRecord {
    /// The whole record, without unpacking it.
    fn from(record: &StoredRecord) -> UserRecord {
        UserRecord {
            sequence_number: record.sequence_number,
            subsequence_number: 0,
            aggregated: false,
            arrival: record.arrival,
            partition_key: record.partition_key.clone(),
            explicit_hash_key: None,
            data: record.data.clone(),
        }
    }
}

/// Why a record that begins with the KPL's magic number cannot be unpacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidAggregate {
    /// The digest does not match the message.
    #[error("its MD5 digest does not match")]
    Digest,
    /// The message is not valid protobuf, lacks a required field, or refers to a key that is
    /// missing or invalid.
    #[error("its protobuf message is malformed")]
    Message,
}

/// A valid aggregated record.
#[derive(Clone, Debug)]
pub struct Aggregate {
    sequence_number: SequenceNumber,
    arrival: Timestamp,
    message: Bytes,
    /// The offset in `message` of each partition key. `hash_keys` has the same for the explicit
    /// hash keys.
    keys: Vec<u32>,
    hash_keys: Vec<u32>,
    count: usize,
}

impl Aggregate {
    /// Whether the data begins with the KPL's magic number and is long enough. Does not verify the
    /// digest.
    pub fn is_likely(data: &[u8]) -> bool {
        data.starts_with(&MAGIC) && data.len() > MAGIC.len() + DIGEST_BYTES
    }

    /// Parses and verifies an aggregated record. Returns `None` for an ordinary record.
    pub fn parse(record: &StoredRecord) -> Result<Option<Aggregate>, InvalidAggregate> {
        if !Aggregate::is_likely(&record.data) {
            return Ok(None);
        }
        let mut message = record.data.slice(MAGIC.len()..);
        let digest = message.split_off(message.len() - DIGEST_BYTES);
        if Md5::digest(&message)[..] != digest[..] {
            return Err(InvalidAggregate::Digest);
        }
        Aggregate::index(record, message).map(Some).ok_or(InvalidAggregate::Message)
    }

    /// The number of user records.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether the hash keys of all user records are in the range of a shard. The KCL skips an
    /// aggregated record that fails this test, because the KPL packed it using an outdated shard
    /// map and will put its user records again.
    pub fn belongs_to(&self, range: HashKeyRange) -> bool {
        self.user_records().all(|record| {
            let of_key = || HashKey::of(record.partition_key.as_str());
            range.contains(record.explicit_hash_key.unwrap_or_else(of_key))
        })
    }

    /// The user records, in order.
    pub fn user_records(&self) -> impl Iterator<Item = UserRecord> + use<> {
        let aggregate = self.clone();
        let entries = Fields::of(self.message.clone()).filter_map(|field| match field {
            (3, Value::Bytes(entry)) => Some(entry),
            _ => None,
        });
        entries.zip(0..).map_while(move |(entry, number)| aggregate.decode(entry, number))
    }

    /// Finds the key tables, and checks that every user record can be decoded.
    fn index(record: &StoredRecord, message: Bytes) -> Option<Aggregate> {
        let mut keys = Vec::new();
        let mut hash_keys = Vec::new();
        let mut count = 0;
        let mut fields = Fields::of(message.clone());
        while fields.remaining() > 0 {
            let offset = u32::try_from(message.len() - fields.remaining()).ok()?;
            match fields.next()? {
                (1, Value::Bytes(_)) => keys.push(offset),
                (2, Value::Bytes(_)) => hash_keys.push(offset),
                (3, Value::Bytes(_)) => count += 1,
                _ => {}
            }
        }
        let StoredRecord { sequence_number, arrival, .. } = *record;
        let aggregate = Aggregate { sequence_number, arrival, message, keys, hash_keys, count };
        (aggregate.user_records().count() == count).then_some(aggregate)
    }

    fn decode(&self, entry: Bytes, subsequence_number: u64) -> Option<UserRecord> {
        let mut key = None;
        let mut hash_key = None;
        let mut data = None;
        let mut fields = Fields::of(entry);
        while fields.remaining() > 0 {
            match fields.next()? {
                (1, Value::Integer(index)) => key = Some(index),
                (2, Value::Integer(index)) => hash_key = Some(index),
                (3, Value::Bytes(bytes)) => data = Some(bytes),
                _ => {}
            }
        }

        let explicit_hash_key = match hash_key {
            // A hash key has at most 39 decimal digits. Rejecting much longer text keeps the work
            // per user record small.
            Some(index) => {
                let digits = self.look_up(&self.hash_keys, index).filter(|it| it.len() <= 64)?;
                Some(str::from_utf8(&digits).ok()?.parse().ok()?)
            }
            None => None,
        };

        Some(UserRecord {
            sequence_number: self.sequence_number,
            subsequence_number,
            aggregated: true,
            arrival: self.arrival,
            partition_key: match self.look_up(&self.keys, key?)? {
                key if key.is_empty() => PartitionKey::absent(),
                key => PartitionKey::from_utf8(key)?,
            },
            explicit_hash_key,
            data: data?,
        })
    }

    fn look_up(&self, table: &[u32], index: u64) -> Option<Bytes> {
        let offset = *table.get(usize::try_from(index).ok()?)?;
        match Fields::of(self.message.slice(offset as usize..)).next()? {
            (_, Value::Bytes(bytes)) => Some(bytes),
            _ => None,
        }
    }
}

/// An [`Event`] whose aggregated records can be unpacked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnpackedEvent {
    /// The event, with the records as they are stored.
    pub event: Event,
    /// The hash key range of its shard.
    pub range: HashKeyRange,
}

impl UnpackedEvent {
    /// The user records, in order. An ordinary record and an [invalid aggregate](InvalidAggregate)
    /// are returned whole. An aggregate that does not [belong to the shard](Aggregate::belongs_to)
    /// is skipped.
    pub fn user_records(&self) -> impl Iterator<Item = UserRecord> {
        unpack(&self.event.records, self.range)
    }
}

/// Unpacks `records`, which come from a shard with the hash key range `range`, into user records.
pub(crate) fn unpack(
    records: &[StoredRecord],
    range: HashKeyRange,
) -> impl Iterator<Item = UserRecord> {
    records.iter().flat_map(move |record| {
        let aggregate = Aggregate::parse(record).ok().flatten();
        let whole = aggregate.is_none().then(|| UserRecord::from(record));
        let kept = aggregate.filter(|aggregate| aggregate.belongs_to(range));
        whole.into_iter().chain(kept.into_iter().flat_map(|kept| kept.user_records()))
    })
}
