//! Subscriptions: pushes the committed records of a shard to one native client.
//!
//! Invariants: the records leave as the shard's feed gives them (`router/reads/feed.rs`). A slow
//! subscriber delays the reads, so that about one event is buffered. The next heartbeat notices a
//! subscriber that is gone.

#[cfg(test)]
mod reopened_tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tristream_base::clock::Clock;
use tristream_base::memory::Outlet;
use tristream_base::tasks::Kind as TaskKind;
use tristream_operations::Handles;
use tristream_proto::domain::{
    ReadFrom, RecordPosition, SequenceNumber, Shard, ShardId, Timestamp,
};
use tristream_proto::wire::{self, refusal::Kind, subscribe_request::From as WireFrom};
use tristream_router::Reads;
use tristream_router::{Portion, Portions};
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_state::shard;

use super::budget::Events;
use super::{Age, ClientService, Grant, READ, open_here};
use crate::rpc::status;

/// Longest time between two events: an empty one is sent if there are no records.
const HEARTBEAT: Duration = Duration::from_secs(3);
/// An event has about this many bytes of records at most. One record may be larger.
const PORTION_BYTES: usize = 1 << 20;
/// How long a subscription waits until this node knows the shard that it names.
const SHARD_TIME: Duration = Duration::from_secs(1);
/// How long it waits for the shard's leader to name a settled time.
const SETTLED_TIME: Duration = Duration::from_secs(1);

impl ClientService {
    pub(super) fn start_subscription(
        &self,
        grant: Grant,
        request: wire::SubscribeRequest,
        outlet: Outlet,
    ) -> mpsc::Receiver<Bytes> {
        let (events, receiver) = Events::new(outlet);
        let service = self.clone();
        self.tasks.spawn(TaskKind::Connection, async move {
            if let Err(refusal) = grant.audit(service.serve(&grant, request, &events).await) {
                let event = wire::SubscribeEvent { refusal: Some(refusal), ..Default::default() };
                // Fails only if the subscriber is gone.
                let _ = events.send(event).await;
            }
        });
        receiver
    }

    /// Returns `Ok` when the subscription is complete or the subscriber is gone.
    async fn serve(
        &self,
        grant: &Grant,
        request: wire::SubscribeRequest,
        events: &Events,
    ) -> Result<(), wire::Refusal> {
        let permit = self.streams.find(grant, READ, &request.stream, Age::Any).await?;
        let revocation = permit.revocation();
        let (handles, stream) = permit.resource;

        let id = ShardId::from(request.shard_index);
        let stream = with_shard(&handles, &stream, id).await?;
        let shard = match find_shard(&stream, id) {
            Ok(shard) => shard,
            Err(refusal) => {
                return Err(super::confirmed(&handles.router, &stream, refusal, SHARD_TIME).await);
            }
        };

        let from = read_from(shard, request.from)?;
        // This precedes the feed, whose first tip a quorum confirms anew.
        let settled = if request.asks_settled && shard.is_open() {
            let asked = handles.router.settled_time(shard, Instant::now() + SETTLED_TIME).await;
            asked.unwrap_or(Some(Timestamp(0)))
        } else {
            None
        };

        let handle = handles
            .reads
            .has_replica(shard)
            .then(|| open_here(&handles.router, shard))
            .transpose()?;
        let position = handles.reads.seek(shard, from).await.map_err(|e| status::of_router(&e))?;
        // A position past this replica's tip is kept: the subscriber has already read up to it from
        // another replica.
        let position = match from {
            ReadFrom::At(asked) => position.max(asked),
            _ => position,
        };

        let shard = shard.clone();
        let clock = self.clock.clone();
        let feed = match handle.clone() {
            Some(handle) => {
                handles.reads.feed_of(handle, stream, shard.clone(), position, PORTION_BYTES)
            }
            None => handles.reads.feed(stream, shard.clone(), position, PORTION_BYTES),
        };
        let source = handle.map_or_else(|| Source::There(handles.reads.clone()), Source::Here);
        let pusher = Pusher { shard, source, clock, settled };

        grant.audit(Ok(()))?;
        tokio::select! {
            biased;
            refusal = revocation => Err(refusal),
            ended = pusher.run(feed, position, events) => ended,
        }
    }
}

