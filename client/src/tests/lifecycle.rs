//! Tests how streams, producers and readers begin and end.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use tokio::time::timeout;
use tracing::span::{Attributes, Id};
use tristream_proto::wire::StreamStatus::{Creating, Deleting, Updating};
use tristream_proto::wire::{self, refusal::Kind};

use super::fake::{Fake, Feed, INVALID, number, options};
use crate::{Error, Options, Record, Start, StreamName, StreamStatus};

const LIMIT: Duration = Duration::from_secs(30);

fn orders() -> StreamName {
    "orders".parse().unwrap()
}

fn record(key: usize, data: &'static str) -> Record {
    Record::new(key.to_string(), data).unwrap()
}

#[test]
fn a_new_record_has_a_valid_key() {
    for length in 0..300 {
        assert_eq!(Record::new("é".repeat(length), "").is_ok(), (1..=256).contains(&length));
    }
}

#[tokio::test]
async fn the_wait_for_a_stream_ends_when_it_is_active_deleted_or_late() {
    let fake = Fake::start(1).await;
    let client = fake.client(&[1], options());
    fake.state.lock().statuses.extend([Creating, Updating]);
    let stream = client.wait_until_active(&orders(), LIMIT).await.unwrap();
    assert_eq!((stream.status, fake.state.lock().described), (StreamStatus::Active, 3));
    for (status, limit) in [(Creating, Duration::ZERO), (Deleting, LIMIT)] {
        fake.state.lock().statuses.push_back(status);
        let result = client.wait_until_active(&orders(), limit).await;
        assert!(matches!(result, Err(Error::NotActive(_))), "{result:?}");
    }
}

#[tokio::test]
async fn flush_and_finish_wait_for_all_records_and_report_a_failure() {
    for waiting_bytes_max in [1, 1 << 10, usize::MAX] {
        let fake = Fake::start(1).await;
        let client = fake.client(&[1], Options { waiting_bytes_max, ..options() });
        let producer = client.producer(&orders()).await.unwrap();
        assert_eq!(producer.send(record(0, "d")).await.await, Ok(number(0, 1)));
        for key in 1..10 {
            producer.send(record(key, "d")).await;
        }
        assert_eq!((producer.flush().await, fake.stored(0).len()), (Ok(()), 10));
        producer.send(record(0, INVALID)).await;
        assert!(matches!(producer.flush().await, Err(Error::Invalid(_))));
        producer.send(record(0, "d")).await;
        assert!(matches!(producer.finish().await, Err(Error::Invalid(_))));
        assert_eq!(fake.stored(0).len(), 11);
    }
}

#[tokio::test]
async fn a_cancelled_send_is_not_a_failure() {
    let fake = Fake::start(1).await;
    let producer = fake.client(&[1], options()).producer(&orders()).await.unwrap();
    // The driver cannot run meanwhile, so its channel fills.
    let send = |key| tokio::task::unconstrained(producer.send(record(key, "d"))).now_or_never();
    let accepted = (0..).map_while(send).count();
    assert_eq!((producer.finish().await, fake.stored(0).len()), (Ok(()), accepted));
}

/// Counts warnings.
#[derive(Default)]
struct Warnings(AtomicUsize);

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::WARN
    }
    fn event(&self, _: &tracing::Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn dropping_a_producer_warns_only_of_unacknowledged_records() {
    let fake = Fake::start(1).await;
    for (waits, expected) in [(true, 0), (false, 1)] {
        let producer = fake.client(&[1], options()).producer(&orders()).await.unwrap();
        let receipt = producer.send(record(0, "d")).await;
        if waits {
            receipt.await.unwrap();
        }
        let warnings = Arc::new(Warnings::default());
        tracing::subscriber::with_default(warnings.clone(), || drop(producer));
        assert_eq!(warnings.0.load(Ordering::Relaxed), expected);
    }
}

#[tokio::test]
async fn a_consumer_from_latest_reads_what_is_put_before_its_first_read() {
    for (subscriptions_max, splits) in [(512, false), (512, true), (2, false)] {
        let fake = Fake::start(3).await;
        fake.state.lock().live = true;
        // The fake sends no heartbeats, so only a reconnection ends the turn of a shard.
        let silence_max = Duration::from_millis(300);
        let client = fake.client(&[1], Options { subscriptions_max, silence_max, ..options() });
        let batch = |data| (0..20).map(|key| record(key, data)).collect();
        client.put_batch(&orders(), batch("old")).await;
        let consumer = client.consumer(&orders(), Start::Latest).await.unwrap();
        if splits {
            fake.publish(&[0], 2);
        }
        client.put_batch(&orders(), batch("new")).await;
        let records = consumer.flat_map(|event| stream::iter(event.unwrap().records));
        let read = timeout(LIMIT, records.map(|it| it.data).take(20).collect::<Vec<_>>()).await;
        assert_eq!(read.expect("records were skipped"), ["new"; 20]);
    }
}

#[tokio::test]
async fn a_final_error_is_the_last_item_of_a_reader() {
    let fake = Fake::start(1).await;
    let client = fake.client(&[1], options());
    let refusal = Some(wire::Refusal { kind: Kind::StreamNotFound.into(), ..Default::default() });
    let gone = Feed::ThenEnd(vec![wire::SubscribeEvent { refusal, ..Default::default() }]);
    fake.state.lock().feeds.extend([gone.clone(), gone]);
    let consumer = client.consumer(&orders(), Start::Latest).await.unwrap();
    let subscription = client.subscribe(&orders(), 0.into(), Start::Latest).await.unwrap();
    for events in [consumer.boxed(), subscription.into_stream()] {
        let events: Vec<_> = events.take(2).collect().await;
        assert!(matches!(events[..], [Err(Error::StreamNotFound(_))]), "{events:?}");
    }
}
