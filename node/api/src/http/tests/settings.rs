//! What users set on a stream and on their account: retention, sizes, metrics, encryption,
//! throughput.

use super::*;

const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";

async fn summary(server: &TestServer) -> Value {
    let got = server.call("DescribeStreamSummary", json!({"StreamName": "s"})).await.ok();
    got["StreamDescriptionSummary"].clone()
}

/// A stream `s` on demand, of an account with a commitment.
async fn on_demand() -> TestServer {
    let server = TestServer::new().await;
    server.call("CreateStream", json!({"StreamName": "s"})).await;
    server.fake.set_status("s", StreamStatus::Active);
    server
}

async fn commit(server: &TestServer, status: &str) -> Value {
    let input = json!({"MinimumThroughputBillingCommitment": {"Status": status}});
    server.call("UpdateAccountSettings", input).await.ok()
}

#[tokio::test]
async fn the_retention_period_goes_up_and_down() {
    let server = TestServer::with_stream("s", 1).await;
    let change = async |way: &str, hours: i64| {
        let input = json!({"StreamName": "s", "RetentionPeriodHours": hours});
        server.call(&format!("{way}StreamRetentionPeriod"), input).await
    };
    for (way, hours) in [("Increase", 24), ("Increase", 8760), ("Decrease", 8760), ("Decrease", 25)]
    {
        let got = change(way, hours).await;
        assert_eq!((got.status, got.body.len()), (200, 0), "{way} to {hours}");
        assert_eq!(summary(&server).await["RetentionPeriodHours"], hours);
    }
}

#[tokio::test]
async fn metrics_of_shards_are_switched_one_by_one() {
    let server = TestServer::with_stream("s", 1).await;
    let change = async |way: &str, metrics: &[&str]| {
        let input = json!({"StreamName": "s", "ShardLevelMetrics": metrics});
        server.call(&format!("{way}EnhancedMonitoring"), input).await
    };
    let got = change("Enable", &["OutgoingBytes", "IncomingBytes"]).await.ok();
    let both = json!(["IncomingBytes", "OutgoingBytes"]);
    assert_eq!(
        got,
        json!({
            "StreamName": "s",
            "StreamARN": ARN,
            "CurrentShardLevelMetrics": [],
            "DesiredShardLevelMetrics": both,
        })
    );
    assert_eq!(summary(&server).await["EnhancedMonitoring"], json!([{"ShardLevelMetrics": both}]));
    let all = change("Enable", &["ALL"]).await.ok()["DesiredShardLevelMetrics"].clone();
    assert_eq!(all.as_array().unwrap().len(), 7);
    let fewer = change("Disable", &["IncomingBytes"]).await.ok();
    assert_eq!(fewer["CurrentShardLevelMetrics"], all);
    assert_eq!(fewer["DesiredShardLevelMetrics"].as_array().unwrap().len(), 6);
    let none = change("Disable", &["ALL"]).await.ok();
    assert_eq!(none["DesiredShardLevelMetrics"], json!([]));
    assert_eq!(change("Enable", &["Weather"]).await.json()["__type"], "ValidationException");
}

#[tokio::test]
async fn encryption_is_shown() {
    let server = TestServer::with_stream("s", 1).await;
    let input = json!({"StreamName": "s", "EncryptionType": "KMS", "KeyId": "alias/aws/kinesis"});
    let got = server.call("StartStreamEncryption", input.clone()).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    let encrypted = summary(&server).await;
    assert_eq!(
        (&encrypted["EncryptionType"], &encrypted["KeyId"]),
        (&json!("KMS"), &json!("alias/aws/kinesis"))
    );
    assert_eq!(server.call("StopStreamEncryption", input).await.status, 200);
    let clear = summary(&server).await;
    assert_eq!((&clear["EncryptionType"], clear.get("KeyId")), (&json!("NONE"), None));
}

#[tokio::test]
async fn the_largest_record_is_set() {
    let server = TestServer::with_stream("s", 1).await;
    let change = |kib: i64| {
        server.call("UpdateMaxRecordSize", json!({"StreamARN": ARN, "MaxRecordSizeInKiB": kib}))
    };
    assert_eq!(change(10_240).await.status, 200);
    assert_eq!(summary(&server).await["MaxRecordSizeInKiB"], 10_240);
    change(1023).await.is_error(
        400,
        "ValidationException",
        "1 validation error detected: Value '1023' at 'maxRecordSizeInKiB' failed to satisfy constraint: Member must have \
         value greater than or equal to 1024",
    );
}

