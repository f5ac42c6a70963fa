//! A subscription under way: the events that SubscribeToShard answers with
//! (docs/reference/kinesis-api.md, "Subscriptions").
//!
//! Invariants: an event has `ContinuationSequenceNumber` or `ChildShards`, never both: KCL refuses
//! both and neither. The number names the place behind the event, also when nothing was sent.
//! Nothing is made before the client has taken the event before it, so a slow client holds back
//! nobody, and costs the memory of one event. Must not know how events are encoded.

mod pace;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tristream_base::metrics::traffic::{Metric, Source};
use tristream_proto::domain::{RecordPosition, SequenceNumber, Shard, Timestamp};
use tristream_router::{self as router, Held, Portion};
use tristream_state::metadata::{Consumer, StreamStatus, View};
use tristream_state::shard::Page;

use self::pace::Pace;
use super::get_records::{millis_behind, millis_since, shown};
use super::traffic::page_bytes;
use super::{Api, Error, Members, Stream, shapes};

/// How long a subscription lasts. Clients then subscribe again.
const LIFE: Duration = Duration::from_secs(5 * 60);
/// Longest time between two events: one without records is sent if there are none.
const HEARTBEAT: Duration = Duration::from_secs(4);
/// An event has about this many bytes of records at most. One record may be larger. This bounds the
/// memory of a client that does not read.
const EVENT_BYTES: usize = 128 << 10;
/// How long the first event waits until the shard's leader has decided between subscriptions.
/// Without a leader the records of this node are sent all the same.
const DECISION_TIME: Duration = Duration::from_secs(2);
/// How long a heartbeat looks for unsent records and a confirmed tip before it reports a lag.
const PEEK_TIME: Duration = Duration::from_millis(800);

/// What a subscription sends.
#[derive(Debug)]
pub enum Event {
    /// `SubscribeToShardEvent`.
    Records(Members),
    /// Why the subscription ends before its time. Nothing follows.
    Failed(Error),
}

/// The events of a subscription. It ends when this is dropped.
pub struct Events(pub BoxStream<'static, Event>);

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Events")
    }
}

/// Who subscribes to what.
pub(super) struct Subscriber {
    pub(super) stream: Stream,
    pub(super) shard: Shard,
    pub(super) consumer: Consumer,
    /// The consumer's ARN, as it was sent.
    pub(super) arn: String,
}

struct Subscription {
    api: Api,
    subscriber: Subscriber,
    views: watch::Receiver<Arc<View>>,
    feed: BoxStream<'static, Result<Portion, router::Error>>,
    holds: BoxStream<'static, Held>,
    position: RecordPosition,
    /// The arrival time that the subscription has reached, while more records are known to follow.
    reached: Option<Timestamp>,
    pace: Pace,
    /// When it ends, and when the next event is due.
    end: Instant,
    beat: Instant,
    progress: Progress,
}

#[derive(PartialEq, Eq)]
enum Progress {
    /// Other subscriptions of the consumer may be in the way.
    Begins,
    Runs,
    /// The last records of a closed shard are sent, and an event with these children follows.
    Ends(Vec<Shard>),
    Over,
}

/// The events of a new subscription from `position` on.
pub(super) fn events(api: &Api, subscriber: Subscriber, position: RecordPosition) -> Events {
    let streams = &api.streams;
    let shard = &subscriber.shard;
    let now = Instant::now();
    let subscription = Subscription {
        views: streams.watch_view(),
        feed: streams.feed(Arc::clone(&subscriber.stream), shard.clone(), position, EVENT_BYTES),
        holds: streams.hold(shard.clone(), subscriber.consumer.id),
        api: api.clone(),
        subscriber,
        position,
        reached: None,
        pace: Pace::new(pace::bytes_per_second(api)),
        end: now + LIFE,
        beat: now + HEARTBEAT,
        progress: Progress::Begins,
    };
    let events = stream::unfold(subscription, |mut subscription| async {
        let event = subscription.next().await?;
        if matches!(event, Event::Failed(_)) {
            subscription.progress = Progress::Over;
            subscription.count([(Metric::EventSuccess, 0)]);
        }
        subscription.beat = Instant::now() + HEARTBEAT;
        Some((event, subscription))
    });
    Events(events.boxed())
}

