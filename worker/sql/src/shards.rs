//! Decides which records of which shard lie before a limit, such as the end of a window. Pure.
//!
//! Invariant: each record is handed out once, in the order of its shard, and after those of the
//! shard's parents. What was read beyond a limit is held for the next one. Must not know how a
//! shard is read, nor what a window is.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_client::{Event, Position, Start};
use tristream_proto::domain::{
    HashKeyRange, RecordPosition, SequenceNumber, Shard, ShardId, ShardMap, StoredRecord, Timestamp,
};

/// How many shards may hold an event, each of about 1 MiB. Further shards read theirs again.
const HELD_MAX: usize = 256;
/// How long after its timestamp a record is expected to be committed.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// If producers outpace the reader of a range without an end, it stops at the records that arrived
/// this long after it began to read their shard.
pub(crate) const OVERRUN: Duration = Duration::from_secs(60);

/// How far each known shard of a stream was read.
pub(crate) struct Shards {
    lanes: BTreeMap<ShardId, Lane>,
    /// The positions up to which all is done. They may name shards that are not known yet.
    stored: BTreeMap<ShardId, Position>,
    /// Where an unread shard begins.
    origin: Start,
    /// A shard map of this version has all known shards, except the expired ones.
    pub(crate) map_version: u64,
}

struct Lane {
    shard: Shard,
    /// The counter at which the records that were not handed out begin.
    next: u64,
    is_ended: bool,
    /// Its end is yet to come, so a node that reports its tip instead is lagging.
    is_closed: bool,
    /// As far as is known, all records that arrived before this time were handed out.
    due: Timestamp,
    /// When it was first read, and whether its tip has been seen since.
    first_read: Option<Timestamp>,
    has_seen_tip: bool,
    /// The rest of an event, and its time.
    held: Option<(Event, Timestamp)>,
}

/// Where reading stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// Before the first record that arrived at or after this time, or at a tip that the cluster's
    /// clock shows to be later.
    Time(Timestamp),
    /// At the tip, or before the first record that arrived at or after this time.
    Tip(Option<Timestamp>),
    /// Before this counter.
    Counter(u64),
}

/// What to do next for a shard.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Take these records of a shard with this range.
    Take(Vec<StoredRecord>, HashKeyRange),
    /// Read an event, and pass it to [`Shards::receive`].
    Read(Start),
    Done,
}

/// A shard's part of a window: its index, its counters from the first (inclusive) to the second
/// (exclusive), and whether it ends there. It is a tuple so that a note has room for thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bound(pub(crate) u32, pub(crate) u64, pub(crate) u64, pub(crate) bool);

impl Shards {
    pub(crate) fn new(map: &ShardMap, stored: BTreeMap<ShardId, Position>, origin: Start) -> Self {
        let mut shards = Shards { lanes: BTreeMap::new(), stored, origin, map_version: 0 };
        shards.learn(map.shards(), map.version().0);
        shards
    }

    /// The next shard that may be read, in the order of the IDs, which puts parents first.
    pub(crate) fn after(&self, shard: Option<ShardId>) -> Option<ShardId> {
        let mut later = self.lanes.range((shard.map_or(Unbounded, Excluded), Unbounded));
        later.find(|(_, lane)| self.is_readable(lane)).map(|(id, _)| *id)
    }

