//! Reads what a request asks for and what its response says, with the decoders of the nodes. Pure.
//!
//! Whatever cannot be read counts as a call that says nothing. The node refuses it.

use std::collections::BTreeMap;

use http::request::Parts;
use http::{HeaderMap, response};
use tristream_aws::request::{self, Credential};
use tristream_aws::{Members, Protocol, Value};
use tristream_checker::history::{Name, Position, SequenceNumber};
use tristream_checker::recording::trial::testimony::{Begin, Content, Outcome, Page};
use tristream_client::domain;

const BODY_BYTES_MAX: usize = 32 << 20;
const VALUES_MAX: usize = 1 << 20;
const WRITES: [&str; 4] = ["PutItem", "UpdateItem", "BatchWriteItem", "TransactWriteItems"];

pub(super) struct Call {
    pub(super) operation: String,
    /// The name of its stream, unless only a token names it.
    pub(super) stream: Option<String>,
    pub(super) region: Option<String>,
    pub(super) invocation: Option<String>,
    pub(super) asked: Asked,
}

#[derive(Debug, Default)]
pub(super) enum Asked {
    Put(Vec<Content>),
    List {
        sent_token: bool,
    },
    /// An iterator, or a subscription.
    Open(Name, Begin),
    GetRecords {
        iterator: String,
    },
    /// A write to a table, with the highest sequence number of each shard in it.
    Save {
        table: String,
        positions: Vec<Position>,
    },
    #[default]
    Other,
}

impl Call {
    pub(super) fn of(head: &Parts, body: &[u8]) -> Call {
        let (service, operation) = request::target(&head.headers).unwrap_or_default();
        let mut input = members(&head.headers, body);

        let arn = input.peek("StreamARN").or(input.peek("ConsumerARN"));
        let stream = input.peek("StreamName").or_else(|| arn?.split('/').nth(1));
        let stream = stream.map(str::to_owned);

        let asked = if service.starts_with("Kinesis_") {
            asked_of_kinesis(operation, &mut input)
        } else if service.starts_with("DynamoDB_") && WRITES.contains(&operation) {
            let table = input.peek("TableName").unwrap_or_default().to_owned();
            Some(Asked::Save { table, positions: positions_in(body) })
        } else {
            None
        };

        Call {
            operation: operation.to_owned(),
            stream,
            region: Credential::of(head)
                .and_then(|credential| credential.region)
                .map(str::to_owned),
            invocation: request::invocation_id(&head.headers).map(str::to_owned),
            asked: asked.unwrap_or_default(),
        }
    }

    pub(super) fn is_put(&self) -> bool {
        matches!(self.asked, Asked::Put(_))
    }
}

fn members(headers: &HeaderMap, body: &[u8]) -> Members {
    let is_cbor = request::content_type(headers) == Protocol::Cbor11.content_type();
    let protocol = if is_cbor { Protocol::Cbor11 } else { Protocol::Json11 };
    let plain = request::decompressed(headers, body, BODY_BYTES_MAX).unwrap_or_default();
    protocol.decode(&plain, VALUES_MAX).unwrap_or_default()
}

fn asked_of_kinesis(operation: &str, input: &mut Members) -> Option<Asked> {
    Some(match operation {
        "PutRecord" => Asked::Put(vec![content(input)?]),
        "PutRecords" => {
            let mut records = structures(input, "Records");
            let sent: Vec<Content> = records.iter_mut().map(content).collect::<Option<_>>()?;
            if sent.is_empty() { Asked::Other } else { Asked::Put(sent) }
        }
        "ListShards" => Asked::List { sent_token: input.peek("NextToken").is_some() },
        "GetRecords" => Asked::GetRecords { iterator: input.peek("ShardIterator")?.to_owned() },
        "GetShardIterator" => {
            let number = input.peek("StartingSequenceNumber");
            Asked::Open(shard(input)?, begin(input.peek("ShardIteratorType")?, number)?)
        }
        "SubscribeToShard" => {
            let start = input.structure("StartingPosition").ok()??;
            Asked::Open(shard(input)?, begin(start.peek("Type")?, start.peek("SequenceNumber"))?)
        }
        _ => return None,
    })
}

