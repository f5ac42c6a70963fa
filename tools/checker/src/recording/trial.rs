//! Judges an application by comparing its records as intended, as stored and as processed.
//!
//! Invariants: the application is never blamed for a record that the cluster has lost, doubled or
//! misplaced. It is blamed for a gap only if an independent reader has found the record.

mod coverage;
mod facts;
mod gaps;
mod mistakes;
mod rows;
mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::Serialize;

use super::{Judgement, Recording};
use crate::history::Fact;
pub use coverage::{Coverage, Status};
use facts::{Consumer, Facts, Record};
pub use mistakes::{Kind, Mistake};
pub(crate) use rows::{CELLS_MAX, Rows};
pub use terms::{Interventions, Terms};

/// The verdict on an application.
#[derive(Debug, Default, Serialize)]
pub struct Trial {
    /// Records that were compared with an earlier one of their producer and key.
    pub ordered: usize,
    /// Lines that say `processed`.
    pub processed: usize,
    /// Records beyond the point at which a consumer stopped.
    pub unreached: usize,
    /// Their shards.
    pub unreached_shards: BTreeSet<String>,
    /// Acknowledged records that no independent reader has reached.
    pub unconfirmed: usize,
    /// Further copies of records in the stream.
    pub copies: usize,
    /// What went wrong, apart from the cluster's promises.
    pub mistakes: Vec<Mistake>,
    /// The mistakes that the terms allow.
    pub allowed: Vec<Mistake>,
    /// Which programs stopped too early for a verdict.
    pub unfinished: Vec<String>,
    /// Which mistakes the application had the occasion to make.
    pub coverage: Vec<Coverage>,
    #[serde(skip)]
    pub(crate) pictures: Vec<Rows>,
}

/// One occurrence of a mistake.
struct Instance {
    /// The record, and the one that has overtaken it or else the same again.
    records: Option<[usize; 2]>,
    consumer: usize,
    what: String,
}

struct Court<'a> {
    facts: &'a Facts<'a>,
    terms: &'a Terms,
    trial: Trial,
    /// The count and the first instance of each kind.
    found: BTreeMap<Kind, (u64, Instance)>,
    allowed: BTreeMap<Kind, (u64, Instance)>,
}

impl Trial {
    /// Returns `None` unless an application has written some of the lines, or should have.
    pub fn of(recording: &Recording, judgement: &Judgement, terms: &Terms) -> Option<Trial> {
        let has_application = recording.recorders.values().any(|it| it.application.is_some());
        let has_work = || recording.history.facts().any(is_work);
        if !terms.all_processed && !has_application && !has_work() {
            return None;
        }

        let mut facts = Facts::of(recording, judgement);
        if terms.all_processed && facts.consumers.is_empty() {
            facts.consumers.push(Consumer { group: "the application", ..Consumer::default() });
        }

        let mut court = Court::new(&facts, terms);
        court.puts();
        court.failures();
        for (number, consumer) in facts.consumers.iter().enumerate() {
            court.work(number, consumer);
            court.gaps(number, consumer);
        }
        court.unfinished();
        Some(court.verdict())
    }
}

impl<'a> Court<'a> {
    fn new(facts: &'a Facts<'a>, terms: &'a Terms) -> Court<'a> {
        let unconfirmed = facts.stored.len() - facts.read_back.len();
        let trial = Trial { unconfirmed, ..Trial::default() };
        Court { facts, terms, trial, found: BTreeMap::new(), allowed: BTreeMap::new() }
    }

    fn verdict(self) -> Trial {
        let Court { facts, terms, mut trial, found, allowed } = self;
        let lost = facts.records.iter().position(|record| record.is_lost);
        trial.pictures.extend(lost.map(|it| Rows::of(facts, "Lost by the cluster", [it; 2], 0)));

        for (kind, (count, Instance { records, consumer, what })) in found {
            let mistake = kind.describe(count, what);
            trial.pictures.extend(records.map(|it| Rows::of(facts, mistake.title, it, consumer)));
            trial.mistakes.push(mistake);
        }
        for (kind, (count, first)) in allowed {
            trial.allowed.push(kind.describe(count, first.what));
        }
        if trial.pictures.is_empty() && !facts.records.is_empty() {
            trial.pictures.push(Rows::of(facts, "The first records", [0; 2], 0));
        }

        trial.coverage = coverage::of(facts, terms, &trial);
        trial
    }

    fn note(&mut self, kind: Kind, records: Option<[usize; 2]>, consumer: usize, what: String) {
        let record = records.map(|[id, _]| &self.facts.records[id]);
        let is_resent_in_doubt = |record: &Record<'_>| {
            record.acked.is_none_or(|acked| record.sent.iter().all(|sent| *sent < acked))
        };
        let is_usual = match kind {
            Kind::RepeatAfterRestart => true,
            Kind::ResentStored => record.is_some_and(is_resent_in_doubt),
            _ => false,
        };

        let Terms { is_at_least_once, allowed, .. } = self.terms;
        let is_allowed = is_usual && *is_at_least_once || allowed.contains(&kind);
        let counts = if is_allowed { &mut self.allowed } else { &mut self.found };
        counts.entry(kind).or_insert((0, Instance { records, consumer, what })).0 += 1;
    }

