//! What clients did and saw, in order.
//!
//! Invariant: append-only, until a round ends (`rounds.rs`). The place in the list is the order of
//! events; times are used for gaps only. An attempt is `Sent` (or `SentAgain`, if it repeats a call
//! under the same invocation id) before it is answered, and is answered at most once: `Acked`,
//! `Refused` (this attempt stored nothing) or `Unknown` (it may have stored the record). Must not
//! judge: `promises/` does.
//!
//! A client of the Kinesis API notes only the last outcome of a call, which is all that an
//! application sees. A `Refused` that follows no `Unknown` therefore covers every attempt of its
//! call.
//!
//! A history made from recordings (`recording.rs`) has several sources. Only events of the same
//! source have a reliable order.

mod copies;
pub(crate) mod data;
mod events;
mod excerpt;
pub mod group;
mod interned;
mod liveness;
mod names;
mod notes;
mod positions;
mod probes;
mod progress;
mod readings;
mod recorded;
mod recovery;
mod replicas;
mod retention;
mod store;
pub mod tables;
mod what_if;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

pub use copies::Copy;
pub use events::{
    Data, Event, Fact, Intent, Key, Listing, Place, Reason, Record, RecordId, Seen, ShardSeen,
    Sighting, Source, Stored,
};
pub(crate) use excerpt::Selection;
pub use interned::{Map, Set};
pub use liveness::Hope;
pub use names::Name;
pub(crate) use notes::LAB;
pub use notes::{Aside, CLIENTS};
pub use positions::{Position, SequenceNumber};
pub use probes::{Asked, Begun, Tip};
pub(crate) use readings::Reading;
pub(crate) use recorded::Origin;
pub use recovery::Recovery;
pub use replicas::{Census, Promotion, Replica, Replicas};

/// A history that several clients write to. Its lock is never held across an await.
pub type Shared = Arc<Mutex<History>>;

/// Reads a shared history or writes to it.
pub fn with<T>(history: &Shared, act: impl FnOnce(&mut History) -> T) -> T {
    act(&mut history.lock().unwrap_or_else(PoisonError::into_inner))
}

#[derive(Clone, Copy, Debug)]
struct Noted {
    at_ms: u64,
    source: Source,
    fact: Fact,
}

/// Events, and the records that they are about.
#[derive(Debug)]
pub struct History {
    started: Instant,
    events: Vec<Noted>,
    store: store::Store,
    progress: progress::Progress,
    pub(crate) probes: probes::Probes,
    copies: copies::Copies,
    copy_seconds: copies::Seconds,
    hopes: Vec<Hope>,
    /// What the simulation has seen inside the nodes.
    pub replicas: Replicas,
    /// The calls to a lease table.
    pub tables: tables::Calls,
    /// The batches and positions of a consumer group.
    pub group: group::Group,
    /// The recovery from a lost majority, if there was one.
    pub recovery: Option<Recovery>,
    /// No reader has been asked to read to the end. Each has begun at the oldest record, and is
    /// judged as far as it has come.
    pub is_in_progress: bool,
    pub(crate) asides: Vec<Aside>,
    recorded: Option<recorded::Recorded>,
    /// Only where records expire and the time is known.
    kept: Option<retention::Kept>,
    pub(crate) past: excerpt::Past,
}

impl Default for History {
    fn default() -> Self {
        History::new()
    }
}

impl History {
    /// An empty history.
    pub fn new() -> History {
        History {
            started: Instant::now(),
            events: Vec::new(),
            store: store::Store::default(),
            progress: progress::Progress::default(),
            probes: probes::Probes::default(),
            copies: copies::Copies::default(),
            copy_seconds: copies::Seconds::default(),
            hopes: Vec::new(),
            replicas: Replicas::default(),
            tables: tables::Calls::default(),
            group: group::Group::default(),
            recovery: None,
            is_in_progress: false,
            asides: Vec::new(),
            recorded: None,
            kept: None,
            past: excerpt::Past::default(),
        }
    }

    /// How long ago it began.
    pub fn age(&self) -> Duration {
        self.started.elapsed()
    }

    /// The same in milliseconds, as the times of its events are.
    pub fn age_ms(&self) -> u64 {
        self.age().as_millis() as u64
    }

    /// Something happened now.
    pub fn push(&mut self, event: Event) {
        self.push_seen(Source::default(), event);
    }

    /// A source saw something now.
    pub fn push_seen(&mut self, source: Source, event: Event) {
        self.push_from(source, self.age(), event);
    }

    /// A source saw something, so long after the history began.
    pub fn push_from(&mut self, source: Source, at: Duration, event: Event) {
        let fact = self.intern(event, "");
        self.push_fact(source, at.as_millis() as u64, fact);
    }

