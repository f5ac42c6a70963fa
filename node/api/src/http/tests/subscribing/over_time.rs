//! Subscriptions that begin at a time, reach their age, or fall behind.

use futures::StreamExt;
use hyper::client::conn::http2;
use tokio::time::{Instant, timeout};
use tristream_aws::Protocol;
use tristream_base::clock::Clock;

use super::*;
use crate::services::kinesis::{Call, Event, Operation};

/// Ends a test that would wait for ever.
const PATIENCE: Duration = Duration::from_secs(120);

fn from_the_oldest(consumer: &str) -> String {
    let from = json!({"Type": "TRIM_HORIZON"});
    json!({"ConsumerARN": consumer, "ShardId": SHARD, "StartingPosition": from}).to_string()
}

#[tokio::test]
async fn at_timestamp_begins_with_the_first_record_of_that_time_or_later() {
    let server = TestServer::with_stream("s", 1).await;
    let first = server.fake.clock.now().0 as f64 / 1000.0;
    let all = ["AAAA", "AAAB", "AAAC"];
    for data in &all[..2] {
        server.put(data).await;
        server.fake.clock.pass(Duration::from_secs(10));
    }
    let mut subscriptions = vec![];
    for (seconds, skipped) in [(-60.0, 0), (0.0, 0), (0.25, 1), (10.0, 1), (10.25, 2)] {
        let consumer = server.register(&format!("reader-{}", subscriptions.len())).await;
        let from = json!({"Type": "AT_TIMESTAMP", "Timestamp": first + seconds});
        subscriptions.push((server.subscribe(&consumer, from).await, seconds, &all[skipped..]));
    }
    server.put(all[2]).await;
    for (mut subscription, seconds, expected) in subscriptions {
        let (came, _) = timeout(PATIENCE, subscription.records(expected.len())).await.unwrap();
        assert_eq!(came, expected, "from {seconds} s after the first record");
    }
}

#[tokio::test]
async fn a_subscription_ends_after_five_minutes_and_the_next_one_may_begin() {
    let (server, consumer) = with_consumer().await;
    let api = server.fake.api();
    let operation = Operation::named("SubscribeToShard").unwrap();
    // No sockets from here on: a paused clock does not wait for them.
    tokio::time::pause();
    for _ in 0..2 {
        let input = decode(Protocol::Json11, from_the_oldest(&consumer).as_bytes()).unwrap();
        let begun = Instant::now();
        let events = operation.run(&api, input, Call::default()).await.unwrap().events.unwrap();
        let events = events.0.take(1_000).collect::<Vec<Event>>();
        let events = timeout(Duration::from_secs(600), events).await.expect("an end");
        assert_eq!(begun.elapsed().as_secs(), 300);
        assert!(events.len() >= 60, "{} heartbeats", events.len());
        for event in events {
            let Event::Records(members) = event else { panic!("{event:?}") };
            assert!(members.peek("ContinuationSequenceNumber").is_some(), "{members:?}");
        }
    }
}

#[tokio::test]
async fn a_subscriber_that_reads_nothing_holds_back_no_other_one() {
    const WINDOW_BYTES: u32 = 64 << 10;
    let server = TestServer::with_stream("s", 1).await;
    let consumers = [server.register("idle").await, server.register("eager").await];

    // Both share a connection. Its windows are full at a known size, unlike the buffers of a
    // socket.
    let socket = TcpStream::connect(&server.address).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let mut client = http2::Builder::new(TokioExecutor::new());
    client.initial_stream_window_size(WINDOW_BYTES);
    let (mut sender, connection) = client.handshake(TokioIo::new(socket)).await.unwrap();
    drive(async { connection.await.is_ok() });

    let mut subscribe = async |consumer: &str| {
        let request = post("SubscribeToShard", from_the_oldest(consumer));
        let (parts, body) = sender.send_request(request).await.unwrap().into_parts();
        assert_eq!(parts.status, 200);
        let mut subscription = Subscription { body, unread: vec![] };
        assert_eq!(subscription.next().await.unwrap().0, "initial-response");
        subscription
    };

    let sent: Vec<String> =
        ('A'..='P').map(|letter| letter.to_string().repeat(WINDOW_BYTES as usize)).collect();
    let test = async {
        let mut idle = subscribe(&consumers[0]).await;
        let mut eager = subscribe(&consumers[1]).await;
        for data in &sent {
            server.put(data).await;
            assert!(eager.records(1).await.0 == [data.as_str()], "not the record {data:.1}");
        }
        assert!(idle.records(sent.len()).await.0 == sent, "who reads late misses nothing");
    };
    timeout(PATIENCE, Box::pin(test)).await.expect("nobody is held back");
}

#[tokio::test]
async fn a_heartbeat_reports_the_age_of_the_records_that_the_quota_holds_back() {
    let (server, consumer) = with_consumer().await;
    let api = Api { consumer_bytes_per_second: Some(10), ..Api::clone(&server.fake.api()) };
    let run = async |operation: &str, input: String| {
        let input = decode(Protocol::Json11, input.as_bytes()).unwrap();
        Operation::named(operation).unwrap().run(&api, input, Call::default()).await.unwrap()
    };
    // At this rate, a record holds the next one back for 14 s.
    let record = json!({"StreamName": "s", "PartitionKey": "k", "Data": "A".repeat(200)});
    // No sockets from here on: a paused clock does not wait for them.
    tokio::time::pause();
    run("PutRecord", record.to_string()).await;
    let mut events = run("SubscribeToShard", from_the_oldest(&consumer)).await.events.unwrap().0;
    let mut next = async || {
        let Some(Event::Records(members)) = events.next().await else { panic!("no event") };
        let event: Value = serde_json::from_slice(&Protocol::Json11.encode(&members)).unwrap();
        (event["Records"].as_array().unwrap().len(), event["MillisBehindLatest"].as_u64().unwrap())
    };
    assert_eq!(next().await, (1, 0));
    assert_eq!(next().await, (0, 0), "no record waits");
    run("PutRecord", record.to_string()).await;
    assert_eq!(next().await, (0, 1), "a record of this millisecond waits");
    server.fake.clock.pass(Duration::from_secs(4));
    assert_eq!(next().await, (0, 4_000));
    assert_eq!(next().await, (1, 0));
    assert_eq!(next().await, (0, 0));
}

#[tokio::test]
async fn an_unhealthy_node_reports_a_lag_and_then_ends_the_subscription() {
    let isolated = || crate::http::Standing::Isolated;
    let server = TestServer::prepared(|it| it.with_standing(isolated)).await;
    server.create("s", 1).await;
    server.fake.read_stale();
    let listen = async |h2: bool| {
        let consumer = server.register(&h2.to_string()).await;
        let began = Instant::now();
        let mut events =
            server.subscribe_over(&consumer, json!({"Type": "TRIM_HORIZON"}), h2).await;
        while let Some((_, event)) = events.next().await {
            assert!(event["MillisBehindLatest"].as_u64() > Some(0), "{event}");
        }
        assert!(began.elapsed() >= crate::http::shedding::SUBSCRIPTION_LIFE_MIN);
    };
    timeout(PATIENCE, futures::future::join(listen(false), listen(true))).await.unwrap();
}
