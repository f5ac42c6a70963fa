//! Accounts and regions: each has streams of its own.

use http::header::AUTHORIZATION;

use super::*;

/// An operation as a client of this access key and region asks for it.
async fn call(server: &TestServer, key: &str, region: &str, operation: &str, input: Value) -> Got {
    let mut request = post(operation, input.to_string());
    let scope = format!("{key}/20261121/{region}/kinesis/aws4_request");
    let signature = format!("AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host, Signature=0");
    request.headers_mut().insert(AUTHORIZATION, signature.parse().unwrap());
    server.send(request).await
}

#[tokio::test]
async fn one_name_stands_for_a_stream_in_each_account_and_region() {
    let server = TestServer::new().await;
    let places = [
        ("000000000000", "us-east-1"),
        ("000000000000", "eu-central-1"),
        ("111111111111", "us-east-1"),
    ];
    for (at, (account, region)) in places.into_iter().enumerate() {
        let input = json!({"StreamName": "s", "ShardCount": at + 1});
        assert_eq!(call(&server, account, region, "CreateStream", input).await.status, 200);
    }
    for (at, (account, region)) in places.into_iter().enumerate() {
        let arn = format!("arn:aws:kinesis:{region}:{account}:stream/s");
        let by_name = json!({"StreamName": "s"});
        let got = call(&server, account, region, "DescribeStreamSummary", by_name).await.ok();
        let summary = &got["StreamDescriptionSummary"];
        assert_eq!((&summary["StreamARN"], &summary["StreamName"]), (&json!(arn), &json!("s")));
        assert_eq!(summary["OpenShardCount"], at + 1);
        let listed = call(&server, account, region, "ListStreams", json!({})).await.ok();
        assert_eq!(listed["StreamNames"], json!(["s"]));
    }
    let elsewhere = json!({"StreamARN": "arn:aws:kinesis:eu-central-1:000000000000:stream/s"});
    let got = call(&server, "000000000000", "us-east-1", "DescribeStream", elsewhere).await;
    assert_eq!(got.json()["__type"], "ResourceNotFoundException");
}

#[tokio::test]
async fn an_access_key_of_another_form_means_the_nodes_own_account() {
    let server = TestServer::with_stream("s", 1).await;
    for key in ["AKIDEXAMPLE", "test", "12345678901"] {
        let got = call(&server, key, "us-east-1", "ListStreams", json!({})).await.ok();
        assert_eq!(got["StreamNames"], json!(["s"]), "{key}");
    }
    let got = call(&server, "AKIDEXAMPLE", "eu-west-1", "ListStreams", json!({})).await.ok();
    assert_eq!(got["StreamNames"], json!([]));
}

const ACCOUNT: &str = "123456789012";

/// A caller outside the node's own account and region, with an ACTIVE stream `r`. It checks every
/// response for the stream's internal name.
struct Foreigner {
    server: TestServer,
    region: &'static str,
    internal_name: String,
}

impl Foreigner {
    async fn of(region: &'static str) -> Foreigner {
        let internal_name = format!("{ACCOUNT}/{region}/r");
        let caller = Foreigner { server: TestServer::new().await, region, internal_name };
        caller.call("CreateStream", json!({"StreamName": "r", "ShardCount": 1})).await;
        caller.server.fake.set_status(&caller.internal_name, StreamStatus::Active);
        caller
    }

    async fn call(&self, operation: &str, input: Value) -> Got {
        let got = call(&self.server, ACCOUNT, self.region, operation, input).await;
        let body = String::from_utf8_lossy(&got.body);
        assert!(!body.contains(&self.internal_name), "{operation}: {body}");
        got
    }

    fn arn(&self, partition: &str) -> String {
        format!("arn:{partition}:kinesis:{}:{ACCOUNT}:stream/r", self.region)
    }
}

#[tokio::test]
async fn responses_name_a_stream_as_its_owner_does() {
    let caller = Foreigner::of("eu-west-1").await;
    let input = json!({
        "StreamName": "r", "ShardLevelMetrics": ["ALL"], "TargetShardCount": 2, "ScalingType": "UNIFORM_SCALING",
    });
    for operation in ["EnableEnhancedMonitoring", "DisableEnhancedMonitoring", "UpdateShardCount"] {
        assert_eq!(caller.call(operation, input.clone()).await.ok()["StreamName"], "r");
    }
    for operation in ["DescribeStream", "DescribeStreamSummary", "ListStreams", "ListShards"] {
        caller.call(operation, input.clone()).await.ok();
    }
}

#[tokio::test]
async fn errors_of_lower_layers_name_a_stream_as_its_owner_does() {
    let caller = Foreigner::of("eu-west-1").await;
    let text = format!("Too many changes. Stream: {}", caller.internal_name);
    let input =
        json!({"StreamARN": caller.arn("aws"), "StreamModeDetails": {"StreamMode": "ON_DEMAND"}});
    use tristream_router::Error::{BadRange, ChangeLimit, Invalid, Unavailable, Unknown};
    for error in [ChangeLimit, BadRange, Invalid, Unavailable, Unknown] {
        caller.server.fake.fail_changes(error(text.clone()));
        let got = caller.call("UpdateStreamMode", input.clone()).await;
        assert_eq!(got.json()["message"], "Too many changes. Stream: r");
    }
    caller.server.fake.fail_puts(0, Unavailable(text));
    let records = json!({"StreamName": "r", "Records": [{"PartitionKey": "k", "Data": ""}]});
    let got = caller.call("PutRecords", records).await;
    assert_eq!(got.json()["message"], "Too many changes. Stream: r");
}

#[tokio::test]
async fn a_node_without_a_quorum_names_an_unknown_stream_as_its_owner_does() {
    let caller = Foreigner::of("eu-west-1").await;
    caller.server.fake.forget(&caller.internal_name);
    caller.server.fake.cut_off();
    assert_eq!(caller.call("DescribeStream", json!({"StreamName": "r"})).await.status, 503);
}

#[tokio::test]
async fn arns_have_the_partition_of_their_region_and_are_accepted_with_aws_too() {
    for (region, partition) in [("cn-northwest-1", "aws-cn"), ("us-gov-east-1", "aws-us-gov")] {
        let caller = Foreigner::of(region).await;
        let arn = caller.arn(partition);
        let old = caller.arn("aws");
        for sent in [&arn, &old] {
            let got = caller.call("DescribeStream", json!({"StreamARN": sent})).await.ok();
            assert_eq!(got["StreamDescription"]["StreamARN"], arn);
        }
        let input = json!({"StreamARN": old, "ConsumerName": "c"});
        let got = caller.call("RegisterStreamConsumer", input).await.ok();
        let consumer = format!("{arn}/consumer/c:1790000000");
        assert_eq!(got["Consumer"]["ConsumerARN"], consumer);
        for (stream, of_consumer) in [(&old, &arn), (&arn, &old), (&old, &old)] {
            let sent = format!("{of_consumer}/consumer/c:1790000000");
            let input = json!({"StreamARN": stream, "ConsumerARN": sent});
            let got = caller.call("DescribeStreamConsumer", input).await.ok();
            assert_eq!(got["ConsumerDescription"]["ConsumerARN"], consumer);
        }
        let refused = caller.call("DeleteStream", json!({"StreamName": "r"})).await.json();
        assert!(refused["message"].as_str().unwrap().contains(&arn), "{refused}");
    }
}
