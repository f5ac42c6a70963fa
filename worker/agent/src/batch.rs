//! Gathers records into a batch, and gives it its id and its partition keys.
//!
//! Invariant: a batch fits one call of PutRecords or PutRecordBatch. Its id and its "random" keys
//! derive from the id of the batch before it, from its byte ranges and from its data.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tristream_proto::domain::limits::PUT_RECORDS_BYTES_MAX;

use crate::short_hash;

/// The limits of Firehose, which are below those of streams.
pub(crate) const DELIVERY_RECORD_BYTES_MAX: usize = 1_024_000;
pub(crate) const RECORDS_MAX: usize = 500;
pub(crate) const BYTES_MAX: usize = 4 << 20;

pub(crate) type Id = [u8; 16];

#[derive(Clone, Debug)]
pub(crate) struct Rules {
    pub(crate) keys: Keys,
    pub(crate) records_max: usize,
    pub(crate) bytes_max: usize,
    /// Records are joined up to this size.
    pub(crate) aggregate_bytes: usize,
    /// Follows every record that is whole.
    pub(crate) ending: &'static str,
    pub(crate) truncated_ending: String,
}

#[derive(Clone, Debug)]
pub(crate) enum Keys {
    Random,
    OfData,
    Fixed(String),
}

/// A batch whose bounds are fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) id: Id,
    pub(crate) entries: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) key: String,
    #[serde(with = "crate::state::base64_text")]
    pub(crate) data: Vec<u8>,
}

/// A batch that still takes records.
#[derive(Default)]
pub(crate) struct Buffer {
    records: Vec<Vec<u8>>,
    bytes: usize,
    content: Sha256,
}

impl Rules {
    /// The data of a record that is cut to at most `bytes_max`, between characters.
    pub(crate) fn truncated(&self, data: &[u8], bytes_max: usize) -> Vec<u8> {
        let end = data.len().min(bytes_max - self.truncated_ending.len());
        let is_boundary = |at: &usize| data.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
        let end = (end.saturating_sub(3)..=end).rfind(is_boundary).unwrap_or(end);
        [&data[..end], self.truncated_ending.as_bytes()].concat()
    }

    /// The most data that fits into a call beside its key.
    pub(crate) fn data_bytes_max(&self) -> usize {
        let key_bytes = match &self.keys {
            Keys::Fixed(key) => key.len(),
            Keys::Random | Keys::OfData => short_hash(&[]).len(),
        };
        PUT_RECORDS_BYTES_MAX - key_bytes
    }
}

impl Buffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether there is no reason to wait for more records.
    pub(crate) fn is_full(&self, rules: &Rules) -> bool {
        self.bytes >= rules.bytes_max
            || (rules.aggregate_bytes == 0 && self.records.len() >= rules.records_max)
    }

    /// Adds the record that was read from this range of a file, unless there is no room.
    pub(crate) fn push(&mut self, rules: &Rules, data: &[u8], range: Range<u64>) -> bool {
        if !self.is_empty() && self.bytes + data.len() > rules.bytes_max {
            return false;
        }
        let count = self.records.len();
        let joined_max = rules.aggregate_bytes.min(DELIVERY_RECORD_BYTES_MAX);
        match self.records.last_mut() {
            Some(last) if joined_max > 0 && last.len() + data.len() <= joined_max => {
                last.extend(data);
            }
            _ if count >= rules.records_max => return false,
            _ => self.records.push(data.to_vec()),
        }
        self.bytes += data.len();
        for part in [&range.start.to_be_bytes(), &range.end.to_be_bytes(), data] {
            self.content.update(part);
        }
        true
    }

    pub(crate) fn seal(self, rules: &Rules, previous: Id) -> Batch {
        let digest = self.content.chain_update(previous).finalize();
        let id: Id = std::array::from_fn(|at| digest[at]);
        let entry = |(number, data): (u32, Vec<u8>)| {
            let key = match &rules.keys {
                Keys::Random => short_hash(&[&id[..], &number.to_be_bytes()].concat()),
                Keys::OfData => short_hash(&data),
                Keys::Fixed(key) => key.clone(),
            };
            Entry { key, data }
        };
        Batch { id, entries: (0..).zip(self.records).map(entry).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(aggregate_bytes: usize) -> Rules {
        let keys = Keys::Random;
        let truncated_ending = "…".to_owned();
        Rules {
            keys,
            records_max: 2,
            bytes_max: 9,
            aggregate_bytes,
            ending: "\n",
            truncated_ending,
        }
    }

    #[test]
    fn a_batch_ends_at_either_limit_and_equal_batches_differ_in_their_ids() {
        let fill = |aggregate_bytes, previous| {
            let rules = rules(aggregate_bytes);
            let mut buffer = Buffer::default();
            while buffer.push(&rules, b"a\n", 0..2) {}
            buffer.seal(&rules, previous)
        };
        let sizes = |batch: Batch| batch.entries.iter().map(|it| it.data.len()).collect::<Vec<_>>();
        assert_eq!((sizes(fill(0, [0; 16])), sizes(fill(6, [0; 16]))), (vec![2, 2], vec![6, 2]));
        let first = fill(0, [0; 16]);
        assert_eq!(first, fill(0, [0; 16]));
        assert_ne!(first.id, fill(0, first.id).id);
    }

    #[test]
    fn a_long_record_is_cut_between_characters() {
        assert_eq!(rules(0).truncated("éééé".as_bytes(), 8), "éé…".as_bytes());
    }
}
