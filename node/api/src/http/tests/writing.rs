//! PutRecord and PutRecords.

use tristream_router::Error;
use tristream_state::metadata::View;

use super::*;

const ACCOUNT: &str = "000000000000";

fn record(extra: Value) -> Value {
    let mut input = json!({"StreamName": "s", "PartitionKey": "a", "Data": "aGVsbG8="});
    for (name, value) in extra.as_object().unwrap() {
        input[name] = value.clone();
    }
    input
}

fn records(keys: &[&str]) -> Value {
    let entry = |key: &&str| json!({"PartitionKey": key, "Data": ""});
    json!({"StreamName": "s", "Records": keys.iter().map(entry).collect::<Vec<_>>()})
}

#[tokio::test]
async fn a_record_lands_where_its_key_belongs() {
    let server = TestServer::with_stream("s", 3).await;
    // As recorded from AWS with three shards.
    for (key, shard) in [("a", 0), ("b", 1), ("f", 1), ("e", 2)] {
        let got = server.call("PutRecord", record(json!({"PartitionKey": key}))).await.ok();
        assert_eq!(got["ShardId"], format!("shardId-{shard:012}"));
        assert_eq!(got.as_object().unwrap().len(), 2, "{got}");
        assert_eq!(got["SequenceNumber"].as_str().map(str::len), Some(56));
    }
    let max = "340282366920938463463374607431768211455";
    let explicit = server.call("PutRecord", record(json!({"ExplicitHashKey": max}))).await.ok();
    assert_eq!(explicit["ShardId"], "shardId-000000000002");
}

#[tokio::test]
async fn records_may_be_put_behind_a_number_of_any_layout() {
    let server = TestServer::with_stream("s", 1).await;
    // Of the oldest, of the versions 1 and 2, and with the top bit of the shard's index.
    for number in [
        "3",
        "49039857307708443467467104868809893875799651909875269633",
        "49039857307708443467467104868809893875799651909875269634",
        "49039857307708443467467104868809893875799651944235008002",
    ] {
        server.call("PutRecord", record(json!({"SequenceNumberForOrdering": number}))).await.ok();
    }
}

#[tokio::test]
async fn the_data_of_a_record_may_be_as_large_as_its_stream_allows() {
    use base64::Engine;
    let server = TestServer::with_stream("s", 1).await;
    let data = |n: usize| base64::engine::general_purpose::STANDARD.encode(vec![7; n]);
    let put = |n: usize| server.call("PutRecord", record(json!({"Data": data(n)})));
    put(1 << 20).await.ok();
    put((1 << 20) + 1).await.is_error(
        400,
        "ValidationException",
        "1 validation error detected: Value at 'data' failed to satisfy constraint: Member must \
         have length less than or equal to 1048576",
    );
}

#[tokio::test]
async fn a_node_that_lags_behind_asks_before_it_refuses() {
    let server = TestServer::with_stream("s", 1).await;
    let active = server.fake.view();
    server.fake.set_status("s", StreamStatus::Creating);
    let creating = server.fake.view();
    server.fake.forget("s");
    server.create("s", 1).await;
    let ask = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    let token = server.call("GetShardIterator", ask).await.ok();

    server.fake.lag_at(creating);
    server.call("PutRecord", record(json!({}))).await.ok();
    // It knows an active stream, but an earlier one of that name.
    server.fake.lag_at(active);
    let read = json!({"ShardIterator": token["ShardIterator"]});
    server.call("GetRecords", read).await.ok();
}

/// SDKs never try again after "no such stream", so a node that cannot know must not say it.
#[tokio::test]
async fn a_node_that_reaches_no_quorum_does_not_deny_what_it_has_not_heard_of() {
    let server = TestServer::with_stream("s", 1).await;
    let ask = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    server.fake.lag_at(View::default());
    server.fake.cut_off();
    for (operation, body) in [
        ("PutRecord", record(json!({}))),
        ("GetShardIterator", ask),
        ("DescribeStream", json!({"StreamName": "s"})),
        ("SplitShard", json!({"StreamName": "s", "ShardToSplit": "0", "NewStartingHashKey": "9"})),
    ] {
        let got = server.call(operation, body).await;
        assert_eq!(got.status, 503, "{operation}: {got:?}");
    }
}

#[tokio::test]
async fn a_node_that_reaches_no_quorum_does_not_call_a_stream_inactive() {
    let server = TestServer::with_stream("s", 1).await;
    server.fake.set_status("s", tristream_state::metadata::StreamStatus::Creating);
    server.fake.cut_off();
    let got = server.call("ListShards", json!({"StreamName": "s"})).await;
    assert_eq!(got.status, 503, "{got:?}");
}

#[tokio::test]
async fn a_node_that_reaches_no_quorum_changes_nothing_by_what_it_remembers() {
    let server = TestServer::with_stream("s", 2).await;
    server.fake.cut_off();
    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/s";
    for (operation, body) in [
        ("SplitShard", json!({"StreamName": "s", "ShardToSplit": "0", "NewStartingHashKey": "9"})),
        (
            "MergeShards",
            json!({"StreamName": "s", "ShardToMerge": "0", "AdjacentShardToMerge": "1"}),
        ),
        (
            "UpdateShardCount",
            json!({
                "StreamName": "s", "TargetShardCount": 4, "ScalingType": "UNIFORM_SCALING",
            }),
        ),
        (
            "UpdateStreamMode",
            json!({
                "StreamARN": arn, "StreamModeDetails": {"StreamMode": "ON_DEMAND"},
            }),
        ),
        ("DeleteStream", json!({"StreamName": "s"})),
    ] {
        let got = server.call(operation, body).await;
        assert_eq!(got.status, 503, "{operation}: {got:?}");
    }
    let got = server.call("DescribeStreamSummary", json!({"StreamName": "s"})).await.ok();
    assert_eq!(got["StreamDescriptionSummary"]["StreamStatus"], "ACTIVE");
}

