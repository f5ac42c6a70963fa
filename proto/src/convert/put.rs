//! Encodes and decodes a `PutRequest` without a `wire::Record` for each record, which would cost an
//! allocation and several reference counts on both sides.
//!
//! Invariant: the results are those of prost. A record with an unusual encoding, or with a mistake,
//! is left to it.

use bytes::{BufMut, Bytes};
use prost::encoding::{
    DecodeContext, decode_key, decode_varint, encode_varint, encoded_len_varint,
};
use prost::{DecodeError, Message};

use super::BadMessage;
use crate::domain::limits::PUT_RECORDS_COUNT_MAX;
use crate::domain::{CallId, FirstAttempt, HashKey, Origin, PartitionKey, Record};
use crate::wire;

/// The byte that begins the field `records` of a `PutRequest`.
const RECORD: u8 = bytes_field(6);
/// The bytes that begin the partition key, the explicit hash key, the data and the call ID of a
/// `Record`.
const FIELDS: [u8; 4] = [bytes_field(1), bytes_field(2), bytes_field(3), bytes_field(4)];
const ORDINAL: u8 = 5 << 3;
const FIRST_ATTEMPT: u8 = 6 << 3 | 1;
/// The most bytes that a record needs besides its key and data.
const OVERHEAD_BYTES_MAX: usize = 65;

const fn bytes_field(number: u8) -> u8 {
    number << 3 | 2
}

/// A `PutRequest` whose records are converted.
#[derive(Debug, PartialEq)]
pub struct Put {
    /// All fields except the records.
    pub request: wire::PutRequest,
    /// The records, or the mistake in the first invalid one.
    pub records: Result<Vec<Record>, BadMessage>,
}

impl From<wire::PutRequest> for Put {
    fn from(mut request: wire::PutRequest) -> Put {
        let records = std::mem::take(&mut request.records).into_iter().map(Record::try_from);
        Put { records: records.collect(), request }
    }
}

impl Put {
    /// Encodes `request` with these records.
    pub fn encode(request: &wire::PutRequest, records: &[&Record]) -> Bytes {
        let room: usize = records.iter().map(|it| it.bytes() + OVERHEAD_BYTES_MAX).sum();
        let mut out = Vec::with_capacity(request.encoded_len() + room);
        request.encode_raw(&mut out);
        records.iter().for_each(|record| put_record(&mut out, record));
        out.into()
    }

    /// Decodes a request. Its keys and data share the memory of `message`.
    pub fn decode(message: &Bytes) -> Result<Put, DecodeError> {
        let mut rest = &message[..];
        let mut request = wire::PutRequest::default();
        let mut records = Vec::new();
        while let Some(&first) = rest.first() {
            if first == RECORD {
                let start = message.len() - rest.len();
                let Some(record) = take(&mut rest, RECORD).and_then(|it| usual(message, it)) else {
                    return wire::PutRequest::decode(message.clone()).map(Put::from);
                };
                if records.is_empty() {
                    // Assume that the others are as long as this one.
                    let count = message.len() / (message.len() - rest.len() - start);
                    records.reserve_exact(PUT_RECORDS_COUNT_MAX.min(count + count / 8));
                }
                records.push(record);
            } else {
                let (number, kind) = decode_key(&mut rest)?;
                request.merge_field(number, kind, &mut rest, DecodeContext::default())?;
            }
        }
        if request.records.is_empty() {
            Ok(Put { request, records: Ok(records) })
        } else {
            // A sender may spell the number of a field with more bytes than it needs.
            wire::PutRequest::decode(message.clone()).map(Put::from)
        }
    }
}

fn put_record(out: &mut Vec<u8>, record: &Record) {
    let hash_key = record.explicit_hash_key.map(|key| key.0.to_be_bytes());
    let values: [&[u8]; 4] = [
        record.partition_key.as_bytes(),
        hash_key.as_ref().map_or(&[], |key| key),
        &record.data,
        record.origin.as_ref().map_or(&[], |origin| &origin.call.0),
    ];
    let ordinal = record.origin.map_or(0, |origin| u64::from(origin.ordinal));
    let head_bytes = |number: u64| if number == 0 { 0 } else { 1 + encoded_len_varint(number) };
    let length: usize = values.iter().map(|it| head_bytes(it.len() as u64) + it.len()).sum();
    let mark = FirstAttempt::encode(record.origin.and_then(|origin| origin.first_attempt));
    let mark_bytes = if mark == 0 { 0 } else { 1 + size_of_val(&mark) };

    out.put_u8(RECORD);
    encode_varint((length + head_bytes(ordinal) + mark_bytes) as u64, out);
    for (field, value) in FIELDS.into_iter().zip(values).filter(|(_, value)| !value.is_empty()) {
        out.push(field);
        encode_varint(value.len() as u64, out);
        out.extend_from_slice(value);
    }
    if ordinal != 0 {
        out.push(ORDINAL);
        encode_varint(ordinal, out);
    }
    if mark != 0 {
        out.push(FIRST_ATTEMPT);
        out.put_u64_le(mark);
    }
}

