//! `Consumer`: reads all shards of a stream, in order within each shard, and parents before their
//! children.
//!
//! Invariant: it subscribes to at most `Options::subscriptions_max` shards at a time, and holds at
//! most one event of each. If there are more shards, those at their tip take turns. Must not know
//! the order of the shards: `walker` does.

use std::collections::{BTreeMap, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use tokio::time::{Instant, sleep, timeout};
use tristream_proto::domain::{Incarnation, MapVersion, Retry, ShardId, StreamName};

use crate::aggregate::UnpackedEvent;
use crate::client::Client;
use crate::error::Error;
use crate::gap::Gap;
use crate::map_cache::StreamDescription;
use crate::subscription::{Event, Start, Subscription};
use crate::walker::Walker;

/// How long a shard is read before another one takes its turn.
const TURN: Duration = Duration::from_secs(1);
/// How often a shard is retried if nodes refuse it as unknown although the stream's shard map lists
/// it. Those nodes may only be lagging.
const REFUSALS_MAX: u32 = 5;
const REFUSAL_PAUSE: Duration = Duration::from_millis(200);

/// Reads all shards of a stream, through splits and merges, or a chosen set of shards.
///
/// The records of each partition key arrive in order, also across a failover. A consumer stores no
/// checkpoints; for those, see [`Member`](crate::Member). It is also a [`futures::Stream`] of the
/// same events as [`next`](Self::next).
///
/// ```no_run
/// # use tristream_client::*;
/// # async fn example(client: Client, stream: StreamName)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = client.consumer(&stream, Start::TrimHorizon).await?;
/// while let Some(event) = consumer.next().await {
///     // An event without records is a heartbeat.
///     for record in event?.records {
///         println!("{}: {:?}", record.partition_key.as_str(), record.data);
///     }
/// }
/// # Ok(()) }
/// ```
pub struct Consumer {
    walk: Option<Walk>,
    open: FuturesUnordered<BoxFuture<'static, Progress>>,
    open_max: usize,
    /// Subscriptions that wait for their turn.
    parked: VecDeque<Subscription>,
    /// All shards that are being read, with those that wait for their turn.
    reading: Vec<ShardId>,
    /// The newest gap of each shard, until it is taken.
    gaps: BTreeMap<ShardId, Gap>,
}

/// The state of a consumer that reads a whole stream.
struct Walk {
    client: Client,
    stream: StreamName,
    incarnation: Incarnation,
    walker: Walker,
    /// A shard map of this version has all shards that the consumer knows, except the expired ones.
    map_version: MapVersion,
    listing: bool,
    /// Shards that a node refused as invalid. They may have expired.
    refused: Vec<(Subscription, Error)>,
    refusals: BTreeMap<ShardId, u32>,
    /// Errors that `next` has yet to return.
    errors: VecDeque<Error>,
}

#[expect(clippy::large_enum_variant, reason = "nearly all are reads")]
enum Progress {
    /// When the turn of the shard began, its subscription, and the next event.
    Read(Instant, Subscription, Result<Option<Event>, Error>),
    Listed(Result<Arc<StreamDescription>, Error>),
}

impl Consumer {
    /// Merges subscriptions, which may belong to different streams. Each ends with its shard.
    pub fn new(subscriptions: impl IntoIterator<Item = Subscription>) -> Consumer {
        let parked: VecDeque<Subscription> = subscriptions.into_iter().collect();
        let reading = parked.iter().map(Subscription::shard).collect();
        let open_max = parked.front().map_or(1, Subscription::open_max);
        Consumer {
            walk: None,
            open: FuturesUnordered::new(),
            open_max,
            parked,
            reading,
            gaps: BTreeMap::new(),
        }
    }

    /// Makes a consumer that reads all shards of a stream. The caller must not pass a sequence
    /// number as `start`.
    pub(crate) fn walk(client: Client, stream: &StreamDescription, start: Start) -> Consumer {
        let open_max = client.options().subscriptions_max.max(1);
        let walk = Walk {
            client,
            stream: stream.name.clone(),
            incarnation: stream.incarnation,
            walker: Walker::new(stream.map.shards(), start),
            map_version: stream.map.version(),
            listing: false,
            refused: vec![],
            refusals: BTreeMap::new(),
            errors: VecDeque::new(),
        };
        let open = FuturesUnordered::new();
        let parked = VecDeque::new();
        let mut consumer = Consumer {
            walk: Some(walk),
            open,
            open_max,
            parked,
            reading: vec![],
            gaps: BTreeMap::new(),
        };
        consumer.add_ready_shards();
        consumer
    }

    /// Determines the starting position in every shard of a new consumer now, even in shards that
    /// must wait for their turn. Otherwise `Start::Latest` would skip the records that are put in
    /// the meantime.
    pub(crate) async fn fix_positions(&mut self) {
        let all_fit = self.parked.len() <= self.open_max;
        let mut fixing = FuturesUnordered::new();
        for subscription in &mut self.parked {
            if fixing.len() == self.open_max {
                fixing.next().await;
            }
            fixing.push(subscription.fix_position(all_fit));
        }
        while fixing.next().await.is_some() {}
    }

    /// The shards that are being read. This excludes shards that have ended, and children whose
    /// parents are still being read.
    pub fn shards(&self) -> &[ShardId] {
        &self.reading
    }

    /// The next event of any shard, or `None` when no shard is left. The last event of a shard has
    /// an `end`; its children are read next. After an error with `Retry::Never` the consumer leaves
    /// out the shard and its children; after any other error the next call continues at the same
    /// position. Dropping the future loses no event.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        Some(self.next_unpacked().await?.map(|unpacked| unpacked.event))
    }

    /// Like [`next`](Self::next), for streams that the Kinesis Producer Library writes:
    /// [`UnpackedEvent::user_records`] unpacks the aggregated records.
    pub async fn next_unpacked(&mut self) -> Option<Result<UnpackedEvent, Error>> {
        loop {
            if let Some(error) = self.walk.as_mut().and_then(|walk| walk.errors.pop_front()) {
                return Some(Err(error));
            }
            self.advance();
            let outcome = match self.open.next().await? {
                Progress::Read(since, subscription, outcome) => {
                    self.took(since, subscription, outcome)
                }
                Progress::Listed(outcome) => self.listed(outcome).map(Err),
            };
            if outcome.is_some() {
                return outcome;
            }
        }
    }

    /// Like [`Subscription::take_gap`], for any shard. Call it after each event until it returns
    /// `None`.
    pub fn take_gap(&mut self) -> Option<Gap> {
        self.gaps.pop_first().map(|(_, gap)| gap)
    }

    /// Queues a subscription for each shard whose parents have ended.
    fn add_ready_shards(&mut self) {
        if let Some(walk) = &mut self.walk {
            while let Some((shard, start)) = walk.walker.next() {
                self.reading.push(shard.id);
                let client = walk.client.clone();
                let stream = walk.stream.clone();
                self.parked.push_back(Subscription::new(client, stream, &shard, start));
            }
        }
    }

    /// Starts waiting subscriptions, up to the limit. Also fetches the shard map if a node has
    /// refused a shard.
    fn advance(&mut self) {
        self.add_ready_shards();
        if let Some(walk) = &mut self.walk
            && !walk.listing
            && !walk.refused.is_empty()
        {
            walk.listing = true;
            self.open.push(list(walk));
        }
        while self.open.len() < self.open_max
            && let Some(subscription) = self.parked.pop_front()
        {
            self.open.push(read(Instant::now(), subscription));
        }
    }

    /// Handles the result of a subscription. Returns what `next` returns, if anything.
    fn took(
        &mut self,
        since: Instant,
        mut subscription: Subscription,
        outcome: Result<Option<Event>, Error>,
    ) -> Option<Result<UnpackedEvent, Error>> {
        let shard = subscription.shard();
        let range = subscription.range();
        self.gaps.extend(subscription.take_gap().map(|gap| (shard, gap)));

        match outcome {
            Ok(Some(event)) => {
                match &event.end {
                    Some(end) => {
                        self.leave(shard);
                        if let Some(walk) = &mut self.walk {
                            walk.map_version = walk.map_version.max(end.map_version);
                            walk.refusals.remove(&shard);
                            walk.walker.ended(shard, &end.children);
                        }
                    }
                    None => self.go_on(since, subscription, event.millis_behind == 0),
                }
                Some(Ok(UnpackedEvent { event, range }))
            }
            Ok(None) => {
                self.leave(shard);
                None
            }
            Err(error) if error.retry() != Retry::Never => {
                self.go_on(since, subscription, true);
                Some(Err(error))
            }
            Err(error) => match &mut self.walk {
                Some(walk) if matches!(error, Error::Invalid(_)) => {
                    walk.refused.push((subscription, error));
                    None
                }
                _ => {
                    self.give_up(shard);
                    Some(Err(error))
                }
            },
        }
    }

    fn go_on(&mut self, since: Instant, mut subscription: Subscription, may_wait: bool) {
        // A shard at its tip, or one that failed, gives up its turn at once if the next shard has
        // never been read. Otherwise it does so after `TURN`.
        let is_due = |next: &Subscription| !next.was_parked || since.elapsed() >= TURN;
        if may_wait && self.parked.front().is_some_and(is_due) {
            subscription.park();
            self.parked.push_back(subscription);
        } else {
            self.open.push(read(since, subscription));
        }
    }

    fn leave(&mut self, shard: ShardId) {
        if let Some(at) = self.reading.iter().position(|reading| *reading == shard) {
            self.reading.swap_remove(at);
        }
    }

    fn give_up(&mut self, shard: ShardId) {
        self.leave(shard);
        if let Some(walk) = &mut self.walk {
            walk.walker.lost(shard);
        }
    }

    /// Handles the response to a request for the stream's shards.
    fn listed(&mut self, outcome: Result<Arc<StreamDescription>, Error>) -> Option<Error> {
        let walk = self.walk.as_mut()?;
        walk.listing = false;
        let refused = std::mem::take(&mut walk.refused);
        let stream = match outcome {
            Ok(stream) if stream.incarnation == walk.incarnation => stream,
            outcome => {
                let gone = format!("{} was deleted and re-created", walk.stream);
                let error = outcome.err().unwrap_or(Error::StreamNotFound(gone));
                if error.retry() == Retry::Never {
                    // The stream is gone, so there are no further shards to start. The open
                    // subscriptions continue.
                    self.walk = None;
                    refused.iter().for_each(|(subscription, _)| self.leave(subscription.shard()));
                } else {
                    walk.refused = refused;
                }
                return Some(error);
            }
        };
        walk.map_version = walk.map_version.max(stream.map.version());
        walk.walker.learn(stream.map.shards());
        for (subscription, error) in refused {
            self.judge(&stream, subscription, error);
        }
        None
    }

    /// Handles a shard that a node refused as invalid. If it has expired, its children are read
    /// next.
    fn judge(&mut self, stream: &StreamDescription, subscription: Subscription, error: Error) {
        let Some(walk) = &mut self.walk else { return };
        let shard = subscription.shard();
        if stream.map.get(shard).is_none() {
            tracing::debug!(%shard, %error, "the shard has expired");
            self.gaps.insert(shard, Gap { shard, last: None });
            walk.refusals.remove(&shard);
            walk.walker.ended(shard, &[]);
            return self.leave(shard);
        }
        let refusals = walk.refusals.entry(shard).or_default();
        *refusals += 1;
        if *refusals > REFUSALS_MAX {
            walk.refusals.remove(&shard);
            walk.errors.push_back(error);
            return self.give_up(shard);
        }
        let again = async move {
            sleep(REFUSAL_PAUSE).await;
            read(Instant::now(), subscription).await
        };
        self.open.push(again.boxed());
    }
}

impl Stream for Consumer {
    type Item = Result<Event, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Creating a new future for each poll is safe: all state is in the consumer, and `open`
        // keeps the waker.
        pin!(Consumer::next(self.get_mut())).poll(context)
    }
}

fn read(since: Instant, mut subscription: Subscription) -> BoxFuture<'static, Progress> {
    async move {
        let outcome = subscription.next().await;
        Progress::Read(since, subscription, outcome)
    }
    .boxed()
}

/// Fetches a shard map that is new enough to list every unexpired shard that the consumer knows.
fn list(walk: &Walk) -> BoxFuture<'static, Progress> {
    let client = walk.client.clone();
    let stream = walk.stream.clone();
    let version = walk.map_version;
    async move {
        let deadline = client.options().deadline;
        let listing = timeout(deadline, client.describe_until(&stream, version)).await;
        Progress::Listed(listing.unwrap_or_else(|_| {
            let what = format!("no node returned the stream's shards within {deadline:?}");
            Err(Error::Unavailable(what))
        }))
    }
    .boxed()
}
