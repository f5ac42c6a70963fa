//! `Driver`: owns the lanes of one stream, sends their requests, and gives each record its outcome.
//! It takes one event at a time and applies it.
//!
//! Invariant: see `producer`. Must not know how callers wait for space in the producer's buffer.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tristream_proto::domain::{CallId, MapVersion, Origin, Record, ShardId, ShardMap};

use super::Item;
use super::pacing::Pacing;
use crate::client::Client;
use crate::error::Error;
use crate::lanes::{Lanes, Mapped};
use crate::map_cache::StreamDescription;
use crate::put::{self, Ended, Put};

impl Mapped for Arc<StreamDescription> {
    fn map(&self) -> &ShardMap {
        &self.map
    }
}

/// A request that has ended.
struct Answered {
    shard: ShardId,
    items: Vec<Item>,
    put: Put,
    /// The map by which it was routed.
    map_version: MapVersion,
    /// The deadline of the request.
    until: Instant,
}

enum Event {
    /// New records, or the end of the input.
    Given(Option<Vec<Item>>),
    Answered(Answered),
    /// A newer shard map.
    Refreshed(Result<Arc<StreamDescription>, Error>),
    /// A record has reached its deadline while it waited for a newer map.
    Overdue,
    /// The delay that `Pacing` imposed is over, so the next request may be sent.
    Turn,
}

pub(super) struct Driver {
    client: Client,
    stream: Arc<StreamDescription>,
    lanes: Lanes<Item, Arc<StreamDescription>>,
    running: FuturesUnordered<BoxFuture<'static, Answered>>,
    /// The shard map version that is needed by the held lanes, whose requests were refused for an
    /// outdated map.
    wanted: MapVersion,
    refreshing: Option<BoxFuture<'static, Result<Arc<StreamDescription>, Error>>>,
    /// The earliest deadline of the records in held lanes.
    held_until: Option<Instant>,
    pacing: Pacing,
    paced_until: Option<Instant>,
}

impl Driver {
    pub(super) fn new(client: Client, stream: Arc<StreamDescription>) -> Driver {
        let options = client.options();
        let records_max = options.request_records_max;
        let bytes_max = options.request_bytes_max;
        Driver {
            lanes: Lanes::new(stream.clone(), records_max, bytes_max),
            running: FuturesUnordered::new(),
            wanted: stream.map.version(),
            refreshing: None,
            held_until: None,
            pacing: Pacing::default(),
            paced_until: None,
            client,
            stream,
        }
    }

    /// Adds a record to the end of its lane.
    pub(super) fn push(&mut self, item: Item) {
        self.lanes.push(item);
    }

    /// Runs until the input has ended and every record has its outcome.
    pub(super) async fn run(mut self, mut input: Option<mpsc::Receiver<Vec<Item>>>) {
        loop {
            self.start_requests();
            if input.is_none() && self.lanes.is_empty() {
                return;
            }
            let event = self.next_event(&mut input).await;
            if let Event::Given(None) = event {
                input = None;
            }
            self.apply(event);
        }
    }

    async fn next_event(&mut self, input: &mut Option<mpsc::Receiver<Vec<Item>>>) -> Event {
        tokio::select! {
            Some(answered) = self.running.next(), if !self.running.is_empty() => {
                Event::Answered(answered)
            }
            refreshed = ready(&mut self.refreshing) => Event::Refreshed(refreshed),
            () = passed(self.held_until) => Event::Overdue,
            () = passed(self.paced_until) => Event::Turn,
            items = given(input) => Event::Given(items),
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Given(None) | Event::Turn => {}
            Event::Given(Some(items)) => items.into_iter().for_each(|item| self.lanes.push(item)),
            Event::Answered(answered) => self.answered(answered),
            Event::Refreshed(Ok(stream)) => {
                self.refreshing = None;
                self.held_until = None;
                self.lanes.reroute(stream.clone());
                self.stream = stream;
            }
            Event::Refreshed(Err(error)) => {
                self.refreshing = None;
                self.held_until = None;
                self.lanes.take_held(|_| true).into_iter().for_each(|item| item.fail(&error));
            }
            Event::Overdue => self.fail_overdue(),
        }
    }

