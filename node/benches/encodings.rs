//! From the bytes of a PutRecords to its records, and from records to the bytes of an answer, without a network:
//! `cargo bench -p tristream-node --bench encodings`.
//!
//! `tree` goes through a tree of values, as all other operations do and as a put with a mistake does; `direct` is the
//! way of usual puts and of all reads.

use bytes::Bytes;
use criterion::{Criterion, Throughput};
use std::hint::black_box;
use tristream_aws::{Members, Protocol, Value};
use tristream_node::services::kinesis::{Operation, Records, SERVICE, read_put};
use tristream_proto::domain::{
    PartitionKey, Record, SequenceNumber, ShardId, StoredRecord, Timestamp,
};

const RECORDS: usize = 500;
const DATA_BYTES: usize = 1_000;

fn main() {
    let mut criterion = Criterion::default().sample_size(20).configure_from_args();
    for (name, encoding) in [("Json", Protocol::Json11), ("Cbor", Protocol::Cbor11)] {
        let mut group = criterion.benchmark_group(name);
        group.throughput(Throughput::Elements(RECORDS as u64));

        let entries: Vec<Value> = (0..RECORDS).map(entry).collect();
        let input = Members::new().with("StreamName", "orders").with("Records", entries);
        let body = Bytes::from(encoding.encode(&input));
        let put = Operation::named("PutRecords").expect("the model has it");
        assert!(read_put(put, encoding, &body).is_some(), "a usual put");
        group.bench_function("put/tree", |b| b.iter(|| tree_of_put(encoding, &body)));
        group.bench_function("put/direct", |b| b.iter(|| read_put(put, encoding, &body)));

        let records: Vec<StoredRecord> = (0..RECORDS).map(stored).collect();
        let page = |records: Value| encoding.encode(&Members::new().with("Records", records));
        group.bench_function("read/tree", |b| b.iter(|| page(tree_of_records(&records))));
        group.bench_function("read/direct", |b| {
            b.iter(|| page(Value::direct(Records(records.clone(), vec![]))))
        });
        group.finish();
    }
    criterion.final_summary();
}

fn data(at: usize) -> Bytes {
    (0..DATA_BYTES).map(|byte| (at * 31 + byte * 7) as u8).collect()
}

fn entry(at: usize) -> Value {
    Members::new().with("PartitionKey", format!("customer-{at}")).with("Data", data(at)).into()
}

fn stored(at: usize) -> StoredRecord {
    let start = SequenceNumber::start_of(ShardId::from(3), 1_790_000_000);
    StoredRecord {
        sequence_number: SequenceNumber { counter: at as u64, ..start },
        arrival: Timestamp(1_790_000_000_250),
        partition_key: PartitionKey::new(&format!("customer-{at}")).expect("a legal key"),
        data: data(at),
    }
}

fn tree_of_put(encoding: Protocol, body: &[u8]) -> Vec<Record> {
    let mut input = encoding.decode(body, SERVICE.model.values_max).expect("an object");
    black_box(input.text("StreamName").expect("a text"));
    let record = |entry: Value| {
        let mut entry = entry.into_structure().expect("a structure").expect("no null");
        let key = entry.text("PartitionKey").expect("a text").expect("no null");
        Record {
            partition_key: PartitionKey::new(&key).expect("a legal key"),
            explicit_hash_key: None,
            data: entry.blob("Data").expect("a blob").expect("no null"),
            origin: None,
        }
    };
    input.list("Records").expect("a list").expect("no null").into_iter().map(record).collect()
}

fn tree_of_records(records: &[StoredRecord]) -> Value {
    let record = |record: &StoredRecord| {
        Members::new()
            .with("SequenceNumber", record.sequence_number.to_string())
            .with("ApproximateArrivalTimestamp", record.arrival)
            .with("Data", record.data.clone())
            .with("PartitionKey", record.partition_key.as_str())
            .into()
    };
    Value::List(records.iter().map(record).collect())
}
