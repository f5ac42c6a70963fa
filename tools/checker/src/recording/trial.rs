//! Judges an application by comparing its records as intended, as stored and as processed.
//!
//! Invariants: the application is never blamed for a record that the cluster has lost, doubled or
//! misplaced. It is blamed for a gap only if an independent reader has found the record.
//!
//! | part | file |
//! |---|---|
//! | what the lines say; their gaps | `trial/facts.rs`; `trial/gaps.rs` |
//! | the calls and the output of programs without lines; their verdict | `trial/testimony.rs`; `trial/witnessed.rs` |
//! | the call that explains a mistake | `trial/causes.rs` |
//! | the names of mistakes; which of them were tested | `trial/mistakes.rs`; `trial/coverage.rs` |

mod causes;
mod coverage;
mod facts;
mod gaps;
mod mistakes;
mod rows;
mod terms;
pub mod testimony;
#[cfg(test)]
mod tests;
mod witnessed;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::Serialize;

use super::{Judgement, Recording};
use crate::history::Fact;
pub use coverage::{Coverage, Status};
use facts::{Consumer, Facts, Record, Step};
pub use mistakes::{Kind, Mistake};
pub(crate) use rows::{CELLS_MAX, Rows};
pub use terms::{Interventions, Terms};
use testimony::{Producer, Testimony};
use witnessed::Evidence;

/// The verdict on an application.
#[derive(Debug, Default, Serialize)]
pub struct Trial {
    /// Records that were compared with an earlier one of their producer and key.
    pub ordered: usize,
    /// Lines that say `processed`, or else the IDs in the output.
    pub processed: usize,
    /// Records beyond the point at which a consumer stopped.
    pub unreached: usize,
    /// Records that are not in the output, including those.
    #[serde(skip)]
    pub missing: usize,
    /// The shards of the unreached records.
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
    what: String,
    subject: Option<Subject>,
    /// Set if its cause is known, and has a remedy of its own.
    remedy: Option<&'static str>,
}

/// A record, and the one that has overtaken it or else the same again.
#[derive(Clone, Copy)]
enum Subject {
    Recorded { records: [usize; 2], consumer: usize },
    Witnessed([usize; 2]),
}

impl Instance {
    fn new(what: String) -> Instance {
        Instance { what, subject: None, remedy: None }
    }

    fn of_recorded(self, records: [usize; 2], consumer: usize) -> Instance {
        Instance { subject: Some(Subject::Recorded { records, consumer }), ..self }
    }

    fn of_witnessed(self, records: [usize; 2]) -> Instance {
        Instance { subject: Some(Subject::Witnessed(records)), ..self }
    }
}

struct Court<'a> {
    facts: &'a Facts<'a>,
    testimony: Option<&'a Testimony>,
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
        let testimony = recording.testimony.as_ref();
        if !terms.all_processed && testimony.is_none() && !has_application && !has_work() {
            return None;
        }

        let mut facts = Facts::of(recording, judgement);
        let output = testimony.and_then(|it| it.output.as_ref());
        if output.is_some() {
            facts.consumers.clear();
        } else if terms.all_processed && facts.consumers.is_empty() {
            facts.consumers.push(Consumer { group: "the application", ..Consumer::default() });
        }

        let mut court = Court::new(&facts, testimony, terms);
        court.puts();
        court.failures();
        for (number, consumer) in facts.consumers.iter().enumerate() {
            court.work(number, consumer);
            court.gaps(number, consumer);
        }
        court.unfinished();

        let evidence = testimony.map(|testimony| Evidence::of(&facts, testimony));
        if let Some(evidence) = &evidence {
            court.hear(evidence);
        }
        Some(court.verdict(evidence.as_ref()))
    }
}

