//! Splits, merges, scaling and modes: what they take and what they refuse.

mod reading;

use tristream_router::Error;

use super::*;
use tristream_proto::domain::ShardId;

const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";
const MIDDLE: &str = "170141183460469231731687303715884105728";
const MAX: &str = "340282366920938463463374607431768211455";
const INVALID: &str = "InvalidArgumentException";
const NOT_FOUND: &str = "ResourceNotFoundException";
const LIMIT: &str = "LimitExceededException";

impl TestServer {
    async fn split(&self, shard: &str, key: &str) -> Got {
        let input = json!({"StreamName": "s", "ShardToSplit": shard, "NewStartingHashKey": key});
        self.call("SplitShard", input).await
    }

    async fn merge(&self, shard: &str, adjacent: &str) -> Got {
        let input = json!({
            "StreamName": "s", "ShardToMerge": shard, "AdjacentShardToMerge": adjacent,
        });
        self.call("MergeShards", input).await
    }

    async fn scale(&self, target: u32) -> Got {
        let input = json!({
            "StreamName": "s", "TargetShardCount": target, "ScalingType": "UNIFORM_SCALING",
        });
        self.call("UpdateShardCount", input).await
    }

    async fn mode(&self, mode: &str) -> Got {
        let input = json!({"StreamARN": ARN, "StreamModeDetails": {"StreamMode": mode}});
        self.call("UpdateStreamMode", input).await
    }

    async fn put_at(&self, key: &str, data: &str) -> String {
        let input = json!({
            "StreamName": "s", "PartitionKey": "k", "ExplicitHashKey": key, "Data": data,
        });
        let got = self.call("PutRecord", input).await.ok();
        got["SequenceNumber"].as_str().unwrap().to_owned()
    }

    async fn iterator_of(&self, shard: u32, kind: &str, number: Option<&str>) -> String {
        let mut input = json!({
            "StreamName": "s", "ShardId": shard.to_string(), "ShardIteratorType": kind,
        });
        if let Some(number) = number {
            input["StartingSequenceNumber"] = json!(number);
        }
        let got = self.call("GetShardIterator", input).await.ok();
        got["ShardIterator"].as_str().unwrap().to_owned()
    }

    async fn page(&self, token: &str, limit: u32) -> Value {
        self.call("GetRecords", json!({"ShardIterator": token, "Limit": limit})).await.ok()
    }

    async fn status(&self) -> Value {
        let got = self.call("DescribeStreamSummary", json!({"StreamName": "s"})).await.ok();
        got["StreamDescriptionSummary"].clone()
    }

    async fn list(&self, mut input: Value) -> (Vec<u64>, Option<String>) {
        if input.get("NextToken").is_none() {
            input["StreamName"] = json!("s");
        }
        let got = self.call("ListShards", input).await.ok();
        let ids = got["Shards"].as_array().unwrap().iter();
        let ids = ids.map(|shard| shard["ShardId"].as_str().unwrap()[8..].parse().unwrap());
        (ids.collect(), got["NextToken"].as_str().map(str::to_owned))
    }
}

#[track_caller]
fn is_empty_ok(got: &Got) {
    assert_eq!((got.status, got.body.len()), (200, 0), "{got:?}");
}

fn id(index: u32) -> String {
    ShardId::from(index).to_string()
}