    /// Several things happened at once. Each attempt that failed comes with the reason.
    pub fn push_outcomes<'a>(&mut self, outcomes: impl IntoIterator<Item = (Event, &'a str)>) {
        let at_ms = self.age_ms();
        for (event, why) in outcomes {
            let fact = self.intern(event, why);
            self.push_fact(Source::default(), at_ms, fact);
        }
    }

    /// A producer sends a new call that puts these records.
    pub fn push_sent(&mut self, producer: &str, ids: &[RecordId]) {
        let producer = Name::of(producer);
        let at_ms = self.age_ms();
        for id in ids {
            self.store.records[id.index()].sender = producer;
            self.push_fact(Source::default(), at_ms, Fact::Sent(*id));
        }
    }

    /// A reader got these records at once.
    pub fn push_reads(&mut self, reader: &str, records: &[Stored]) {
        let reader = Name::of(reader);
        let at_ms = self.age_ms();
        for Stored { position, key, data } in records {
            let seen = self.intern_sighting(*position, key, data);
            self.push_fact(Source::default(), at_ms, Fact::Read(reader, seen));
        }
    }

    pub(crate) fn push_fact(&mut self, source: Source, at_ms: u64, fact: Fact) {
        if let Some(kept) = &mut self.kept {
            kept.note(fact, self.events.len());
        }
        self.note_progress(fact, at_ms);
        self.events.push(Noted { at_ms, source, fact });
    }

    fn intern(&mut self, event: Event, why: &str) -> Fact {
        match event {
            Event::Sent(id) => Fact::Sent(id),
            Event::SentAgain(id) => Fact::SentAgain(id),
            Event::Acked(id, position) => Fact::Acked(id, self.intern_place(position)),
            Event::Refused(id) => Fact::Refused(id, self.intern_reason(why)),
            Event::Unknown(id) => Fact::Unknown(id, self.intern_reason(why)),
            Event::Read(reader, Stored { position, key, data }) => {
                Fact::Read(reader.into(), self.intern_sighting(position, &key, &data))
            }
            Event::ReadAll(reader, shard) => Fact::ReadAll(reader.into(), shard.into()),
            Event::Map(shards) => Fact::Map(self.add_listing(shards)),
        }
    }

    /// Puts continue: readings that were whole so far become partial.
    pub fn reopen(&mut self) {
        self.events.retain(|noted| !matches!(noted.fact, Fact::ReadAll(..)));
    }

    /// What happened, in order.
    pub fn facts(&self) -> impl ExactSizeIterator<Item = Fact> + DoubleEndedIterator {
        self.events.iter().map(|noted| noted.fact)
    }

    /// The same, with who saw it.
    pub(crate) fn sourced(&self) -> impl Iterator<Item = (Source, Fact)> {
        self.events.iter().map(|noted| (noted.source, noted.fact))
    }

    /// The same, with the milliseconds since the history began.
    pub fn timed(&self) -> impl ExactSizeIterator<Item = (u64, Fact)> + DoubleEndedIterator {
        self.events.iter().map(|noted| (noted.at_ms, noted.fact))
    }

    /// The source, the time and the content of one event.
    pub(crate) fn event(&self, index: usize) -> (Source, u64, Fact) {
        let Noted { at_ms, source, fact } = self.events[index];
        (source, at_ms, fact)
    }

    /// How many events were earlier than this time. Not for recordings, whose clocks may differ.
    pub fn events_until(&self, at_ms: u64) -> usize {
        self.events.partition_point(|noted| noted.at_ms < at_ms)
    }

    /// Each acknowledgment, in order.
    pub fn acks(&self) -> impl Iterator<Item = (RecordId, &Position)> {
        self.facts().filter_map(|fact| match fact {
            Fact::Acked(id, place) => Some((id, &self[place])),
            _ => None,
        })
    }

    /// Each record that a reader got, in order.
    pub fn reads(&self) -> impl Iterator<Item = (Name, Seen)> {
        self.facts().filter_map(|fact| match fact {
            Fact::Read(reader, seen) => Some((reader, seen)),
            _ => None,
        })
    }

    /// How many records have been acked, each counted once.
    pub fn acked(&self) -> usize {
        let mut acked = vec![false; self.records().len()];
        for (id, _) in self.acks() {
            acked[id.index()] = true;
        }
        acked.into_iter().filter(|acked| *acked).count()
    }

    /// How many attempts had an unknown outcome.
    pub fn unknown(&self) -> usize {
        self.facts().filter(|fact| matches!(fact, Fact::Unknown(..))).count()
    }

    /// Between the first and the last ack: the longest time without any, over all shards (none) or
    /// of one.
    pub fn longest_silence(&self, shard: Option<&str>) -> Duration {
        let shard = shard.map(Name::of);
        let mut last = None;
        let mut longest = 0;
        for (at_ms, fact) in self.timed() {
            if let Fact::Acked(_, place) = fact
                && shard.is_none_or(|shard| shard == self[place].shard)
            {
                longest = longest.max(at_ms - last.unwrap_or(at_ms));
                last = Some(at_ms);
            }
        }
        Duration::from_millis(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(shard: &str, number: u64) -> Position {
        Position {
            shard: shard.into(),
            number: SequenceNumber::parse(&number.to_string()).unwrap(),
        }
    }

    #[test]
    fn an_event_takes_24_bytes() {
        assert_eq!(size_of::<Noted>(), 24);
    }

    #[test]
    fn a_record_acked_twice_counts_once() {
        let mut history = History::new();
        let id = history.intend(None, "a");
        history.push(Event::Acked(id, at("s", 1)));
        history.push(Event::Acked(id, at("s", 1)));
        assert_eq!(history.acked(), 1);
    }

    #[test]
    fn silence_is_between_acks_of_the_shard() {
        let mut history = History::new();
        for (second, shard) in [(1, "s0"), (3, "s1"), (6, "s0")] {
            let id = history.intend(None, format!("{second}"));
            let place = history.intern_place(at(shard, second));
            history.push_fact(Source::default(), second * 1_000, Fact::Acked(id, place));
        }
        assert_eq!(history.longest_silence(None), Duration::from_secs(3));
        assert_eq!(history.longest_silence(Some("s0")), Duration::from_secs(5));
        assert_eq!(history.longest_silence(Some("s1")), Duration::ZERO);
    }
}