/// The stream, after a wait until this node knows the shard, or `SHARD_TIME` has passed.
async fn with_shard(
    handles: &Handles,
    stream: &Stream,
    id: ShardId,
) -> Result<Arc<Stream>, wire::Refusal> {
    let is_settled = |view: &View| {
        let now = view.streams.get(&stream.name);
        now.is_none_or(|now| now.incarnation != stream.incarnation || !may_come(now, id))
    };
    let mut views = handles.router.watch_view();
    // `find_shard` checks whether it is there.
    let _ = timeout(SHARD_TIME, views.wait_for(|view| is_settled(view))).await;
    match handles.router.view().streams.get(&stream.name).cloned() {
        Some(now) => Ok(now),
        None => Err(status::of_router(&handles.router.confirm_gone(stream, SHARD_TIME).await)),
    }
}

/// Whether the shard may still appear in the map: it is the child of a reshard under way, or this
/// node does not know its id yet. A shard that has left the map never returns.
fn may_come(stream: &Stream, id: ShardId) -> bool {
    let mut children = stream.reshards.iter().flat_map(|reshard| &reshard.children);
    let unheard = id.index() >= stream.free_index();
    stream.map.get(id).is_none() && (unheard || children.any(|child| child.id == id))
}

fn find_shard(stream: &Stream, id: ShardId) -> Result<&Shard, wire::Refusal> {
    if stream.status == StreamStatus::Deleting {
        return Err(status::stream_not_found(&stream.name));
    }
    stream.map.get(id).ok_or_else(|| {
        let kind = if may_come(stream, id) { Kind::Unavailable } else { Kind::Invalid };
        status::refusal(kind, format!("stream {} has no {id}", stream.name))
    })
}

/// Where the replica is that a subscription reads.
enum Source {
    Here(shard::Handle),
    There(Reads),
}

/// Makes the events of one subscription.
struct Pusher {
    /// As in the map. The shard of a replica may lack its creation second.
    shard: Shard,
    source: Source,
    clock: Arc<dyn Clock>,
    settled: Option<Timestamp>,
}

impl Pusher {
    /// Sends what `feed` gives, and heartbeats. Returns `Ok` when the subscription is complete or
    /// the subscriber is gone.
    async fn run(
        &self,
        mut feed: Portions,
        mut position: RecordPosition,
        events: &Events,
    ) -> Result<(), wire::Refusal> {
        let mut is_behind = true;
        let mut is_stale = true;

        loop {
            let portion = loop {
                let news = tokio::select! {
                    () = events.closed() => return Ok(()),
                    news = timeout(HEARTBEAT, feed.next()) => news,
                };
                match news {
                    Ok(None) => return Ok(()),
                    Ok(Some(portion)) => break portion.map_err(|e| status::of_router(&e))?,
                    // Only a subscriber at the tip may be told that it is not behind.
                    Err(_) => {
                        let mut is_behind = is_behind;
                        let mut is_stale = is_stale;
                        if let Source::Here(handle) = &self.source {
                            is_behind |= handle.has_records_from(position);
                            is_stale |= !handle.is_led();
                        }
                        let mut heartbeat =
                            self.event(vec![], is_behind.into(), position, is_stale);
                        // A feed gives no portion if all the records that it had left have expired.
                        if let Source::Here(handle) = &self.source {
                            let kept = RecordPosition { index: handle.kept_from(), position: 0 };
                            heartbeat.expired_unread = self.last_expired_in(position..kept).await;
                        }
                        if events.offer(heartbeat).is_err() {
                            return Ok(());
                        }
                    }
                }
            };

            let first = portion.page.records.first().map(|it| it.sequence_number.position());
            let expired_unread =
                self.last_expired_in(position..first.unwrap_or(portion.page.next)).await;

            position = portion.page.next;
            is_behind = !portion.page.at_tip;
            is_stale = portion.is_stale;
            let is_last = !portion.children.is_empty();
            let event = wire::SubscribeEvent { expired_unread, ..self.tell(portion) };
            if events.send(event).await.is_err() || is_last {
                return Ok(());
            }
        }
    }