    /// The earliest time at which an unread record can have arrived, unless it is late.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.lanes.values().filter(|lane| self.is_readable(lane)).map(|lane| lane.due).min()
    }

    pub(crate) fn step(&mut self, shard: ShardId, limit: Limit) -> Step {
        let Some(lane) = self.lanes.get_mut(&shard) else { return Step::Done };
        let overrun = lane.first_read.map_or(Timestamp(u64::MAX), |time| time.after(OVERRUN));
        if let Some((mut event, time)) = lane.held.take() {
            let beyond = event.records.iter().position(|record| match limit {
                Limit::Time(end) => record.arrival >= end,
                Limit::Tip(Some(end)) => record.arrival >= end,
                // A timestamp in the future is from a clock that has been set back since.
                Limit::Tip(None) => (overrun..=time).contains(&record.arrival),
                Limit::Counter(counter) => record.sequence_number.counter >= counter,
            });
            let count = beyond.unwrap_or(event.records.len());
            let records: Vec<_> = event.records.drain(..count).collect();
            if let Some(last) = records.last() {
                lane.next = last.sequence_number.counter + 1;
                lane.held = Some((event, time));
                return Step::Take(records, lane.shard.range);
            }

            if let Some(first) = event.records.first() {
                lane.due = first.arrival;
                lane.held = Some((event, time));
                if self.lanes.values().filter(|lane| lane.held.is_some()).nth(HELD_MAX).is_some() {
                    self.lanes.entry(shard).and_modify(|lane| lane.held = None);
                }
                return Step::Done;
            }

            if let Some(end) = event.end {
                lane.is_ended = true;
                self.learn(&end.children, end.map_version.0);
                return Step::Done;
            }

            if event.millis_behind == 0 && !event.stale && !lane.is_closed {
                lane.due = lane.due.max(time.before(GRACE));
                lane.has_seen_tip = true;
            }
            // The last records before the limit may have expired.
            if let (Limit::Counter(counter), Some(next)) = (limit, event.next) {
                lane.next = lane.next.max(next.counter.min(counter));
            }
        }

        let is_reached = match limit {
            Limit::Time(end) => lane.due >= end,
            Limit::Tip(_) => lane.has_seen_tip,
            Limit::Counter(counter) => lane.next >= counter,
        };
        match lane.next {
            _ if is_reached || lane.is_ended => Step::Done,
            0 => Step::Read(self.origin),
            next => Step::Read(Start::At(lane.place(next))),
        }
    }

    /// Accepts an event that its node made at this time.
    pub(crate) fn receive(&mut self, event: Event, time: Timestamp) {
        let Some(lane) = self.lanes.get_mut(&event.shard) else { return };
        lane.first_read.get_or_insert(time);
        lane.held = Some((event, time));
    }

    /// Gives up a shard that is no longer in the stream's map.
    pub(crate) fn expire(&mut self, shard: ShardId, map: &ShardMap) {
        self.lanes.remove(&shard);
        self.learn(map.shards(), map.version().0);
    }

    /// What was handed out beyond the stored positions.
    pub(crate) fn bounds(&self) -> Vec<Bound> {
        let bound = |(id, lane): (&ShardId, &Lane)| {
            let (from, was_ended) = counter_of(self.stored.get(id));
            let has_moved = (from, was_ended) != (lane.next, lane.is_ended);
            has_moved.then_some(Bound(id.index(), from, lane.next, lane.is_ended))
        };
        self.lanes.iter().filter_map(bound).collect()
    }

    /// Returns to the beginning of a bound, whatever position is stored.
    pub(crate) fn rewind(&mut self, Bound(shard, from, ..): Bound) {
        if let Some(lane) = self.lanes.get_mut(&shard.into()) {
            lane.next = from;
            lane.is_ended = false;
        }
    }

    /// Counts the bounds as done, and returns the positions to store.
    pub(crate) fn finish(&mut self, bounds: &[Bound]) -> Vec<Position> {
        let finish = |&Bound(shard, _, to, is_ended): &Bound| {
            let lane = self.lanes.get_mut(&shard.into())?;
            lane.next = to;
            lane.is_ended = lane.is_ended || is_ended;
            if lane.is_ended {
                lane.held = None;
            }
            let position = Position { after: lane.place(to), is_ended };
            self.stored.insert(lane.shard.id, position);
            Some(position)
        };
        bounds.iter().filter_map(finish).collect()
    }

    fn learn(&mut self, shards: &[Shard], map_version: u64) {
        self.map_version = self.map_version.max(map_version);
        for shard in shards {
            let (next, is_ended) = counter_of(self.stored.get(&shard.id));
            let is_closed = !shard.is_open();
            let lane = Lane {
                shard: shard.clone(),
                next,
                is_ended,
                is_closed,
                due: Timestamp(0),
                first_read: None,
                has_seen_tip: false,
                held: None,
            };
            self.lanes.entry(shard.id).or_insert(lane);
            for parent in &shard.parents {
                self.lanes.entry(*parent).and_modify(|lane| lane.is_closed = true);
            }
        }
    }

    /// A child need not be read before its parents have ended, because its records are not older
    /// than theirs.
    fn is_readable(&self, lane: &Lane) -> bool {
        let is_done = |parent| self.lanes.get(parent).is_none_or(|lane| lane.is_ended);
        !lane.is_ended && lane.shard.parents.iter().all(is_done)
    }
}

impl Lane {
    fn place(&self, counter: u64) -> SequenceNumber {
        let position = RecordPosition::from_counter(counter);
        SequenceNumber::of_place(self.shard.id, self.shard.creation_second, position)
    }
}

/// The counter at which the records that are not done begin, and whether the shard has ended.
fn counter_of(position: Option<&Position>) -> (u64, bool) {
    position.map_or((0, false), |it| (it.after.position_after().counter(), it.is_ended))
}
