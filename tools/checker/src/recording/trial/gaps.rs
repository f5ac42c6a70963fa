//! Finds the stored records that a consumer has not processed, and why.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::Court;
use super::facts::{Consumer, Facts, Step};
use super::mistakes::Kind;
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

/// The last processed record of each shard at the moment when a run was killed.
type Frontier<'a> = HashMap<Name, &'a Position>;

impl Court<'_> {
    /// A consumer must have processed one copy of each record that it has passed.
    pub(super) fn gaps(&mut self, number: usize, consumer: &Consumer<'_>) {
        let facts = self.facts;
        let mut reach = Reach::of(facts, consumer);
        let mut kills = Vec::new();
        if self.terms.interventions.is_some() {
            kills.extend(consumer.ended_runs().iter().map(|last| frontier(consumer, last)));
        }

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

            let mut what = format!("{} never processed {record} in {}", consumer.group, at.shard);
            let kind = if !facts.read_back.contains(at) {
                Kind::UnexplainedGap
            } else if let Some(checkpoint) = reach.checkpoint_over(at) {
                what = format!("{}: {what}, which this checkpoint covers", facts.line(checkpoint));
                Kind::CheckpointBeforeWork
            } else if !is_passed {
                Kind::Unreached
            } else if excuse(&mut kills, previous, at) {
                continue;
            } else {
                Kind::Skipped
            };
            self.note(kind, Some([id; 2]), number, what);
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

fn frontier<'a>(consumer: &Consumer<'a>, last: &Step<'a>) -> Frontier<'a> {
    let mut frontier = Frontier::new();
    for step in consumer.processed.iter().take_while(|step| step.event <= last.event) {
        raise(frontier.entry(step.at.shard).or_insert(step.at), step.at);
    }
    frontier
}

/// A kill may come between the work on a record and its line. So each kill excuses one record,
/// which must be the next of its shard.
fn excuse(kills: &mut Vec<Frontier<'_>>, previous: Option<&Position>, at: &Position) -> bool {
    let was_next = |frontier: &Frontier<'_>| {
        let last = frontier.get(&at.shard).copied();
        previous <= last && last < Some(at)
    };
    kills.iter().position(was_next).map(|kill| kills.remove(kill)).is_some()
}

/// Children have higher IDs than their parents, so this also follows a key through its shards.
fn raise<'a>(highest: &mut &'a Position, at: &'a Position) {
    *highest = at.max(*highest);
}