/// Decodes a valid record that has a partition key, and its fields in order. `from` is a part of
/// `message`.
fn usual(message: &Bytes, mut from: &[u8]) -> Option<Record> {
    let [key, hash_key, data, call] = FIELDS.map(|field| take(&mut from, field));
    let mut ordinal = 0;
    if let [ORDINAL, rest @ ..] = from {
        from = rest;
        ordinal = decode_varint(&mut from).ok()?;
    }
    let first_attempt = match from {
        [] => None,
        [FIRST_ATTEMPT, mark @ ..] => {
            FirstAttempt::decode(u64::from_le_bytes(mark.try_into().ok()?))
        }
        _ => return None,
    };

    let explicit_hash_key = match hash_key? {
        [] => None,
        key => Some(HashKey(u128::from_be_bytes(key.try_into().ok()?))),
    };
    let origin = match call? {
        [] => None,
        id => Some(Origin {
            call: CallId(id.try_into().ok()?),
            ordinal: ordinal.try_into().ok()?,
            first_attempt,
        }),
    };
    let partition_key = PartitionKey::from_utf8(message.slice_ref(key?))?;
    Some(Record { partition_key, explicit_hash_key, data: message.slice_ref(data?), origin })
}

/// Takes the value of `field` off the front of `from`. It is empty if another field comes next, and
/// `None` if it is cut short.
fn take<'a>(from: &mut &'a [u8], field: u8) -> Option<&'a [u8]> {
    let Some(rest) = from.strip_prefix(&[field]) else { return Some(&[]) };
    *from = rest;
    let length = decode_varint(from).ok()?;
    from.split_off(..usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn origins() -> impl Strategy<Value = Option<Origin>> {
        let origin = |(id, ordinal, mark): (_, _, Option<u64>)| Origin {
            call: CallId(id),
            ordinal,
            first_attempt: mark.map(FirstAttempt::minted),
        };
        proptest::option::of(any::<([u8; 16], u16, Option<u64>)>().prop_map(origin))
    }

    fn records() -> impl Strategy<Value = Vec<Record>> {
        let parts = (".{0,256}", any::<Option<u128>>(), vec(any::<u8>(), 0..200));
        let record = (parts, origins()).prop_map(|(parts, origin)| Record {
            partition_key: PartitionKey::or_absent(&parts.0).unwrap(),
            explicit_hash_key: parts.1.map(HashKey),
            data: parts.2.into(),
            origin,
        });
        vec(record, 0..4)
    }

    fn request(records: &[Record]) -> wire::PutRequest {
        wire::PutRequest {
            stream: "orders".to_owned(),
            group: 300,
            records: wire::Record::all(records),
            deadline_ms: 2_000,
            takes_part: true,
            ..Default::default()
        }
    }

    fn by_prost(message: &Bytes) -> Option<Put> {
        wire::PutRequest::decode(message.clone()).map(Put::from).ok()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2_000,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn prost_reads_what_is_encoded_here(records in records()) {
            let message = Put::encode(&request(&[]), &Vec::from_iter(&records));
            prop_assert_eq!(message.len(), request(&records).encoded_len());
            prop_assert_eq!(wire::PutRequest::decode(message), Ok(request(&records)));
        }

        #[test]
        fn any_message_is_decoded_as_by_prost(
            records in records(),
            changes in vec((any::<Index>(), prop_oneof![0..64_u8, any::<u8>()]), 0..3),
            end in any::<Option<Index>>(),
        ) {
            let mut message = request(&records).encode_to_vec();
            for (at, byte) in changes {
                *at.get_mut(&mut message) = byte;
            }
            message.truncate(end.map_or(usize::MAX, |end| end.index(message.len())));
            let message = Bytes::from(message);
            prop_assert_eq!(Put::decode(&message).ok(), by_prost(&message));
        }

        #[test]
        fn records_with_a_key_take_the_fast_path(records in records()) {
            for record in records.iter().filter(|it| !it.partition_key.as_str().is_empty()) {
                let message = Bytes::from(wire::Record::from(record).encode_to_vec());
                prop_assert_eq!(usual(&message, &message), Some(record.clone()));
            }
        }
    }

    #[test]
    fn a_record_whose_field_number_is_padded_keeps_its_place() {
        let records = ["a", "b"].map(|key| Record::new(key, "data").unwrap());
        let plain = Put::encode(&wire::PutRequest::default(), &records.each_ref());
        let padded = Bytes::from([&[RECORD | 0x80, 0], &plain[1..]].concat());
        assert_eq!(Put::decode(&padded).unwrap().records, Ok(records.to_vec()));
    }
}
