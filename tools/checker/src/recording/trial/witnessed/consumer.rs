//! Judges a consumer by the IDs in its output: its gaps, its repeats and its order.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Evidence;
use crate::history::{Name, Position};
use crate::recording::trial::testimony::{Begin, Copy, Output, Producer, Testimony};
use crate::recording::trial::{Court, Instance, Kind};

/// One ID.
#[derive(Default)]
pub(super) struct Item {
    /// In the order of the stream.
    pub(super) copies: Vec<Copy>,
    pub(super) mentions: Vec<Mention>,
    /// Several records have it, so its place and its number of copies say nothing.
    pub(super) is_shared: bool,
    was_misplaced: bool,
}

/// A place in the output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mention {
    line: usize,
    /// Among the IDs of that line.
    place: usize,
}

impl Item {
    /// Whether its order and its repeats are judged.
    pub(super) fn is_plain(&self) -> bool {
        !self.is_shared && !self.was_misplaced && !self.copies.is_empty()
    }
}

pub(super) fn items(testimony: &Testimony, copies: &[Vec<Copy>]) -> Vec<Option<Item>> {
    let records = &testimony.puts.records;
    let mut items = Vec::from_iter(records.iter().map(|_| None::<Item>));
    for (number, record) in records.iter().enumerate() {
        let Some(owner) = record.owner else { continue };
        let item = items[owner].get_or_insert_default();
        item.copies.extend(copies[number].iter().cloned());
        item.is_shared |= owner != number;
        item.was_misplaced |= record.was_misplaced;
    }

    for (line, text) in testimony.output.iter().flat_map(|output| &output.lines).enumerate() {
        for (place, record) in testimony.puts.named_in(text).into_iter().enumerate() {
            items[record].get_or_insert_default().mentions.push(Mention { line, place });
        }
    }
    items
}

impl Evidence<'_> {
    /// Each with the number of its first record.
    pub(super) fn items(&self) -> impl Iterator<Item = (usize, &Item)> {
        self.items.iter().enumerate().filter_map(|(record, item)| Some((record, item.as_ref()?)))
    }

    /// Whether the producer's own resend has stored this record twice, and not the trial or an SDK.
    pub(super) fn is_resent_by_producer(&self, record: usize) -> bool {
        let record = &self.records[record];
        let is_doubled = record.attempts.iter().any(|attempt| attempt.is_doubled);
        self.testimony.producer != Producer::Trial && record.calls() > 1 && !is_doubled
    }
}

/// How far the output has come.
struct Reach<'a> {
    /// The first line of the record at each position.
    lines: BTreeMap<Position, usize>,
    done: BTreeSet<Position>,
    last_of_key: HashMap<&'a str, &'a Copy>,
}

impl<'a> Reach<'a> {
    fn of(evidence: &'a Evidence<'_>) -> Reach<'a> {
        let mut lines = BTreeMap::new();
        let mut last_of_key: HashMap<&str, &Copy> = HashMap::new();
        for (_, item) in evidence.items().filter(|(_, item)| !item.is_shared) {
            let Some((mention, copy)) = item.mentions.first().zip(item.copies.first()) else {
                continue;
            };
            lines.insert(copy.at, mention.line);
            let last = last_of_key.entry(&copy.key).or_insert(copy);
            if last.at < copy.at {
                *last = copy;
            }
        }
        Reach { done: lines.keys().copied().collect(), lines, last_of_key }
    }

    /// The lines of the nearest processed records of the shard, before and after this position.
    fn neighbors(&self, at: Position) -> [Option<usize>; 2] {
        let nearest = [self.lines.range(..at).next_back(), self.lines.range(at..).next()];
        nearest.map(|it| it.filter(|(other, _)| other.shard == at.shard).map(|(_, line)| *line))
    }
}