impl<'a> Court<'a> {
    fn new(facts: &'a Facts<'a>, testimony: Option<&'a Testimony>, terms: &'a Terms) -> Court<'a> {
        let unconfirmed = facts.stored.len() - facts.read_back.len();
        let trial = Trial { unconfirmed, ..Trial::default() };
        Court { facts, testimony, terms, trial, found: BTreeMap::new(), allowed: BTreeMap::new() }
    }

    /// Judges what no lines cover.
    fn hear(&mut self, evidence: &Evidence<'_>) {
        let testimony = evidence.testimony;
        if testimony.producer == Producer::Witnessed {
            self.witnessed_producer(evidence);
        }
        if let Some(output) = &testimony.output {
            self.witnessed_consumer(evidence, output);
        }
        self.checkpoints(testimony);

        // A position that is always saved too early is no mistake of the shutdown.
        if let Some((always, _)) = self.found.get(&Kind::CheckpointBeforeWork) {
            let at_shutdown = self.found.get(&Kind::SavedFetched).map_or(0, |(count, _)| *count);
            let total = always + at_shutdown;
            self.found.remove(&Kind::SavedFetched);
            self.found.entry(Kind::CheckpointBeforeWork).and_modify(|(count, _)| *count = total);
        }
    }

    fn verdict(self, evidence: Option<&Evidence<'_>>) -> Trial {
        let Court { facts, terms, mut trial, found, allowed, .. } = self;
        let picture = |title, subject| match subject {
            Subject::Recorded { records, consumer } => {
                Some(Rows::of(facts, title, records, consumer))
            }
            Subject::Witnessed(records) => Some(evidence?.rows(title, records)),
        };

        let lost = facts.records.iter().position(|record| record.is_lost);
        trial.pictures.extend(lost.map(|it| Rows::of(facts, "Lost by the cluster", [it; 2], 0)));

        for (kind, (count, first)) in found {
            let mistake = kind.describe(count, &first);
            trial
                .pictures
                .extend(first.subject.and_then(|subject| picture(mistake.title, subject)));
            trial.mistakes.push(mistake);
        }
        for (kind, (count, first)) in allowed {
            trial.allowed.push(kind.describe(count, &first));
        }

        if trial.pictures.is_empty() && !facts.records.is_empty() {
            let is_witnessed = evidence.is_some_and(Evidence::has_output_of_records);
            let recorded = Subject::Recorded { records: [0; 2], consumer: 0 };
            let subject = if is_witnessed { Subject::Witnessed([0; 2]) } else { recorded };
            trial.pictures.extend(picture("The first records", subject));
        }

        trial.coverage = coverage::of(facts, evidence, terms, &trial);
        trial
    }

    /// A mistake that `is_usual` is allowed without being named.
    fn note(&mut self, kind: Kind, is_usual: bool, instance: Instance) {
        let allowed = &self.terms.allowed;
        let is_allowed = is_usual || allowed.contains(&kind) || allowed.contains(&kind.general());
        let counts = if is_allowed { &mut self.allowed } else { &mut self.found };
        counts.entry(kind).or_insert((0, instance)).0 += 1;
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
                self.note(kind, false, Instance::new(what).of_recorded([id, top.1], 0));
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
                self.note(Kind::DroppedFailed, false, Instance::new(what).of_recorded([id; 2], 0));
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
                    self.note(Kind::NotStored, false, Instance::new(format!("{did} {}", step.at)));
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
                let is_usual =
                    self.terms.is_at_least_once && self.is_usual_repeat(kind, record, step);
                let instance = Instance::new(format!("{did} {record} again"));
                self.note(kind, is_usual, instance.of_recorded([id; 2], number));
                continue;
            }

            let top = highest.entry(record.key).or_insert((step.at, id));
            if facts.precedes(step.at, top.0) {
                let is_parent = step.at.shard != top.0.shard;
                let kind = if is_parent { Kind::ChildBeforeParent } else { Kind::OutOfOrder };
                let what = format!("{did} {record} after record {}", facts.records[top.1].number);

                let testimony = if is_parent { self.testimony } else { None };
                let cause = testimony.and_then(|it| it.why_overtaken(*step.at, top.0.shard));
                let kind = cause.as_ref().and_then(|cause| cause.kind).unwrap_or(kind);
                let instance = Instance::new(what).of_recorded([id, top.1], number);
                self.note(kind, false, instance.because_of(cause));
            } else {
                *top = (step.at, id);
            }
        }
    }

    /// Whether at-least-once delivery explains that a record is processed again.
    fn is_usual_repeat(&self, kind: Kind, record: &Record<'_>, step: &Step<'_>) -> bool {
        match kind {
            Kind::RepeatAfterRestart => true,
            Kind::ResentStored => {
                record.acked.is_none_or(|acked| record.sent.iter().all(|sent| *sent < acked))
            }
            _ => self.testimony.is_some_and(|it| it.reads.deliveries(*step.at).count() > 1),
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
