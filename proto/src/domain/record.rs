//! Records and batches. `Batch::encode` is the payload of a shard's log entry: a format on disk,
//! which nodes of other versions read.
//!
//! Layout (little endian): `format u8 | arrival_ms u64 | count u32`, in format 2 then the calls,
//! then per record `flags u8 | key_len u16 | data_len u32 | explicit_hash_key 16 bytes big endian
//! if flags & 1 | key | data`. A flag that is not known is an error, so that an older node never
//! misreads a newer batch.
//!
//! Format 2 says which calls the records came in with, in runs of records of one call: `bytes u32 |
//! { call 16 bytes | start u32 | count u16 | kind u8 | ordinals }`, where the ordinals are a `first
//! u16` when they are consecutive (kind 0), else `count` of `u16` (kind 1). If the kind also has
//! the bit 2, the `u64` that marks a first attempt precedes the ordinals (since cluster version
//! 10). A batch whose records have no origin is written in format 1.
//!
//! Format 3 is encrypted. It begins like format 2, possibly without any call, and continues with an
//! envelope and the ciphertext of the records. `tristream_security::DataKey` defines those two.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::limits::{BATCH_RECORDS_MAX, PARTITION_KEY_BYTES_MAX, PARTITION_KEY_CHARS_MAX};
use super::{CallId, FirstAttempt, HashKey, Origin, Timestamp};

const FORMAT_PLAIN: u8 = 1;
const FORMAT_WITH_CALLS: u8 = 2;
const FORMAT_ENCRYPTED: u8 = 3;
const FLAG_EXPLICIT_HASH_KEY: u8 = 1;
const HEADER_BYTES: usize = 1 + 8 + 4;
const RECORD_HEADER_BYTES: usize = 1 + 2 + 4;
/// A run of one record, which has the most bytes per record.
const RUN_BYTES_MAX: usize = 16 + 4 + 2 + 1 + 8 + 2;
const CONSECUTIVE: u8 = 0;
const LISTED: u8 = 1;
const MARKED: u8 = 2;

/// A partition key: 1 to 256 Unicode characters, or none, where the stream distributes records by
/// itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionKey(Bytes);

impl PartitionKey {
    /// `None` when the key is empty or has more than 256 characters.
    pub fn new(text: &str) -> Option<PartitionKey> {
        is_key(text).then(|| PartitionKey(Bytes::copy_from_slice(text.as_bytes())))
    }

    /// Keeps the memory of `text`. `None` also when that is not UTF-8.
    pub fn from_utf8(text: Bytes) -> Option<PartitionKey> {
        std::str::from_utf8(&text).is_ok_and(is_key).then_some(PartitionKey(text))
    }

    pub(crate) fn from_string(text: String) -> Option<PartitionKey> {
        is_key(&text).then(|| PartitionKey(text.into()))
    }

    /// The key of a record whose producer gave none: an empty text.
    pub fn absent() -> PartitionKey {
        PartitionKey(Bytes::new())
    }

