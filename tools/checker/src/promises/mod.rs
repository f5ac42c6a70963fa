//! The promises, one file each: pure functions that find what is wrong with a history.
//!
//! Invariant: linear in the history, no clock, no I/O. The unit tests of each promise break it with
//! a hand-made history, so it is known to fail when it should. Only checks that could have failed
//! are counted. Must not know how the history came about.

pub mod acked_records_survive;
pub mod acks_are_durable;
pub mod after_recovery;
pub mod batches_repeat_whole;
mod expired;
pub mod groups_deliver_in_order;
pub mod heals_when_calm;
pub mod iterators_begin_as_asked;
pub mod lineage;
pub mod no_phantom_records;
pub mod nothing_stored_twice;
pub mod old_epochs_are_fenced;
pub mod order_per_key;
pub mod order_within_shard;
pub mod ranges_tile;
pub mod tables_are_linearizable;
pub mod three_copies_again;
pub mod tips_are_fresh;
pub mod told_never_falls;
#[cfg(test)]
mod vacuity;

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use tristream_client::recording::{Breach, Finding, RecordName};

use crate::history::data::head;
use crate::history::{History, Name, Position, RecordId, Seen};

/// Breaches that are told in words; further ones are only counted.
pub(crate) const TOLD_MAX: usize = 10;

/// What one promise says of a history.
#[derive(Debug)]
pub struct Verdict {
    /// The promise.
    pub promise: &'static str,
    /// How many checks could have failed: 0 means that the history did not test the promise.
    pub checked: u64,
    /// How many further checks passed without being evidence for the promise.
    pub vacuous: u64,
    /// How many of them break it.
    pub broken: u64,
    /// The first few breaches in words, each about other records or places.
    pub told: Vec<String>,
    /// What each of these is about.
    pub about: Vec<About>,
    /// The records that any breach is about.
    pub records: BTreeSet<RecordId>,
    /// Facts that could not be judged because the recording lacks something.
    pub unjudged: u64,
}

/// What a breach is about: where to look in the history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The records.
    pub records: Vec<RecordId>,
    /// The places.
    pub places: Vec<Position>,
    /// The reader.
    pub reader: Option<&'static str>,
}

impl About {
    fn record(id: RecordId) -> About {
        About { records: vec![id], ..About::default() }
    }

    fn place(place: &Position) -> About {
        About::default().at(place)
    }

    fn at(mut self, place: &Position) -> About {
        self.places.push(*place);
        self
    }

    fn by(self, reader: Name) -> About {
        About { reader: Some(reader.as_str()), ..self }
    }
}

impl Verdict {
    fn new(promise: &'static str) -> Verdict {
        let told = Vec::new();
        let about = Vec::new();
        Verdict {
            promise,
            checked: 0,
            vacuous: 0,
            broken: 0,
            told,
            about,
            records: BTreeSet::new(),
            unjudged: 0,
        }
    }

    fn check(&mut self, holds: bool, tell: impl FnOnce() -> String) {
        self.check_about(holds, || (About::default(), tell()));
    }

    /// A check that is evidence for the promise only if `is_evidence`. A breach always counts.
    fn check_if(&mut self, is_evidence: bool, holds: bool, tell: impl FnOnce() -> (About, String)) {
        if holds && !is_evidence {
            self.vacuous += 1;
        } else {
            self.check_about(holds, tell);
        }
    }

    fn check_about(&mut self, holds: bool, tell: impl FnOnce() -> (About, String)) {
        self.checked += 1;
        if !holds {
            self.broken += 1;
            let (about, words) = tell();
            // Every reader meets the same damage.
            let is_new = match about.records[..] {
                [] => {
                    about.places.is_empty() || self.about.iter().all(|it| it.places != about.places)
                }
                _ => about.records.iter().any(|id| !self.records.contains(id)),
            };
            self.records.extend(&about.records);
            if is_new && self.told.len() < TOLD_MAX {
                self.told.push(words);
                self.about.push(about);
            }
        }
    }

