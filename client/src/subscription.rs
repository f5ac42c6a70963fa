//! `Subscription`: reads one shard, and moves to another node when its connection breaks or its
//! node is stale. Consumers and groups read through it.
//!
//! Invariants: it returns every record from the start on once and in order, from whichever nodes
//! they come. A new connection asks for the position after the last event, and records that come
//! again are dropped. It returns a stale event only if every replica is stale or has failed. Must
//! not know what is read after the shard's end.

mod connection;
mod search;

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::Instant;
use tristream_proto::domain::{
    HashKeyRange, MapVersion, Retry, SequenceNumber, Shard, ShardId, StoredRecord, StreamName,
    Timestamp,
};
use tristream_proto::wire::{self, subscribe_request::From as WireFrom};

use self::connection::Connection;
use self::search::{Received, Search};
use crate::aggregate::UnpackedEvent;
use crate::asked::Asked;
use crate::client::Client;
use crate::error::Error;
use crate::gap::Gap;
use crate::retry::{Policy, Retries, Step};
use crate::successor::follow_moves;

/// Where a subscription begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The oldest record.
    TrimHorizon,
    /// After the newest record.
    Latest,
    /// The first record that arrived at or after this time.
    Timestamp(Timestamp),
    /// The record with this sequence number.
    At(SequenceNumber),
    /// The record after the one with this sequence number.
    After(SequenceNumber),
}

/// Records of a shard, or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The shard.
    pub shard: ShardId,
    /// In order; empty in a heartbeat.
    pub records: Vec<StoredRecord>,
    /// Age of the newest record in milliseconds; 0 at the tip.
    pub millis_behind: u64,
    /// No reachable replica can confirm the tip, so newer records may be missing.
    pub stale: bool,
    /// The position after this event. There may be no record there yet.
    pub next: Option<SequenceNumber>,
    /// Only in the last event of a shard: it was split or merged, and all its records were
    /// returned.
    pub end: Option<End>,
    /// The clock of the node when it made the event.
    pub time: Timestamp,
}

/// The children of a shard that was split or merged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// At least one shard.
    pub children: Vec<Shard>,
    /// The version of a shard map that has them.
    pub map_version: MapVersion,
}

/// A subscription to one shard.
pub struct Subscription {
    /// Whether it has given up its connection before, as it does at the end of each turn in a
    /// consumer.
    pub(crate) was_parked: bool,
    client: Client,
    stream: StreamName,
    shard: Shard,
    place: Place,
    open: Option<Connection>,
    /// How far the reader is behind the node of `open`, by that node's last stale event.
    millis_behind: u64,
    search: Search,
    /// The last stale event without its records, until the search has heard of every replica.
    withheld: Option<Box<Event>>,
    retries: Retries,
    attempt: usize,
    failing_since: Option<Instant>,
    /// The errors of the nodes since `failing_since`.
    asked: Asked,
    ended: bool,
    /// What `fix_position` has read, until `next` returns it.
    read_ahead: Option<Box<Result<Option<Event>, Error>>>,
    /// The newest gap. `taken_gap` is the one that `take_gap` returned last.
    gap: Option<Gap>,
    taken_gap: Option<Gap>,
    asks_settled: bool,
    settled: Option<Timestamp>,
}

impl Subscription {
    pub(crate) fn new(client: Client, stream: StreamName, shard: &Shard, start: Start) -> Self {
        let retries = Retries::new(Policy::Always, client.options());
        Subscription {
            client,
            stream,
            shard: shard.clone(),
            place: Place { start, last: None, next: None },
            open: None,
            millis_behind: 0,
            search: Search::default(),
            withheld: None,
            was_parked: false,
            retries,
            attempt: 0,
            failing_since: None,
            asked: Asked::default(),
            ended: false,
            read_ahead: None,
            gap: None,
            taken_gap: None,
            asks_settled: false,
            settled: None,
        }
    }

    /// Lets each connection find out a [settled time](Self::settled) before it reads.
    #[must_use]
    pub fn with_settled_time(self) -> Self {
        Subscription { asks_settled: true, ..self }
    }

