//! Says of each mistake whether the application had the occasion to make it.
//!
//! Invariant: a mistake counts as tested only if the recordings show that its situation arose.

use std::collections::HashMap;

use serde::Serialize;

use super::facts::{Consumer, Facts, Record, Step};
use super::mistakes::Kind;
use super::testimony::Producer;
use super::witnessed::Evidence;
use super::{Terms, Trial};
use crate::history::Name;

/// What the recordings show of one mistake.
#[derive(Debug, Serialize)]
pub struct Coverage {
    /// The name of the mistake.
    pub name: &'static str,
    /// Whether it was made, or could have been.
    pub status: Status,
    /// The situation that arose, or why none did.
    pub reason: &'static str,
}

/// Whether a mistake was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// It was made.
    Found,
    /// It was made, and the terms allow that.
    Allowed,
    /// Its situation arose, and it was not made.
    Tested,
    /// Its situation did not arise.
    NotTested,
}

pub(super) struct Situation {
    arose: bool,
    reason: &'static str,
}

pub(super) fn either(arose: bool, yes: &'static str, no: &'static str) -> Situation {
    Situation { arose, reason: if arose { yes } else { no } }
}

pub(super) fn of(
    facts: &Facts<'_>,
    evidence: Option<&Evidence<'_>>,
    terms: &Terms,
    trial: &Trial,
) -> Vec<Coverage> {
    let coverage = Kind::DECIDED.into_iter().filter_map(|kind| {
        let name = kind.name();
        let Situation { arose, reason } = situation(kind, facts, evidence, terms, trial)?;
        let status = if trial.mistakes.iter().any(|mistake| mistake.name == name) {
            Status::Found
        } else if trial.allowed.iter().any(|mistake| mistake.name == name) {
            Status::Allowed
        } else if arose {
            Status::Tested
        } else {
            Status::NotTested
        };

        let is_made = matches!(status, Status::Found | Status::Allowed);
        let reason = if is_made { "the recordings show it" } else { reason };
        Some(Coverage { name, status, reason })
    });
    coverage.collect()
}

/// `None` if this kind of program cannot show the mistake.
fn situation(
    kind: Kind,
    facts: &Facts<'_>,
    evidence: Option<&Evidence<'_>>,
    terms: &Terms,
    trial: &Trial,
) -> Option<Situation> {
    let has_gap_at_kill = trial.mistakes.iter().any(|it| it.name == Kind::GapAtKill.name());
    if has_gap_at_kill && kind.general() == Kind::CheckpointBeforeWork {
        return Some(either(false, "", "only --output can tell whether a kill has lost records"));
    }

    let Some(evidence) = evidence else { return in_lines(kind, facts, terms, trial) };
    let testimony = evidence.testimony;
    if kind.is_of_producer() {
        return match testimony.producer {
            Producer::Witnessed => Some(evidence.producer_situation(kind)),
            Producer::WithLines => in_lines(kind, facts, terms, trial),
            Producer::Trial => None,
        };
    }

    let has_calls = !testimony.reads.calls().is_empty();
    match evidence.call_situation(kind) {
        Some(situation) if has_calls || testimony.output.is_some() => Some(situation),
        _ if testimony.output.is_some() => Some(evidence.output_situation(kind, terms)),
        _ => in_lines(kind, facts, terms, trial),
    }
}