#[tokio::test]
async fn only_streams_on_demand_do_without_partition_keys() {
    let server = on_demand().await;
    let change = |strategy: &str| {
        let input = json!({"StreamARN": ARN, "RecordDistributionStrategy": strategy});
        server.call("UpdateStreamRecordDistributionStrategy", input)
    };
    assert_eq!(summary(&server).await["RecordDistributionStrategy"], "USER_PARTITION_KEY");
    assert_eq!(change("AUTO").await.status, 200);
    assert_eq!(summary(&server).await["RecordDistributionStrategy"], "AUTO");
    assert_eq!(change("USER_PARTITION_KEY").await.status, 200);
    server.fake.set_mode("s", tristream_state::metadata::StreamMode::Provisioned);
    change("AUTO").await.is_error(
        400,
        "InvalidArgumentException",
        "RecordDistributionStrategy AUTO is only available for streams in ON_DEMAND mode.",
    );
    let create = |name: &str, strategy: &str| {
        let input = json!({"StreamName": name, "RecordDistributionStrategy": strategy});
        server.call("CreateStream", input)
    };
    assert_eq!(create("auto", "AUTO").await.status, 200);
    create("x", "x").await.is_error(
        400,
        "ValidationException",
        "1 validation error detected: Value 'x' at 'recordDistributionStrategy' failed to satisfy constraint: Member must \
         satisfy enum value set: [AUTO, USER_PARTITION_KEY]",
    );
}

#[tokio::test]
async fn warm_throughput_wants_a_commitment() {
    let server = on_demand().await;
    let warm = |mib: i64| {
        server.call(
            "UpdateStreamWarmThroughput",
            json!({"StreamName": "s", "WarmThroughputMiBps": mib}),
        )
    };
    warm(8).await.is_error(
        400,
        "ValidationException",
        "WarmThroughputMiBps is only available for accounts with MinimumThroughputBillingCommitment ENABLED.",
    );
    commit(&server, "ENABLED").await;
    let told = json!({"TargetMiBps": 8, "CurrentMiBps": 4});
    assert_eq!(
        warm(8).await.ok(),
        json!({"StreamName": "s", "StreamARN": ARN, "WarmThroughput": told})
    );
    assert_eq!(summary(&server).await["WarmThroughput"], told);
    server.fake.set_status("s", StreamStatus::Updating);
    let busy = "Stream s under account 000000000000 not ACTIVE, instead in state UPDATING";
    warm(16).await.is_error(400, "ResourceInUseException", busy);
}

#[tokio::test]
async fn a_commitment_ends_after_a_day_at_the_earliest() {
    let server = TestServer::new().await;
    let described = async || server.call("DescribeAccountSettings", json!({})).await.ok();
    let settings = |of: Value| json!({"MinimumThroughputBillingCommitment": of});
    assert_eq!(described().await, settings(json!({"Status": "DISABLED"})));

    let started = 1_790_000_000.25;
    let earliest = 1_790_086_400.25;
    let begun =
        json!({"Status": "ENABLED", "StartedAt": started, "EarliestAllowedEndAt": earliest});
    assert_eq!(commit(&server, "ENABLED").await, settings(begun.clone()));
    let mut ending = begun;
    ending["Status"] = json!("ENABLED_UNTIL_EARLIEST_ALLOWED_END");
    assert_eq!(commit(&server, "DISABLED").await, settings(ending));
    server.fake.clock.pass(std::time::Duration::from_secs(24 * 60 * 60));
    let ended = json!({
        "Status": "DISABLED",
        "StartedAt": started,
        "EndedAt": earliest,
        "EarliestAllowedEndAt": earliest,
    });
    assert_eq!(described().await, settings(ended));
}

#[tokio::test]
async fn limits_count_the_streams_of_the_caller() {
    let server = TestServer::with_stream("s", 3).await;
    server.call("CreateStream", json!({"StreamName": "t"})).await;
    assert_eq!(
        server.call("DescribeLimits", json!({})).await.ok(),
        json!({
            "ShardLimit": 200,
            "OpenShardCount": 3,
            "OnDemandStreamCount": 1,
            "OnDemandStreamCountLimit": 50,
            "ChannelCount": 0,
            "ChannelCountLimit": 1000,
        })
    );
}