    /// A time by the clock of the shard's leader: no record that arrived before it can follow the
    /// last event, if that event was at the tip and not stale. It stays the same on one connection.
    pub fn settled(&self) -> Option<Timestamp> {
        self.settled
    }

    /// The shard that is read.
    pub fn shard(&self) -> ShardId {
        self.shard.id
    }

    /// The hash key range of the shard.
    pub(crate) fn range(&self) -> HashKeyRange {
        self.shard.range
    }

    /// How many subscriptions a consumer may have open.
    pub(crate) fn open_max(&self) -> usize {
        self.client.options().subscriptions_max.max(1)
    }

    /// The next event, or `None` after the last one, which has an `end`. Reconnects by itself, and
    /// returns an error when that failed for the whole deadline or a retry cannot succeed. After an
    /// error other than `Retry::Never` the next call continues at the same position. Dropping the
    /// future loses no event.
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        if let Some(outcome) = self.read_ahead.take() {
            return *outcome;
        }
        if self.ended {
            return Ok(None);
        }
        loop {
            match self.attempt().await {
                Ok(Some(event)) => {
                    self.ended = event.end.is_some();
                    if self.ended {
                        self.park();
                    }
                    return Ok(Some(event));
                }
                Ok(None) => {}
                Err(error) => self.failed(&error).await?,
            }
        }
    }

    /// Like [`next`](Self::next), for streams that the Kinesis Producer Library writes:
    /// [`UnpackedEvent::user_records`] unpacks the aggregated records.
    pub async fn next_unpacked(&mut self) -> Result<Option<UnpackedEvent>, Error> {
        Ok(self.next().await?.map(|event| UnpackedEvent { event, range: self.range() }))
    }

    /// The events as a [`futures::Stream`], which ends with the shard or after an error with
    /// [`Retry::Never`].
    pub fn into_stream(self) -> BoxStream<'static, Result<Event, Error>> {
        stream::unfold(Some(self), |subscription| async {
            let mut subscription = subscription?;
            let event = subscription.next().await.transpose()?;
            let is_final = event.as_ref().is_err_and(|error| error.retry() == Retry::Never);
            Some((event, (!is_final).then_some(subscription)))
        })
        .fuse()
        .boxed()
    }

    /// Reads the first event, which tells the starting position, and keeps that event or the error
    /// for `next`. Closes the connection unless `stays_open`.
    pub(crate) async fn fix_position(&mut self, stays_open: bool) {
        self.read_ahead = Some(Box::new(self.next().await));
        if !stays_open {
            self.close();
        }
    }

    /// The records that were skipped since the last call because they had expired. Call it after
    /// each event. With `Start::TrimHorizon` or `Start::Timestamp`, records that had expired before
    /// the subscription began are not a gap.
    pub fn take_gap(&mut self) -> Option<Gap> {
        let taken = std::mem::replace(&mut self.taken_gap, self.gap);
        self.gap.filter(|gap| Some(*gap) != taken)
    }

    /// Closes the connection and keeps the position. The next call opens another connection.
    pub(crate) fn park(&mut self) {
        self.was_parked = true;
        self.close();
    }

    fn close(&mut self) {
        self.open = None;
        self.end_search();
    }

    fn end_search(&mut self) {
        self.search.end();
        self.withheld = None;
    }

    /// Waits for the connection, which is opened first if there is none, and for the search.
    /// Returns an event if there is one for the caller.
    async fn attempt(&mut self) -> Result<Option<Event>, Error> {
        if self.open.is_none() {
            self.open = Some(self.connect().await?);
        }
        let Some(connection) = &mut self.open else { unreachable!("just opened") };

        // The search comes first, so that the backlog of a stale node cannot starve it.
        let event = tokio::select! {
            biased;
            received = self.search.next() => received.and_then(|it| self.take_from_other(it)),
            event = connection.next() => Some(self.take_from_own(event?)?),
        };

        match event {
            Some(event) if !event.stale => {
                self.end_search();
                Ok(Some(event))
            }
            stale => Ok(self.judge_stale(stale)),
        }
    }

    /// Accepts an event of the subscription's own node. A stale one starts the search.
    fn take_from_own(&mut self, event: wire::SubscribeEvent) -> Result<Event, Error> {
        let event = self.take(event)?;
        if event.stale {
            self.millis_behind = event.millis_behind;
            let own = self.open.as_ref().and_then(|connection| connection.node);
            let request = self.request();
            self.search.widen(&self.client, &self.stream, &self.shard, own, &request);
        }
        Ok(event)
    }

    /// Accepts an event of another replica, and moves there if it is not stale.
    fn take_from_other(&mut self, (connection, event): Received) -> Option<Event> {
        let event = self.take(event).ok()?;
        if event.stale {
            self.search.keep(connection, event.millis_behind);
            return Some(event);
        }

        // Further connections should not begin at the stale node.
        let maps = self.client.maps();
        let left = self.open.as_ref().and_then(|connection| connection.node);
        let is_hint_useless = maps.leader(self.shard.group).is_none_or(|hint| Some(hint) == left);
        if is_hint_useless && let Some(node) = connection.node {
            maps.set_leader(self.shard.group, node);
        }

        self.open = Some(connection);
        Some(event)
    }

    /// Advances the position by an event of any replica.
    fn take(&mut self, event: wire::SubscribeEvent) -> Result<Event, Error> {
        // Another replica may have sent the records that have expired at this one.
        let gap = Gap::reported(&event.expired_unread).filter(|gap| gap.last > self.place.last);
        self.settled = event.settled_ms.map(Timestamp);
        let event = self.place.take(self.shard.id, event)?;
        self.gap = gap.or(self.gap);
        self.succeeded();
        Ok(event)
    }

    /// What the caller gets after a stale event, or after the failure of another replica.
    fn judge_stale(&mut self, event: Option<Event>) -> Option<Event> {
        let withheld = self.withheld.take().map(|event| *event);
        let mut event = event.or(withheld)?;
        event.millis_behind = self.millis_behind.max(self.search.millis_behind());
        if self.search.has_heard_all() {
            return Some(event);
        }

        // The records are committed, so they need not wait. A replica that has not responded yet
        // may have more, so the reader is not at the tip.
        let records = std::mem::take(&mut event.records);
        self.withheld = Some(Box::new(event.clone()));
        if records.is_empty() {
            return None;
        }
        Some(Event { records, stale: false, millis_behind: event.millis_behind.max(1), ..event })
    }

    fn request(&self) -> wire::SubscribeRequest {
        wire::SubscribeRequest {
            stream: self.stream.to_string(),
            shard_index: self.shard.id.index(),
            from: Some(self.place.ask_from()),
            asks_settled: self.asks_settled,
        }
    }

    async fn connect(&mut self) -> Result<Connection, Error> {
        let (node, route) = self.client.target(&self.shard, self.attempt)?;
        let opened = Connection::open(node, route, self.request(), self.client.options()).await;
        if let Err(error) = &opened {
            self.client.learn_leader(&self.shard, node, error);
            self.client.note(&mut self.asked, node, error);
        }
        opened
    }

    fn succeeded(&mut self) {
        self.failing_since = None;
        self.asked = Asked::default();
        self.retries = Retries::new(Policy::Always, self.client.options());
    }

    async fn failed(&mut self, error: &Error) -> Result<(), Error> {
        if let Some(Connection { node, .. }) = self.open.take() {
            self.client.learn_leader(&self.shard, node, error);
            self.client.note(&mut self.asked, node, error);
        }
        self.attempt += 1;
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        let deadline = self.client.options().deadline;
        tracing::debug!(%error, shard = %self.shard.id, "the subscription was interrupted");
        let wait = match self.retries.after(error, self.client.draw()) {
            Step::Again(wait) if since.elapsed() + wait < deadline => wait,
            Step::Again(_) | Step::Late => {
                self.failing_since = None;
                return Err(self.asked.conclude(error.clone()).at_deadline(deadline));
            }
            Step::GiveUp => return Err(self.asked.conclude(error.clone())),
        };
        let Subscription { client, stream, shard, attempt, .. } = self;
        Box::pin(follow_moves(client, stream, shard, None, *attempt - 1, error)).await;
        pause(wait).await;
        Ok(())
    }
}

