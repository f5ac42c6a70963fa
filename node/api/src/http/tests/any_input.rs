//! Whatever a request says, in JSON or in CBOR, gets an answer in the words of the model, and the
//! same one in both.

use std::sync::LazyLock;

use http::request::Parts;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use tokio::runtime::Runtime;

use super::*;
use crate::services::{Context, Destination, SERVICES};

static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Operations that read, or that store records. Others would leave a stream that the next case does
/// not expect.
const OPERATIONS: [&str; 16] = [
    "PutRecord",
    "PutRecords",
    "GetRecords",
    "GetShardIterator",
    "ListShards",
    "ListStreams",
    "ListStreamConsumers",
    "ListTagsForResource",
    "ListTagsForStream",
    "DescribeStream",
    "DescribeStreamSummary",
    "DescribeStreamConsumer",
    "DescribeLimits",
    "DescribeAccountSettings",
    "GetResourcePolicy",
    "CreateQueue",
];

const NAMES: [&str; 26] = [
    "StreamName",
    "StreamARN",
    "StreamId",
    "ConsumerARN",
    "ConsumerName",
    "ResourceARN",
    "Records",
    "Data",
    "PartitionKey",
    "ExplicitHashKey",
    "SequenceNumberForOrdering",
    "DryRun",
    "ShardIterator",
    "Limit",
    "MaxResults",
    "NextToken",
    "ShardId",
    "ShardIteratorType",
    "StartingSequenceNumber",
    "Timestamp",
    "StreamCreationTimestamp",
    "ShardFilter",
    "Type",
    "ExclusiveStartShardId",
    "ExclusiveStartStreamName",
    "ExclusiveStartTagKey",
];

const TEXTS: [&str; 18] = [
    "",
    "s",
    "none",
    "a.b-c",
    "AAEC",
    "=A==",
    "0",
    "5",
    "007",
    "shardId-000000000000",
    "shardId-99999999999",
    "340282366920938463463374607431768211456",
    "49674026002850188218576229259473476449429298564223254594",
    "LATEST",
    "AT_TIMESTAMP",
    "AT_SEQUENCE_NUMBER",
    "AFTER_SHARD_ID",
    "arn:aws:kinesis:us-east-1:000000000000:stream/s",
];

/// What a client may be told, but for throttling and failures of the cluster.
const MODELLED: [&str; 9] = [
    "SerializationException",
    "ValidationException",
    "InvalidArgumentException",
    "ResourceNotFoundException",
    "ResourceInUseException",
    "ExpiredIteratorException",
    "ExpiredNextTokenException",
    "DryRunOperationException",
    "UnknownOperationException",
];

/// A shard with a record, and tokens that lead there.
fn world() -> (Arc<Api>, Vec<String>) {
    let fake = Fake::new();
    let api = fake.api();
    let ask = |operation: &str, input: Value| {
        let got = answer(&api, post(operation, input.to_string()));
        (got.0 == 200, serde_json::from_slice::<Value>(&got.1).unwrap_or_default())
    };
    for stream in ["s", "t"] {
        assert!(ask("CreateStream", json!({"StreamName": stream, "ShardCount": 2})).0);
        fake.set_status(stream, StreamStatus::Active);
    }
    assert!(ask("PutRecord", json!({"StreamName": "s", "PartitionKey": "k", "Data": ""})).0);
    let iterator = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    let tokens = [
        ask("GetShardIterator", iterator).1["ShardIterator"].clone(),
        ask("ListShards", json!({"StreamName": "s", "MaxResults": 1})).1["NextToken"].clone(),
        ask("ListStreams", json!({"Limit": 1})).1["NextToken"].clone(),
    ];
    (api, tokens.map(|token| token.as_str().unwrap().to_owned()).into())
}

fn answer(api: &Arc<Api>, request: Request<Full<Bytes>>) -> (u16, Bytes) {
    let (parts, body): (Parts, _) = request.into_parts();
    RUNTIME.block_on(async {
        let body = body.collect().await.unwrap().to_bytes();
        let context = Context {
            api: Some(api.clone()),
            metrics: &METRICS,
            guard: &tristream_services::access::Guard::open(),
            remote: Default::default(),
            lag: None,
        };
        let response = Destination::of(SERVICES, &parts, "").serve(&context, body).await.response;
        (response.status().as_u16(), response.into_body())
    })
}

/// A text: one of `TEXTS`, a token, or a token with another character somewhere.
fn text(tokens: Vec<String>) -> impl Strategy<Value = String> {
    let damaged = |(token, at, to): (String, prop::sample::Index, char)| {
        let mut chars: Vec<char> = token.chars().collect();
        let at = at.index(chars.len());
        chars[at] = to;
        chars.into_iter().collect()
    };
    prop_oneof![
        4 => select(&TEXTS[..]).prop_map(str::to_owned),
        1 => select(tokens.clone()),
        1 => (select(tokens), any::<prop::sample::Index>(), any::<char>()).prop_map(damaged),
        1 => any::<String>(),
    ]
}

fn value(tokens: Vec<String>) -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        1 => Just(Value::Null),
        1 => any::<bool>().prop_map(Value::from),
        1 => any::<i32>().prop_map(Value::from),
        1 => (0..3i64).prop_map(Value::from),
        8 => text(tokens).prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 24, 6, |inner| {
        let members = prop::collection::btree_map(select(&NAMES[..]), inner.clone(), 0..6);
        let object = |members: std::collections::BTreeMap<&str, Value>| {
            members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
        };
        prop_oneof![
            prop::collection::vec(inner, 0..4).prop_map(Value::Array),
            members.prop_map(move |members| Value::Object(object(members))),
        ]
    })
}

/// What an error says. `None` for an answer that is none.
fn error(status: u16, told: &Value) -> Option<(String, Option<String>)> {
    let text = |name: &str| told[name].as_str().map(str::to_owned);
    (status != 200).then(|| (text("__type").unwrap(), text("message").or(text("Message"))))
}

#[test]
fn any_input_gets_a_modelled_answer_and_the_same_one_in_both_encodings() {
    let (api, tokens) = world();
    let config =
        ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() };

    let mut members = vec![];
    for name in NAMES {
        members.push((Just(name), prop::option::weighted(0.3, value(tokens.clone()))));
    }
    let input = members.prop_map(|members| {
        let given = members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        Value::Object(given.collect())
    });

    let ran =
        TestRunner::new(config).run(&(select(&OPERATIONS[..]), input), |(operation, input)| {
            let (status, body) = answer(&api, post(operation, input.to_string()));
            let told = serde_json::from_slice(&body).unwrap();
            let in_json = error(status, &told);
            let (status_too, body) = answer(&api, cbor::post(operation, cbor::written(&input)));
            let in_cbor = error(status_too, &cbor::read_texts(&body));
            prop_assert_eq!((status, &in_json), (status_too, &in_cbor));
            if let Some((name, _)) = in_json {
                // AWS fails on this one, too.
                let fails = operation == "GetShardIterator" && status == 500;
                prop_assert!(
                    fails || status == 400 && MODELLED.contains(&name.as_str()),
                    "{}",
                    told
                );
            }
            Ok(())
        });
    ran.unwrap_or_else(|failed| panic!("{failed}"));
}
