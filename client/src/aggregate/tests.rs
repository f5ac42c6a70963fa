//! Tests unpacking against a record of AWS's own aggregator, and against messages that `prost`
//! encodes.

use prost::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tristream_proto::domain::ShardId;

use super::*;

/// Written by the Python package aws-kinesis-agg 1.2.3: tea for alice, coffee for bob, and cake for
/// alice.
const FROM_AWS: &[u8] = b"\xf3\x89\x9a\xc2\n\x05alice\n\x03bob\x1a\x07\x08\x00\x1a\x03tea\
    \x1a\n\x08\x01\x1a\x06coffee\x1a\x08\x08\x00\x1a\x04cakeK2rp\xb6\xad,\xb4S\xa2gco\xbcF^";

#[derive(Clone, PartialEq, Message)]
struct Packed {
    #[prost(string, repeated, tag = 1)]
    keys: Vec<String>,
    #[prost(string, repeated, tag = 2)]
    hash_keys: Vec<String>,
    #[prost(message, repeated, tag = 3)]
    records: Vec<Entry>,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(uint64, optional, tag = 1)]
    key: Option<u64>,
    #[prost(uint64, optional, tag = 2)]
    hash_key: Option<u64>,
    #[prost(bytes = "vec", optional, tag = 3)]
    data: Option<Vec<u8>>,
    /// Tags, and fields that a later format may add, are ignored.
    #[prost(string, repeated, tag = 4)]
    tags: Vec<String>,
    #[prost(fixed64, optional, tag = 20)]
    wide: Option<u64>,
    #[prost(fixed32, optional, tag = 21)]
    narrow: Option<u32>,
}

fn entry(key: u64, hash_key: Option<u64>, data: &[u8]) -> Entry {
    Entry { key: Some(key), hash_key, data: Some(data.to_vec()), ..Entry::default() }
}

fn seal(message: &[u8]) -> Vec<u8> {
    [&MAGIC, message, &Md5::digest(message)[..]].concat()
}

fn pack(keys: &[&str], hash_keys: &[&str], records: Vec<Entry>) -> Vec<u8> {
    let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    seal(&Packed { keys: owned(keys), hash_keys: owned(hash_keys), records }.encode_to_vec())
}

fn stored(data: &[u8]) -> StoredRecord {
    StoredRecord {
        sequence_number: SequenceNumber::start_of(ShardId::from(0), 1_790_000_000),
        arrival: Timestamp(7),
        partition_key: PartitionKey::new("a").unwrap(),
        data: data.to_vec().into(),
    }
}

/// The user records of one record in the first of so many shards.
fn unpack(data: &[u8], shards: u32) -> Vec<UserRecord> {
    let shard = ShardId::from(0);
    let records = vec![stored(data)];
    let event = Event {
        shard,
        records,
        millis_behind: 0,
        stale: false,
        next: None,
        end: None,
        time: Default::default(),
    };
    UnpackedEvent { event, range: HashKeyRange::uniform(shards)[0] }.user_records().collect()
}

#[test]
fn a_record_of_the_aws_aggregator_is_unpacked() {
    let records = unpack(FROM_AWS, 1);
    let found: Vec<_> = records
        .iter()
        .map(|it| (it.subsequence_number, it.partition_key.as_str(), &it.data[..]))
        .collect();
    assert_eq!(found, [(0, "alice", &b"tea"[..]), (1, "bob", b"coffee"), (2, "alice", b"cake")]);
    let outer = stored(FROM_AWS);
    for record in records {
        assert!(record.aggregated);
        assert_eq!(
            (record.sequence_number, record.arrival),
            (outer.sequence_number, outer.arrival)
        );
    }
}

#[test]
fn what_is_not_a_valid_aggregate_is_returned_whole() {
    let mut changed = FROM_AWS.to_vec();
    changed[6] ^= 1;
    let malformed = Some(InvalidAggregate::Message);
    for (data, error) in [
        (b"plain".to_vec(), None),
        (vec![], None),
        (seal(b""), None),
        (changed, Some(InvalidAggregate::Digest)),
        (seal(b"\x1a\x7f"), malformed),
        (pack(&["k"], &[], vec![Entry { data: None, ..entry(0, None, b"") }]), malformed),
        (pack(&["k"], &[], vec![Entry { key: None, ..entry(0, None, b"") }]), malformed),
        (pack(&["k"], &[], vec![entry(0, None, b""), entry(1, None, b"")]), malformed),
        (pack(&["k"], &[], vec![entry(0, Some(0), b"")]), malformed),
        (pack(&["k"], &["x"], vec![entry(0, Some(0), b"")]), malformed),
    ] {
        assert_eq!(Aggregate::parse(&stored(&data)).err(), error, "{data:?}");
        assert_eq!(unpack(&data, 1), [UserRecord::from(&stored(&data))], "{data:?}");
    }
}

#[test]
fn one_hash_key_outside_the_shard_skips_the_whole_aggregate() {
    // The hash of "alice" is in the lower half of the key space, and that of "bob" in the upper
    // half.
    assert_eq!(unpack(FROM_AWS, 2), []);
    let last = HashKeyRange::uniform(2)[0].last.0;
    for (key, hash_key, count) in [("bob", last, 2), ("alice", last + 1, 0)] {
        let records = vec![entry(0, None, b"1"), entry(1, Some(0), b"2")];
        let data = pack(&["alice", key], &[&hash_key.to_string()], records);
        assert_eq!(unpack(&data, 2).len(), count, "the explicit hash key decides for {key}");
    }
}

#[test]
fn random_aggregates_round_trip_and_damaged_ones_never_panic() {
    for seed in 0..100 {
        let mut random = SmallRng::seed_from_u64(seed);
        let keys: Vec<String> = (1..200).map(|length| "é".repeat(length)).collect();
        let hash_keys: Vec<String> = (0..3).map(|_| random.random::<u128>().to_string()).collect();
        let records: Vec<Entry> = (0..random.random_range(0..8))
            .map(|_| Entry {
                key: Some(random.random_range(0..199)),
                hash_key: random.random_bool(0.5).then(|| random.random_range(0..3)),
                data: Some(vec![random.random(); random.random_range(0..300)]),
                tags: vec!["\n\x01t".to_owned(); random.random_range(0..2)],
                wide: random.random_bool(0.2).then_some(1),
                narrow: random.random_bool(0.2).then_some(1),
            })
            .collect();
        let packed = Packed { keys, hash_keys, records };
        let mut message = packed.encode_to_vec();
        let found = unpack(&seal(&message), 1);
        assert_eq!(found.len(), packed.records.len(), "seed {seed}");
        for (found, entry) in found.iter().zip(&packed.records) {
            let hash_key = entry.hash_key.map(|index| packed.hash_keys[index as usize].clone());
            assert_eq!(found.partition_key.as_str(), packed.keys[entry.key.unwrap() as usize]);
            assert_eq!(found.explicit_hash_key.map(|key| key.to_string()), hash_key);
            assert_eq!(Some(&found.data[..]), entry.data.as_deref(), "seed {seed}");
        }
        for _ in 0..4 {
            let at = message.len() - 1 - random.random_range(0..400);
            message[at] = random.random();
            let damaged = &message[..message.len() - random.random_range(0..2)];
            if let Ok(Some(aggregate)) = Aggregate::parse(&stored(&seal(damaged))) {
                assert_eq!(aggregate.user_records().count(), aggregate.count(), "seed {seed}");
            }
        }
    }
}