    fn answered(&mut self, answered: Answered) {
        let Answered { shard, mut items, put: Put { ended, doubtful }, map_version, until } =
            answered;
        items.iter_mut().for_each(|item| item.doubtful |= doubtful);
        let is_busy = matches!(ended, Ended::Stored { is_busy: true, .. });
        self.pacing.ended(shard, is_busy, Instant::now());

        match ended {
            Ended::Stored { numbers, .. } => {
                self.lanes.done(shard);
                for (number, item) in numbers.into_iter().zip(items) {
                    item.reply.settle(Ok(number));
                }
            }
            // A single record may be the cause, so retry in halves to store the valid ones.
            Ended::Refused(Error::Invalid(_)) if items.len() > 1 => {
                let half = items.len() / 2;
                items.iter_mut().for_each(|item| item.company_max = half);
                self.lanes.put_back(shard, items, false);
            }
            Ended::Refused(error) => {
                self.lanes.done(shard);
                items.into_iter().for_each(|item| item.fail(&error));
            }
            Ended::Late(error) => {
                self.put_back(shard, items, until.max(Instant::now()), &error, false);
            }
            Ended::Stale(known) => {
                // Wait for a newer map than the one that routed the request, even if the node
                // reports an older version.
                let wanted = known.max(MapVersion(map_version.0 + 1));
                let hold = self.stream.map.version() < wanted;
                if hold {
                    self.wanted = self.wanted.max(wanted);
                }
                self.put_back(shard, items, Instant::now(), &Error::StaleMap(known), hold);
            }
        }
    }

    /// Fails the records whose deadline was before `now`, and puts the others back into their
    /// lanes.
    fn put_back(
        &mut self,
        shard: ShardId,
        items: Vec<Item>,
        now: Instant,
        error: &Error,
        hold: bool,
    ) {
        let (late, rest): (Vec<Item>, Vec<Item>) =
            items.into_iter().partition(|item| item.is_late(now));
        if hold {
            let first = rest.iter().filter_map(|item| item.until).chain(self.held_until).min();
            self.held_until = first;
        }
        self.lanes.put_back(shard, rest, hold);
        let error = error.clone().at_deadline(self.client.options().deadline);
        late.into_iter().for_each(|item| item.fail(&error));
    }

    /// Fails the held records whose deadline has passed. The others in held lanes get a deadline,
    /// if they have none, because a newer map may never come.
    fn fail_overdue(&mut self) {
        let now = Instant::now();
        let deadline = self.client.options().deadline;
        let mut first: Option<Instant> = None;
        let late = self.lanes.take_held(|item| {
            let until = *item.until.get_or_insert(now + deadline);
            if until > now {
                first = Some(first.map_or(until, |first| first.min(until)));
            }
            until <= now
        });
        self.held_until = first;
        let error = Error::StaleMap(self.stream.map.version()).at_deadline(deadline);
        late.into_iter().for_each(|item| item.fail(&error));
    }

    fn start_requests(&mut self) {
        if !self.lanes.awaits_map() {
            self.refreshing = None;
        } else if self.refreshing.is_none() {
            let client = self.client.clone();
            let name = self.stream.name.clone();
            let wanted = self.wanted;
            self.refreshing =
                Some(Box::pin(async move { client.stream_from(&name, wanted).await }));
        }
        let shards = self.stream.map.shards().len();
        let now = Instant::now();
        self.paced_until = self.pacing.wait(shards, now);
        while self.paced_until.is_none()
            && let Some((shard, items)) = self.lanes.take()
        {
            let items = self.still_wanted(items);
            if items.is_empty() {
                self.lanes.done(shard);
                continue;
            }
            let request = self.send(shard, items);
            self.running.push(request);
            self.pacing.sent(shard, now);
            self.paced_until = self.pacing.wait(shards, now);
            if self.paced_until.is_some() {
                self.lanes.resume_after(shard);
            }
        }
    }

