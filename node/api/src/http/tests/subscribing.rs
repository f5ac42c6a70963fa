//! SubscribeToShard, over HTTP/1.1 and HTTP/2.

mod over_time;

use std::time::Duration;

use hyper::body::Incoming;

use super::*;

const SHARD: &str = "shardId-000000000000";

/// An event stream that a client reads.
struct Subscription {
    body: Incoming,
    unread: Vec<u8>,
}

/// A message: the name of its event or exception, and its payload.
type Message = (String, Value);

impl TestServer {
    async fn register(&self, consumer: &str) -> String {
        let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/s";
        let input = json!({"StreamARN": arn, "ConsumerName": consumer});
        let got = self.call("RegisterStreamConsumer", input).await.ok();
        got["Consumer"]["ConsumerARN"].as_str().unwrap().to_owned()
    }

    async fn subscribe(&self, consumer: &str, from: Value) -> Subscription {
        self.subscribe_over(consumer, from, false).await
    }

    async fn subscribe_over(&self, consumer: &str, from: Value, h2: bool) -> Subscription {
        let input = json!({"ConsumerARN": consumer, "ShardId": SHARD, "StartingPosition": from});
        let request = post("SubscribeToShard", input.to_string());
        let io = TokioIo::new(TcpStream::connect(&self.address).await.unwrap());
        let response = if h2 {
            let (mut sender, connection) =
                hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
            drive(async { connection.await.is_ok() });
            sender.send_request(request).await.unwrap()
        } else {
            let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
            drive(async { connection.await.is_ok() });
            sender.send_request(request).await.unwrap()
        };
        assert_eq!(response.status(), 200);
        let (parts, body) = response.into_parts();
        let header = |name: &str| parts.headers.get(name).and_then(|it| it.to_str().ok());
        assert_eq!(header("content-type"), Some("application/vnd.amazon.eventstream"));
        assert_eq!(header("x-accel-buffering"), Some("no"), "nginx would hold the events back");
        let ids = ["x-amzn-requestid", "x-amz-id-2"].map(|name| header(name).map(str::len));
        assert_eq!(ids, [Some(36), Some(96)]);
        let mut subscription = Subscription { body, unread: vec![] };
        let begin = subscription.next().await.unwrap();
        assert_eq!(begin, ("initial-response".to_owned(), json!({})));
        subscription
    }
}

impl Subscription {
    /// The next message; `None` at the end.
    async fn next(&mut self) -> Option<Message> {
        self.next_bytes().await.map(|message| read(&message))
    }

    async fn next_bytes(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(length) = self.unread.first_chunk::<4>() {
                let length = u32::from_be_bytes(*length) as usize;
                if self.unread.len() >= length {
                    return Some(self.unread.drain(..length).collect());
                }
            }
            match self.body.frame().await {
                Some(frame) => self.unread.extend(frame.unwrap().into_data().unwrap()),
                None => {
                    assert!(self.unread.is_empty(), "the stream ends within a message");
                    return None;
                }
            }
        }
    }

    /// The next event.
    async fn event(&mut self) -> Value {
        let (name, event) = self.next().await.expect("an event");
        assert_eq!(name, "SubscribeToShardEvent", "{event}");
        event
    }

    /// The data of the records up to a number of them, and the last event.
    async fn records(&mut self, count: usize) -> (Vec<String>, Value) {
        let mut found = vec![];
        let mut last = Value::Null;
        while found.len() < count {
            last = self.event().await;
            let records = last["Records"].as_array().unwrap().iter();
            found.extend(records.map(|record| record["Data"].as_str().unwrap().to_owned()));
        }
        (found, last)
    }

    /// Checks that it ends with this exception, byte by byte.
    async fn ends_with(mut self, name: &str, text: &str) {
        let header = |name: &str, value: &str| {
            let lengths = (name.len() as u8, value.len() as u8);
            [&[lengths.0], name.as_bytes(), &[7, 0, lengths.1], value.as_bytes()].concat()
        };
        let headers = [
            header(":exception-type", name),
            header(":content-type", JSON),
            header(":message-type", "exception"),
        ];
        let headers = headers.concat();
        let payload = json!({"message": text}).to_string();
        let checked =
            |bytes: Vec<u8>| [&bytes[..], &crc32fast::hash(&bytes).to_be_bytes()].concat();
        let lengths = [16 + headers.len() + payload.len(), headers.len()];
        let prelude = checked(lengths.map(|length| (length as u32).to_be_bytes()).concat());
        let expected = checked([prelude, headers, payload.into_bytes()].concat());
        loop {
            let message = self.next_bytes().await.expect("an exception");
            if read(&message).0 != "SubscribeToShardEvent" {
                assert_eq!(message.escape_ascii().to_string(), expected.escape_ascii().to_string());
                assert_eq!(self.next().await, None, "nothing follows");
                return;
            }
        }
    }
}