    /// The first copies of a producer's records of one key must be stored in the order of their
    /// numbers.
    fn puts(&mut self) {
        let facts = self.facts;
        let mut seen = HashSet::new();
        let mut highest = HashMap::new();
        for (at, id) in facts.in_order().filter(|(_, id)| seen.insert(*id)) {
            let record = &facts.records[id];
            let top = highest.entry((&record.by, record.key)).or_insert((at, id));
            if !record.has_intended_order || top.1 == id || !facts.precedes(top.0, at) {
                continue;
            }
            self.trial.ordered += 1;
            let ahead = &facts.records[top.1];
            if ahead.number < record.number {
                *top = (at, id);
            } else if record.acked.is_none_or(|acked| Some(&acked) > ahead.sent.first()) {
                let is_resent = record.sent.len() > 1 && record.sent.last() > ahead.sent.first();
                let kind = if is_resent { Kind::ResentFailed } else { Kind::ConcurrentPuts };
                let by = &record.by;
                let ahead = ahead.number;
                let what = format!("{record} from {by} is stored after record {ahead}");
                self.note(kind, Some([id, top.1]), 0, what);
            }
        }
    }

    /// A producer that goes on must not leave a failed record behind.
    fn failures(&mut self) {
        let facts = self.facts;
        let stored: BTreeSet<usize> = facts.stored.values().copied().collect();
        self.trial.copies = facts.stored.len() - stored.len();
        let last: HashMap<_, _> = stored.iter().map(|id| (&facts.records[*id].by, id)).collect();
        let calm = self.terms.interventions.map(|it| facts.events_until(it.calm_ms));

        for (id, record) in facts.records.iter().enumerate() {
            let may_be_interrupted = calm.is_some_and(|calm| record.sent.last() >= Some(&calm));
            let is_certain = match record.failure {
                _ if may_be_interrupted => false,
                Some(Fact::Refused(..)) => true,
                Some(_) => self.trial.unconfirmed == 0,
                // Only a trial knows that the producer lived long enough to record an outcome.
                None => calm.is_some() && self.trial.unconfirmed == 0,
            };
            let is_missing = is_certain && record.acked.is_none() && !stored.contains(&id);
            if is_missing
                && record.has_intended_order
                && last.get(&record.by).is_some_and(|last| id < **last)
            {
                let what = format!("{record} from {} failed, and was given up", record.by);
                self.note(Kind::DroppedFailed, Some([id; 2]), 0, what);
            }
        }
    }

    /// A consumer must process each record once, and each key in the stored order.
    fn work(&mut self, number: usize, consumer: &Consumer<'_>) {
        let facts = self.facts;
        let mut done = HashMap::new();
        let mut highest = HashMap::new();
        self.trial.processed += consumer.processed.len();

        for step in &consumer.processed {
            let did = format!("{}: {} processed", facts.line(step), step.by);
            let Some(&id) = facts.stored.get(step.at) else {
                if facts.should_be_read_back(step) {
                    self.note(Kind::NotStored, None, number, format!("{did} {}", step.at));
                }
                continue;
            };

            let record = &facts.records[id];
            if let Some(earlier) = done.insert(id, step) {
                let kind = match (earlier.at == step.at, earlier.by == step.by) {
                    // The cluster has doubled it.
                    (false, _) if record.sent.len() < 2 => continue,
                    (false, _) => Kind::ResentStored,
                    (true, false) => Kind::RepeatAfterRestart,
                    (true, true) => Kind::ProcessedTwice,
                };
                self.note(kind, Some([id; 2]), number, format!("{did} {record} again"));
                continue;
            }

            let top = highest.entry(record.key).or_insert((step.at, id));
            if facts.precedes(step.at, top.0) {
                let is_parent = step.at.shard != top.0.shard;
                let kind = if is_parent { Kind::ChildBeforeParent } else { Kind::OutOfOrder };
                let what = format!("{did} {record} after record {}", facts.records[top.1].number);
                self.note(kind, Some([id, top.1]), number, what);
            } else {
                *top = (step.at, id);
            }
        }
    }

    /// Notes the programs that stopped before the recordings could show their mistakes.
    fn unfinished(&mut self) {
        let Terms { all_processed, allowed, accepts_unfinished, interventions, .. } = self.terms;
        if *accepts_unfinished || interventions.is_some() {
            return;
        }

        let Trial { unreached, unfinished, .. } = &mut self.trial;
        if *unreached > 0 && !all_processed && !allowed.contains(&Kind::Unreached) {
            unfinished.push(format!("a consumer left {unreached} of the records unread"));
        }

        let sent = self.facts.records.iter().filter(|record| record.has_intended_order);
        let last: BTreeMap<_, _> = sent.map(|record| (record.by, record)).collect();
        for record in last.values().filter(|record| record.acked.is_none()) {
            unfinished.push(format!("{} ended before {record} was acknowledged", record.by));
        }

        for program in self.facts.idle_programs() {
            unfinished.push(format!("{program} recorded nothing but its start"));
        }
    }
}

fn is_work(fact: Fact) -> bool {
    matches!(fact, Fact::Processed(..) | Fact::Checkpoint(..))
}