    /// The verdict in the terms of a recording, which calls each record by `name`.
    pub fn finding(&self, name: impl Fn(RecordId) -> RecordName) -> Finding {
        Finding {
            promise: self.promise.to_owned(),
            checked: self.checked,
            broken: self.broken,
            records: self.records.iter().copied().map(&name).collect(),
            further_records: 0,
            breach: self.first_breach(name),
        }
    }

    /// The first that names a record or a place, and so can be told as a story; or else the first.
    pub(crate) fn first_breach(&self, name: impl Fn(RecordId) -> RecordName) -> Option<Breach> {
        let breaches = self.told.iter().zip(&self.about);
        let (what, about) = breaches.min_by_key(|(_, about)| **about == About::default())?;
        let place = |at: &Position| (at.shard.to_string(), at.number.to_string());
        Some(Breach {
            what: what.clone(),
            records: about.records.iter().copied().map(name).collect(),
            places: about.places.iter().map(place).collect(),
            reader: about.reader.map(str::to_owned),
        })
    }

    /// Whether nothing breaks the promise and something could have.
    pub fn holds(&self) -> bool {
        self.broken == 0 && self.checked > 0
    }
}

/// How much of a promise is broken, beginning with the number of records if its breaches name any.
pub fn extent(records: usize, broken: u64, checked: u64) -> String {
    let checks = format!("{broken} of {checked} checks failed");
    match records {
        0 => checks,
        1 => format!("1 record affected ({checks})"),
        _ => format!("{records} records affected ({checks})"),
    }
}

/// The beginning of the data, for messages.
fn short(data: &[u8]) -> String {
    let shown = Bytes::copy_from_slice(head(data));
    format!("{shown:?}{}", if shown.len() < data.len() { "..." } else { "" })
}

/// The data and the key that a reader got, for messages.
fn contents(history: &History, seen: Seen) -> String {
    let sighting = history[seen];
    format!("{} (key {:?})", short(&history[sighting.data]), &history[sighting.key])
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<24} ", self.promise)?;
        match (self.broken, self.checked) {
            (0, 0) => write!(f, "NOT SHOWN: 0 checked, 0 broken"),
            (0, checked) => write!(f, "holds: {checked} checked, 0 broken"),
            (broken, checked) => {
                write!(f, "BROKEN: {}", extent(self.records.len(), broken, checked))
            }
        }?;
        for breach in &self.told {
            write!(f, "\n    {breach}")?;
        }
        Ok(())
    }
}

/// The promises that every history can show. The simulation also judges [`tips_are_fresh`],
/// [`iterators_begin_as_asked`], [`acks_are_durable`], [`heals_when_calm`], [`three_copies_again`],
/// [`told_never_falls`], and the promises of tables and consumer groups.
pub fn judge(history: &History) -> Vec<Verdict> {
    vec![
        acked_records_survive::check(history),
        order_within_shard::check(history),
        order_per_key::check(history),
        no_phantom_records::check(history),
        nothing_stored_twice::check(history),
        ranges_tile::check(history),
    ]
}

/// Fails with every breach in words, unless all promises hold.
pub fn demand(history: &History) -> anyhow::Result<()> {
    let verdicts = judge(history);
    if verdicts.iter().all(Verdict::holds) {
        return Ok(());
    }
    let words: Vec<String> = verdicts.iter().map(Verdict::to_string).collect();
    anyhow::bail!("a promise is broken:\n{}", words.join("\n"))
}

#[cfg(test)]
mod liars {
    //! Hand-made histories in few words.

    use std::ops::RangeInclusive;

    use tristream_client::domain::{HashKey, HashKeyRange};

    use super::*;
    use crate::history::{Event, Position, RecordId, SequenceNumber, ShardSeen, Stored};

    /// A history that is written line by line.
    pub(super) struct Story(pub(super) History);

    impl Story {
        pub(super) fn new() -> Story {
            Story(History::new())
        }