    /// The number of the last expired record if it is among the `skipped` positions, or else
    /// nothing. A subscriber that begins at the trim horizon has missed nothing.
    async fn last_expired_in(&self, skipped: Range<RecordPosition>) -> String {
        let last = match &self.source {
            _ if skipped.is_empty() || skipped.start == RecordPosition::default() => None,
            Source::Here(handle) => handle.last_expired(),
            Source::There(reads) => {
                reads.replica_of(&self.shard).await.ok().and_then(|it| it.summary.last_expired())
            }
        };
        last.filter(|it| skipped.contains(&it.position()))
            .map(|it| it.to_string())
            .unwrap_or_default()
    }

    fn tell(&self, portion: Portion) -> wire::SubscribeEvent {
        let Portion { page, children, map_version, is_stale } = portion;
        let sent = page.records.last().map(|record| record.arrival);
        let behind = millis_behind(page.at_tip, sent, self.clock.now());
        let records = page.records.iter().map(wire::StoredRecord::from).collect();
        let map_version = if children.is_empty() { 0 } else { map_version.0 };
        let child = |shard: &Shard| wire::ChildShard { shard: Some(wire::Shard::from(shard)) };
        let children = children.iter().map(child).collect();
        wire::SubscribeEvent {
            children,
            map_version,
            ..self.event(records, behind, page.next, is_stale)
        }
    }

    fn event(
        &self,
        records: Vec<wire::StoredRecord>,
        millis_behind: u64,
        next: RecordPosition,
        stale: bool,
    ) -> wire::SubscribeEvent {
        wire::SubscribeEvent {
            records,
            millis_behind,
            stale,
            next_sequence_number: name_position(&self.shard, next).to_string(),
            time_ms: Some(self.clock.now().0),
            settled_ms: self.settled.map(|time| time.0),
            ..Default::default()
        }
    }
}

/// Age of the newest record sent; 0 at the tip, and only there.
fn millis_behind(at_tip: bool, sent: Option<Timestamp>, now: Timestamp) -> u64 {
    let behind = sent.map_or(Duration::ZERO, |sent| now.since(sent));
    if at_tip { 0 } else { (behind.as_millis() as u64).max(1) }
}

/// The sequence number of a position, at which there may be no record yet.
fn name_position(shard: &Shard, position: RecordPosition) -> SequenceNumber {
    SequenceNumber {
        counter: position.counter(),
        ..SequenceNumber::start_of(shard.id, shard.creation_second)
    }
}

/// The position at which the subscriber wants to begin.
fn read_from(shard: &Shard, from: Option<WireFrom>) -> Result<ReadFrom, wire::Refusal> {
    match from {
        Some(WireFrom::TrimHorizon(_)) => Ok(ReadFrom::TrimHorizon),
        Some(WireFrom::Latest(_)) => Ok(ReadFrom::Latest),
        Some(WireFrom::AtTimestampMs(millis)) => Ok(ReadFrom::Time(Timestamp(millis))),
        Some(WireFrom::AtSequenceNumber(text)) => Ok(ReadFrom::At(position(shard, &text)?)),
        Some(WireFrom::AfterSequenceNumber(text)) => {
            Ok(ReadFrom::At(position(shard, &text)?.next()))
        }
        None => {
            Err(status::refusal(Kind::Invalid, "a subscription must specify its starting position"))
        }
    }
}

