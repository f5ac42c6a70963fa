//! Streams that choose the shards of records by themselves, and what answers say of encryption.

use std::collections::BTreeSet;

use super::*;

const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";

async fn auto_stream() -> TestServer {
    let server = TestServer::new().await;
    let ask = json!({
        "StreamName": "s", "StreamModeDetails": {"StreamMode": "ON_DEMAND"},
        "RecordDistributionStrategy": "AUTO",
    });
    assert_eq!(server.call("CreateStream", ask).await.status, 200);
    server.fake.set_status("s", StreamStatus::Active);
    server
}

async fn read_all(server: &TestServer, shards: u32) -> Vec<Value> {
    let mut records = vec![];
    for shard in 0..shards {
        let ask = json!({"StreamName": "s", "ShardId": shard.to_string(),
            "ShardIteratorType": "TRIM_HORIZON"});
        let token = server.call("GetShardIterator", ask).await.ok();
        let read = json!({"ShardIterator": token["ShardIterator"]});
        let page = server.call("GetRecords", read).await.ok();
        records.extend(page["Records"].as_array().unwrap().clone());
    }
    records
}

#[tokio::test]
async fn records_without_keys_are_spread_over_the_shards_and_read_without_keys() {
    let server = auto_stream().await;
    let entries = vec![json!({"Data": ""}); 40];
    let got = server.call("PutRecords", json!({"StreamName": "s", "Records": entries})).await.ok();
    let answers = got["Records"].as_array().unwrap();
    let shards: BTreeSet<&str> = answers.iter().filter_map(|one| one["ShardId"].as_str()).collect();
    assert_eq!((shards.len(), answers.len()), (4, 40), "{got}");
    let put = json!({"StreamName": "s", "Data": "", "PartitionKey": "k", "ExplicitHashKey": "0"});
    server.call("PutRecord", put).await.ok();
    let read = read_all(&server, 4).await;
    let keys = read.iter().filter(|record| record.get("PartitionKey").is_some());
    assert_eq!((read.len(), keys.count()), (41, 1), "{read:?}");
}

#[tokio::test]
async fn a_call_that_is_sent_again_goes_to_the_same_shard() {
    let server = auto_stream().await;
    let mut shards = BTreeSet::new();
    for call in 0..20 {
        let mut of_call = BTreeSet::new();
        for _ in 0..2 {
            let mut request = post("PutRecord", json!({"StreamName": "s", "Data": ""}).to_string());
            let id = call.to_string().parse().unwrap();
            request.headers_mut().insert("amz-sdk-invocation-id", id);
            let got = server.send(request).await.ok();
            of_call.insert(got["ShardId"].as_str().unwrap().to_owned());
        }
        assert_eq!(of_call.len(), 1, "{of_call:?}");
        shards.extend(of_call);
    }
    assert!(shards.len() > 1, "{shards:?}");
}

#[tokio::test]
async fn only_such_streams_take_records_without_keys_and_they_keep_no_order() {
    let server = auto_stream().await;
    server.create("plain", 1).await;
    let text = "1 validation error detected: Value null at 'partitionKey' failed to satisfy \
        constraint: Member must not be null";
    for name in ["plain", "none"] {
        let got = server.call("PutRecord", json!({"StreamName": name, "Data": ""})).await;
        got.is_error(400, "ValidationException", text);
    }
    let both = server.call("PutRecord", json!({"StreamName": "s"})).await;
    both.is_error(
        400,
        "ValidationException",
        "2 validation errors detected: Value null at 'partitionKey' failed to satisfy constraint: Member must not be \
         null; Value null at 'data' failed to satisfy constraint: Member must not be null",
    );
    let ordered = json!({"StreamName": "s", "Data": "", "SequenceNumberForOrdering": "3"});
    let got = server.call("PutRecord", ordered).await;
    assert_eq!((got.status, &got.json()["__type"]), (400, &json!("InvalidArgumentException")));
}

#[tokio::test]
async fn a_node_that_has_not_heard_of_a_change_asks_before_it_refuses() {
    let server = TestServer::new().await;
    let ask = json!({"StreamName": "s", "StreamModeDetails": {"StreamMode": "ON_DEMAND"}});
    assert_eq!(server.call("CreateStream", ask).await.status, 200);
    server.fake.set_status("s", StreamStatus::Active);
    let before = server.fake.view();
    for (operation, member, value) in [
        ("UpdateMaxRecordSize", "MaxRecordSizeInKiB", json!(2048)),
        ("UpdateStreamRecordDistributionStrategy", "RecordDistributionStrategy", json!("AUTO")),
    ] {
        let ask = json!({"StreamARN": ARN, member: value});
        assert_eq!(server.call(operation, ask).await.status, 200);
    }
    let large = "AAAA".repeat(400_000);
    for put in [json!({"Data": large, "PartitionKey": "k"}), json!({"Data": ""})] {
        server.fake.lag_at(before.clone());
        let mut one = put.clone();
        one["StreamName"] = json!("s");
        server.call("PutRecord", one).await.ok();
        server.fake.lag_at(before.clone());
        server.call("PutRecords", json!({"StreamName": "s", "Records": [put]})).await.ok();
    }
}

#[tokio::test]
async fn answers_say_that_encryption_is_on_only_when_it_is() {
    let server = auto_stream().await;
    let ask = json!({"StreamARN": ARN, "EncryptionType": "KMS", "KeyId": "alias/aws/kinesis"});
    for (operation, expected) in
        [("", None), ("StartStreamEncryption", Some("KMS")), ("StopStreamEncryption", None)]
    {
        if !operation.is_empty() {
            assert_eq!(server.call(operation, ask.clone()).await.status, 200);
        }
        let one = server.call("PutRecord", json!({"StreamName": "s", "Data": ""})).await.ok();
        let many = json!({"StreamName": "s", "Records": [{"Data": ""}]});
        let many = server.call("PutRecords", many).await.ok();
        let mut answers = read_all(&server, 4).await;
        answers.extend([one, many]);
        for answer in answers {
            let told = answer.get("EncryptionType").and_then(Value::as_str);
            assert_eq!(told, expected, "{operation}: {answer}");
        }
    }
}
