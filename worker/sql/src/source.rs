//! Reads the shards of a stream up to a limit, one after the other, so that a repeat has the same
//! order.
//!
//! Invariant: all times are those of the nodes. This machine's clock only measures how long to
//! wait. No subscription outlives a call of `read_shard`, because the first event of a new one
//! reports the tip without a wait. Must not know what happens to the records.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};
use tristream_cli::endpoints::{Endpoints, explain};
use tristream_cli::{CONFIRM_TIME, when};
use tristream_client::{Client, Error, Event, Start, StreamDescription, Subscription};
use tristream_proto::domain::{
    HashKeyRange, Retry, ShardId, ShardMap, StoredRecord, StreamName, Timestamp,
};

use crate::notice;
use crate::shards::{GRACE, Limit, Shards, Step};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How soon a shard is asked again whose leader has records in flight from before a window's end.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);
/// A timer does not count the time for which the machine is suspended, so the clock is read again
/// this often.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// How often nodes may refuse a shard that is in the map: they may lag.
const REFUSALS_MAX: u32 = 5;

/// A stream, real or simulated.
pub(crate) trait Source {
    async fn map(&mut self) -> anyhow::Result<ShardMap>;
    /// The next event of the open subscription, or the first of a new one at `start`. `None` if the
    /// shard has expired.
    async fn read(&mut self, shard: ShardId, start: Start) -> anyhow::Result<Option<Event>>;
    /// Closes the subscription.
    fn close(&mut self);
    /// Waits until the cluster's time is about `until`. It may return too early.
    async fn wait(&mut self, until: Timestamp);
    async fn pause(&mut self, time: Duration);
}

/// Takes the records that were read.
pub(crate) trait Sink {
    fn take(&mut self, records: &[StoredRecord], range: HashKeyRange) -> anyhow::Result<()>;
}

/// Reads all shards up to a limit, and returns the number of records.
pub(crate) async fn read_all(
    source: &mut impl Source,
    shards: &mut Shards,
    limit: Limit,
    sink: &mut impl Sink,
) -> anyhow::Result<usize> {
    let mut last = None;
    let mut count = 0;
    while let Some(shard) = shards.after(last) {
        count += read_shard(source, shards, shard, limit, sink).await?;
        last = Some(shard);
    }
    Ok(count)
}

/// Reads one shard up to a limit, and returns the number of records.
pub(crate) async fn read_shard(
    source: &mut impl Source,
    shards: &mut Shards,
    shard: ShardId,
    limit: Limit,
    sink: &mut impl Sink,
) -> anyhow::Result<usize> {
    let mut count = 0;
    loop {
        match shards.step(shard, limit) {
            Step::Take(records, range) => {
                count += records.len();
                sink.take(&records, range)?;
            }
            Step::Read(start) => match source.read(shard, start).await? {
                Some(event) => {
                    let time = event.time;
                    shards.receive(event, time);
                }
                None => shards.expire(shard, &source.map().await?),
            },
            Step::Done => {
                source.close();
                return Ok(count);
            }
        }
    }
}

/// Decides whether an error is retried, and reports each outage once.
pub(crate) struct Patience<'a> {
    endpoints: &'a Endpoints,
    is_patient: bool,
    has_warned: bool,
}

impl Patience<'_> {
    pub(crate) fn new(endpoints: &Endpoints, is_patient: bool) -> Patience<'_> {
        Patience { endpoints, is_patient, has_warned: false }
    }

    /// Returns the value of a success, or `None` after a pause if the call should be repeated.
    pub(crate) async fn check<T>(&mut self, result: Result<T, Error>) -> anyhow::Result<Option<T>> {
        match result {
            Ok(value) => {
                if std::mem::take(&mut self.has_warned) {
                    notice("the cluster is available again");
                }
                Ok(Some(value))
            }
            Err(error) if self.is_patient && error.retry() != Retry::Never => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    let error = explain(error, self.endpoints);
                    notice(format!("{error}; still trying, stop with Ctrl-C"));
                }
                sleep(RETRY_PAUSE).await;
                Ok(None)
            }
            Err(error) => Err(explain(error, self.endpoints)),
        }
    }

    pub(crate) async fn describe(
        &mut self,
        client: &Client,
        name: &StreamName,
    ) -> anyhow::Result<Arc<StreamDescription>> {
        loop {
            if let Some(stream) = self.check(client.describe_stream(name).await).await? {
                tristream_cli::say_meant(name, &stream.name);
                return Ok(stream);
            }
        }
    }
}

/// A stream of a cluster.
pub(crate) struct Remote<'a> {
    pub(crate) stream: Arc<StreamDescription>,
    client: Client,
    patience: Patience<'a>,
    subscription: Option<Subscription>,
    /// Since when no node has confirmed the tip that is being read.
    stale_since: Option<Instant>,
    /// Whether a range query accepts a tip that no quorum has confirmed.
    pub(crate) allows_stale: bool,
    has_gap: bool,
    /// The time of the last event, by the clock of its node and by this machine's.
    clocks: Option<Clocks>,
    /// The open subscription has reported a tip, and can report none with a later settled time.
    is_spent: bool,
}