fn position(shard: &Shard, text: &str) -> Result<RecordPosition, wire::Refusal> {
    let number: SequenceNumber = text.parse().map_err(|e| status::refusal(Kind::Invalid, e))?;
    if number.shard != shard.id || number.creation_second != shard.creation_second {
        let what =
            format!("{text} belongs to another shard, or to an earlier stream with the same name");
        return Err(status::refusal(Kind::Invalid, what));
    }
    Ok(number.position())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{GroupId, HashKeyRange, Incarnation, MapVersion, ShardMap};
    use tristream_state::metadata::{Reshard, StreamMode};

    fn shard() -> Shard {
        Shard {
            id: ShardId::from(3),
            group: GroupId(9),
            range: HashKeyRange::uniform(1)[0],
            creation_second: 1_790_000_000,
            parents: vec![],
            replicas: vec![],
            closed_second: None,
        }
    }

    /// Shard 3, being split into 4 and 5; `published` says whether that is done.
    fn split(published: bool) -> Stream {
        let halves = HashKeyRange::uniform(2);
        let child = |id: u32, range| Shard {
            id: ShardId::from(id),
            range,
            parents: vec![ShardId::from(3)],
            ..shard()
        };
        // By their ranges they come in this order.
        let children = vec![child(5, halves[0]), child(4, halves[1])];
        let mut shards = vec![Shard { closed_second: published.then_some(9), ..shard() }];
        let mut reshards = vec![];
        if published {
            shards.extend(children.into_iter().rev());
        } else {
            reshards.push(Reshard { parents: vec![shard().id], children, begun: Timestamp(1) });
        }
        Stream {
            name: "orders".parse().expect("a name"),
            incarnation: Incarnation(5),
            status: StreamStatus::Updating,
            mode: StreamMode::Provisioned,
            created: Timestamp(1),
            retention_hours: 24,
            record_bytes_max: 100,
            tags: Default::default(),
            map: ShardMap::new(MapVersion(7), shards).expect("tiles"),
            reshards,
            goal: None,
            next_shard: 6,
            rescaled: vec![],
            mode_changed: vec![],
            settings: Default::default(),
        }
    }

    #[test]
    fn a_shard_that_may_come_is_not_refused_for_good() {
        let refused = |stream: &Stream, id: u32| {
            find_shard(stream, ShardId::from(id)).err().map(|refusal| refusal.kind())
        };
        let before = split(false);
        for (id, expected) in [
            (3, None),
            (4, Some(Kind::Unavailable)),
            (6, Some(Kind::Unavailable)),
            // Given out once, and in no map any more.
            (2, Some(Kind::Invalid)),
        ] {
            assert_eq!(refused(&before, id), expected, "{id}");
        }
        let after = split(true);
        assert_eq!([3, 4, 5].map(|id| refused(&after, id)), [None, None, None]);
        let deleting = Stream { status: StreamStatus::Deleting, ..after };
        assert_eq!(refused(&deleting, 3), Some(Kind::StreamNotFound));
    }

    #[test]
    fn a_shard_has_ended_only_when_its_children_are_in_the_map() {
        let children = |published| {
            let stream = split(published);
            stream.children_of(shard().id).map(|child| child.id.index()).collect::<Vec<_>>()
        };
        assert_eq!(children(false), [0; 0]);
        assert_eq!(children(true), [5, 4], "in the order of their ranges");
    }

    #[test]
    fn a_position_named_is_the_position_asked_for() {
        for position in [
            RecordPosition::default(),
            RecordPosition { index: 17, position: 0 },
            RecordPosition { index: 1 << 40, position: 499 },
        ] {
            let text = name_position(&shard(), position).to_string();
            let from = read_from(&shard(), Some(WireFrom::AtSequenceNumber(text.clone())));
            assert_eq!(from, Ok(ReadFrom::At(position)));
            let after = read_from(&shard(), Some(WireFrom::AfterSequenceNumber(text)));
            assert_eq!(after, Ok(ReadFrom::At(position.next())));
        }
    }

    #[test]
    fn only_a_subscriber_at_the_tip_is_not_behind() {
        let sent = Some(Timestamp(1_000));
        let now = Timestamp(4_000);
        assert_eq!(millis_behind(false, sent, now), 3_000);
        assert_eq!(millis_behind(false, sent, Timestamp(500)), 1, "the clock went back");
        assert_eq!(millis_behind(false, None, now), 1);
        assert_eq!(millis_behind(true, sent, now), 0);
    }

    #[test]
    fn numbers_of_other_shards_and_earlier_streams_are_refused() {
        let earlier = Shard { creation_second: 1_780_000_000, ..shard() };
        let other = Shard { id: ShardId::from(4), ..shard() };
        for from in [earlier, other] {
            let text = from.starting_sequence_number().to_string();
            let refused = read_from(&shard(), Some(WireFrom::AfterSequenceNumber(text)));
            assert_eq!(refused.map_err(|refusal| refusal.kind()), Err(Kind::Invalid));
        }
        let nothing = read_from(&shard(), None);
        assert_eq!(nothing.map_err(|refusal| refusal.kind()), Err(Kind::Invalid));
    }
}