    /// `new`, but an empty text stands for no key.
    pub fn or_absent(text: &str) -> Option<PartitionKey> {
        if text.is_empty() { Some(PartitionKey::absent()) } else { PartitionKey::new(text) }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The key as text.
    pub fn as_str(&self) -> &str {
        // Checked on construction, both from text and from a decoded batch.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

fn is_key(text: &str) -> bool {
    let is_short = text.len() <= PARTITION_KEY_CHARS_MAX;
    !text.is_empty() && (is_short || text.chars().count() <= PARTITION_KEY_CHARS_MAX)
}

/// A record as its producer sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Decides the shard, unless `explicit_hash_key` does.
    pub partition_key: PartitionKey,
    /// Overrides the hash of the partition key.
    pub explicit_hash_key: Option<HashKey>,
    /// What the producer wants stored. May be empty.
    pub data: Bytes,
    /// The call it came in with, if known. A shard does not store two records of the same origin.
    pub origin: Option<Origin>,
}

/// The text is empty, or too long for a partition key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a partition key has 1 to 256 characters, not {characters}")]
pub struct InvalidPartitionKey {
    characters: usize,
}

impl Record {
    /// Creates a record. Records with the same partition key go to the same shard.
    ///
    /// # Errors
    /// The key is empty, or has more than 256 characters.
    pub fn new(
        partition_key: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Result<Record, InvalidPartitionKey> {
        let key = partition_key.as_ref();
        let partition_key = PartitionKey::new(key)
            .ok_or_else(|| InvalidPartitionKey { characters: key.chars().count() })?;
        Ok(Record { partition_key, explicit_hash_key: None, data: data.into(), origin: None })
    }

    /// Where the record falls in the key space.
    pub fn hash_key(&self) -> HashKey {
        self.explicit_hash_key.unwrap_or_else(|| HashKey::of_bytes(&self.partition_key.0))
    }

    /// What counts against limits: bytes of data and key.
    pub fn bytes(&self) -> usize {
        self.partition_key.0.len() + self.data.len()
    }
}

/// Records of one shard, stamped together by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// When the leader stamped the batch. Never goes back within a shard.
    pub arrival: Timestamp,
    /// In the order in which they get their sequence numbers.
    pub records: Vec<Record>,
}

/// Records of a batch that follow each other and came in with one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallRun {
    /// The call.
    pub call: CallId,
    /// The mark of their request, if that was a first attempt.
    pub first_attempt: Option<FirstAttempt>,
    /// Position of the first of them in the batch.
    pub start: u32,
    /// Their places in the call.
    pub ordinals: Vec<u16>,
}

/// The bytes are not a batch: damaged, or of a newer format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a record batch: {0}")]
pub struct BatchError(pub &'static str);

impl Batch {
    /// The length of an encrypted batch's envelope, which says how to find its key.
    pub const ENVELOPE_BYTES: usize = 28;
    /// The length of the authentication tag at the end of an encrypted batch.
    pub const TAG_BYTES: usize = 16;

    /// The batch as a log payload.
    pub fn encode(&self) -> Bytes {
        self.encode_after(&[])
    }

    /// The same behind `prefix`, which saves a copy.
    pub fn encode_after(&self, prefix: &[u8]) -> Bytes {
        self.write(prefix, None).0.freeze()
    }

    /// The batch in format 3 behind `prefix`, and the offset of its records, which the caller must
    /// encrypt.
    pub fn encode_to_encrypt(
        &self,
        prefix: &[u8],
        envelope: &[u8; Batch::ENVELOPE_BYTES],
    ) -> (BytesMut, usize) {
        self.write(prefix, Some(envelope))
    }

    fn write(&self, prefix: &[u8], envelope: Option<&[u8]>) -> (BytesMut, usize) {
        debug_assert!(self.records.len() <= BATCH_RECORDS_MAX);
        let runs = runs(&self.records);
        // Hardly more than is needed, since the log keeps the buffer. A run may list the ordinal of
        // each record.
        let each = |r: &Record| {
            r.bytes() + RECORD_HEADER_BYTES + 2 + r.explicit_hash_key.map_or(0, |_| 16)
        };
        let bytes = self.records.iter().map(each).sum::<usize>() + runs.len() * RUN_BYTES_MAX;
        let bytes = bytes + envelope.map_or(0, |envelope| envelope.len() + Batch::TAG_BYTES);
        let mut out = BytesMut::with_capacity(prefix.len() + HEADER_BYTES + 4 + bytes);

        out.put_slice(prefix);
        let format = match envelope {
            Some(_) => FORMAT_ENCRYPTED,
            None if runs.is_empty() => FORMAT_PLAIN,
            None => FORMAT_WITH_CALLS,
        };
        out.put_u8(format);
        out.put_u64_le(self.arrival.0);
        out.put_u32_le(self.records.len() as u32);
        if format != FORMAT_PLAIN {
            put_runs(&mut out, &runs);
        }
        out.put_slice(envelope.unwrap_or_default());

        let records_at = out.len();
        for record in &self.records {
            let mut header = [0; RECORD_HEADER_BYTES];
            header[0] = u8::from(record.explicit_hash_key.is_some()) * FLAG_EXPLICIT_HASH_KEY;
            header[1..3].copy_from_slice(&(record.partition_key.0.len() as u16).to_le_bytes());
            header[3..].copy_from_slice(&(record.data.len() as u32).to_le_bytes());
            out.extend_from_slice(&header);
            if let Some(key) = record.explicit_hash_key {
                out.put_u128(key.0);
            }
            out.extend_from_slice(&record.partition_key.0);
            out.extend_from_slice(&record.data);
        }

        (out, records_at)
    }

    /// Arrival and count without touching the records.
    pub fn peek(payload: &[u8]) -> Result<(Timestamp, u32), BatchError> {
        let mut head = payload.get(..HEADER_BYTES).ok_or(BatchError("shorter than its header"))?;
        if !matches!(head.get_u8(), FORMAT_PLAIN | FORMAT_WITH_CALLS | FORMAT_ENCRYPTED) {
            return Err(BatchError("unknown format"));
        }
        Ok((Timestamp(head.get_u64_le()), head.get_u32_le()))
    }

    /// The calls that the records came in with, without touching the records.
    pub fn calls(payload: &[u8]) -> Result<Vec<CallRun>, BatchError> {
        let (_, count) = Batch::peek(payload)?;
        if payload[0] == FORMAT_PLAIN {
            return Ok(vec![]);
        }
        take_runs(&mut &payload[HEADER_BYTES..], count)
    }

    /// The envelope of an encrypted batch, and the offset of its ciphertext. `None` if the batch is
    /// not encrypted.
    pub fn envelope(
        payload: &[u8],
    ) -> Result<Option<(&[u8; Batch::ENVELOPE_BYTES], usize)>, BatchError> {
        Batch::peek(payload)?;
        if payload[0] != FORMAT_ENCRYPTED {
            return Ok(None);
        }
        let find = || {
            let (calls_bytes, rest) = payload[HEADER_BYTES..].split_first_chunk()?;
            let rest = rest.get(u32::from_le_bytes(*calls_bytes) as usize..)?;
            let (envelope, ciphertext) = rest.split_first_chunk()?;
            Some((envelope, payload.len() - ciphertext.len()))
        };
        find().map(Some).ok_or(BatchError("ends before its ciphertext"))
    }

    /// Reads a payload back; keys and data share its memory. An encrypted batch is an error.
    pub fn decode(payload: Bytes) -> Result<Batch, BatchError> {
        match Batch::envelope(&payload)? {
            Some(_) => Err(BatchError("it is encrypted")),
            None => Batch::read(payload, 0),
        }
    }

    /// Reads a batch of format 3 whose ciphertext was replaced by its records.
    pub fn decode_decrypted(payload: Bytes) -> Result<Batch, BatchError> {
        Batch::envelope(&payload)?.ok_or(BatchError("it is not encrypted"))?;
        Batch::read(payload, Batch::ENVELOPE_BYTES)
    }

    fn read(mut payload: Bytes, envelope_bytes: usize) -> Result<Batch, BatchError> {
        let (arrival, count) = Batch::peek(&payload)?;
        let format = payload[0];
        payload.advance(HEADER_BYTES);
        if count as usize > BATCH_RECORDS_MAX {
            return Err(BatchError("more records than a batch may have"));
        }
        let runs = if format == FORMAT_PLAIN { vec![] } else { take_runs(&mut payload, count)? };
        payload.advance(envelope_bytes);
        let mut records = Vec::with_capacity(count as usize);
        for _ in 0..count {
            records.push(decode_record(&mut payload)?);
        }
        if payload.has_remaining() {
            return Err(BatchError("bytes after the last record"));
        }
        for CallRun { call, first_attempt, start, ordinals } in runs {
            for (record, ordinal) in records[start as usize..].iter_mut().zip(ordinals) {
                record.origin = Some(Origin { call, ordinal, first_attempt });
            }
        }
        Ok(Batch { arrival, records })
    }
}

fn runs(records: &[Record]) -> Vec<CallRun> {
    let mut runs: Vec<CallRun> = vec![];
    for (position, record) in (0u32..).zip(records) {
        let Some(Origin { call, ordinal, first_attempt }) = record.origin else { continue };
        let continues = |run: &CallRun| {
            let is_same_request = run.call == call && run.first_attempt == first_attempt;
            is_same_request && run.start + run.ordinals.len() as u32 == position
        };

        match runs.last_mut() {
            Some(run) if continues(run) => run.ordinals.push(ordinal),
            _ => {
                let ordinals = vec![ordinal];
                runs.push(CallRun { call, first_attempt, start: position, ordinals });
            }
        }
    }
    runs
}

fn put_runs(out: &mut BytesMut, runs: &[CallRun]) {
    let length_at = out.len();
    out.put_u32_le(0);
    for CallRun { call, first_attempt, start, ordinals } in runs {
        out.put_slice(&call.0);
        out.put_u32_le(*start);
        out.put_u16_le(ordinals.len() as u16);

        let is_consecutive = ordinals.windows(2).all(|it| it[0].checked_add(1) == Some(it[1]));
        let kind = if is_consecutive { CONSECUTIVE } else { LISTED };
        if first_attempt.is_some() {
            out.put_u8(kind | MARKED);
            out.put_u64_le(FirstAttempt::encode(*first_attempt));
        } else {
            out.put_u8(kind);
        }

        if is_consecutive {
            out.put_u16_le(ordinals[0]);
        } else {
            ordinals.iter().for_each(|&ordinal| out.extend_from_slice(&ordinal.to_le_bytes()));
        }
    }
    let length = (out.len() - length_at - 4) as u32;
    out[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
}

/// Takes the calls of a batch of `count` records off the front of `from`.
fn take_runs(from: &mut impl Buf, count: u32) -> Result<Vec<CallRun>, BatchError> {
    const SHORT: BatchError = BatchError("ends within its calls");
    if from.remaining() < 4 {
        return Err(SHORT);
    }

    let length = from.get_u32_le() as usize;
    let Some(rest) = from.remaining().checked_sub(length) else { return Err(SHORT) };
    let mut runs = vec![];
    let mut end = 0;
    while from.remaining() > rest {
        if from.remaining() - rest < 16 + 4 + 2 + 1 {
            return Err(SHORT);
        }

        let mut call = CallId([0; 16]);
        from.copy_to_slice(&mut call.0);
        let start = from.get_u32_le();
        let length = from.get_u16_le();
        let kind = from.get_u8();

        let mut first_attempt = None;
        if kind & MARKED != 0 {
            if from.remaining() - rest < 8 {
                return Err(SHORT);
            }
            first_attempt = FirstAttempt::decode(from.get_u64_le());
        }

        let room = (from.remaining() - rest) / 2;
        let ordinals = match kind & !MARKED {
            CONSECUTIVE if room >= 1 => {
                let first = from.get_u16_le();
                let last = first.checked_add(length.saturating_sub(1));
                (first..=last.ok_or(BatchError("ordinals run over"))?).collect()
            }
            LISTED if room >= usize::from(length) => {
                (0..length).map(|_| from.get_u16_le()).collect()
            }
            CONSECUTIVE | LISTED => return Err(SHORT),
            _ => return Err(BatchError("unknown kind of ordinals")),
        };

        let begins_after = start >= end;
        end = start.saturating_add(length.into());
        if length == 0 || !begins_after || end > count {
            return Err(BatchError("calls that fit no records"));
        }
        runs.push(CallRun { call, first_attempt, start, ordinals });
    }

    if from.remaining() != rest {
        return Err(SHORT);
    }
    Ok(runs)
}

fn decode_record(payload: &mut Bytes) -> Result<Record, BatchError> {
    const SHORT: BatchError = BatchError("ends within a record");
    if payload.remaining() < RECORD_HEADER_BYTES {
        return Err(SHORT);
    }
    let flags = payload.get_u8();
    let key_len = usize::from(payload.get_u16_le());
    let data_len = payload.get_u32_le() as usize;
    if flags & !FLAG_EXPLICIT_HASH_KEY != 0 {
        return Err(BatchError("unknown record flags"));
    }
    let hash_len = if flags & FLAG_EXPLICIT_HASH_KEY != 0 { 16 } else { 0 };
    if key_len > PARTITION_KEY_BYTES_MAX || payload.remaining() < hash_len + key_len + data_len {
        return Err(SHORT);
    }
    let explicit_hash_key = (hash_len > 0).then(|| HashKey(payload.get_u128()));
    let key = payload.split_to(key_len);
    if std::str::from_utf8(&key).is_err() {
        return Err(BatchError("partition key is not UTF-8"));
    }
    let data = payload.split_to(data_len);
    Ok(Record { partition_key: PartitionKey(key), explicit_hash_key, data, origin: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn record() -> impl Strategy<Value = Record> {
        (
            "\\PC{0,40}",
            proptest::option::of(any::<u128>()),
            proptest::collection::vec(any::<u8>(), 0..200),
            proptest::option::of((0u8..3, 0u16..4)),
        )
            .prop_map(|(key, hash, data, origin)| Record {
                partition_key: PartitionKey::or_absent(&key).expect("up to 40 characters"),
                explicit_hash_key: hash.map(HashKey),
                data: data.into(),
                origin: origin.map(|(call, ordinal)| Origin {
                    call: CallId([call; 16]),
                    ordinal,
                    // Some neighbors of one call have the same mark, and some have another or none.
                    first_attempt: FirstAttempt::decode(u64::from(ordinal / 2 % 3)),
                }),
            })
    }

    proptest! {
        #[test]
        fn batches_round_trip(arrival: u64, records in proptest::collection::vec(record(), 0..20)) {
            let batch = Batch { arrival: Timestamp(arrival), records };
            let bytes = batch.encode();
            prop_assert_eq!(Batch::peek(&bytes), Ok((batch.arrival, batch.records.len() as u32)));
            prop_assert_eq!(Batch::calls(&bytes), Ok(runs(&batch.records)));
            prop_assert_eq!(Batch::decode(bytes), Ok(batch));
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            for format in [FORMAT_PLAIN, FORMAT_WITH_CALLS, FORMAT_ENCRYPTED] {
                let mut tagged = vec![format];
                tagged.extend_from_slice(&bytes);
                let _ = Batch::calls(&tagged);
                let _ = Batch::decode_decrypted(tagged.clone().into());
                let _ = Batch::decode(tagged.into());
            }
            let _ = Batch::decode(bytes.into());
        }
    }

    #[test]
    fn partition_keys_are_counted_in_characters() {
        assert!(PartitionKey::new("").is_none());
        assert!(PartitionKey::new(&"ü".repeat(256)).is_some());
        assert!(PartitionKey::new(&"u".repeat(257)).is_none());
    }
}
