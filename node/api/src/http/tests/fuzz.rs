//! Fuzz targets: a function over bytes each for JSON, CBOR, iterators and the event stream
//! (docs/internals/testing.md).
//!
//! A target keeps nothing between inputs, so the input that a failure tells is enough to repeat it.

mod mutator;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, stream};
use tristream_aws::{self as aws, Exception, Members, Protocol};
use tristream_proto::domain::{
    Incarnation, IteratorError, RecordPosition, ShardId, ShardIterator, Timestamp, TokenKey,
};

use self::mutator::fuzz;
use super::*;
use crate::services::kinesis::{Call, Error, Event, Events, Operation, Reply, Streams, read_put};

/// What bad input may be told.
const MODELLED: [&str; 4] = [
    "SerializationException",
    "ValidationException",
    "InvalidArgumentException",
    "ResourceNotFoundException",
];
/// Each body goes to all of these.
const OPERATIONS: [&str; 5] =
    ["PutRecord", "PutRecords", "GetShardIterator", "ListShards", "AddTagsToStream"];

#[tokio::test]
async fn json_is_read_or_refused() {
    fuzz(&in_json(), async |input| body_target(Protocol::Json11, input).await).await;
}

#[tokio::test]
async fn cbor_is_read_or_refused() {
    let mut corpus: Vec<_> = inputs().iter().map(cbor::written).collect();
    // Of indefinite lengths, as Java writes.
    let streamed = b"\xbf\x6aStreamName\x61s\x67Records\x9f\xbf\x6cPartitionKey\x61k\
                     \x64Data\x5f\x41\x01\x41\x02\xff\xff\xff\xff";
    corpus.push(streamed.to_vec());
    fuzz(&corpus, async |input| body_target(Protocol::Cbor11, input).await).await;
}

#[tokio::test]
async fn changed_iterators_are_refused() {
    let key = TokenKey::derived_from("otter");
    let issued = [1, 67, 128].map(|length| {
        let iterator = ShardIterator {
            stream: "s".repeat(length).parse().unwrap(),
            incarnation: Incarnation(7),
            shard: ShardId::from(3),
            position: RecordPosition { index: 12, position: 5 },
            issued: Timestamp(0),
        };
        (iterator.seal(&key, [9; 12]), iterator)
    });
    let forms = |token: &str| [token.as_bytes().to_vec(), STANDARD.decode(token).unwrap()];
    let corpus: Vec<_> = issued.iter().flat_map(|(token, _)| forms(token)).collect();
    fuzz(&corpus, async |input| iterator_target(&key, &issued, input)).await;
}

#[tokio::test]
async fn frames_of_events_are_read_again() {
    fuzz(&in_json(), event_stream_target).await;
}

/// A valid input for each of `OPERATIONS`.
fn inputs() -> [Value; 5] {
    let records = json!([
        {"PartitionKey": "ü\n\"", "Data": ""},
        {"PartitionKey": "k", "Data": "aGVsbG8=", "ExplicitHashKey": u128::MAX.to_string()},
    ]);
    [
        json!({"StreamName": "s", "PartitionKey": "some key", "Data": "AAECAwQFBgcICQoL"}),
        json!({"StreamARN": "arn:aws:kinesis:us-east-1:000000000000:stream/s", "Records": records}),
        json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "AT_TIMESTAMP", "Timestamp": 1_789_000_000.5}),
        json!({"StreamName": "s", "MaxResults": 100, "NextToken": null, "ShardFilter": {"Type": "AT_LATEST"}}),
        json!({"StreamName": "s", "Tags": {"team": "otters", "empty": ""}}),
    ]
}

fn in_json() -> [Vec<u8>; 5] {
    inputs().map(|input| input.to_string().into_bytes())
}

/// Reads a body with the general parser and with the quick one of puts, and carries out what they
/// make of it.
async fn body_target(encoding: Protocol, input: &[u8]) {
    let body = Bytes::copy_from_slice(input);
    let members = decode(encoding, input);
    if let Some(members) = &members {
        assert!(size(&members.clone().into()) <= input.len(), "{members:?}");
    }
    for name in OPERATIONS {
        let operation = Operation::named(name).unwrap();
        if let Some(members) = members.clone() {
            let fake = with_stream().await;
            let reply = operation.run(&fake.api(), members, Call::default()).await;
            judge(name, &fake, reply, encoding, input.len()).await;
        }
        if let Some(put) = read_put(operation, encoding, &body) {
            let fake = with_stream().await;
            let reply = put.run(&fake.api(), Call::default()).await;
            judge(name, &fake, reply, encoding, input.len()).await;
        }
    }
}

