//! Finds the stored records that a consumer has not processed, and why.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::facts::{Consumer, Facts, Step};
use super::mistakes::Kind;
use super::{Court, Instance};
use crate::history::{Name, Position};

/// How far a consumer has come.
#[derive(Default)]
struct Reach<'a> {
    /// The records of which it has processed a copy.
    done: HashSet<usize>,
    first_of_shard: HashMap<Name, &'a Position>,
    last_of_shard: HashMap<Name, &'a Position>,
    last_of_key: HashMap<&'a str, &'a Position>,
    /// By run and shard.
    runs: BTreeMap<(&'a str, Name), Run<'a>>,
}

/// What one run has done in one shard.
#[derive(Default)]
struct Run<'a> {
    /// Its checkpoints explain no gap before this.
    first_work: Option<&'a Position>,
    last_work: Option<&'a Position>,
    saved: BTreeMap<&'a Position, Saved<'a>>,
}

struct Saved<'a> {
    checkpoint: &'a Step<'a>,
    /// The last work by then. The run had already gone past any gap before it.
    last_work: Option<&'a Position>,
}

impl<'a> Run<'a> {
    fn work(&mut self, at: &'a Position) {
        self.first_work = Some(self.first_work.map_or(at, |first| first.min(at)));
        self.last_work = self.last_work.max(Some(at));
    }

    fn save(&mut self, checkpoint: &'a Step<'a>) {
        self.saved.entry(checkpoint.at).or_insert(Saved { checkpoint, last_work: self.last_work });
    }

    /// The first checkpoint that covers this position, if it was saved before the work got there.
    fn checkpoint_over(&self, at: &Position) -> Option<&'a Step<'a>> {
        let (_, saved) = self.saved.range::<Position, _>(at..).next()?;
        let is_ahead = self.first_work < Some(at) && saved.last_work < Some(at);
        is_ahead.then_some(saved.checkpoint)
    }
}

/// The end of a run in a trial, which may have come between some work and its lines.
struct Kill<'a> {
    /// In each shard, the last record that was processed by then, or that the kill has covered.
    frontier: HashMap<Name, &'a Position>,
    /// How many records it has covered.
    covered: usize,
}

impl Court<'_> {
    /// A consumer must have processed one copy of each record that it has passed.
    pub(super) fn gaps(&mut self, number: usize, consumer: &Consumer<'_>) {
        let facts = self.facts;
        let mut reach = Reach::of(facts, consumer);
        let mut kills = Vec::new();
        if self.terms.interventions.is_some() {
            kills.extend(consumer.ended_runs().iter().map(|last| Kill::after(consumer, last)));
        }

        let done = BTreeSet::from_iter(consumer.processed.iter().map(|step| *step.at));
        let mut seen = HashSet::new();
        let mut last_of_shard = HashMap::new();
        for (at, id) in facts.in_order().filter(|(_, id)| seen.insert(*id)) {
            let record = &facts.records[id];
            let previous = last_of_shard.insert(at.shard, at);
            let is_owed = !record.sent.is_empty() || !record.may_be_copy && reach.began(facts, at);
            if !is_owed || !reach.done.insert(id) {
                continue;
            }

            let is_passed = reach.has_passed(facts, at, record.key);
            if !is_passed {
                self.trial.unreached += 1;
                self.trial.unreached_shards.insert(at.shard.to_string());
                if !self.terms.all_processed {
                    continue;
                }
            }

            let testimony = self.testimony;
            let is_withheld = testimony.is_some_and(|it| it.reads.has_withheld(*at));
            let cause = testimony.and_then(|it| it.why_missing(*at, &done));

            // The calls cannot tell an early checkpoint from lines that a kill has prevented.
            let shown = cause.as_ref().and_then(|cause| cause.kind);
            let shown = shown.filter(|kind| kind.general() != Kind::CheckpointBeforeWork);

            let mut what = format!("{} never processed {record} in {}", consumer.group, at.shard);
            let kind = if !facts.read_back.contains(at) {
                Kind::UnexplainedGap
            } else if let Some(checkpoint) = reach.checkpoint_over(at) {
                what = format!("{}: {what}, which this checkpoint covers", facts.line(checkpoint));
                Kind::CheckpointBeforeWork
            } else if let Some(kind) = shown {
                kind
            } else if !is_passed {
                Kind::Unreached
            } else if !is_withheld && let Some(covered) = cover(&mut kills, previous, at) {
                // Any program may have been killed between the work on one record and its line.
                if covered == 1 {
                    continue;
                }
                Kind::GapAtKill
            } else {
                Kind::Skipped
            };
            let instance = Instance::new(what).of_recorded([id; 2], number);
            self.note(kind, false, instance.because_of(cause));
        }
    }
}

