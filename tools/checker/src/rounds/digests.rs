//! What is kept of forgotten records: for each range of a shard, their number and a digest of their
//! positions, keys and data. The final readers must find the same, with rising numbers.
//!
//! Invariant: the ranges of a shard follow each other without a gap, and there are at most about
//! 256 of them.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::Round;
use crate::history::data::{abridged, digest};
use crate::history::{Fact, History, Map, Name, Position, SequenceNumber, Set, Stored};

/// Neighbors are joined while together they have at most this share of their shard's records.
const RANGES_AIMED: u64 = 128;

/// Some records of a shard. The sums of two ranges can be joined.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    count: u64,
    /// The same for any order.
    digest: u64,
    /// Whether a record came after one with the same or a higher number.
    is_out_of_order: bool,
}

impl Sum {
    /// `data` must be abridged.
    fn add(&mut self, number: SequenceNumber, key: &str, data: &[u8]) {
        self.count += 1;
        self.digest = self.digest.wrapping_add(digest((number, key, data)));
    }

    fn append(&mut self, later: Sum) {
        self.count += later.count;
        self.digest = self.digest.wrapping_add(later.digest);
    }

    /// How the records that a reader has `found` differ from these, if they do.
    fn difference(self, found: Sum) -> Option<Difference> {
        match found.count.cmp(&self.count) {
            Ordering::Less => Some(Difference::Missing(self.count - found.count)),
            Ordering::Equal if found.digest != self.digest => Some(Difference::Changed),
            _ if found.is_out_of_order => Some(Difference::Reordered),
            Ordering::Greater => Some(Difference::Extra),
            Ordering::Equal => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Difference {
    /// At least so many records.
    Missing(u64),
    /// At least one record.
    Changed,
    Extra,
    Reordered,
}

#[derive(Clone, Copy)]
struct Range {
    first: SequenceNumber,
    last: SequenceNumber,
    /// When the earliest of its records was sent, and when the last one was read.
    from_ms: u64,
    to_ms: u64,
    sum: Sum,
}

impl Range {
    fn append(&mut self, later: &Range) {
        self.last = later.last;
        self.from_ms = self.from_ms.min(later.from_ms);
        self.to_ms = later.to_ms;
        self.sum.append(later.sum);
    }
}

/// By shard.
#[derive(Default)]
pub(super) struct Digests(Map<Name, Vec<Range>>);

impl Digests {
    /// Adds the records that this round has settled.
    pub(super) fn add(&mut self, round: &Round) {
        let history = &round.history;
        let mut sent_ms = vec![u64::MAX; history.records().len()];
        let mut new = Map::<Name, Range>::default();

        for (at_ms, fact) in history.timed() {
            match fact {
                Fact::Sent(id) => sent_ms[id.index()] = at_ms.min(sent_ms[id.index()]),
                Fact::Read(reader, seen) if reader == round.model => {
                    let position = history.position(seen);
                    if history.is_settled(position) || !round.is_settled(position) {
                        continue;
                    }

                    let from_ms = history.record_of(seen).map_or(at_ms, |id| sent_ms[id.index()]);
                    let number = position.number;
                    let mut sum = Sum::default();
                    sum.add(number, &history[history[seen].key], &history[history[seen].data]);
                    let range = Range { first: number, last: number, from_ms, to_ms: at_ms, sum };
                    new.entry(position.shard).and_modify(|it| it.append(&range)).or_insert(range);
                }
                _ => {}
            }
        }

        for (shard, range) in new {
            let ranges = self.0.entry(shard).or_default();
            ranges.push(range);
            join_small(ranges, history);
        }
    }

    /// Leaves out the ranges of which a record may have expired by now.
    pub(super) fn compare(&self, audits: &[Audit], history: &History) -> Comparison {
        let mut comparison = Comparison::default();
        for (shard, ranges) in BTreeMap::from_iter(&self.0) {
            let due = ranges.iter().enumerate();
            for (index, range) in due.filter(|(_, it)| !history.is_past_retention(it.from_ms)) {
                // Several readers miss the same records.
                let mut lost = 0;
                for audit in audits {
                    let found = audit.shards[shard].sums[index];
                    comparison.checked += range.sum.count;
                    let Some(difference) = range.sum.difference(found) else { continue };

                    let (list, count) = match difference {
                        Difference::Missing(count) => (&mut comparison.losses, count),
                        Difference::Changed => (&mut comparison.losses, 1),
                        Difference::Extra => (&mut comparison.extras, 0),
                        Difference::Reordered => (&mut comparison.reorderings, 0),
                    };
                    list.push(tell(audit.reader, *shard, range, found));
                    lost = lost.max(count);
                }
                comparison.lost += lost as usize;
            }
        }
        comparison
    }
}

/// Joins neighbors that are small beside all records of their shard, and those that have expired.
fn join_small(ranges: &mut Vec<Range>, history: &History) {
    let has_expired = |range: &Range| history.is_past_retention(range.from_ms);
    let retained: u64 = ranges.iter().filter(|it| !has_expired(it)).map(|it| it.sum.count).sum();
    ranges.dedup_by(|later, earlier| {
        let are_small = earlier.sum.count + later.sum.count <= retained / RANGES_AIMED;
        let joins = has_expired(later) || are_small && !has_expired(earlier);
        if joins {
            earlier.append(later);
        }
        joins
    });
}

fn tell(reader: Name, shard: Name, range: &Range, found: Sum) -> String {
    let Range { first, last, from_ms, to_ms, sum } = range;
    let what = match sum.difference(found) {
        Some(Difference::Changed) => format!("other contents than the {} records", sum.count),
        Some(Difference::Reordered) => {
            format!("a repeat or another order in the {} records", sum.count)
        }
        _ => format!("{} records instead of the {}", found.count, sum.count),
    };
    let [from, to] = [from_ms, to_ms].map(|ms| *ms as f64 / 1000.0);
    format!(
        "{reader} has {what} that were put and read between {from:.1} s and {to:.1} s, in {shard} \
         from {first} to {last}"
    )
}

/// What the final readers have found of the forgotten records.
#[derive(Default)]
pub(super) struct Comparison {
    /// Each record counts once for each reader.
    pub(super) checked: u64,
    /// In words: each range in which a reader misses a record, or has it with other contents.
    pub(super) losses: Vec<String>,
    /// At least so many records are missing or changed.
    pub(super) lost: usize,
    /// The same for the ranges with further records, and for those with another order.
    pub(super) extras: Vec<String>,
    pub(super) reorderings: Vec<String>,
}

/// A final reader, who sums up the forgotten records instead of adding them to the history.
pub struct Audit {
    reader: Name,
    shards: Map<Name, Sums>,
    /// The settled positions whose records the history still has.
    carried: Set<Position>,
}

/// For each range of a shard: its last number, and what the reader has found in it.
struct Sums {
    lasts: Vec<SequenceNumber>,
    sums: Vec<Sum>,
    /// The number of the reader's previous record.
    previous: Option<SequenceNumber>,
}

impl Audit {
    pub(super) fn new(reader: Name, digests: &Digests, history: &History) -> Audit {
        let sums = |ranges: &Vec<Range>| Sums {
            lasts: ranges.iter().map(|range| range.last).collect(),
            sums: vec![Sum::default(); ranges.len()],
            previous: None,
        };
        Audit {
            reader,
            shards: digests.0.iter().map(|(shard, ranges)| (*shard, sums(ranges))).collect(),
            carried: history
                .positions()
                .iter()
                .filter(|at| history.is_settled(at))
                .copied()
                .collect(),
        }
    }

    /// Takes the reader's next record. Returns whether it also belongs in the history.
    pub fn take(&mut self, record: &Stored) -> bool {
        let Stored { position, key, data } = record;
        let Some(Sums { lasts, sums, previous }) = self.shards.get_mut(&position.shard) else {
            return true;
        };
        let is_out_of_order = previous.replace(position.number) >= Some(position.number);
        let Some(sum) = sums.get_mut(lasts.partition_point(|last| *last < position.number)) else {
            return true;
        };

        sum.add(position.number, key, &abridged(data));
        sum.is_out_of_order |= is_out_of_order;
        self.carried.contains(position)
    }
}