        /// Means to put `data` under `key` and sends it once.
        pub(super) fn send(&mut self, key: &str, data: &'static str) -> RecordId {
            let id = self.0.intend(Some(key.to_owned()), data);
            self.0.push(Event::Sent(id));
            id
        }

        pub(super) fn ack(&mut self, id: RecordId, number: u64) {
            self.ack_in(id, "s", number);
        }

        pub(super) fn ack_in(&mut self, id: RecordId, shard: &str, number: u64) {
            self.0.push(Event::Acked(id, at(shard, number)));
        }

        /// Puts one record for each number, whose data are that number.
        pub(super) fn put_numbers(&mut self, shard: &str, numbers: RangeInclusive<u64>) {
            for number in numbers {
                let id = self.0.intend(None, number.to_string());
                self.0.push(Event::Sent(id));
                self.ack_in(id, shard, number);
            }
        }

        /// The holder of a shard in this epoch gets a batch of such records.
        pub(super) fn hand_out(&mut self, shard: &str, epoch: u64, id: u128, numbers: &[u64]) {
            let record = |number: &u64| Stored {
                position: at(shard, *number),
                key: String::new(),
                data: number.to_string().into(),
            };
            let member = format!("m{epoch}");
            let records = numbers.iter().map(record).collect();
            self.0.note_batch(&member, id, (shard.to_owned(), epoch), records);
        }

        pub(super) fn tell(&mut self, event: Event) {
            self.0.push(event);
        }

        /// The reader gets these of shard `s`, in this order, and then its end.
        pub(super) fn read_all(
            &mut self,
            reader: &'static str,
            records: &[(u64, &str, &'static str)],
        ) {
            self.read_all_of(reader, "s", records);
        }

        /// The same of another shard.
        pub(super) fn read_all_of(
            &mut self,
            reader: &'static str,
            shard: &str,
            records: &[(u64, &str, &'static str)],
        ) {
            self.read_of(reader, shard, records);
            self.0.push(Event::ReadAll(reader, shard.to_owned()));
        }

        pub(super) fn read(&mut self, reader: &'static str, records: &[(u64, &str, &'static str)]) {
            self.read_of(reader, "s", records);
        }

        fn read_of(
            &mut self,
            reader: &'static str,
            shard: &str,
            records: &[(u64, &str, &'static str)],
        ) {
            for (number, key, data) in records {
                let position = at(shard, *number);
                let key = (*key).to_owned();
                self.0.push(Event::Read(reader, Stored { position, key, data: (*data).into() }));
            }
        }
    }

    fn at(shard: &str, number: u64) -> Position {
        let number = SequenceNumber::parse(&number.to_string()).unwrap();
        Position { shard: shard.into(), number }
    }

    pub(super) fn seen(
        shard: &str,
        range: RangeInclusive<u128>,
        parents: &[&str],
        open: bool,
    ) -> ShardSeen {
        ShardSeen {
            shard: shard.to_owned(),
            range: HashKeyRange { first: HashKey(*range.start()), last: HashKey(*range.end()) },
            parents: parents.iter().map(|parent| (*parent).to_owned()).collect(),
            open,
        }
    }

    #[test]
    fn an_honest_history_passes_all() {
        let mut story = Story::new();
        story.tell(Event::Map(vec![seen("s", 0..=u128::MAX, &[], true)]));
        let a = story.send("k", "a");
        story.ack(a, 1);
        let b = story.send("k", "b");
        story.tell(Event::Unknown(b));
        story.tell(Event::Sent(b));
        story.ack(b, 3);
        story.read_all("one", &[(1, "k", "a"), (2, "k", "b"), (3, "k", "b")]);
        story.read_all("two", &[(1, "k", "a"), (2, "k", "b"), (3, "k", "b")]);
        demand(&story.0).unwrap();
    }

    #[test]
    fn an_empty_history_shows_nothing() {
        let refused = demand(&History::new()).unwrap_err().to_string();
        assert!(refused.contains("NOT SHOWN"), "{refused}");
    }
}
