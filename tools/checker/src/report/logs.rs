//! The replicas' logs around the first lost record, before and after its shard changed leaders.
//!
//! Leaders' reports are samples. Two facts fill the gaps: a sequence number names its entry, and
//! every term begins with an entry without records. Invariant: what does not follow from the
//! recording is left open. Must not draw.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tristream_client::recording::{Finding, Note};

use super::story::{named, positions};
use super::{Timeline, wording};
use crate::history::{Fact, Map, Name, Position, SequenceNumber};

/// The entries that are shown, and how many of them precede the discarded tail.
const ENTRIES: u64 = 12;
const ENTRIES_BEFORE: u64 = 6;

#[derive(Debug)]
pub(super) struct Logs {
    pub(super) shard: String,
    pub(super) record: u64,
    /// The entry that its ack named.
    pub(super) index: u64,
    /// The end of the old leader's log, as far as it is known to be gone.
    pub(super) discarded: RangeInclusive<u64>,
    /// The last report of the leader that acked.
    pub(super) before: Sample,
    /// The earliest report of a later leader that has replicated the most of `entries`.
    pub(super) after: Sample,
    pub(super) entries: Vec<Entry>,
}

/// A [`Note::Log`] and its time.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) at: u64,
    pub(super) leader: String,
    pub(super) term: u64,
    pub(super) last: u64,
    pub(super) committed: u64,
    pub(super) matched: BTreeMap<String, u64>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) index: u64,
    /// Its term with that term's leader, before and after, if they are known.
    pub(super) terms: [Option<(u64, String)>; 2],
    /// The records that were acked in it and are gone.
    pub(super) lost: u64,
}

/// What was recorded of one shard.
#[derive(Default)]
struct Facts {
    /// By term, in order.
    samples: BTreeMap<u64, Vec<Sample>>,
    /// The entries in which the reader found records.
    read: BTreeSet<u64>,
    /// By entry: when each of its lost records was acked, by sequence number.
    lost: BTreeMap<u64, BTreeMap<SequenceNumber, u64>>,
}

fn index_of(number: SequenceNumber) -> Option<u64> {
    Some(number.place()?.index)
}

impl Logs {
    /// Of the finding of `acked_records_survive`. None unless the samples show that a tail was
    /// discarded.
    pub(super) fn of(finding: &Finding, run: &Timeline<'_>) -> Option<Logs> {
        let breach = finding.breach.as_ref()?;
        let Position { shard, number } = positions(breach).next()?;
        let facts = Facts::of(finding, shard, Name::of(breach.reader.as_ref()?), run);
        let index = index_of(number)?;
        let acked = *facts.lost.get(&index)?.get(&number)?;
        let is_lost = |index: &u64| facts.lost.contains_key(index);
        let first_lost = (0..=index).rev().take_while(is_lost).last()?;
        let fork = *facts.same_term(first_lost).start();
        let (first, before) = facts.deposed(fork, acked)?;
        let end = (index..).take_while(is_lost).last()?.max(before.last);

        let from = fork.saturating_sub(ENTRIES_BEFORE).max((index + 2).saturating_sub(ENTRIES));
        let shown = from.max(1)..from.max(1) + ENTRIES;
        let lacks = |it: &&Sample| -> u64 {
            let ends = it.matched.values().chain([&it.committed]);
            ends.map(|end| (shown.end - 1).saturating_sub(*end)).sum()
        };
        let after = facts.later(before.term).min_by_key(lacks)?.clone();
        let entries = shown.map(|index| {
            let is_on_its_side = |it: &Sample| (it.term > before.term) == (index >= fork);
            let kept = facts.maker(index, is_on_its_side);
            let old = if index >= first.last.min(fork) { Some(before) } else { kept };
            let terms = [old, kept].map(|it| it.map(|it| (it.term, it.leader.clone())));
            Entry { index, terms, lost: facts.lost.get(&index).map_or(0, |all| all.len() as u64) }
        });
        Some(Logs {
            shard: wording::shard(&shard),
            record: breach.records.first()?.record,
            index,
            discarded: fork..=end,
            before: before.clone(),
            after,
            entries: entries.collect(),
        })
    }
}

impl Facts {
    fn of(finding: &Finding, id: Name, reader: Name, run: &Timeline<'_>) -> Facts {
        let history = run.history;
        let accused = named(history, &finding.records);
        let mut found = Map::default();
        let mut acks = Vec::new();
        let mut facts = Facts::default();

        for (at, fact) in history.timed() {
            match fact {
                Fact::Acked(record, place) if history[place].shard == id => {
                    acks.extend(accused.contains(&record).then_some((record, place, at)));
                }
                Fact::Read(by, seen) | Fact::Passed(by, seen)
                    if by == reader && history.position(seen).shard == id =>
                {
                    found.insert(history[seen].place, history[seen].data);
                    facts.read.extend(index_of(history.position(seen).number));
                }
                _ => {}
            }
        }

        for (record, place, at) in acks {
            let number = history[place].number;
            if let Some(index) = index_of(number)
                && found.get(&place) != Some(&history[record].data)
            {
                facts.lost.entry(index).or_default().entry(number).or_insert(at);
            }
        }

        for (at, _, note) in run.notes() {
            let &Note::Log { ref shard, ref leader, term, last, committed, ref matched } = note
            else {
                continue;
            };
            if *shard == *id {
                let leader = leader.clone();
                let matched = matched.clone();
                let sample = Sample { at, leader, term, last, committed, matched };
                facts.samples.entry(term).or_default().push(sample);
            }
        }

        // The samples of several recorders may overtake each other.
        facts.samples.values_mut().for_each(|all| all.sort_by_key(|it| (it.last, it.committed)));
        facts
    }

    /// The first and the last sample of each term.
    fn terms(&self) -> impl Iterator<Item = (&Sample, &Sample)> {
        self.samples.values().filter_map(|all| all.first().zip(all.last()))
    }

    fn later(&self, term: u64) -> impl Iterator<Item = &Sample> {
        self.samples.range(term..).skip(1).flat_map(|(_, all)| all)
    }

    /// The entries around this one in the log that was read, among which no term can begin but at
    /// the first.
    fn same_term(&self, index: u64) -> RangeInclusive<u64> {
        let has_records = |index: &u64| self.read.contains(index);
        let from = (0..=index).rev().find(|index| !has_records(index)).unwrap_or(0);
        from..=(index + 1..).take_while(has_records).last().unwrap_or(index)
    }

    /// A sample of the term of this entry in the log that was read. A leader's newest entry is
    /// always of its own term.
    fn maker(&self, index: u64, may_be: impl Fn(&Sample) -> bool) -> Option<&Sample> {
        let (from, to) = self.same_term(index).into_inner();
        let made =
            self.terms().filter(|(first, last)| first.last.max(from) <= last.committed.min(to));
        made.map(|(_, last)| last).find(|it| may_be(it))
    }

    /// The term whose log reached `fork`, and was not continued from there.
    fn deposed(&self, fork: u64, acked: u64) -> Option<(&Sample, &Sample)> {
        let reached = *self.same_term(fork.checked_sub(1)?).start();
        let candidates = self.terms().filter(|(first, last)| {
            let Some(next) = self.later(last.term).next() else { return false };
            // Only a bug takes a committed entry away.
            let has_shrunk = first.last < fork && next.last <= last.committed;
            last.last >= reached && (last.committed < fork || has_shrunk)
        });
        candidates.max_by_key(|(first, _)| (first.last < fork, first.at <= acked))
    }
}