    /// Fails the records whose deadline has passed, drops those of cancelled puts, and returns the
    /// rest. A cancelled put must not be stored after its caller's later puts.
    fn still_wanted(&self, mut items: Vec<Item>) -> Vec<Item> {
        let now = Instant::now();
        for late in items.extract_if(.., |item| item.is_late(now)) {
            let waited = "the records before this one got no response".to_owned();
            late.fail(&Error::Unavailable(waited).at_deadline(self.client.options().deadline));
        }
        items.retain(|item| !item.reply.is_cancelled());
        items
    }

    fn send(&self, shard: ShardId, mut items: Vec<Item>) -> BoxFuture<'static, Answered> {
        let now = Instant::now();
        let mut until = now + self.client.options().deadline;
        for item in &mut items {
            until = until.min(*item.until.get_or_insert(now + self.client.options().deadline));
        }
        assign_origins(&mut items, || self.client.mint_call());
        let client = self.client.clone();
        let stream = self.stream.clone();
        Box::pin(async move {
            let records: Vec<&Record> = items.iter().map(|item| &item.record).collect();
            let put = match stream.map.get(shard) {
                Some(shard) => put::store(&client, &stream, shard, &records, until).await,
                None => unreachable!("lanes are of this map"),
            };
            Answered { shard, items, put, map_version: stream.map.version(), until }
        })
    }
}

/// Gives every record that has none an origin, the ID by which a shard detects duplicates. The
/// records of a request share a call ID, so that the shard remembers them as one call.
fn assign_origins(items: &mut [Item], mut mint: impl FnMut() -> CallId) {
    let without_origin = items.iter_mut().filter(|item| item.record.origin.is_none());
    let mut call = None;
    for (place, item) in without_origin.enumerate() {
        let ordinal = (place % (usize::from(u16::MAX) + 1)) as u16;
        let call = match call {
            Some(call) if ordinal != 0 => call,
            _ => *call.insert(mint()),
        };
        item.record.origin = Some(Origin::new(call, ordinal));
    }
}

/// The result of the future. Without a future it never returns.
async fn ready<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

async fn passed(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

async fn given(input: &mut Option<mpsc::Receiver<Vec<Item>>>) -> Option<Vec<Item>> {
    match input {
        Some(input) => input.recv().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::Call;
    use tristream_proto::domain::PartitionKey;

    fn item(origin: Option<Origin>) -> Item {
        let partition_key = PartitionKey::new("k").expect("a key");
        let record =
            Record { partition_key, explicit_hash_key: None, origin, data: Default::default() };
        let keys = vec![record.hash_key()];
        Call::items(vec![record], keys, None).0.next().expect("an item")
    }

    fn calls() -> impl FnMut() -> CallId {
        let mut last = 0;
        move || {
            last += 1;
            CallId::minted(0, last)
        }
    }

    #[test]
    fn a_record_that_has_an_origin_keeps_it() {
        let kept = Origin::new(CallId::minted(9, 9), 7);
        let mut items = [item(None), item(Some(kept)), item(None)];
        assign_origins(&mut items, calls());
        let fresh = |ordinal| Some(Origin::new(CallId::minted(0, 1), ordinal));
        let origins = items.map(|item| item.record.origin);
        assert_eq!(origins, [fresh(0), Some(kept), fresh(1)]);
    }

    #[test]
    fn no_two_records_have_one_origin() {
        let mut items: Vec<Item> = (0..70_000).map(|_| item(None)).collect();
        assign_origins(&mut items, calls());
        let origins: std::collections::BTreeSet<_> =
            items.iter().filter_map(|item| item.record.origin).collect();
        assert_eq!(origins.len(), 70_000);
    }
}