async fn pause(wait: Duration) {
    if !wait.is_zero() {
        tokio::time::sleep(wait).await;
    }
}

/// The position of the reader. Pure.
#[derive(Clone, Debug)]
struct Place {
    start: Start,
    last: Option<SequenceNumber>,
    next: Option<SequenceNumber>,
}

impl Place {
    /// The position at which the next connection starts.
    fn ask_from(&self) -> WireFrom {
        match (self.next, self.last, self.start) {
            // Use the reported position even if no record has arrived yet. Asking for `Latest`
            // again would skip the records that were put between the two connections.
            (Some(next), _, _) => WireFrom::AtSequenceNumber(next.to_string()),
            (None, Some(last), _) => WireFrom::AfterSequenceNumber(last.to_string()),
            (None, None, Start::TrimHorizon) => WireFrom::TrimHorizon(true),
            (None, None, Start::Latest) => WireFrom::Latest(true),
            (None, None, Start::Timestamp(at)) => WireFrom::AtTimestampMs(at.0),
            (None, None, Start::At(number)) => WireFrom::AtSequenceNumber(number.to_string()),
            (None, None, Start::After(number)) => WireFrom::AfterSequenceNumber(number.to_string()),
        }
    }

    /// Checks an event, and drops the records that were returned before.
    fn take(&mut self, shard: ShardId, event: wire::SubscribeEvent) -> Result<Event, Error> {
        let bad = |what: String| Error::Protocol(what);
        let next = match event.next_sequence_number.as_str() {
            "" => None,
            text => Some(text.parse::<SequenceNumber>().map_err(|error| bad(error.to_string()))?),
        };
        let end = end_of(shard, event.children, event.map_version)?;
        let mut last = self.last;
        let mut records = Vec::with_capacity(event.records.len());
        let mut previous: Option<SequenceNumber> = None;
        for record in event.records {
            let record = StoredRecord::try_from(record).map_err(|error| bad(error.to_string()))?;
            let number = record.sequence_number;
            if number.shard != shard || previous.is_some_and(|previous| previous >= number) {
                return Err(bad(format!("{number} is out of order in {shard}")));
            }
            previous = Some(number);
            if last.is_none_or(|last| last < number) {
                last = Some(number);
                records.push(record);
            }
        }
        self.last = last;
        self.next = match (self.next, next) {
            (Some(known), Some(next)) if next.counter < known.counter => Some(known),
            (known, next) => next.or(known.filter(|known| after(*known, last))),
        };
        let millis_behind = event.millis_behind;
        // Nothing can be missing after the end of a shard.
        let stale = event.stale && end.is_none();
        let time = Timestamp(event.time_ms.unwrap_or_default());
        Ok(Event { shard, records, millis_behind, stale, next: self.next, end, time })
    }
}

