//! GetShardIterator and GetRecords.

use std::time::Duration;

use tristream_router::Error;

use super::*;

const SHARD: &str = "shardId-000000000000";

impl TestServer {
    pub(super) async fn put(&self, data: &str) -> String {
        let input = json!({"StreamName": "s", "PartitionKey": "k", "Data": data});
        let got = self.call("PutRecord", input).await.ok();
        got["SequenceNumber"].as_str().unwrap().to_owned()
    }

    async fn iterator(&self, kind: &str, extra: Value) -> Got {
        let mut input = json!({"StreamName": "s", "ShardId": SHARD, "ShardIteratorType": kind});
        for (name, value) in extra.as_object().unwrap() {
            input[name] = value.clone();
        }
        self.call("GetShardIterator", input).await
    }

    async fn token(&self, kind: &str, extra: Value) -> String {
        let got = self.iterator(kind, extra).await.ok();
        assert_eq!(got.as_object().unwrap().len(), 1);
        got["ShardIterator"].as_str().unwrap().to_owned()
    }

    async fn read(&self, token: &str) -> Value {
        self.call("GetRecords", json!({"ShardIterator": token})).await.ok()
    }
}

fn data(page: &Value) -> Vec<&str> {
    let records = page["Records"].as_array().unwrap().iter();
    records.map(|record| record["Data"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn every_type_begins_where_it_says() {
    let server = TestServer::with_stream("s", 1).await;
    let first = server.put("AAAA").await;
    server.fake.clock.pass(Duration::from_secs(10));
    let second = server.put("AAAB").await;
    let latest = server.token("LATEST", json!({})).await;
    server.fake.clock.pass(Duration::from_secs(10));
    server.put("AAAC").await;

    let number = |number: &str| json!({"StartingSequenceNumber": number});
    let start = server.fake.stream_now("s").map.shards()[0].starting_sequence_number().to_string();
    for (kind, extra, expected) in [
        ("TRIM_HORIZON", json!({}), &["AAAA", "AAAB", "AAAC"][..]),
        ("AT_SEQUENCE_NUMBER", number(&second), &["AAAB", "AAAC"]),
        ("AFTER_SEQUENCE_NUMBER", number(&first), &["AAAB", "AAAC"]),
        ("AT_SEQUENCE_NUMBER", number(&start), &["AAAA", "AAAB", "AAAC"]),
        ("AFTER_SEQUENCE_NUMBER", number(&start), &["AAAA", "AAAB", "AAAC"]),
        ("AT_TIMESTAMP", json!({"Timestamp": 1_790_000_010.25}), &["AAAB", "AAAC"]),
        ("AT_TIMESTAMP", json!({"Timestamp": 1_790_000_010.251}), &["AAAC"]),
        ("AT_TIMESTAMP", json!({"Timestamp": 0}), &["AAAA", "AAAB", "AAAC"]),
    ] {
        let token = server.token(kind, extra).await;
        assert_eq!(data(&server.read(&token).await), expected, "{kind}");
    }
    assert_eq!(data(&server.read(&latest).await), ["AAAC"], "pinned when it was made");
}

#[tokio::test]
async fn a_page_tells_what_it_holds_and_how_far_behind_it_is() {
    let server = TestServer::with_stream("s", 1).await;
    let number = server.put("AAAA").await;
    server.put("AAAB").await;
    server.fake.clock.pass(Duration::from_millis(1_500));
    let token = server.token("TRIM_HORIZON", json!({})).await;
    let ask = json!({"ShardIterator": token, "Limit": 1});
    let got = server.call("GetRecords", ask.clone()).await;
    assert_eq!(got.header("x-tristream-stale"), None);
    let page = got.ok();
    let expected = json!([{
        "SequenceNumber": number,
        "ApproximateArrivalTimestamp": 1_790_000_000.25,
        "Data": "AAAA",
        "PartitionKey": "k",
    }]);
    assert_eq!(page["Records"], expected);
    assert_eq!(page["MillisBehindLatest"], 1_500);
    assert_eq!(page.as_object().unwrap().len(), 3, "no ChildShards");

    let again = server.call("GetRecords", ask).await.ok();
    assert_eq!(again["Records"], expected, "a retried token reads the same");
    let next = page["NextShardIterator"].as_str().unwrap();
    let named = json!({"ShardIterator": next, "StreamName": ""});
    let named = server.call("GetRecords", named).await.ok();
    assert_eq!(data(&named), ["AAAB"], "the operation has no such member");
    let quoted = server.read(&format!("\"{next}\"")).await;
    assert_eq!(data(&quoted), ["AAAB"]);
    assert_eq!(quoted["MillisBehindLatest"], 0);
    let tip = quoted["NextShardIterator"].as_str().unwrap();
    let empty = server.read(tip).await;
    assert_eq!(empty["Records"], json!([]));
    assert_ne!(empty["NextShardIterator"].as_str().unwrap(), tip, "a fresh token each time");
}

#[tokio::test]
async fn a_page_that_may_be_stale_says_so() {
    let server = TestServer::with_stream("s", 1).await;
    server.fake.read_stale();
    let token = server.token("TRIM_HORIZON", json!({})).await;
    let got = server.call("GetRecords", json!({"ShardIterator": token})).await;
    assert_eq!(got.header("x-tristream-stale"), Some("true"));
}

#[tokio::test]
async fn an_iterator_is_good_for_five_minutes() {
    let server = TestServer::with_stream("s", 1).await;
    let token = server.token("TRIM_HORIZON", json!({})).await;
    server.fake.clock.pass(Duration::from_millis(300_000));
    server.read(&token).await;
    server.fake.clock.pass(Duration::from_millis(1));
    let got = server.call("GetRecords", json!({"ShardIterator": token})).await;
    assert_eq!(got.json()["__type"], "ExpiredIteratorException");
}

#[tokio::test]
async fn a_shard_that_cannot_be_read_says_whether_to_come_again() {
    let server = TestServer::with_stream("s", 1).await;
    let token = server.token("TRIM_HORIZON", json!({})).await;
    let read = || server.call("GetRecords", json!({"ShardIterator": token}));
    server.fake.fail_reads(Error::Unavailable("no replica answers".into()));
    read().await.is_error(503, "ServiceUnavailableException", "no replica answers");
    server.fake.fail_reads(Error::Damaged("bit rot".into()));
    let why = "The records cannot be read, because a disk fails or is damaged, and no other replica has \
        supplied them. Nothing was changed. Try again, and see `tristream status`.";
    read().await.is_error(500, "InternalFailure", why);
}
