//! Registered consumers of a stream.

use std::time::Duration;

use super::*;

const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";

async fn register(server: &TestServer, name: &str) -> Got {
    server.call("RegisterStreamConsumer", json!({"StreamARN": ARN, "ConsumerName": name})).await
}

#[tokio::test]
async fn a_consumer_is_registered_described_and_removed() {
    let server = TestServer::with_stream("s", 1).await;
    let arn = format!("{ARN}/consumer/c:1790000000");
    let mut consumer = json!({
        "ConsumerName": "c",
        "ConsumerARN": arn,
        "ConsumerStatus": "CREATING",
        "ConsumerCreationTimestamp": 1_790_000_000.25,
    });
    assert_eq!(register(&server, "c").await.ok(), json!({"Consumer": consumer}));
    register(&server, "c").await.is_error(
        400,
        "ResourceInUseException",
        "Consumer c under stream s already exists for account 000000000000.",
    );

    consumer["ConsumerStatus"] = json!("ACTIVE");
    let listed = server.call("ListStreamConsumers", json!({"StreamARN": ARN})).await.ok();
    assert_eq!(listed, json!({"Consumers": [consumer]}));
    consumer["StreamARN"] = json!(ARN);
    for input in [
        json!({"ConsumerARN": arn}),
        json!({"StreamARN": ARN, "ConsumerName": "c"}),
        json!({"StreamARN": ARN, "ConsumerName": "c", "ConsumerARN": arn}),
    ] {
        let got = server.call("DescribeStreamConsumer", input).await.ok();
        assert_eq!(got, json!({"ConsumerDescription": consumer}));
    }
    let summary = server.call("DescribeStreamSummary", json!({"StreamName": "s"})).await.ok();
    assert_eq!(summary["StreamDescriptionSummary"]["ConsumerCount"], 1);

    let got = server.call("DeregisterStreamConsumer", json!({"ConsumerARN": arn})).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    let got = server.call("DescribeStreamConsumer", json!({"ConsumerARN": arn})).await;
    assert_eq!(got.json()["__type"], "ResourceNotFoundException");
}

#[tokio::test]
async fn a_consumer_that_is_registered_again_is_another_one() {
    let server = TestServer::with_stream("s", 1).await;
    let arn = |got: Value| got["Consumer"]["ConsumerARN"].as_str().unwrap().to_owned();
    let first = arn(register(&server, "c").await.ok());
    server.call("DeregisterStreamConsumer", json!({"ConsumerARN": first})).await;
    server.fake.clock.pass(Duration::from_secs(1));
    let second = arn(register(&server, "c").await.ok());
    assert_ne!(first, second);
    let got = server.call("DescribeStreamConsumer", json!({"ConsumerARN": first})).await;
    assert_eq!(got.json()["__type"], "ResourceNotFoundException");
}

#[tokio::test]
async fn twenty_consumers_are_listed_in_pages() {
    let server = TestServer::with_stream("s", 1).await;
    for n in 0..20 {
        assert_eq!(register(&server, &format!("c{n:02}")).await.status, 200);
    }
    assert_eq!(register(&server, "one-more").await.json()["__type"], "LimitExceededException");

    let mut names = Vec::new();
    let mut token = None;
    loop {
        let mut input = json!({"StreamARN": ARN, "MaxResults": 7});
        if let Some(token) = token {
            input["NextToken"] = token;
        }
        let got = server.call("ListStreamConsumers", input).await.ok();
        let page = got["Consumers"].as_array().unwrap();
        assert!(page.len() <= 7);
        names.extend(page.iter().map(|one| one["ConsumerName"].as_str().unwrap().to_owned()));
        token = got.get("NextToken").cloned();
        if token.is_none() {
            break;
        }
    }
    assert_eq!(names, (0..20).map(|n| format!("c{n:02}")).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_stream_with_consumers_is_deleted_only_when_that_is_meant() {
    let server = TestServer::with_stream("s", 1).await;
    register(&server, "c").await;
    let got = server.call("DeleteStream", json!({"StreamName": "s"})).await;
    assert_eq!(got.json()["__type"], "ResourceInUseException");
    let input = json!({"StreamName": "s", "EnforceConsumerDeletion": true});
    assert_eq!(server.call("DeleteStream", input).await.status, 200);
}

#[tokio::test]
async fn names_that_disagree_find_no_consumer() {
    let server = TestServer::with_stream("s", 1).await;
    register(&server, "c").await;
    let arn = format!("{ARN}/consumer/c:1790000000");
    for (input, text) in [
        (
            json!({"ConsumerARN": arn, "ConsumerName": "d"}),
            "ConsumerARN, StreamARN and ConsumerName do not name the same consumer.",
        ),
        (
            json!({"ConsumerName": "c"}),
            "Either ConsumerARN or both StreamARN and ConsumerName must be provided.",
        ),
    ] {
        let got = server.call("DescribeStreamConsumer", input).await;
        got.is_error(400, "InvalidArgumentException", text);
    }
}

#[tokio::test]
async fn a_consumer_of_a_stream_named_consumer_is_found_by_its_arn() {
    let server = TestServer::with_stream("consumer", 1).await;
    let stream = "arn:aws:kinesis:us-east-1:000000000000:stream/consumer";
    let input = json!({"StreamARN": stream, "ConsumerName": "consumer"});
    let registered = server.call("RegisterStreamConsumer", input).await.ok();
    let input = json!({"ConsumerARN": registered["Consumer"]["ConsumerARN"]});
    let described = server.call("DescribeStreamConsumer", input).await.ok();
    assert_eq!(described["ConsumerDescription"]["StreamARN"], stream);
}
