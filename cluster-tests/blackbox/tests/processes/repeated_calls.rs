//! Requests that look alike: first attempts are calls of their own, a retry gets the result of its
//! call, and a stream that is created again is another stream.

use std::time::UNIX_EPOCH;

use anyhow::ensure;
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tristream_blackbox::clients::{leases, raw_http};
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_proto::domain::SequenceNumber;

/// One attempt of the call `id`, as an SDK makes it. Returns the output or the error.
async fn attempt(
    address: &str,
    operation: &str,
    body: &Value,
    id: &str,
    number: u32,
) -> anyhow::Result<Value> {
    let headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("x-amz-target", &format!("Kinesis_20131202.{operation}")),
        ("amz-sdk-invocation-id", id),
        ("amz-sdk-request", &format!("attempt={number}; max=3")),
    ];
    let body = body.to_string();
    let response =
        raw_http::send(address, "POST", "/", &headers, body.as_bytes(), PATIENCE).await?;
    if response.body.is_empty() { Ok(json!({})) } else { response.json() }
}

/// A new call.
async fn call(address: &str, operation: &str, body: Value) -> anyhow::Result<Value> {
    attempt(address, operation, &body, &rand::random::<u128>().to_string(), 1).await
}

/// The description of the stream `s`, or null.
async fn summary(address: &str) -> anyhow::Result<Value> {
    let mut output = call(address, "DescribeStreamSummary", json!({"StreamName": "s"})).await?;
    Ok(output["StreamDescriptionSummary"].take())
}

/// Waits until the stream `s` has this status. An empty one stands for no stream.
async fn wait_for_status(address: &str, status: &str) -> anyhow::Result<()> {
    admin::wait(status, PATIENCE, async || {
        let summary = summary(address).await?;
        let found = summary["StreamStatus"].as_str();
        Ok((found.unwrap_or_default() == status).then_some(()))
    })
    .await
}

async fn create(address: &str) -> anyhow::Result<()> {
    call(address, "CreateStream", json!({"StreamName": "s", "ShardCount": 1})).await?;
    wait_for_status(address, "ACTIVE").await
}

fn record() -> Value {
    json!({"StreamName": "s", "PartitionKey": "k", "Data": "eA=="})
}

async fn count_records(address: &str) -> anyhow::Result<usize> {
    let from = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    let page = call(address, "GetRecords", call(address, "GetShardIterator", from).await?).await?;
    ensure!(page["MillisBehindLatest"] == 0, "{page}");
    Ok(page["Records"].as_array().map_or(0, Vec::len))
}