#[derive(Clone, Copy)]
struct Clocks {
    cluster: Timestamp,
    own: Timestamp,
}

impl<'a> Remote<'a> {
    pub(crate) async fn open(
        client: Client,
        name: &StreamName,
        mut patience: Patience<'a>,
    ) -> anyhow::Result<Remote<'a>> {
        let stream = patience.describe(&client, name).await?;
        Ok(Remote {
            stream,
            client,
            patience,
            subscription: None,
            stale_since: None,
            allows_stale: false,
            has_gap: false,
            clocks: None,
            is_spent: false,
        })
    }

    async fn attempt(&mut self, shard: ShardId, start: Start) -> Result<Event, Error> {
        if self.is_spent {
            self.close();
            sleep(SETTLE_PAUSE).await;
        }

        let is_continuous = self.patience.is_patient;
        let mut subscription = match self.subscription.take() {
            Some(subscription) => subscription,
            None => {
                let subscription = self.client.subscribe(&self.stream.name, shard, start).await?;
                if is_continuous { subscription.with_settled_time() } else { subscription }
            }
        };
        let event = subscription.next().await?;
        if let Some(gap) = subscription.take_gap() {
            notice(gap.to_string());
            self.has_gap = true;
        }
        self.subscription = Some(subscription);
        event.ok_or_else(|| Error::Protocol(format!("{shard} was read beyond its end")))
    }

    /// A tip closes the windows that have ended [`GRACE`] before its time. None of them may end
    /// after the settled time, because a record with an earlier time could still be committed.
    fn limit_time(&mut self, event: &mut Event) {
        let settled = self.subscription.as_ref().and_then(Subscription::settled);
        let Some(latest) = settled.map(|time| time.after(GRACE)) else { return };
        if latest < event.time {
            event.time = latest;
            self.is_spent = event.millis_behind == 0 && !event.stale;
        }
    }

    /// A window waits for a quorum to confirm a tip. A range query waits as long as a failover
    /// takes, and fails if its result would be incomplete.
    fn judge(&mut self, mut event: Event) -> anyhow::Result<Event> {
        self.clocks = Some(Clocks { cluster: event.time, own: when::now() });
        self.limit_time(&mut event);

        let is_range = !self.patience.is_patient;
        ensure!(
            !(is_range && self.has_gap),
            "the query did not run, because records expired before they were read: try a later --from"
        );

        let is_stale = event.stale && event.millis_behind == 0;
        if !is_stale {
            self.stale_since = None;
            return Ok(event);
        }

        let is_news = self.stale_since.is_none();
        let stale_time = self.stale_since.get_or_insert_with(Instant::now).elapsed();
        let cause = format!("no reachable node can confirm that {} is up to date", event.shard);
        if self.allows_stale {
            notice(format!("{cause}: newer records may be missing"));
            event.stale = false;
        } else if is_range {
            ensure!(
                stale_time < CONFIRM_TIME,
                "the query did not run, because {cause}: see `tristream status`, or add \
                 --allow-stale to query what one node has"
            );
        } else if is_news {
            notice(format!("{cause}: its windows wait"));
        }
        Ok(event)
    }
}

impl Source for Remote<'_> {
    async fn map(&mut self) -> anyhow::Result<ShardMap> {
        let name = &self.stream.name;
        let now = self.patience.describe(&self.client, name).await?;
        ensure!(now.incarnation == self.stream.incarnation, "{name} was deleted and re-created");
        Ok(now.map.clone())
    }

    async fn read(&mut self, shard: ShardId, start: Start) -> anyhow::Result<Option<Event>> {
        let mut refusals = 0;
        loop {
            match self.attempt(shard, start).await {
                Err(Error::Invalid(_)) if refusals < REFUSALS_MAX => {
                    let map = self.map().await?;
                    // A map that is merely too old for the shard has an open ancestor of it, with a
                    // lower ID.
                    let is_known = self.stream.map.get(shard).is_some();
                    let is_newer = map.version() > self.stream.map.version();
                    let is_past = (is_known && is_newer) || map.open().all(|it| it.id > shard);
                    if map.get(shard).is_none() && is_past {
                        notice(format!("{shard} expired before it was read to its end"));
                        return Ok(None);
                    }
                    refusals += 1;
                    sleep(RETRY_PAUSE).await;
                }
                result => {
                    if let Some(event) = self.patience.check(result).await? {
                        return self.judge(event).map(Some);
                    }
                }
            }
        }
    }

    fn close(&mut self) {
        self.subscription = None;
        self.is_spent = false;
    }

    async fn wait(&mut self, until: Timestamp) {
        let Some(Clocks { cluster, own }) = self.clocks else { return };
        let length = until.since(cluster);
        // The timer ends the wait if this machine's clock is set back.
        let deadline = Instant::now() + length;
        loop {
            let left = length.saturating_sub(when::now().since(own));
            if left.is_zero() || Instant::now() >= deadline {
                return;
            }
            sleep(left.min(SLEEP_MAX)).await;
        }
    }

    async fn pause(&mut self, time: Duration) {
        sleep(time).await;
    }
}