/// The fewest bytes that a body with this value has.
fn size(value: &aws::Value) -> usize {
    1 + match value {
        aws::Value::Text(text) => text.len(),
        aws::Value::Blob(bytes) => bytes.len(),
        aws::Value::List(items) => items.iter().map(size).sum(),
        aws::Value::Members(all) => all.iter().map(|(name, value)| name.len() + size(value)).sum(),
        _ => 0,
    }
}

async fn with_stream() -> Arc<Fake> {
    let fake = Fake::new();
    let create = Operation::named("CreateStream").unwrap();
    let input = Members::new().with("StreamName", "s").with("ShardCount", aws::Value::Integer(1));
    create.run(&fake.api(), input, Call::default()).await.unwrap();
    fake.set_status("s", StreamStatus::Active);
    fake
}

/// Checks that an error is modelled, and that the bytes sent explain those that were answered and
/// stored.
async fn judge(
    name: &str,
    fake: &Fake,
    reply: Result<Reply, Error>,
    encoding: Protocol,
    sent: usize,
) {
    let output = match reply {
        Ok(reply) => reply.output.unwrap_or_default(),
        Err(error) => {
            let exception = Exception::from(&error);
            assert!(MODELLED.contains(&exception.name), "{name}: {error:?}");
            assert_eq!(fake.stored(), 0, "{name} stored what it refused");
            exception.members()
        }
    };
    let answer = encoding.encode(&output);
    // An error may repeat a value, with escapes, for each constraint that it breaks.
    assert!(answer.len() <= 4_096 + 32 * sent, "{name} answers with {} bytes", answer.len());
    assert!(decode(encoding, &answer).is_some(), "{name}: {output:?}");
    let stream = fake.stream_now("s");
    let oldest = RecordPosition::default();
    let read = Streams::read(fake, &stream.map.shards()[0], oldest, usize::MAX, usize::MAX);
    let records = read.await.unwrap().0.records;
    let stored: usize =
        records.iter().map(|it| it.data.len() + it.partition_key.as_str().len()).sum();
    assert!(stored <= sent, "{name} stored {stored} bytes");
}

/// Opens the input as a token, and as the bytes within one: only those that were issued open.
fn iterator_target(key: &TokenKey, issued: &[(String, ShardIterator)], input: &[u8]) {
    for text in [String::from_utf8_lossy(input).into_owned(), STANDARD.encode(input)] {
        let same =
            issued.iter().find(|(token, _)| text == *token || text == format!("\"{token}\""));
        let expected = same.map(|(_, iterator)| iterator.clone()).ok_or(IteratorError::Invalid);
        assert_eq!(ShardIterator::open(&text, key, Timestamp(0), Duration::ZERO), expected);
    }
}

/// Sends the input as a blob, as a text and as an exception, and reads all of it back.
async fn event_stream_target(input: &[u8]) {
    let text = String::from_utf8_lossy(input).into_owned();
    let members =
        Members::new().with("Data", Bytes::copy_from_slice(input)).with("Key", text.as_str());
    let events = [Event::Records(members), Event::Failed(Error::InUse(text.clone()))];
    let messages: Vec<Bytes> = Events(stream::iter(events).boxed()).into_messages().collect().await;
    let mut frames = Bytes::from(messages.concat());
    // A byte is at most 6 in each text, and 2 in the blob.
    assert!(frames.len() <= 1_024 + 14 * input.len(), "{} bytes", frames.len());
    for (kind, name, payload) in [
        ("event", "initial-response", json!({})),
        ("event", "SubscribeToShardEvent", json!({"Data": STANDARD.encode(input), "Key": text})),
        ("exception", "ResourceInUseException", json!({"message": text})),
    ] {
        let mut headers = json!({":message-type": kind, ":content-type": JSON});
        headers[format!(":{kind}-type")] = json!(name);
        assert_eq!(take_frame(&mut frames), (headers, payload));
    }
    assert!(frames.is_empty(), "nothing follows");
}

/// Headers and payload of the first frame, whose lengths and checksums must be right.
fn take_frame(frames: &mut Bytes) -> (Value, Value) {
    let number = |bytes: &[u8]| u32::from_be_bytes(*bytes.first_chunk().unwrap());
    let length = number(frames) as usize;
    let frame = frames.split_to(length);
    for checked in [8, length - 4] {
        assert_eq!(number(&frame[checked..]), crc32fast::hash(&frame[..checked]));
    }
    let (mut rest, payload) = frame[12..length - 4].split_at(number(&frame[4..]) as usize);
    let mut headers = json!({});
    while let [length, after @ ..] = rest {
        let (name, after) = after.split_at(usize::from(*length));
        let [7, high, low, after @ ..] = after else { panic!("a header that is no text") };
        let (text, after) = after.split_at(usize::from(u16::from_be_bytes([*high, *low])));
        headers[std::str::from_utf8(name).unwrap()] = json!(std::str::from_utf8(text).unwrap());
        rest = after;
    }
    (headers, serde_json::from_slice(payload).unwrap())
}
