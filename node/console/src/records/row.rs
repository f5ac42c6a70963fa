//! What the console shows of one stored record, and of the user records in it if the KPL aggregated
//! them.
//!
//! Pure. Invariant: a row is bounded in user records and in bytes of data. Must not know how
//! records are found.

use serde::Serialize;
use tristream_client::{Aggregate, UserRecord};
use tristream_proto::domain::{
    PartitionKey, SequenceNumber, ShardId, ShardMap, StoredRecord, Timestamp,
};

/// Bytes of a record's data that are shown.
const SHOWN_BYTES_MAX: usize = 1 << 10;

#[derive(Serialize)]
pub(super) struct Row {
    shard: ShardId,
    number: SequenceNumber,
    time: Timestamp,
    #[serde(flatten)]
    content: Content,
    /// Present if the record is a valid aggregated record.
    #[serde(skip_serializing_if = "Option::is_none")]
    aggregate: Option<Unpacked>,
}

#[derive(Serialize)]
struct Content {
    key: String,
    /// The beginning of the data: text, or else hex digits.
    data: String,
    is_text: bool,
    is_cut: bool,
    bytes: usize,
}

#[derive(Serialize)]
struct Unpacked {
    /// The number of all user records, including those that are not shown.
    count: usize,
    /// A key belongs to another shard, so consumers skip all of them.
    is_skipped: bool,
    records: Vec<UserRow>,
}

#[derive(Serialize)]
struct UserRow {
    subsequence: u64,
    #[serde(flatten)]
    content: Content,
}

impl Row {
    /// The row of a record, with at most `limit` of its user records.
    pub(super) fn of(record: &StoredRecord, map: &ShardMap, limit: usize) -> Row {
        let aggregate = Aggregate::parse(record).ok().flatten();
        let unpack = |it: Aggregate| Unpacked::of(record, map, &it, it.user_records().take(limit));
        Row::new(record, aggregate.map(unpack))
    }

    /// The row of a record if it has the key, or if a user record in it does. Shows at most `limit`
    /// of those.
    pub(super) fn of_key(
        record: &StoredRecord,
        map: &ShardMap,
        key: &str,
        limit: usize,
    ) -> Option<Row> {
        let has_key = record.partition_key.as_str() == key;
        let Ok(Some(aggregate)) = Aggregate::parse(record) else {
            return has_key.then(|| Row::new(record, None));
        };
        let matching = aggregate.user_records().filter(|it| it.partition_key.as_str() == key);
        let mut matching = matching.take(limit).peekable();
        (has_key || matching.peek().is_some())
            .then(|| Row::new(record, Some(Unpacked::of(record, map, &aggregate, matching))))
    }

    fn new(record: &StoredRecord, aggregate: Option<Unpacked>) -> Row {
        Row {
            shard: record.sequence_number.shard,
            number: record.sequence_number,
            time: record.arrival,
            content: Content::of(&record.partition_key, &record.data),
            aggregate,
        }
    }
}

impl Unpacked {
    fn of(
        record: &StoredRecord,
        map: &ShardMap,
        aggregate: &Aggregate,
        shown: impl Iterator<Item = UserRecord>,
    ) -> Unpacked {
        let shard = map.get(record.sequence_number.shard);
        let row = |user: UserRecord| UserRow {
            subsequence: user.subsequence_number,
            content: Content::of(&user.partition_key, &user.data),
        };
        Unpacked {
            count: aggregate.count(),
            is_skipped: shard.is_some_and(|shard| !aggregate.belongs_to(shard.range)),
            records: shown.map(row).collect(),
        }
    }
}

impl Content {
    fn of(key: &PartitionKey, all: &[u8]) -> Content {
        let (data, is_text) = beginning(all);
        let key = key.as_str().to_owned();
        let bytes = all.len();
        Content { key, data, is_text, is_cut: bytes > SHOWN_BYTES_MAX, bytes }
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