impl Subscription {
    async fn next(&mut self) -> Option<Event> {
        match self.progress {
            Progress::Over => return None,
            Progress::Runs => {}
            Progress::Ends(ref mut children) => {
                let children = std::mem::take(children);
                return Some(Event::Records(self.last_event(&children)));
            }
            Progress::Begins => {
                self.progress = Progress::Runs;
                let decision = timeout(DECISION_TIME, self.holds.next()).await;
                let is_taken = matches!(decision, Ok(Some(Held::Taken)));
                self.count([
                    (Metric::SubscribeSuccess, (!is_taken).into()),
                    (Metric::SubscribeRateExceeded, is_taken.into()),
                ]);
                if is_taken {
                    return Some(Event::Failed(self.taken()));
                }
            }
        }

        loop {
            let feed = &mut self.feed;
            let pace = &self.pace;
            let portion = async {
                pace.wait().await;
                feed.next().await
            };
            tokio::select! {
                biased;
                () = sleep_until(self.end) => return None,
                Some(held) = self.holds.next() => {
                    if held == Held::Taken {
                        return Some(Event::Failed(self.taken()));
                    }
                }
                changed = self.views.changed() => {
                    // The node stops if there are no more views.
                    changed.ok()?;
                    if let Some(gone) = self.gone() {
                        return Some(Event::Failed(gone));
                    }
                }
                portion = portion => {
                    return Some(match portion? {
                        Ok(portion) => Event::Records(self.tell(portion)),
                        Err(error) => Event::Failed(self.broken(error)),
                    });
                }
                () = sleep_until(self.beat) => {
                    self.reached = self.oldest_unsent().await;
                    let behind = self.reached.map_or(0, |at| millis_since(at, self.api.clock.now()));
                    return Some(Event::Records(self.event(Page::default(), behind)));
                }
            }
        }
    }

    /// The arrival time of the oldest record that is not sent yet. It is `None` only at a tip that
    /// a quorum confirms now, which takes a new feed.
    async fn oldest_unsent(&mut self) -> Option<Timestamp> {
        let Subscriber { stream, shard, .. } = &self.subscriber;
        let mut feed = self.api.streams.feed(Arc::clone(stream), shard.clone(), self.position, 1);
        let time = self.api.streams.with_round_trips(PEEK_TIME);
        let peeked = timeout(time, feed.next()).await;
        let now = self.api.clock.now();
        let unknown = self.reached.or(Some(now));
        let Ok(Some(Ok(Portion { page, is_stale, .. }))) = peeked else { return unknown };
        let first = page.records.first().map(|record| record.arrival);
        first.or(unknown.filter(|_| millis_behind(&page, is_stale, now) > 0))
    }

    fn tell(&mut self, portion: Portion) -> Members {
        let Portion { page, children, is_stale, .. } = portion;
        let now = self.api.clock.now();
        let behind = millis_behind(&page, is_stale, now);
        self.reached = (behind > 0).then(|| now.before(Duration::from_millis(behind)));
        self.position = page.next;
        self.pace.count(page_bytes(&page));
        if !children.is_empty() {
            if page.records.is_empty() {
                return self.last_event(&children);
            }
            self.progress = Progress::Ends(children);
        }
        self.event(page, behind)
    }

    fn count<const N: usize>(&self, samples: [(Metric, u64); N]) {
        let Subscriber { stream, consumer, .. } = &self.subscriber;
        self.api.count(Source::Consumer(stream.incarnation, consumer.id), samples);
    }

    /// It has no records, because some consumers would drop or repeat them.
    fn last_event(&mut self, children: &[Shard]) -> Members {
        self.progress = Progress::Over;
        Members::new()
            .with("Records", shown(Vec::new(), Vec::new()))
            .with("MillisBehindLatest", 0_u64)
            .with("ChildShards", shapes::children(children))
    }

    fn event(&self, page: Page, behind: u64) -> Members {
        self.count([
            (Metric::EventSuccess, 1),
            (Metric::EventRecords, page.records.len() as u64),
            (Metric::EventBytes, page_bytes(&page) as u64),
            (Metric::EventLag, behind),
        ]);
        let shard = &self.subscriber.shard;
        let next = SequenceNumber::of_place(shard.id, shard.creation_second, self.position);
        Members::new()
            .with("Records", shown(page.records, page.encrypted))
            .with("ContinuationSequenceNumber", next.to_string())
            .with("MillisBehindLatest", behind)
    }

    /// Another subscription of the consumer has the shard.
    fn taken(&self) -> Error {
        let Subscriber { stream, shard, consumer, .. } = &self.subscriber;
        Error::InUse(format!(
            "Another active subscription exists for this consumer: {}:{}:{}:{}",
            self.api.account, stream.name, shard.id, consumer.name
        ))
    }

    /// Why the subscription ends, if its stream or consumer was deleted.
    fn gone(&mut self) -> Option<Error> {
        let Subscriber { stream, consumer, arn, .. } = &self.subscriber;
        let view = self.views.borrow_and_update();
        let is_same = |now: &Stream| {
            now.incarnation == stream.incarnation && now.status != StreamStatus::Deleting
        };
        let Some(now) = stream.name.find(&view).filter(is_same) else {
            return Some(self.api.no_such_stream(&stream.name));
        };
        let is_registered = now.settings.consumers.iter().any(|other| other.id == consumer.id);
        (!is_registered).then(|| self.api.no_such_consumer(arn))
    }

    fn broken(&self, error: router::Error) -> Error {
        match error {
            router::Error::StreamNotFound(_) => {
                self.api.no_such_stream(&self.subscriber.stream.name)
            }
            other => other.into(),
        }
    }
}
