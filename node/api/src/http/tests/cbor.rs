//! The API as the AWS SDKs for Java speak it, read and written by a codec of another maker.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ciborium::Value as Cbor;

use super::*;

pub(super) const TYPE: &str = "application/x-amz-cbor-1.1";

/// A map of texts, in this order.
pub(super) fn texts(pairs: &[(&str, &str)]) -> Vec<u8> {
    bytes(&Cbor::Map(pairs.iter().map(|&(name, text)| (name.into(), text.into())).collect()))
}

/// An input in JSON as Java writes it. Blobs that are no base64 stay texts.
pub(super) fn written(input: &Value) -> Vec<u8> {
    bytes(&cbor("", input))
}

/// The members of a map that are texts.
pub(super) fn read_texts(body: &[u8]) -> Value {
    let Ok(Cbor::Map(members)) = ciborium::from_reader(body) else { return Value::Null };
    let pair = |(name, value): (Cbor, Cbor)| {
        Some((name.into_text().ok()?, Value::String(value.into_text().ok()?)))
    };
    Value::Object(members.into_iter().filter_map(pair).collect())
}

fn bytes(value: &Cbor) -> Vec<u8> {
    let mut out = vec![];
    ciborium::into_writer(value, &mut out).unwrap();
    out
}

fn cbor(name: &str, value: &Value) -> Cbor {
    match value {
        Value::Null => Cbor::Null,
        Value::Bool(yes) => Cbor::Bool(*yes),
        Value::Number(seconds) if name.ends_with("Timestamp") => {
            let millis = (seconds.as_f64().unwrap() * 1000.0).round() as i64;
            Cbor::Tag(1, Box::new(millis.into()))
        }
        Value::Number(number) => match number.as_i64() {
            Some(whole) => whole.into(),
            None => number.as_f64().unwrap().into(),
        },
        Value::String(text) => match STANDARD.decode(text) {
            Ok(blob) if name == "Data" => Cbor::Bytes(blob),
            _ => text.as_str().into(),
        },
        Value::Array(items) => Cbor::Array(items.iter().map(|item| cbor(name, item)).collect()),
        Value::Object(members) => {
            let pair = |(name, value): (&String, &Value)| (name.as_str().into(), cbor(name, value));
            Cbor::Map(members.iter().map(pair).collect())
        }
    }
}

impl TestServer {
    pub(super) async fn call_in_cbor(&self, operation: &str, input: &Value) -> Got {
        self.send(post(operation, written(input))).await
    }
}

/// A request of the Java SDK, with whatever body.
pub(super) fn post(operation: &str, body: Vec<u8>) -> Request<Full<Bytes>> {
    let mut request = super::post(operation, body);
    request.headers_mut().insert("content-type", TYPE.parse().unwrap());
    request
}

/// The member at a path of names, and of positions in lists.
#[track_caller]
fn at(got: &Got, path: &[&str]) -> Cbor {
    assert_eq!((got.status, got.header("content-type")), (200, Some(TYPE)), "{got:?}");
    let mut value: Cbor = ciborium::from_reader(&got.body[..]).unwrap();
    for step in path {
        value = match value {
            Cbor::Array(mut items) => items.swap_remove(step.parse().unwrap()),
            Cbor::Map(members) => {
                let found = members.into_iter().find(|(name, _)| name.as_text() == Some(step));
                found.unwrap_or_else(|| panic!("no {step}: {got:?}")).1
            }
            other => panic!("{step} within {other:?}"),
        };
    }
    value
}

#[tokio::test]
async fn blobs_are_bytes_and_times_are_milliseconds_both_ways() {
    let server = TestServer::new().await;
    let created = json!({"StreamName": "s", "ShardCount": 1});
    let got = server.call_in_cbor("CreateStream", &created).await;
    assert_eq!((got.status, got.body.len()), (200, 0), "no output, no body");
    assert_eq!((got.header("content-type"), got.header("content-length")), (Some(TYPE), Some("0")));
    server.fake.set_status("s", StreamStatus::Active);

    let one = json!({"StreamName": "s", "PartitionKey": "a", "Data": "AP8="});
    let many = json!({"StreamName": "s", "Records": [{"PartitionKey": "b", "Data": "AQ=="}]});
    let put = server.call_in_cbor("PutRecord", &one).await;
    let got = server.call_in_cbor("PutRecords", &many).await;
    assert_eq!(at(&got, &["FailedRecordCount"]), 0.into());
    assert_eq!(at(&got, &["Records", "0", "ShardId"]), "shardId-000000000000".into());

    let stream = json!({"StreamName": "s"});
    let summary = server.call_in_cbor("DescribeStreamSummary", &stream).await;
    let created = at(&summary, &["StreamDescriptionSummary", "StreamCreationTimestamp"]);
    let Cbor::Tag(1, created) = created else { panic!("{created:?}") };
    let now = server.fake.api().clock.now().0;
    assert_eq!(*created, now.into());

    let from = json!({
        "StreamName": "s", "ShardId": "0", "ShardIteratorType": "AT_TIMESTAMP",
        "Timestamp": now as f64 / 1000.0,
    });
    let iterator = at(&server.call_in_cbor("GetShardIterator", &from).await, &["ShardIterator"]);
    let read = json!({"ShardIterator": iterator.as_text()});
    let page = server.call_in_cbor("GetRecords", &read).await;
    let record = |member| at(&page, &["Records", "0", member]);
    assert_eq!(record("Data"), Cbor::Bytes(vec![0, 255]));
    assert_eq!(record("ApproximateArrivalTimestamp"), Cbor::Tag(1, Box::new(now.into())));
    assert_eq!(record("PartitionKey"), "a".into());
    assert_eq!(record("SequenceNumber"), at(&put, &["SequenceNumber"]));
    assert_eq!(at(&page, &["Records", "1", "Data"]), Cbor::Bytes(vec![1]));
    assert_eq!(at(&page, &["MillisBehindLatest"]), 0.into());
}

/// As Java begins and ends it.
#[tokio::test]
async fn a_map_may_be_of_indefinite_length() {
    let server = TestServer::new().await;
    let got = server.send(post("ListStreams", b"\xbf\xff".to_vec())).await;
    assert_eq!(at(&got, &["StreamNames"]), Cbor::Array(vec![]));
}

#[tokio::test]
async fn a_busy_node_says_so_in_the_encoding_of_the_request() {
    let server = TestServer::with(Limits { bodies_bytes_max: 10, ..Limits::default() }).await;
    let got = server.call_in_cbor("ListStreams", &json!({"ExclusiveStartStreamName": "s"})).await;
    got.has_headers(503, TYPE);
    let told: Cbor = ciborium::from_reader(&got.body[..]).unwrap();
    assert_eq!(told.as_map().unwrap()[0], ("__type".into(), "ServiceUnavailableException".into()));
}

#[tokio::test]
async fn attempts_of_one_call_are_recognised() {
    let server = TestServer::with_stream("s", 1).await;
    let mut calls = vec![];
    for data in ["AAEC", "AAEC", "AAED"] {
        let input = json!({"StreamName": "s", "PartitionKey": "a", "Data": data});
        let mut request = post("PutRecord", written(&input));
        let id = "6a4a5ec3-3a51-4b6a-9b5e-0d7c1f1e2a3b";
        request.headers_mut().insert("amz-sdk-invocation-id", id.parse().unwrap());
        assert_eq!(server.send(request).await.status, 200);
        calls.extend(server.fake.take_origins().into_iter().flatten().map(|origin| origin.call));
    }
    assert_eq!(calls[0], calls[1]);
    assert_ne!(calls[0], calls[2]);
}