impl<'a> Reach<'a> {
    fn of(facts: &'a Facts<'a>, consumer: &'a Consumer<'a>) -> Reach<'a> {
        let mut reach = Reach::default();
        let mut checkpoints = consumer.checkpoints.iter().peekable();

        for step in &consumer.processed {
            while let Some(checkpoint) = checkpoints.next_if(|it| it.event < step.event) {
                reach.save(checkpoint);
            }

            reach.first_of_shard.entry(step.at.shard).or_insert(step.at);
            raise(reach.last_of_shard.entry(step.at.shard).or_insert(step.at), step.at);
            reach.runs.entry((step.by, step.at.shard)).or_default().work(step.at);
            if let Some(&id) = facts.stored.get(step.at) {
                reach.done.insert(id);
                raise(reach.last_of_key.entry(facts.records[id].key).or_insert(step.at), step.at);
            }
        }

        for checkpoint in checkpoints {
            reach.save(checkpoint);
        }
        reach
    }

    fn save(&mut self, checkpoint: &'a Step<'a>) {
        let at = checkpoint.at;
        raise(self.last_of_shard.entry(at.shard).or_insert(at), at);
        self.runs.entry((checkpoint.by, at.shard)).or_default().save(checkpoint);
    }

    /// Whether it must have got a record whose put nobody recorded. It may have begun at LATEST,
    /// but then owes the rest of that shard and its descendants. One that never began owes all.
    fn began(&self, facts: &Facts<'_>, at: &Position) -> bool {
        let is_earlier = |first: &&Position| *first < at && facts.descends(at.shard, first.shard);
        self.first_of_shard.is_empty() || self.first_of_shard.values().any(is_earlier)
    }

    fn has_passed(&self, facts: &Facts<'_>, at: &Position, key: &str) -> bool {
        self.last_of_shard.get(&at.shard).is_some_and(|last| at <= *last)
            || self.last_of_key.get(key).is_some_and(|last| facts.precedes(at, last))
    }

    fn checkpoint_over(&self, at: &Position) -> Option<&'a Step<'a>> {
        let mut of_shard = self.runs.iter().filter(|((_, shard), _)| *shard == at.shard);
        of_shard.find_map(|(_, run)| run.checkpoint_over(at))
    }
}

impl<'a> Kill<'a> {
    fn after(consumer: &Consumer<'a>, last: &Step<'a>) -> Kill<'a> {
        let mut frontier = HashMap::new();
        for step in consumer.processed.iter().take_while(|step| step.event <= last.event) {
            raise(frontier.entry(step.at.shard).or_insert(step.at), step.at);
        }
        Kill { frontier, covered: 0 }
    }
}

/// A kill covers the records that come next in a shard, up to the first one with a line. Returns
/// how many the kill has then covered.
fn cover<'a>(
    kills: &mut [Kill<'a>],
    previous: Option<&Position>,
    at: &'a Position,
) -> Option<usize> {
    let was_next = |kill: &&mut Kill<'_>| {
        let last = kill.frontier.get(&at.shard).copied();
        previous <= last && last < Some(at)
    };
    let kill = kills.iter_mut().filter(was_next).min_by_key(|kill| kill.covered)?;
    kill.frontier.insert(at.shard, at);
    kill.covered += 1;
    Some(kill.covered)
}

/// Children have higher IDs than their parents, so this also follows a key through its shards.
fn raise<'a>(highest: &mut &'a Position, at: &'a Position) {
    *highest = at.max(*highest);
}