#[tokio::test]
async fn a_split_closes_the_parent_and_its_keys_go_on_in_two_children() {
    let server = TestServer::with_stream("s", 1).await;
    is_empty_ok(&server.split("shard-0", MIDDLE).await);
    assert_eq!(server.fake.changes(), [format!("split 0 at {MIDDLE}")]);
    let updating = server.status().await;
    assert_eq!(
        (&updating["StreamStatus"], &updating["OpenShardCount"]),
        (&json!("UPDATING"), &json!(1))
    );
    assert_eq!(server.list(json!({})).await.0, [0], "the children are not there yet");

    server.fake.publish("s");
    let active = server.status().await;
    assert_eq!((&active["StreamStatus"], &active["OpenShardCount"]), (&json!("ACTIVE"), &json!(2)));
    let got = server.call("DescribeStream", json!({"StreamName": "s"})).await.ok();
    let map = server.fake.stream_now("s").map.clone();
    let number = |at: usize| map.shards()[at].starting_sequence_number().to_string();
    let child = |at: u32, from: &str, to: &str| {
        json!({
            "ShardId": id(at),
            "ParentShardId": id(0),
            "HashKeyRange": {"StartingHashKey": from, "EndingHashKey": to},
            "SequenceNumberRange": {"StartingSequenceNumber": number(at as usize)},
        })
    };
    let below = "170141183460469231731687303715884105727";
    let expected = json!([
        {
            "ShardId": id(0),
            "HashKeyRange": {"StartingHashKey": "0", "EndingHashKey": MAX},
            "SequenceNumberRange": {
                "StartingSequenceNumber": number(0),
                "EndingSequenceNumber": map.shards()[0].ending_sequence_number().unwrap().to_string(),
            },
        },
        child(1, "0", below),
        child(2, MIDDLE, MAX),
    ]);
    assert_eq!(got["StreamDescription"]["Shards"], expected);
}

#[tokio::test]
async fn a_shard_is_split_at_its_third_key_or_above() {
    let server = TestServer::with_stream("s", 3).await;
    is_empty_ok(&server.split("1", "113427455640312821154458202477256070487").await);
}

#[tokio::test]
async fn a_merge_closes_both_parents_and_their_keys_go_on_in_one_child() {
    let server = TestServer::with_stream("s", 3).await;
    is_empty_ok(&server.merge("shard-0", "shard-1").await);
    assert_eq!(server.fake.changes(), ["merge 0 1"]);
    server.fake.publish("s");
    let got = server.call("ListShards", json!({"StreamName": "s"})).await.ok();
    let map = server.fake.stream_now("s").map.clone();
    assert_eq!(
        got["Shards"][3],
        json!({
            "ShardId": id(3),
            "ParentShardId": id(0),
            "AdjacentParentShardId": id(1),
            "HashKeyRange": {
                "StartingHashKey": "0",
                "EndingHashKey": "226854911280625642308916404954512140969",
            },
            "SequenceNumberRange": {
                "StartingSequenceNumber": map.shards()[3].starting_sequence_number().to_string(),
            },
        })
    );
    for at in [0, 1] {
        let range = &got["Shards"][at]["SequenceNumberRange"];
        assert!(range["EndingSequenceNumber"].is_string(), "{at} is closed");
    }
}

#[tokio::test]
async fn a_child_is_merged_with_the_neighbour_of_its_parent() {
    let server = TestServer::with_stream("s", 2).await;
    server.split("0", "77").await;
    server.fake.publish("s");
    is_empty_ok(&server.merge("3", "1").await);
}