async fn start() -> anyhow::Result<(Cluster, Vec<String>)> {
    let cluster = Cluster::start(Options::default()).await?;
    let addresses = ZONES.iter().map(|zone| cluster.kinesis(zone)).collect::<Result<_, _>>()?;
    Ok((cluster, addresses))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_put_of_five_copies_of_a_process_is_stored() -> anyhow::Result<()> {
    let (_cluster, nodes) = start().await?;
    create(&nodes[0]).await?;
    let record = record();

    for id in ["a", "b", "c", "d"] {
        let copies = nodes.iter().cycle().take(5);
        try_join_all(copies.map(|node| attempt(node, "PutRecord", &record, id, 1))).await?;
        attempt(&nodes[1], "PutRecord", &record, id, 2).await?;
    }
    assert_eq!(count_records(&nodes[0]).await?, 20);

    // The first of these first attempts can be the original of the retry, but not both.
    let retry = attempt(&nodes[0], "PutRecord", &record, "late", 2).await?;
    assert_eq!(attempt(&nodes[1], "PutRecord", &record, "late", 1).await?, retry);
    assert_ne!(attempt(&nodes[2], "PutRecord", &record, "late", 1).await?, retry);
    assert_eq!(count_records(&nodes[0]).await?, 22);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_update_of_five_copies_of_a_process_takes_effect() -> anyhow::Result<()> {
    let (_cluster, nodes) = start().await?;
    leases::create(&nodes[0]).await?;
    let key = json!({"leaseKey": {"S": "k"}});
    let increment = json!({
        "TableName": leases::TABLE,
        "Key": key,
        "UpdateExpression": "ADD calls :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}},
    });
    let update = async |node: &str, id: &str, number: u32| {
        let counted = format!("attempt={number}; max=3");
        let headers = [("amz-sdk-invocation-id", id), ("amz-sdk-request", &counted)];
        let response = leases::attempt(node, "UpdateItem", &increment, &headers).await?;
        ensure!(response.status == 200, "{}", response.json()?);
        Ok(())
    };
    let count = async || {
        let get = json!({"TableName": leases::TABLE, "Key": key, "ConsistentRead": true});
        let item = leases::call(&nodes[0], "GetItem", get).await?;
        anyhow::Ok(item["Item"]["calls"]["N"].clone())
    };

    for id in ["a", "b", "c", "d"] {
        try_join_all(nodes.iter().cycle().take(5).map(|node| update(node, id, 1))).await?;
        update(&nodes[1], id, 2).await?;
    }
    assert_eq!(count().await?, "20");

    for (number, expected) in [(2, "21"), (1, "21"), (1, "22")] {
        update(&nodes[2], "late", number).await?;
        assert_eq!(count().await?, expected);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_a_change_gets_the_result_of_its_first_attempt() -> anyhow::Result<()> {
    let (_cluster, nodes) = start().await?;
    let half = (1u128 << 127).to_string();
    let changes = [
        ("CreateStream", json!({"ShardCount": 1}), "ACTIVE"),
        ("SplitShard", json!({"ShardToSplit": "0", "NewStartingHashKey": half}), "ACTIVE"),
        ("MergeShards", json!({"ShardToMerge": "1", "AdjacentShardToMerge": "2"}), "ACTIVE"),
        (
            "UpdateShardCount",
            json!({"TargetShardCount": 2, "ScalingType": "UNIFORM_SCALING"}),
            "ACTIVE",
        ),
        ("DeleteStream", json!({}), ""),
    ];

    for (operation, mut body, status) in changes {
        body["StreamName"] = json!("s");
        let first = attempt(&nodes[0], operation, &body, "id", 1).await?;
        ensure!(first["__type"].is_null(), "{operation}: {first}");
        assert_eq!(attempt(&nodes[1], operation, &body, "id", 2).await?, first, "{operation}");

        wait_for_status(&nodes[0], status).await?;
        assert_eq!(attempt(&nodes[2], operation, &body, "id", 3).await?, first, "{operation}");
    }

    // A late retry must not delete the next stream of that name, and another call is no retry.
    create(&nodes[0]).await?;
    attempt(&nodes[1], "DeleteStream", &json!({"StreamName": "s"}), "id", 3).await?;
    wait_for_status(&nodes[0], "ACTIVE").await?;
    let again = json!({"StreamName": "s", "ShardCount": 1});
    for (id, number) in [("id", 1), ("other", 2)] {
        let refused = attempt(&nodes[1], "CreateStream", &again, id, number).await?;
        assert_eq!(refused["__type"], "ResourceInUseException");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_attempt_that_arrives_after_its_retry_changes_nothing() -> anyhow::Result<()> {
    let (_cluster, nodes) = start().await?;
    let node = &nodes[0];
    let name = json!({"StreamName": "s"});
    let creation = json!({"StreamName": "s", "ShardCount": 1});
    let retry = async |operation, body, id| attempt(node, operation, body, id, 2).await;
    let late = async |operation, body, id| attempt(&nodes[1], operation, body, id, 1).await;

    // One deletion finds no stream, and one deletes it. Neither takes the next stream.
    assert_eq!(retry("DeleteStream", &name, "none").await?["__type"], "ResourceNotFoundException");
    assert_eq!(retry("CreateStream", &creation, "created").await?, json!({}));
    assert_eq!(
        retry("CreateStream", &creation, "taken").await?["__type"],
        "ResourceInUseException"
    );
    assert_eq!(retry("DeleteStream", &name, "deleted").await?, json!({}));
    wait_for_status(node, "").await?;

    for id in ["created", "taken"] {
        late("CreateStream", &creation, id).await?;
    }
    assert_eq!(
        call(node, "DeleteStream", name.clone()).await?["__type"],
        "ResourceNotFoundException"
    );

    create(node).await?;
    call(node, "PutRecord", record()).await?;
    for id in ["none", "deleted"] {
        late("DeleteStream", &name, id).await?;
    }
    assert_eq!(summary(node).await?["StreamStatus"], "ACTIVE");
    assert_eq!(count_records(node).await?, 1);

    // The same for changes that later calls have undone.
    let scaling = |count: u32| json!({"StreamName": "s", "TargetShardCount": count, "ScalingType": "UNIFORM_SCALING"});
    let retention = |hours: u32| json!({"StreamName": "s", "RetentionPeriodHours": hours});
    let doubling = scaling(2);
    let shortening = retention(24);
    call(node, "IncreaseStreamRetentionPeriod", retention(48)).await?;
    retry("DecreaseStreamRetentionPeriod", &shortening, "id").await?;
    call(node, "IncreaseStreamRetentionPeriod", retention(72)).await?;
    retry("UpdateShardCount", &doubling, "id").await?;
    wait_for_status(node, "ACTIVE").await?;
    call(node, "UpdateShardCount", scaling(1)).await?;
    wait_for_status(node, "ACTIVE").await?;

    let before = summary(node).await?;
    late("DecreaseStreamRetentionPeriod", &shortening, "id").await?;
    late("UpdateShardCount", &doubling, "id").await?;
    assert_eq!(before["RetentionPeriodHours"], 72);
    assert_eq!(summary(node).await?, before);
    Ok(())
}

/// Ruby's retry mode `legacy` sends an ID, and does not count its attempts.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_deletion_by_ruby_without_attempt_numbers_changes_nothing() -> anyhow::Result<()> {
    let (_cluster, nodes) = start().await?;
    let node = &nodes[0];
    let delete = async || {
        let headers = [("user-agent", "aws-sdk-ruby3/3.247.0"), ("amz-sdk-invocation-id", "id")];
        let connection = TcpStream::connect(node).await?;
        let name = json!({"StreamName": "s"});
        raw_http::kinesis_with(connection, node, "DeleteStream", &name, &headers).await?.json()
    };

    assert_eq!(delete().await?["__type"], "ResourceNotFoundException");
    create(node).await?;
    assert_eq!(delete().await?["__type"], "InternalFailure");
    assert_eq!(summary(node).await?["StreamStatus"], "ACTIVE");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_refuses_the_sequence_numbers_of_its_predecessors() -> anyhow::Result<()> {
    let (_cluster, nodes) = start().await?;
    let node = &nodes[0];
    let mut numbers = Vec::new();

    for _ in 0..12 {
        create(node).await?;
        for number in &numbers {
            let after = json!({
                "StreamName": "s",
                "ShardId": "0",
                "ShardIteratorType": "AFTER_SEQUENCE_NUMBER",
                "StartingSequenceNumber": number,
            });
            let refused = call(node, "GetShardIterator", after).await?;
            assert_eq!(refused["__type"], "InvalidArgumentException", "{refused}");
        }

        let stored = call(node, "PutRecord", record()).await?;
        ensure!(stored["SequenceNumber"].is_string(), "{stored}");
        numbers.push(stored["SequenceNumber"].clone());
        call(node, "DeleteStream", json!({"StreamName": "s"})).await?;
        wait_for_status(node, "").await?;
    }

    // The creation second tells the streams apart, but must not run ahead of the clock.
    let last: SequenceNumber = numbers[numbers.len() - 1].as_str().unwrap_or_default().parse()?;
    assert!(last.creation_second <= UNIX_EPOCH.elapsed()?.as_secs());
    Ok(())
}
