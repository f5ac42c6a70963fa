//! Tests that a reader leaves a stale node, and what it gets while all nodes are stale.

use std::time::Duration;

use tokio::sync::mpsc::Sender;
use tokio::time::timeout;
use tonic::Status;
use tristream_proto::wire::SubscribeEvent;

use super::fake::{Fake, number, options};
use super::reads::{event, subscribe};
use crate::{Options, Start, Subscription};

/// Only a broken client reaches this.
const LIMIT: Duration = Duration::from_secs(30);

type Pusher = Sender<Result<SubscribeEvent, Status>>;

/// What the caller learns from an event.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Tip(Vec<u64>),
    Behind(Vec<u64>),
    StaleTip(Vec<u64>),
    StaleBehind(Vec<u64>),
}

fn stale(counters: &[u64], next: u64) -> SubscribeEvent {
    SubscribeEvent { stale: true, ..event(0, counters, next) }
}

async fn push(node: &Pusher, event: SubscribeEvent) {
    node.send(Ok(event)).await.expect("the connection is open");
}

/// A subscription that begins at node 1, and never takes silence for a failure.
async fn start(fake: &Fake) -> Subscription {
    let patient = Options { silence_max: Duration::MAX, attempt_timeout: LIMIT, ..options() };
    subscribe(&fake.client(&[1], patient), Start::TrimHorizon).await
}

async fn next(subscription: &mut Subscription) -> Seen {
    let event = timeout(LIMIT, subscription.next()).await.expect("in time");
    let event = event.expect("no error").expect("no end");
    let counters = event.records.iter().map(|record| record.sequence_number.counter).collect();
    match (event.stale, event.millis_behind) {
        (false, 0) => Seen::Tip(counters),
        (false, _) => Seen::Behind(counters),
        (true, 0) => Seen::StaleTip(counters),
        (true, _) => Seen::StaleBehind(counters),
    }
}

#[tokio::test]
async fn a_stale_node_is_left_without_a_stale_event_although_another_replica_is_silent() {
    let fake = Fake::start(1).await;
    let [cut_off, _silent, healthy] = [1, 2, 3].map(|node| fake.pusher(node));
    let mut subscription = start(&fake).await;

    push(&cut_off, stale(&[1], 2)).await;
    assert_eq!(next(&mut subscription).await, Seen::Behind(vec![1]));

    push(&cut_off, stale(&[], 2)).await;
    push(&healthy, event(0, &[2], 3)).await;
    assert_eq!(next(&mut subscription).await, Seen::Tip(vec![2]));
    timeout(LIMIT, cut_off.closed()).await.expect("the stale node is left");

    push(&healthy, event(0, &[3], 4)).await;
    assert_eq!(next(&mut subscription).await, Seen::Tip(vec![3]));
}

#[tokio::test]
async fn stale_nodes_are_asked_once_and_give_what_any_of_them_has() {
    let fake = Fake::start(1).await;
    let nodes = [1, 2, 3].map(|node| fake.pusher(node));
    let mut subscription = start(&fake).await;
    for node in &nodes {
        push(node, stale(&[], 1)).await;
    }
    assert_eq!(next(&mut subscription).await, Seen::StaleTip(vec![]));

    push(&nodes[1], SubscribeEvent { millis_behind: 5, ..stale(&[1], 2) }).await;
    assert_eq!(next(&mut subscription).await, Seen::StaleBehind(vec![1]));

    // The tip of one node is not that of the reader, and its gap is none.
    let expired_unread = number(0, 1).to_string();
    push(&nodes[0], SubscribeEvent { expired_unread, ..stale(&[], 2) }).await;
    assert_eq!(next(&mut subscription).await, Seen::StaleBehind(vec![]));
    assert_eq!(subscription.take_gap(), None);

    push(&nodes[1], stale(&[2], 3)).await;
    assert_eq!(next(&mut subscription).await, Seen::StaleTip(vec![2]));

    push(&nodes[2], event(0, &[1, 2, 3], 4)).await;
    assert_eq!(next(&mut subscription).await, Seen::Tip(vec![3]));
    assert_eq!(fake.state.lock().subscribed.len(), 3);
}

#[tokio::test]
async fn replicas_that_failed_are_asked_again_after_the_next_stale_event() {
    let fake = Fake::start(1).await;
    let own = fake.pusher(1);
    let mut subscription = start(&fake).await;
    push(&own, stale(&[], 1)).await;
    assert_eq!(next(&mut subscription).await, Seen::StaleTip(vec![]));
    assert_eq!(fake.state.lock().subscribed.len(), 3);

    let returned = fake.pusher(2);
    push(&returned, event(0, &[1], 2)).await;
    push(&own, stale(&[], 1)).await;
    assert_eq!(next(&mut subscription).await, Seen::StaleTip(vec![]));
    assert_eq!(next(&mut subscription).await, Seen::Tip(vec![1]));
}

#[tokio::test]
async fn a_slow_stale_description_does_not_use_up_the_time_of_the_other_nodes() {
    let fake = Fake::start(1).await;
    fake.state.lock().cut_off.insert(1);
    fake.state.lock().description_time = Duration::from_millis(2_100);

    let deadline = Duration::from_secs(4);
    let client = fake.client(&[1], Options { deadline, attempt_timeout: deadline, ..options() });
    assert!(!client.describe_stream(&"orders".parse().unwrap()).await.unwrap().stale);
}