fn read(message: &[u8]) -> Message {
    let headers = u32::from_be_bytes(message[4..8].try_into().unwrap()) as usize;
    let (headers, payload) = message[12..message.len() - 4].split_at(headers);
    let headers = String::from_utf8_lossy(headers);
    let name = [":event-type\u{7}", ":exception-type\u{7}"].iter().find_map(|header| {
        let (_, rest) = headers.split_once(header)?;
        // Behind the length; the next header begins with the length of its name, which is no
        // printable character.
        Some(rest[2..].split(|c: char| c.is_control()).next().unwrap().to_owned())
    });
    (name.unwrap(), serde_json::from_slice(payload).unwrap())
}

async fn with_consumer() -> (TestServer, String) {
    let server = TestServer::with_stream("s", 1).await;
    let consumer = server.register("reader").await;
    (server, consumer)
}

#[tokio::test]
async fn records_are_pushed_as_they_come() {
    let (server, consumer) = with_consumer().await;
    for h2 in [false, true] {
        let mut subscription =
            server.subscribe_over(&consumer, json!({"Type": "LATEST"}), h2).await;
        assert_eq!(subscription.event().await["Records"], json!([]), "begins with an empty event");
        for data in ["AAAA", "AAAB"] {
            let number = server.put(data).await;
            let event = subscription.event().await;
            let record = &event["Records"][0];
            assert_eq!(
                (&record["Data"], &record["SequenceNumber"]),
                (&json!(data), &json!(number))
            );
            assert_eq!(
                (&record["PartitionKey"], &event["MillisBehindLatest"]),
                (&json!("k"), &json!(0))
            );
        }
    }
}

#[tokio::test]
async fn a_subscription_goes_on_exactly_where_the_last_one_stopped() {
    let (server, consumer) = with_consumer().await;
    let mut subscription = server.subscribe(&consumer, json!({"Type": "LATEST"})).await;
    let mut events = vec![subscription.event().await];
    for data in ["AAAA", "AAAB"] {
        server.put(data).await;
        events.push(subscription.event().await);
    }
    drop(subscription);
    server.put("AAAC").await;
    let all = ["AAAA", "AAAB", "AAAC"];
    for (seen, event) in events.iter().enumerate() {
        for kind in ["AFTER_SEQUENCE_NUMBER", "AT_SEQUENCE_NUMBER"] {
            let number = event["ContinuationSequenceNumber"].as_str().unwrap();
            // A consumer of its own: this test must not wait until the last one has gone.
            let consumer = server.register(&format!("{kind}-{seen}")).await;
            let from = json!({"Type": kind, "SequenceNumber": number});
            let mut next = server.subscribe(&consumer, from).await;
            assert_eq!(next.records(3 - seen).await.0, all[seen..], "{kind} {seen}");
        }
    }
}