fn in_lines(kind: Kind, facts: &Facts<'_>, terms: &Terms, trial: &Trial) -> Option<Situation> {
    let any_consumer = |test: &dyn Fn(&Work<'_>) -> bool| {
        facts.consumers.iter().any(|consumer| test(&Work::of(facts, consumer)))
    };

    Some(match kind {
        Kind::ResentOnlyThrottled
        | Kind::GaveUp
        | Kind::SavedFetched
        | Kind::EmptyPageAsEnd
        | Kind::IgnoredLastPage
        | Kind::IgnoredNextToken
        | Kind::NotIdempotent
        | Kind::StaleCheckpoint
        | Kind::GapAtKill => return None,
        Kind::ConcurrentPuts => either(
            failed_before_others(facts).next().is_some(),
            "a put failed, and more records of its key followed",
            "no put failed that had a later record of its key",
        ),
        Kind::ResentFailed => either(
            failed_before_others(facts).any(|record| record.sent.len() > 1),
            "a record was resent, and more of its key followed",
            "no record was resent that had a later one of its key",
        ),
        Kind::DroppedFailed => either(
            facts.records.iter().any(|record| record.has_failed),
            "a put failed",
            "the producer recorded no failed put",
        ),
        _ if facts.consumers.is_empty() => either(false, "", "no consumer was recorded"),
        Kind::ResentStored => either(
            trial.copies > 0,
            "a resent record was stored twice",
            "no record was stored twice",
        ),
        Kind::ChildBeforeParent => either(
            any_consumer(&|work| work.had_choice(|waiting, at| waiting != at)),
            "a key had records waiting in a parent and in its child",
            "no key had records waiting in both a parent and its child",
        ),
        Kind::OutOfOrder => either(
            any_consumer(&|work| work.had_choice(|waiting, at| waiting == at)),
            "several records of a key were waiting in one shard",
            "no two records of a key were waiting in one shard",
        ),
        Kind::CheckpointBeforeWork if !any_consumer(&|it| !it.consumer.checkpoints.is_empty()) => {
            either(false, "", "the consumer records no `checkpoint` lines")
        }
        Kind::CheckpointBeforeWork | Kind::Skipped => either(
            any_consumer(&|work| work.ended_with_backlog()),
            "a consumer ended while records were waiting, and restarted",
            "no consumer ended while records were waiting",
        ),
        Kind::Unreached => either(
            facts.in_order().any(|(at, _)| facts.is_child(at.shard)),
            "a reshard opened shards that got records",
            "no reshard opened a shard that got records",
        ),
        Kind::RepeatAfterRestart => either(
            any_consumer(&|work| work.ended_before_checkpoint()),
            "a consumer ended after work that no checkpoint line covers, and restarted",
            "no consumer ended between its work and its checkpoint",
        ),
        Kind::ProcessedTwice | Kind::UnexplainedGap | Kind::NotStored => {
            let expired_ms = terms.interventions.and_then(|it| it.expired_ms);
            let expiry = expired_ms.map(|at_ms| facts.events_until(at_ms));
            either(
                expiry.is_some_and(|event| any_consumer(&|work| work.spans(event))),
                "an iterator expired, and the consumer resumed",
                "no iterator is known to have expired",
            )
        }
    })
}

/// The records of applications that failed once, and are not the last of their key.
fn failed_before_others<'a>(facts: &'a Facts<'a>) -> impl Iterator<Item = &'a Record<'a>> {
    let ordered = || facts.records.iter().filter(|record| record.has_intended_order);
    let last: HashMap<_, _> = ordered().map(|it| ((it.by, it.key), it.number)).collect();
    ordered().filter(move |it| it.has_failed && it.number < last[&(it.by, it.key)])
}

/// When a consumer processed each record.
struct Work<'a> {
    facts: &'a Facts<'a>,
    consumer: &'a Consumer<'a>,
    /// By record: the event of its first line `processed`.
    done: HashMap<usize, usize>,
}

impl<'a> Work<'a> {
    fn of(facts: &'a Facts<'a>, consumer: &'a Consumer<'a>) -> Work<'a> {
        let steps = consumer.processed.iter().rev();
        let done = steps.filter_map(|step| Some((*facts.stored.get(step.at)?, step.event)));
        Work { facts, consumer, done: done.collect() }
    }

    /// Whether a record was acknowledged while the one before it of its key was still waiting.
    /// `counts` gets the shards of both.
    fn had_choice(&self, counts: impl Fn(Name, Name) -> bool) -> bool {
        let mut previous = HashMap::new();
        self.facts.in_order().any(|(at, id)| {
            let record = &self.facts.records[id];
            let Some((shard, earlier)) = previous.insert(record.key, (at.shard, id)) else {
                return false;
            };
            let was_waiting = record.acked.is_some_and(|acked| self.waits(earlier, acked));
            earlier != id && was_waiting && counts(shard, at.shard)
        })
    }

    fn waits(&self, id: usize, event: usize) -> bool {
        let is_acked = self.facts.records[id].acked.is_some_and(|acked| acked < event);
        is_acked && self.done.get(&id).is_none_or(|done| *done > event)
    }

    fn ended_with_backlog(&self) -> bool {
        let has_backlog = |event| (0..self.facts.records.len()).any(|id| self.waits(id, event));
        self.consumer.ended_runs().iter().any(|last| has_backlog(last.event))
    }

    fn ended_before_checkpoint(&self) -> bool {
        let Consumer { processed, checkpoints, .. } = self.consumer;
        let is_covered = |work: &Step<'_>| {
            let mut saved = checkpoints.iter().filter(|checkpoint| checkpoint.by == work.by);
            saved.any(|checkpoint| checkpoint.at.shard == work.at.shard && checkpoint.at >= work.at)
        };

        let runs = self.consumer.ended_runs();
        let last_work = |last: &&Step<'_>| processed.iter().rfind(|step| step.by == last.by);
        runs.iter().filter_map(last_work).any(|work| !is_covered(work))
    }

    /// Whether it worked before and after this event.
    fn spans(&self, event: usize) -> bool {
        let steps = &self.consumer.processed;
        steps.first().is_some_and(|first| first.event < event)
            && steps.last().is_some_and(|last| last.event >= event)
    }
}