fn end_of(
    shard: ShardId,
    children: Vec<wire::ChildShard>,
    map_version: u64,
) -> Result<Option<End>, Error> {
    let child = |child: wire::ChildShard| {
        let child = child.shard.as_ref().map(Shard::try_from).transpose();
        let child = child.map_err(|error| Error::Protocol(error.to_string()))?;
        child.filter(|child| child.parents.contains(&shard)).ok_or_else(|| {
            Error::Protocol(format!("{shard} ended in a shard that is not its child"))
        })
    };
    let children = children.into_iter().map(child).collect::<Result<Vec<_>, _>>()?;
    let end = End { children, map_version: MapVersion(map_version) };
    Ok(Some(end).filter(|end| !end.children.is_empty()))
}

/// Whether `place` is after `last`. An earlier position would return records twice.
fn after(place: SequenceNumber, last: Option<SequenceNumber>) -> bool {
    last.is_none_or(|last| last.counter < place.counter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{GroupId, HashKeyRange, NodeId, PartitionKey};

    fn number(counter: u64) -> SequenceNumber {
        SequenceNumber {
            creation_second: 1_790_000_000,
            shard: ShardId::from(0),
            counter,
            record_second: 1_790_000_001,
        }
    }

    fn event(counters: &[u64], next: Option<u64>) -> wire::SubscribeEvent {
        let record = |&counter: &u64| StoredRecord {
            sequence_number: number(counter),
            arrival: Timestamp(1),
            partition_key: PartitionKey::new("k").expect("a key"),
            data: "d".into(),
        };
        wire::SubscribeEvent {
            records: counters.iter().map(|c| wire::StoredRecord::from(&record(c))).collect(),
            next_sequence_number: next.map(|n| number(n).to_string()).unwrap_or_default(),
            ..Default::default()
        }
    }

    fn take(place: &mut Place, event: wire::SubscribeEvent) -> Result<Vec<u64>, Error> {
        let event = place.take(ShardId::from(0), event)?;
        Ok(event.records.iter().map(|record| record.sequence_number.counter).collect())
    }

    fn place(start: Start) -> Place {
        Place { start, last: None, next: None }
    }

    #[test]
    fn records_seen_before_are_dropped() {
        let mut place = place(Start::TrimHorizon);
        assert_eq!(take(&mut place, event(&[1, 2, 3], None)), Ok(vec![1, 2, 3]));
        assert_eq!(take(&mut place, event(&[2, 3, 4], None)), Ok(vec![4]));
        assert_eq!(place.ask_from(), WireFrom::AfterSequenceNumber(number(4).to_string()));
    }

    #[test]
    fn a_node_that_breaks_the_order_is_not_believed() {
        for bad in [&[2, 1][..], &[1, 1]] {
            let mut place = place(Start::TrimHorizon);
            assert!(matches!(take(&mut place, event(bad, None)), Err(Error::Protocol(_))));
            assert_eq!(place.last, None, "nothing of the event counts");
        }
        let elsewhere = place(Start::TrimHorizon).take(ShardId::from(1), event(&[1], None));
        assert!(matches!(elsewhere, Err(Error::Protocol(_))));
    }

    #[test]
    fn a_reconnect_goes_on_at_the_position_named_even_before_the_first_record() {
        let mut place = place(Start::Latest);
        assert_eq!(place.ask_from(), WireFrom::Latest(true));
        assert_eq!(take(&mut place, event(&[], Some(10))), Ok(vec![]));
        assert_eq!(place.ask_from(), WireFrom::AtSequenceNumber(number(10).to_string()));
        assert_eq!(take(&mut place, event(&[12], Some(13))), Ok(vec![12]));
        assert_eq!(place.ask_from(), WireFrom::AtSequenceNumber(number(13).to_string()));
    }

    #[test]
    fn an_end_names_children_of_the_shard() {
        let child = |parents: &[u32]| Shard {
            id: ShardId::from(4),
            group: GroupId(9),
            range: HashKeyRange::uniform(1)[0],
            creation_second: 1_790_000_100,
            parents: parents.iter().map(|&parent| ShardId::from(parent)).collect(),
            replicas: vec![NodeId(1)],
            closed_second: None,
        };
        let ends = |shard: Shard| wire::SubscribeEvent {
            children: vec![wire::ChildShard { shard: Some(wire::Shard::from(&shard)) }],
            map_version: 7,
            ..event(&[3], None)
        };
        let mut place = place(Start::TrimHorizon);
        let last = place.take(ShardId::from(0), ends(child(&[0, 1]))).expect("an event");
        let end = End { children: vec![child(&[0, 1])], map_version: MapVersion(7) };
        assert_eq!((last.records.len(), last.end), (1, Some(end)));
        let stranger = place.take(ShardId::from(0), ends(child(&[1])));
        assert!(matches!(stranger, Err(Error::Protocol(_))), "{stranger:?}");
        let empty = wire::SubscribeEvent {
            children: vec![wire::ChildShard { shard: None }],
            ..Default::default()
        };
        assert!(matches!(place.take(ShardId::from(0), empty), Err(Error::Protocol(_))));
    }

    #[test]
    fn a_place_never_goes_back() {
        let mut place = place(Start::TrimHorizon);
        assert_eq!(take(&mut place, event(&[1], Some(20))), Ok(vec![1]));
        assert_eq!(take(&mut place, event(&[], Some(5))), Ok(vec![]));
        assert_eq!(place.ask_from(), WireFrom::AtSequenceNumber(number(20).to_string()));
        // This event has no position, and its records are past the known one, which is therefore
        // dropped.
        assert_eq!(take(&mut place, event(&[25], None)), Ok(vec![25]));
        assert_eq!(place.ask_from(), WireFrom::AfterSequenceNumber(number(25).to_string()));
    }
}