#[tokio::test]
async fn what_only_the_metadata_know_is_told_in_the_same_words() {
    let server = TestServer::with_stream("s", 2).await;
    let in_use = "ResourceInUseException";
    for (error, name, text) in [
        (
            Error::NotActive("s".parse().unwrap()),
            in_use,
            "Stream s under account 000000000000 not ACTIVE, instead in state UPDATING",
        ),
        (
            Error::OnDemand("s".parse().unwrap()),
            "ValidationException",
            "Request is invalid. Stream s under account 000000000000 is in On-Demand mode.",
        ),
        (
            Error::NoShard(ShardId::from(1)),
            NOT_FOUND,
            "Could not find shard shardId-000000000001 in stream s under account 000000000000.",
        ),
        (
            Error::NotEligible(ShardId::from(1)),
            INVALID,
            "Shard shardId-000000000001 in stream s under account 000000000000 has already been \
             merged or split, and thus is not eligible for merging or splitting.",
        ),
        (
            Error::StreamNotFound("s".parse().unwrap()),
            NOT_FOUND,
            "Stream s under account 000000000000 not found.",
        ),
        (Error::ChangeLimit("Ten a day.".into()), LIMIT, "Ten a day."),
    ] {
        server.fake.fail_changes(error);
        server.split("0", "5").await.is_error(400, name, text);
        server.merge("0", "1").await.is_error(400, name, text);
        server.scale(4).await.is_error(400, name, text);
        server.mode("ON_DEMAND").await.is_error(400, name, text);
    }

    server.fake.fail_changes(Error::BadRange("x".into()));
    let refused = server.merge("0", "1").await.json();
    assert!(refused["message"].as_str().unwrap().ends_with("eligible for merging"), "{refused}");
    let refused = server.split("0", "5").await.json();
    assert!(refused["message"].as_str().unwrap().starts_with("NewStartingHashKey 5 "), "{refused}");

    server.fake.fail_changes(Error::Unknown("x".into()));
    assert_eq!(server.split("0", "5").await.status, 500);
    server.fake.fail_changes(Error::Unavailable("no leader".into()));
    server.scale(4).await.is_error(503, "ServiceUnavailableException", "no leader");
}

#[tokio::test]
async fn scaling_answers_with_the_count_before_and_the_target() {
    let server = TestServer::with_stream("s", 2).await;
    let got = server.scale(4).await.ok();
    let expected = json!({
        "StreamName": "s", "CurrentShardCount": 2, "TargetShardCount": 4, "StreamARN": ARN,
    });
    assert_eq!(got, expected);
    assert_eq!(server.fake.changes(), ["scale to 4"]);
    assert_eq!(server.status().await["StreamStatus"], "UPDATING");
}

#[tokio::test]
async fn the_metadata_group_may_know_of_more_shards_than_the_node() {
    let server = TestServer::with_stream("s", 2).await;
    server.fake.fail_changes(Error::ShardLimit { open: 190, limit: 200 });
    server.scale(201).await.is_error(
        400,
        LIMIT,
        "Target shard count or number of open shards cannot be greater than 200. Current open \
         shard count: 2, Target shard count: 201",
    );
    let text = server.scale(15).await.json();
    let text = text["message"].as_str().unwrap();
    assert!(text.contains("shard count for the account: 190. Limit: 200."), "{text}");
    assert!(text.contains("from this request: 13."), "{text}");
}

/// The metadata group looks at the doubling first, so it is not asked.
#[tokio::test]
async fn scaling_beyond_the_account_is_refused_before_the_doubling() {
    let server = TestServer::with_stream("s", 2).await;
    server.create("other", 190).await;
    server.fake.fail_changes(Error::ChangeLimit("over double".into()));
    server.scale(201).await.is_error(
        400,
        LIMIT,
        "Target shard count or number of open shards cannot be greater than 200. Current open \
         shard count: 2, Target shard count: 201",
    );
    let text = server.scale(11).await.json();
    let text = text["message"].as_str().unwrap();
    assert!(text.contains("shard count for the account: 192. Limit: 200."), "{text}");
    assert!(text.contains("from this request: 9."), "{text}");
    assert_eq!(server.fake.changes(), Vec::<String>::new(), "nothing was proposed");
    server.scale(10).await.is_error(400, "InvalidArgumentException", "over double");
}

#[tokio::test]
async fn the_mode_is_changed_by_arn_and_asking_for_the_same_is_no_change() {
    let server = TestServer::with_stream("s", 2).await;
    is_empty_ok(&server.mode("PROVISIONED").await);
    server.fake.set_status("s", StreamStatus::Updating);
    is_empty_ok(&server.mode("PROVISIONED").await);
    assert_eq!(server.fake.changes(), Vec::<String>::new());
    server.fake.set_status("s", StreamStatus::Active);
    is_empty_ok(&server.mode("ON_DEMAND").await);
    assert_eq!(server.fake.changes(), ["mode OnDemand"]);
    assert_eq!(server.status().await["StreamModeDetails"]["StreamMode"], "ON_DEMAND");
}
