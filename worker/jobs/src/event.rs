//! The event that a mapping passes to its handler, in the JSON of AWS Lambda.
//!
//! It is written here, because this crate is optimized for speed and the worker for size.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use tristream_proto::domain::{SequenceNumber, Timestamp};

/// What all records of an event have in common.
#[derive(Clone, Copy, Debug)]
pub struct Names<'a> {
    /// The ARN of the stream or of its consumer.
    pub stream_arn: &'a str,
    /// The region of the mapping.
    pub region: &'a str,
    /// The role with which the handler is invoked.
    pub role_arn: &'a str,
}

/// A stored record, or a user record of an aggregate.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Its sequence number.
    pub number: SequenceNumber,
    /// Its arrival time.
    pub arrival: Timestamp,
    /// Its partition key.
    pub key: &'a str,
    /// Its data.
    pub data: &'a [u8],
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Event<'a> {
    records: Vec<Envelope<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Envelope<'a> {
    aws_region: &'a str,
    #[serde(rename = "eventID")]
    event_id: String,
    event_name: &'static str,
    event_source: &'static str,
    #[serde(rename = "eventSourceARN")]
    event_source_arn: &'a str,
    event_version: &'static str,
    invoke_identity_arn: &'a str,
    kinesis: Kinesis<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Kinesis<'a> {
    /// In seconds.
    approximate_arrival_timestamp: f64,
    data: String,
    kinesis_schema_version: &'static str,
    partition_key: &'a str,
    sequence_number: String,
}

/// The event of these records.
pub fn encode(names: Names<'_>, records: &[Record<'_>]) -> Vec<u8> {
    let records = records.iter().map(|record| envelope(names, record)).collect();
    serde_json::to_vec(&Event { records }).expect("text and numbers are valid JSON")
}

fn envelope<'a>(names: Names<'a>, record: &Record<'a>) -> Envelope<'a> {
    let kinesis = Kinesis {
        approximate_arrival_timestamp: record.arrival.0 as f64 / 1e3,
        data: STANDARD.encode(record.data),
        kinesis_schema_version: "1.0",
        partition_key: record.key,
        sequence_number: record.number.to_string(),
    };

    Envelope {
        aws_region: names.region,
        event_id: format!("{}:{}", record.number.shard, kinesis.sequence_number),
        event_name: "aws:kinesis:record",
        event_source: "aws:kinesis",
        event_source_arn: names.stream_arn,
        event_version: "1.0",
        invoke_identity_arn: names.role_arn,
        kinesis,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tristream_proto::domain::ShardId;

    use super::*;

    const NAMES: Names<'_> = Names { stream_arn: "stream", region: "region", role_arn: "role" };

    #[test]
    fn an_event_has_the_members_of_aws_and_keeps_any_key() {
        let number = SequenceNumber::start_of(ShardId::from(3), 1_790_000_000);
        let key = "a \"key\"\\\n\u{1f600}";
        let record = Record { number, arrival: Timestamp(1_790_000_000_250), key, data: b"\xff\0" };

        let event: Value = serde_json::from_slice(&encode(NAMES, &[record, record])).unwrap();

        let expected = json!({
            "kinesis": {
                "kinesisSchemaVersion": "1.0",
                "partitionKey": key,
                "sequenceNumber": number.to_string(),
                "data": "/wA=",
                "approximateArrivalTimestamp": 1_790_000_000.25,
            },
            "eventSource": "aws:kinesis",
            "eventVersion": "1.0",
            "eventID": format!("shardId-000000000003:{number}"),
            "eventName": "aws:kinesis:record",
            "invokeIdentityArn": "role",
            "awsRegion": "region",
            "eventSourceARN": "stream",
        });
        assert_eq!(event, json!({"Records": [expected, expected]}));
    }

    #[test]
    fn an_event_may_have_no_records() {
        assert_eq!(encode(NAMES, &[]), br#"{"Records":[]}"#);
    }
}