#[tokio::test]
async fn refusals_of_the_shard_become_answers_that_clients_understand() {
    let server = TestServer::with_stream("s", 1).await;
    server.fake.fail_puts(0, Error::Unavailable("no quorum".into()));
    let got = server.call("PutRecord", record(json!({}))).await;
    got.is_error(503, "ServiceUnavailableException", "no quorum");
    server.fake.fail_puts(0, Error::StorageFull("the disk is nearly full".into()));
    let got = server.call("PutRecord", record(json!({}))).await;
    got.is_error(503, "ServiceUnavailableException", "the disk is nearly full");
    let got = server.call("PutRecords", records(&["a"])).await.ok();
    assert_eq!(
        got["Records"][0],
        json!({
            "ErrorCode": "InternalFailure",
            "ErrorMessage": "Internal service failure. the disk is nearly full",
        })
    );
    server.fake.fail_puts(0, Error::Unknown("the leader went away".into()));
    let got = server.call("PutRecord", record(json!({}))).await;
    got.is_error(500, "InternalFailure", "the leader went away");
}

#[tokio::test]
async fn many_records_are_answered_in_the_order_of_the_request() {
    let server = TestServer::with_stream("s", 3).await;
    let got = server.call("PutRecords", records(&["e", "a", "b", "f", "a", "e"])).await.ok();
    assert_eq!(got["FailedRecordCount"], 0);
    let entries = got["Records"].as_array().unwrap();
    let shards: Vec<u64> = entries
        .iter()
        .map(|entry| entry["ShardId"].as_str().unwrap()[8..].parse().unwrap())
        .collect();
    assert_eq!(shards, [2, 0, 1, 1, 0, 2]);
    assert!(entries.iter().all(|entry| entry.as_object().unwrap().len() == 2));
    let counter = |at: usize| {
        let number = entries[at]["SequenceNumber"].as_str().unwrap();
        number.parse::<tristream_proto::domain::SequenceNumber>().unwrap().counter
    };
    for (first, second) in [(0, 5), (1, 4), (2, 3)] {
        assert_eq!(counter(second), counter(first) + 1, "steps of one within a shard");
    }
}

#[tokio::test]
async fn each_record_tells_its_own_fate() {
    let server = TestServer::with_stream("s", 3).await;
    server.fake.fail_puts(1, Error::Throttled("full".into()));
    server.fake.fail_puts(2, Error::Unavailable("no quorum".into()));
    let got = server.call("PutRecords", records(&["e", "b", "a"])).await.ok();
    assert_eq!(got["FailedRecordCount"], 2);
    let text = format!(
        "Rate exceeded for shard shardId-000000000001 in stream s under account {ACCOUNT}."
    );
    assert_eq!(
        got["Records"].as_array().unwrap()[..2],
        [
            json!({"ErrorCode": "InternalFailure", "ErrorMessage": "Internal service failure. no quorum"}),
            json!({"ErrorCode": "ProvisionedThroughputExceededException", "ErrorMessage": text}),
        ]
    );
    assert_eq!(got["Records"][2]["ShardId"], "shardId-000000000000");

    server.fake.fail_puts(0, Error::Unavailable("no quorum".into()));
    let got = server.call("PutRecords", records(&["e", "a"])).await;
    got.is_error(503, "ServiceUnavailableException", "no quorum");

    for shard in 0..3 {
        server.fake.fail_puts(shard, Error::StreamNotFound("s".parse().unwrap()));
    }
    server.call("PutRecords", records(&["e", "a"])).await.is_error(
        400,
        "ResourceNotFoundException",
        &format!("Stream s under account {ACCOUNT} not found."),
    );
}

#[tokio::test]
async fn a_call_may_bring_five_hundred_records() {
    let server = TestServer::with_stream("s", 1).await;
    let got = server.call("PutRecords", records(&["a"; 500])).await.ok();
    assert_eq!(got["Records"].as_array().map(Vec::len), Some(500));
}

#[tokio::test]
async fn a_call_may_bring_ten_mebibytes() {
    use base64::Engine;
    let server = TestServer::with_stream("s", 1).await;
    let data = base64::engine::general_purpose::STANDARD.encode(vec![7; (1 << 20) - 1]);
    let input = |n: usize| {
        let entry = json!({"PartitionKey": "k", "Data": data});
        json!({"StreamName": "s", "Records": vec![entry; n]})
    };
    server.call("PutRecords", input(10)).await.ok();
    server.call("PutRecords", input(11)).await.is_error(
        400,
        "InvalidArgumentException",
        "Records size exceeds 10 MB limit",
    );
    assert_eq!(server.fake.stored(), 10);
}

#[tokio::test]
async fn a_dry_run_checks_and_stores_nothing() {
    let server = TestServer::with_stream("s", 1).await;
    let mut many = records(&["a"]);
    many["DryRun"] = json!(true);
    for (operation, input) in [("PutRecord", record(json!({"DryRun": true}))), ("PutRecords", many)]
    {
        server.call(operation, input).await.is_error(
            400,
            "DryRunOperationException",
            "Request would have succeeded, but DryRun flag is set.",
        );
    }
    assert_eq!(server.fake.stored(), 0);
}
