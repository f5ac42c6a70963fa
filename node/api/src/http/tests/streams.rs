//! Creating, deleting, describing and listing.

use std::time::Duration;

use super::*;

const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";

fn names(got: &Value) -> Vec<&str> {
    got["StreamNames"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect()
}

fn shard_ids(shards: &Value) -> Vec<u64> {
    let ids = shards.as_array().unwrap().iter();
    ids.map(|shard| shard["ShardId"].as_str().unwrap()[8..].parse().unwrap()).collect()
}

#[tokio::test]
async fn a_stream_is_described_as_aws_does() {
    let server = TestServer::new().await;
    server.call("CreateStream", json!({"StreamName": "s", "ShardCount": 3})).await;
    let creating = server.call("DescribeStream", json!({"StreamName": "s"})).await.ok();
    let mut expected = json!({"StreamDescription": {
        "StreamName": "s",
        "StreamARN": ARN,
        "StreamStatus": "CREATING",
        "StreamModeDetails": {"StreamMode": "PROVISIONED"},
        "StreamCreationTimestamp": 1_790_000_000.25,
        "RetentionPeriodHours": 24,
        "EnhancedMonitoring": [{"ShardLevelMetrics": []}],
        "EncryptionType": "NONE",
        "Shards": [],
        "HasMoreShards": false,
    }});
    assert_eq!(creating, expected);

    server.fake.set_status("s", StreamStatus::Active);
    let active = server.call("DescribeStream", json!({"StreamARN": ARN})).await.ok();
    let shards = &active["StreamDescription"]["Shards"];
    assert_eq!(shard_ids(shards), [0, 1, 2]);
    let start = server.fake.stream_now("s").map.shards()[1].starting_sequence_number().to_string();
    assert_eq!(
        shards[1],
        json!({
            "ShardId": "shardId-000000000001",
            "HashKeyRange": {
                "StartingHashKey": "113427455640312821154458202477256070485",
                "EndingHashKey": "226854911280625642308916404954512140969",
            },
            "SequenceNumberRange": {"StartingSequenceNumber": start},
        })
    );

    let summary = server.call("DescribeStreamSummary", json!({"StreamName": "s"})).await.ok();
    let common = expected["StreamDescription"].as_object_mut().unwrap();
    common.retain(|name, _| name != "Shards" && name != "HasMoreShards");
    common["StreamStatus"] = json!("ACTIVE");
    common.insert("QueueCount".to_owned(), json!(0));
    common.insert("ChannelCount".to_owned(), json!(0));
    for (name, value) in [("OpenShardCount", 3), ("ConsumerCount", 0), ("MaxRecordSizeInKiB", 1024)]
    {
        common.insert(name.to_owned(), json!(value));
    }
    assert_eq!(summary, json!({"StreamDescriptionSummary": common}));
}

#[tokio::test]
async fn a_stream_without_a_count_follows_the_load_from_four_shards() {
    let server = TestServer::new().await;
    for (name, input) in [
        ("a", json!({"StreamName": "a"})),
        (
            "b",
            json!({"StreamName": "b", "StreamModeDetails": {"StreamMode": "ON_DEMAND"}, "ShardCount": 9}),
        ),
    ] {
        server.call("CreateStream", input).await;
        let got = server.call("DescribeStreamSummary", json!({"StreamName": name})).await.ok();
        let summary = &got["StreamDescriptionSummary"];
        assert_eq!(summary["OpenShardCount"], 4);
        assert_eq!(summary["StreamModeDetails"]["StreamMode"], "ON_DEMAND");
    }
    let provisioned =
        json!({"StreamName": "c", "StreamModeDetails": {"StreamMode": "PROVISIONED"}});
    let got = server.call("CreateStream", provisioned).await;
    assert_eq!(got.json()["__type"], "InvalidArgumentException");
}

#[tokio::test]
async fn a_stream_that_was_active_shows_no_shards_while_it_is_deleted() {
    let server = TestServer::with_stream("s", 2).await;
    server.call("DeleteStream", json!({"StreamName": "s"})).await;
    let described = server.call("DescribeStream", json!({"StreamName": "s"})).await.ok();
    assert_eq!(described["StreamDescription"]["Shards"], json!([]));
}

#[tokio::test]
async fn what_a_stream_was_created_with_is_kept() {
    let server = TestServer::new().await;
    let input = json!({
        "StreamName": "s", "ShardCount": 1, "MaxRecordSizeInKiB": 2048, "Tags": {"team": "otter"},
    });
    server.call("CreateStream", input).await;
    let stream = server.fake.stream_now("s");
    assert_eq!(stream.record_bytes_max, 2 << 20);
    assert_eq!(stream.tags["team"], "otter");
}

#[tokio::test]
async fn a_stream_is_deleted_before_it_is_active() {
    let server = TestServer::with_stream("s", 1).await;
    server.fake.set_status("s", StreamStatus::Creating);
    let got = server.call("DeleteStream", json!({"StreamName": "s"})).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    let described = server.call("DescribeStream", json!({"StreamName": "s"})).await.ok();
    let described = &described["StreamDescription"];
    assert_eq!(described["StreamStatus"], "DELETING");
    assert_eq!((&described["Shards"], &described["HasMoreShards"]), (&json!([]), &json!(false)));
}

#[tokio::test]
async fn streams_are_addressed_by_name_or_arn_or_both() {
    let server = TestServer::with_stream("s", 1).await;
    let describe = |input| server.call("DescribeStreamSummary", input);
    describe(json!({"StreamName": "s", "StreamARN": ARN, "StreamId": "x"})).await.ok();
    let other = ARN.replace("/s", "/t");
    for input in [json!({}), json!({"StreamName": "s", "StreamARN": other})] {
        assert_eq!(describe(input).await.json()["__type"], "InvalidArgumentException");
    }
}

#[tokio::test]
async fn streams_are_listed_by_name_page_by_page() {
    let server = TestServer::new().await;
    for name in ["c", "a", "d", "b"] {
        server.create(name, 1).await;
    }
    server.fake.set_status("b", StreamStatus::Deleting);
    let first = server.call("ListStreams", json!({"Limit": 3})).await.ok();
    assert_eq!(names(&first), ["a", "b", "c"]);
    assert_eq!(first["HasMoreStreams"], true);
    assert_eq!(first["StreamSummaries"][1]["StreamStatus"], "DELETING");
    let token = first["NextToken"].as_str().unwrap();
    let second = server.call("ListStreams", json!({"NextToken": token})).await.ok();
    assert_eq!(names(&second), ["d"]);
    assert_eq!(second["HasMoreStreams"], false);
    assert!(second.get("NextToken").is_none());
    let after = server.call("ListStreams", json!({"ExclusiveStartStreamName": "bb"})).await.ok();
    assert_eq!(names(&after), ["c", "d"]);

    server.fake.clock.pass(Duration::from_millis(300_001));
    let late = server.call("ListStreams", json!({"NextToken": token})).await;
    assert_eq!(late.json()["__type"], "ExpiredNextTokenException");
    let bogus = server.call("ListStreams", json!({"NextToken": "bogus"})).await;
    bogus.is_error(400, "InvalidArgumentException", "Invalid NextToken.");
}

#[tokio::test]
async fn streams_are_listed_a_hundred_at_a_time() {
    let server = TestServer::new().await;
    for at in 0..101 {
        server.create(&format!("s{at:03}"), 1).await;
    }
    for input in [json!({}), json!({"Limit": 10_000})] {
        let first = server.call("ListStreams", input).await.ok();
        assert_eq!((names(&first).len(), &first["HasMoreStreams"]), (100, &json!(true)));
        let next = json!({"NextToken": first["NextToken"], "Limit": 10_000});
        assert_eq!(names(&server.call("ListStreams", next).await.ok()), ["s100"]);
    }
}

#[tokio::test]
async fn shards_are_described_a_hundred_at_a_time() {
    let server = TestServer::with_stream("s", 150).await;
    let describe = |input| server.call("DescribeStream", input);
    let got = describe(json!({"StreamName": "s", "Limit": 1_000})).await.ok();
    let first = &got["StreamDescription"];
    assert_eq!(shard_ids(&first["Shards"]), (0..100).collect::<Vec<_>>());
    assert_eq!(first["HasMoreShards"], true);
    let after = first["Shards"][99]["ShardId"].as_str().unwrap();
    let got = describe(json!({"StreamName": "s", "ExclusiveStartShardId": after})).await.ok();
    let rest = &got["StreamDescription"];
    assert_eq!(shard_ids(&rest["Shards"]), (100..150).collect::<Vec<_>>());
    assert_eq!(rest["HasMoreShards"], false);
}

#[tokio::test]
async fn shards_are_listed_page_by_page_under_one_filter() {
    let server = TestServer::with_stream("s", 5).await;
    let list = |input| server.call("ListShards", input);
    let filter = json!({"Type": "AFTER_SHARD_ID", "ShardId": "shardId-000000000000"});
    let first = list(json!({"StreamName": "s", "MaxResults": 2, "ShardFilter": filter})).await.ok();
    assert_eq!(shard_ids(&first["Shards"]), [1, 2]);
    let token = first["NextToken"].as_str().unwrap();
    let second = list(json!({"NextToken": token, "MaxResults": 2})).await.ok();
    assert_eq!(shard_ids(&second["Shards"]), [3, 4]);
    assert!(second.get("NextToken").is_none(), "nothing follows");
    let after = json!({"StreamName": "s", "ExclusiveStartShardId": "shardId-000000000003"});
    assert_eq!(shard_ids(&list(after).await.ok()["Shards"]), [4]);
    for kind in ["AT_LATEST", "AT_TRIM_HORIZON", "FROM_TRIM_HORIZON"] {
        let got = list(json!({"StreamName": "s", "ShardFilter": {"Type": kind}})).await.ok();
        assert_eq!(shard_ids(&got["Shards"]), [0, 1, 2, 3, 4], "{kind}");
    }
    let early = json!({"StreamName": "s", "ShardFilter": {"Type": "AT_TIMESTAMP", "Timestamp": 5}});
    assert_eq!(shard_ids(&list(early).await.ok()["Shards"]), [0, 1, 2, 3, 4]);

    let stolen = server.call("ListStreams", json!({"NextToken": token})).await;
    stolen.is_error(400, "InvalidArgumentException", "Invalid NextToken.");
    server.fake.forget("s");
    server.create("s", 5).await;
    list(json!({"NextToken": token})).await.is_error(
        400,
        "ResourceNotFoundException",
        "Stream s under account 000000000000 not found.",
    );
}

#[tokio::test]
async fn a_list_of_shards_goes_on_as_it_began() {
    let server = TestServer::with_stream("s", 2).await;
    let list = |input| server.call("ListShards", input);
    let invalid = "InvalidArgumentException";
    let token = list(json!({"StreamName": "s", "MaxResults": 1})).await.ok();
    let token = token["NextToken"].as_str().unwrap();
    let both = json!({"NextToken": token, "ShardFilter": {"Type": "AT_LATEST"}});
    let text = "NextToken and ShardFilter cannot be provided together.";
    list(both).await.is_error(400, invalid, text);
    let named = list(json!({"NextToken": token, "StreamName": "s"})).await;
    named.is_error(400, invalid, "NextToken and StreamName cannot be provided together.");
    let lacking = json!({"StreamName": "s", "ShardFilter": {"Type": "AT_TIMESTAMP"}});
    assert_eq!(list(lacking).await.json()["__type"], invalid);
    let other = json!({"StreamName": "s", "StreamCreationTimestamp": 1_790_000_001});
    assert_eq!(list(other).await.json()["__type"], "ResourceNotFoundException");
    list(json!({"StreamName": "s", "StreamCreationTimestamp": 1_790_000_000.25})).await.ok();
    server.fake.clock.pass(Duration::from_secs(301));
    let late = list(json!({"NextToken": token})).await;
    assert_eq!(late.json()["__type"], "ExpiredNextTokenException");
}