fn structures(members: &mut Members, name: &str) -> Vec<Members> {
    let items = members.list(name).ok().flatten().unwrap_or_default();
    let structure = |item: Value| item.into_structure().ok().flatten().unwrap_or_default();
    items.into_iter().map(structure).collect()
}

fn content(record: &mut Members) -> Option<Content> {
    Some(Content {
        key: record.peek("PartitionKey").unwrap_or_default().to_owned(),
        hash: record.peek("ExplicitHashKey").and_then(|hash| hash.parse().ok()),
        data: record.blob("Data").ok()??,
    })
}

fn shard(input: &Members) -> Option<Name> {
    Some(domain::ShardId::parse_lenient(input.peek("ShardId")?)?.to_string().into())
}

fn begin(kind: &str, number: Option<&str>) -> Option<Begin> {
    Some(match kind {
        "TRIM_HORIZON" => Begin::TrimHorizon,
        "LATEST" => Begin::Latest,
        "AT_TIMESTAMP" => Begin::AtTimestamp,
        "AT_SEQUENCE_NUMBER" => Begin::At(SequenceNumber::parse(number?)?),
        "AFTER_SEQUENCE_NUMBER" => Begin::After(SequenceNumber::parse(number?)?),
        _ => return None,
    })
}

fn position(number: &str) -> Option<Position> {
    number.parse::<domain::SequenceNumber>().ok().map(Position::from)
}

/// Applications name their attributes freely, so any run of digits may be a checkpoint.
fn positions_in(body: &[u8]) -> Vec<Position> {
    let text = String::from_utf8_lossy(body);
    let mut highest: BTreeMap<Name, Position> = BTreeMap::new();
    for at in text.split(|letter: char| !letter.is_ascii_digit()).filter_map(position) {
        let top = highest.entry(at.shard).or_insert(at);
        *top = at.max(*top);
    }
    highest.into_values().collect()
}

/// A response that is no stream of events, or one event.
pub(super) struct Reply {
    status: u16,
    output: Members,
}

impl Reply {
    pub(super) fn of(head: &response::Parts, body: &[u8]) -> Reply {
        Reply { status: head.status.as_u16(), output: members(&head.headers, body) }
    }

    /// Events are JSON in every protocol.
    pub(super) fn of_event(payload: &[u8]) -> Reply {
        Reply { status: 200, output: members(&HeaderMap::new(), payload) }
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.output.peek(name)
    }

    /// The name of its exception, unless the call has succeeded.
    pub(super) fn exception(&self) -> Option<&str> {
        let name = self.text("__type").and_then(|name| name.rsplit('#').next());
        (self.status != 200).then(|| name.unwrap_or_default())
    }

    /// Whether the same call may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        self.status >= 500 || self.exception().is_some_and(is_throttling)
    }

    /// What it says of each of the `count` records of a put.
    pub(super) fn outcomes(mut self, count: usize) -> Vec<Outcome> {
        if let Some(exception) = self.exception() {
            let outcome = match self.status {
                _ if is_throttling(exception) => Outcome::Throttled,
                400..500 => Outcome::Refused,
                _ => Outcome::Unknown,
            };
            return vec![outcome; count];
        }

        let mut results = structures(&mut self.output, "Records");
        if results.is_empty() {
            results.push(self.output);
        }
        let mut outcomes = Vec::from_iter(results.iter().map(outcome));
        outcomes.resize(count, Outcome::Unknown);
        outcomes
    }

    /// `next` is the member that says where the reader continues. `None` if it is no page.
    pub(super) fn page(mut self, next: &str) -> Option<Page> {
        let lag = self.output.float("MillisBehindLatest").ok()??;
        let records = structures(&mut self.output, "Records");
        let at = |record: Option<&Members>| position(record?.peek("SequenceNumber")?);
        let records = at(records.first()).zip(at(records.last())).map(|(first, last)| first..=last);
        Some(Page { records, lags: lag > 0.0, is_last: self.text(next).is_none() })
    }
}