impl Court<'_> {
    pub(in crate::recording::trial) fn witnessed_consumer(
        &mut self,
        evidence: &Evidence<'_>,
        output: &Output,
    ) {
        self.trial.processed = evidence.items().filter(|(_, it)| !it.mentions.is_empty()).count();
        self.missing(evidence, output);
        self.repeats(evidence, output);
        if !self.terms.output_is_unordered {
            self.order_of_output(evidence);
        }
    }

    /// Every ID that the stream holds must be in the output.
    fn missing(&mut self, evidence: &Evidence<'_>, output: &Output) {
        let testimony = evidence.testimony;
        let reach = Reach::of(evidence);

        for (record, item) in evidence.items() {
            let is_missing = item.mentions.is_empty() && !item.was_misplaced;
            if !is_missing {
                continue;
            }

            let Some(copy) = item.copies.first() else { continue };
            let at = copy.at;
            let [before, after] = reach.neighbors(at);
            if before.is_none() && after.is_some() && may_begin_later(testimony, at) {
                continue;
            }

            let last_of_key = reach.last_of_key.get(copy.key.as_str());
            let is_key_passed =
                last_of_key.is_some_and(|last| self.facts.copy_precedes(copy, last));
            let is_passed = after.is_some() || is_key_passed;
            self.trial.missing += 1;
            if !is_passed {
                self.trial.unreached += 1;
                self.trial.unreached_shards.insert(at.shard.to_string());
                if !self.terms.all_processed {
                    continue;
                }
            }

            let cause = testimony.why_missing(at, &reach.done);
            let shown = cause.as_ref().and_then(|cause| cause.kind);
            let is_at_kill =
                |kill: &usize| before < Some(*kill) && after.is_none_or(|it| *kill <= it);
            let is_saved = shown.is_some_and(|kind| kind.general() == Kind::CheckpointBeforeWork);
            let may_be_unreported = (is_passed || is_saved)
                && output.kills.iter().any(is_at_kill)
                && !testimony.reads.has_withheld(at)
                && shown != Some(Kind::IgnoredLastPage);

            let kind = match shown {
                _ if may_be_unreported => Kind::GapAtKill,
                Some(kind) => kind,
                None if is_passed => Kind::Skipped,
                None => Kind::Unreached,
            };
            let label = evidence.records[record].label();
            let what = format!("{label} is in {}, but not in the output", at.shard);
            self.note(kind, false, Instance::new(what).of_witnessed([record; 2]).because_of(cause));
        }
    }

    /// By default, an ID may appear as often as the calls have delivered it.
    fn repeats(&mut self, evidence: &Evidence<'_>, output: &Output) {
        let reads = &evidence.testimony.reads;
        for (record, item) in evidence.items().filter(|(_, item)| item.is_plain()) {
            let times = times_processed(item, output);
            if times < 2 {
                continue;
            }

            let deliveries = item.copies.iter().flat_map(|copy| reads.deliveries(copy.at));
            let deliveries = Vec::from_iter(deliveries);
            let runs = BTreeSet::from_iter(deliveries.iter().map(|call| call.caller.run));
            let is_explained = deliveries.is_empty() || times <= deliveries.len();

            let kind = if !is_explained {
                Kind::ProcessedTwice
            } else if item.copies.len() > 1 && evidence.is_resent_by_producer(record) {
                Kind::ResentStored
            } else if item.copies.len() > 1 {
                Kind::NotIdempotent
            } else if runs.len() == 1 {
                Kind::ProcessedTwice
            } else {
                Kind::RepeatAfterRestart
            };
            let is_usual = match kind {
                Kind::NotIdempotent => !self.terms.is_idempotent,
                _ => is_explained && self.terms.is_at_least_once,
            };

            let label = evidence.records[record].label();
            let mut what = format!("{label} is in the output {times} times");
            if let Some(last) = deliveries.last() {
                what += &format!("; the last of {} deliveries is {last}", deliveries.len());
            }
            self.note(kind, is_usual, Instance::new(what).of_witnessed([record; 2]));
        }
    }

    /// The IDs of a key must first appear in the order of their first copies.
    fn order_of_output(&mut self, evidence: &Evidence<'_>) {
        let plain = evidence.items().filter(|(_, item)| item.is_plain());
        let firsts =
            plain.filter_map(|(record, it)| Some((it.mentions.first()?, record, &it.copies[0])));
        let mut firsts = Vec::from_iter(firsts.filter(|(.., copy)| !copy.key.is_empty()));
        firsts.sort_by_key(|(mention, ..)| **mention);

        let mut highest: HashMap<&str, (usize, &Copy)> = HashMap::new();
        for (mention, record, copy) in firsts {
            let top = highest.entry(&copy.key).or_insert((record, copy));
            let (ahead, ahead_copy) = *top;
            if !self.facts.copy_precedes(copy, ahead_copy) {
                *top = (record, copy);
                continue;
            }

            let child: Name = ahead_copy.at.shard;
            let is_parent = copy.at.shard != child;
            let cause =
                is_parent.then(|| evidence.testimony.why_overtaken(copy.at, child)).flatten();
            let kind = match cause.as_ref().and_then(|cause| cause.kind) {
                Some(kind) => kind,
                None if is_parent => Kind::ChildBeforeParent,
                None => Kind::OutOfOrder,
            };

            let what = format!(
                "line {} of the output has {} of key {:?}, after {}",
                mention.line + 1,
                evidence.records[record].label(),
                copy.key,
                evidence.records[ahead].label()
            );
            let instance = Instance::new(what).of_witnessed([record, ahead]).because_of(cause);
            self.note(kind, false, instance);
        }
    }
}

/// Whether the consumer may have chosen to begin after this record at its very first start.
fn may_begin_later(testimony: &Testimony, at: Position) -> bool {
    let reads = &testimony.reads;
    let first = reads.of_shard(at.shard).find_map(|call| call.begin());
    let is_delivered = reads.has_delivered(at);
    testimony.first_shards.contains(&at.shard) && first != Some(Begin::TrimHorizon) && !is_delivered
}

/// A program may name a record in several kinds of line, such as "received" and "done". It has
/// processed the record as often as the rarest kind says. Words with digits are no part of a kind.
fn times_processed(item: &Item, output: &Output) -> usize {
    let mut kinds: HashMap<Vec<&str>, usize> = HashMap::new();
    for mention in &item.mentions {
        let words = output.lines[mention.line].split(|letter: char| !letter.is_alphanumeric());
        let fixed = words.filter(|word| !word.is_empty() && !word.contains(char::is_numeric));
        *kinds.entry(fixed.collect()).or_default() += 1;
    }
    kinds.into_values().min().unwrap_or_default()
}