#[tokio::test]
async fn a_shard_that_ends_names_its_children_and_no_continuation() {
    let (server, consumer) = with_consumer().await;
    server.put("AAAA").await;
    let mut subscription = server.subscribe(&consumer, json!({"Type": "TRIM_HORIZON"})).await;
    assert_eq!(subscription.records(1).await.0, ["AAAA"]);
    let half = "170141183460469231731687303715884105728";
    let split = json!({"StreamName": "s", "ShardToSplit": SHARD, "NewStartingHashKey": half});
    assert_eq!(server.call("SplitShard", split).await.status, 200);
    server.fake.publish("s");
    let last = subscription.event().await;
    assert_eq!(last.get("ContinuationSequenceNumber"), None, "{last}");
    let children = last["ChildShards"].as_array().unwrap();
    assert_eq!(children.len(), 2);
    assert_eq!(children[0]["ParentShards"], json!([SHARD]));
    assert_eq!(subscription.next().await, None);
}

#[tokio::test]
async fn a_second_subscription_is_refused_while_the_first_is_young() {
    let (server, consumer) = with_consumer().await;
    let mut first = server.subscribe(&consumer, json!({"Type": "LATEST"})).await;
    first.event().await;
    let second = server.subscribe(&consumer, json!({"Type": "LATEST"})).await;
    let text = "Another active subscription exists for this consumer: \
                000000000000:s:shardId-000000000000:reader";
    second.ends_with("ResourceInUseException", text).await;
    server.put("AAAA").await;
    assert_eq!(first.records(1).await.0, ["AAAA"], "the first one goes on");
}

#[tokio::test]
async fn who_cancels_may_subscribe_again() {
    let (server, consumer) = with_consumer().await;
    for h2 in [false, true] {
        let mut first = server.subscribe_over(&consumer, json!({"Type": "LATEST"}), h2).await;
        first.event().await;
        drop(first);
        // The server learns of it when it next looks at the connection.
        loop {
            let mut next = server.subscribe_over(&consumer, json!({"Type": "LATEST"}), h2).await;
            if next.next().await.unwrap().0 == "SubscribeToShardEvent" {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        server.call("DeregisterStreamConsumer", json!({"ConsumerARN": consumer})).await;
        server.register("reader").await;
    }
}

#[tokio::test]
async fn deleting_the_consumer_or_the_stream_ends_subscriptions() {
    let (server, consumer) = with_consumer().await;
    let from = json!({"Type": "TRIM_HORIZON"});
    let first = server.subscribe(&consumer, from.clone()).await;
    server.call("DeregisterStreamConsumer", json!({"ConsumerARN": consumer})).await;
    let text = format!("Consumer {consumer}, account 000000000000 not found.");
    first.ends_with("ResourceNotFoundException", &text).await;

    let consumer = server.register("other").await;
    let second = server.subscribe(&consumer, from).await;
    server.fake.set_status("s", StreamStatus::Deleting);
    let text = "Stream s under account 000000000000 not found.";
    second.ends_with("ResourceNotFoundException", text).await;
}

#[tokio::test]
async fn a_stopping_node_ends_subscriptions_after_a_whole_message() {
    let (server, consumer) = with_consumer().await;
    let mut subscription = server.subscribe(&consumer, json!({"Type": "LATEST"})).await;
    subscription.event().await;
    server.tasks.shutdown().await;
    assert_eq!(subscription.next().await, None);
}

#[tokio::test]
async fn a_dry_run_does_not_subscribe() {
    let (server, consumer) = with_consumer().await;
    let from = json!({"Type": "LATEST"});
    let mut live = server.subscribe(&consumer, from.clone()).await;
    live.event().await;
    let input = json!({"ConsumerARN": consumer, "ShardId": SHARD, "StartingPosition": from, "DryRun": true});
    let got = server.call("SubscribeToShard", input).await;
    assert_eq!(got.json()["__type"], "DryRunOperationException");
    server.put("AAAA").await;
    assert_eq!(live.records(1).await.0, ["AAAA"]);
}