fn outcome(result: &Members) -> Outcome {
    match result.peek("ErrorCode") {
        Some(code) if is_throttling(code) => Outcome::Throttled,
        Some("InternalFailure") => Outcome::InternalFailure,
        Some(_) => Outcome::Refused,
        None => result
            .peek("SequenceNumber")
            .and_then(position)
            .map_or(Outcome::Unknown, Outcome::Stored),
    }
}

fn is_throttling(exception: &str) -> bool {
    exception.ends_with("ExceededException") || exception.ends_with("ThrottlingException")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::Request;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn call(target: &str, protocol: Protocol, body: &[u8]) -> Call {
        let head = Request::post("/").header("x-amz-target", target);
        let head = head.header("content-type", protocol.content_type());
        Call::of(&head.body(()).unwrap().into_parts().0, body)
    }

    fn number(shard: u32, counter: u64) -> domain::SequenceNumber {
        let start = domain::SequenceNumber::start_of(shard.into(), 1_800_000_000);
        domain::SequenceNumber { counter, ..start }
    }

    #[test]
    fn a_put_is_read_in_both_encodings_and_survives_any_damage() {
        for seed in 0..300 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let data = Bytes::from_iter((0..rng.random_range(0..40)).map(|_| rng.random::<u8>()));
            let record =
                Members::new().with("PartitionKey", "é").with("Data", Value::Blob(data.clone()));
            let input = Members::new()
                .with("StreamARN", "arn:aws:kinesis:us-east-1:000000000000:stream/orders")
                .with("Records", vec![Value::from(record)]);

            for protocol in [Protocol::Json11, Protocol::Cbor11] {
                let mut body = protocol.encode(&input);
                let read = call("Kinesis_20131202.PutRecords", protocol, &body);
                assert_eq!(read.stream.as_deref(), Some("orders"));
                let Asked::Put(sent) = read.asked else { panic!("{:?}", read.asked) };
                assert_eq!((sent[0].key.as_str(), &sent[0].data), ("é", &data));

                body.truncate(rng.random_range(0..body.len()));
                assert!(!call("Kinesis_20131202.PutRecords", protocol, &body).is_put());
            }
        }
    }

    #[test]
    fn a_write_saves_the_highest_number_of_each_shard() {
        let [old, new, other] = [number(0, 5), number(0, 9), number(1, 2)];
        let body = format!(
            r#"{{"TableName": "leases", "Item": {{"a": {{"S": "{new}/0"}}, "b": {{"S": "{old}"}},
                "c": {{"S": "{other}"}}, "counter": {{"N": "17"}}}}}}"#
        );
        let asked = call("DynamoDB_20120810.PutItem", Protocol::Json10, body.as_bytes()).asked;
        let Asked::Save { table, positions } = asked else { panic!("{asked:?}") };
        assert_eq!(table, "leases");
        assert_eq!(positions, [new, other].map(Position::from));
    }

    #[test]
    fn each_record_has_its_own_outcome() {
        let stored = number(1, 3);
        let body = format!(
            r#"{{"Records": [{{"SequenceNumber": "{stored}"}}, {{"ErrorCode": "InternalFailure"}},
                {{"ErrorCode": "ProvisionedThroughputExceededException"}}]}}"#
        );
        let expected =
            [Outcome::Stored(stored.into()), Outcome::InternalFailure, Outcome::Throttled];
        assert_eq!(Reply::of_event(body.as_bytes()).outcomes(3), expected);

        let failed = Reply { status: 500, ..Reply::of_event(br#"{"__type": "InternalFailure"}"#) };
        assert_eq!(failed.outcomes(2), [Outcome::Unknown; 2]);
    }
}
