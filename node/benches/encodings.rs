//! From the bytes of a PutRecords to its records, and from records to the bytes of an answer,
//! without a network: `cargo bench -p tristream-node --bench encodings`.
//!
//! `tree` goes through a tree of values, as all other operations do and as a put with a mistake
//! does; `direct` is the way of usual puts and of all reads.

#![allow(clippy::print_stdout)]

use std::hint::black_box;

use bytes::Bytes;
use tokio::time::Instant;
use tristream_api::services::kinesis::{Operation, Records, SERVICE, read_put};
use tristream_aws::{Members, Protocol, Value};
use tristream_proto::domain::{
    PartitionKey, Record, SequenceNumber, ShardId, StoredRecord, Timestamp,
};

const RECORDS: usize = 500;
const DATA_BYTES: usize = 1_000;
const RUNS: usize = 1_001;

fn main() {
    for (name, encoding) in [("Json", Protocol::Json11), ("Cbor", Protocol::Cbor11)] {
        let entries: Vec<Value> = (0..RECORDS).map(entry).collect();
        let input = Members::new().with("StreamName", "orders").with("Records", entries);
        let body = Bytes::from(encoding.encode(&input));
        let put = Operation::named("PutRecords").expect("the model has it");
        assert!(read_put(put, encoding, &body).is_some(), "a usual put");
        measure(name, "put/tree", || tree_of_put(encoding, black_box(&body)));
        measure(name, "put/direct", || read_put(put, encoding, black_box(&body)));

        let records: Vec<StoredRecord> = (0..RECORDS).map(stored).collect();
        let page = |records: Value| encoding.encode(&Members::new().with("Records", records));
        measure(name, "read/tree", || page(tree_of_records(&records)));
        measure(name, "read/direct", || page(Value::direct(Records(records.clone(), vec![]))));
    }
}

/// Prints the median time of `work`.
fn measure<T>(encoding: &str, what: &str, work: impl Fn() -> T) {
    let mut times = [(); RUNS].map(|()| {
        let began = Instant::now();
        black_box(work());
        began.elapsed()
    });
    times.sort_unstable();
    println!("{encoding}/{what:<12} {:>9.1?} for {RECORDS} records", times[RUNS / 2]);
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
