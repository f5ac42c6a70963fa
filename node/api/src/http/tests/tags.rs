//! Tags and resource policies, of streams and of consumers.

use super::*;

const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";

/// The ARN of a new consumer of the stream `s`.
async fn consumer(server: &TestServer, name: &str) -> String {
    let input = json!({"StreamARN": ARN, "ConsumerName": name});
    let got = server.call("RegisterStreamConsumer", input).await.ok();
    got["Consumer"]["ConsumerARN"].as_str().unwrap().to_owned()
}

/// `[{"Key": "a", "Value": "1"}]` from `["a=1"]`.
fn tags(pairs: &[&str]) -> Value {
    let tag = |pair: &&str| {
        let (key, value) = pair.split_once('=').unwrap();
        json!({"Key": key, "Value": value})
    };
    pairs.iter().map(tag).collect()
}

#[tokio::test]
async fn tags_are_added_replaced_and_removed() {
    let server = TestServer::with_stream("s", 1).await;
    let all = async || server.call("ListTagsForStream", json!({"StreamName": "s"})).await.ok();
    assert_eq!(all().await, json!({"Tags": [], "HasMoreTags": false}));

    let added = json!({"StreamName": "s", "Tags": {"b": "2", "a": "1", "ÿ é": "", "Z/b": "x:y"}});
    let got = server.call("AddTagsToStream", added).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    server.call("AddTagsToStream", json!({"StreamARN": ARN, "Tags": {"a": "9"}})).await;
    assert_eq!(all().await["Tags"], tags(&["Z/b=x:y", "a=9", "b=2", "ÿ é="]), "by code points");

    let page = |input| server.call("ListTagsForStream", input);
    let first = page(json!({"StreamName": "s", "Limit": 2})).await.ok();
    assert_eq!(first, json!({"Tags": tags(&["Z/b=x:y", "a=9"]), "HasMoreTags": true}));
    let rest = json!({"StreamName": "s", "ExclusiveStartTagKey": "aa;\t"});
    assert_eq!(page(rest).await.ok()["Tags"], tags(&["b=2", "ÿ é="]), "the key need not exist");

    let removed = json!({"StreamName": "s", "TagKeys": ["a", "b", "never"]});
    let got = server.call("RemoveTagsFromStream", removed).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    assert_eq!(all().await["Tags"], tags(&["Z/b=x:y", "ÿ é="]));
}

#[tokio::test]
async fn a_consumer_has_tags_of_its_own() {
    let server = TestServer::with_stream("s", 1).await;
    let consumer = consumer(&server, "c").await;
    for (arn, value) in [(ARN, "stream"), (consumer.as_str(), "consumer")] {
        let input = json!({"ResourceARN": arn, "Tags": {"of": value, "gone": ""}});
        assert_eq!(server.call("TagResource", input).await.status, 200);
        let input = json!({"ResourceARN": arn, "TagKeys": ["gone"]});
        assert_eq!(server.call("UntagResource", input).await.status, 200);
    }
    for (arn, value) in [(ARN, "of=stream"), (consumer.as_str(), "of=consumer")] {
        let got = server.call("ListTagsForResource", json!({"ResourceARN": arn})).await.ok();
        assert_eq!(got, json!({"Tags": tags(&[value])}));
    }
}

#[tokio::test]
async fn a_stream_may_have_fifty_tags() {
    let server = TestServer::with_stream("s", 1).await;
    let tags: serde_json::Map<_, _> = (0..50).map(|n| (format!("k{n}"), json!("v"))).collect();
    for tags in [Value::from(tags), json!({"k0": "again"})] {
        let got = server.call("AddTagsToStream", json!({"StreamName": "s", "Tags": tags})).await;
        assert_eq!(got.status, 200);
    }
}

#[tokio::test]
async fn a_policy_is_given_back_word_by_word() {
    let server = TestServer::with_stream("s", 1).await;
    let consumer = consumer(&server, "c").await;
    let policy = r#"{"Version":"2012-10-17",  "Statement":{"Effect":"Allow","Principal":"*","Action":"kinesis:*"}}"#;
    for arn in [ARN, consumer.as_str()] {
        let get = async || {
            let got = server.call("GetResourcePolicy", json!({"ResourceARN": arn})).await.ok();
            got["Policy"].as_str().unwrap().to_owned()
        };
        assert_eq!(get().await, "{}");
        let put = json!({"ResourceARN": arn, "Policy": policy});
        let got = server.call("PutResourcePolicy", put).await;
        assert_eq!((got.status, got.body.len()), (200, 0));
        assert_eq!(get().await, policy);
        let delete = || server.call("DeleteResourcePolicy", json!({"ResourceARN": arn}));
        assert_eq!(delete().await.status, 200);
        assert_eq!(get().await, "{}");
        assert_eq!(delete().await.json()["__type"], "ResourceNotFoundException");
    }
    let got = server.call("PutResourcePolicy", json!({"ResourceARN": ARN, "Policy": "{}"})).await;
    got.is_error(
        400,
        "InvalidArgumentException",
        "Policy is not a resource policy: it has no Statement.",
    );
}
