//! Judges programs that write no lines, by their calls and their output.
//!
//! Invariant: the output decides what was lost, repeated or reordered, and the calls only explain
//! it.
//!
//! | part | file |
//! |---|---|
//! | the producer's order, and the records that it gave up | `witnessed/producer.rs` |
//! | whether a resent record may have other data | `witnessed/lookalikes.rs` |
//! | the consumer's gaps, repeats and order | `witnessed/consumer.rs` |
//! | which mistakes they had the occasion to make | `witnessed/situations.rs` |

mod consumer;
mod lookalikes;
mod producer;
mod situations;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use self::consumer::Item;
use super::facts::Facts;
use super::rows::{AROUND, CELLS_MAX, Cell, Rows};
use super::testimony::{Copy, Producer, Record, Testimony};

/// A testimony, and where the stream has its records.
pub(super) struct Evidence<'a> {
    pub(super) testimony: &'a Testimony,
    records: &'a [Record],
    /// By record, in the order of the stream.
    copies: Vec<Vec<Copy>>,
    /// By record: the first one with each ID has an item.
    items: Vec<Option<Item>>,
    /// The records that are not stored, but may have been resent with other data, and as which.
    rewritten: BTreeMap<usize, Option<usize>>,
}

impl<'a> Evidence<'a> {
    pub(super) fn of(facts: &Facts<'_>, testimony: &'a Testimony) -> Evidence<'a> {
        let records = &testimony.puts.records;
        let copies = testimony.puts.copies(facts.contents());
        let items = consumer::items(testimony, &copies);

        let mut rewritten = BTreeMap::new();
        if testimony.producer == Producer::Witnessed {
            rewritten = lookalikes::find(records);
        }
        Evidence { testimony, records, copies, items, rewritten }
    }

    pub(super) fn has_output_of_records(&self) -> bool {
        self.testimony.output.is_some() && !self.records.is_empty()
    }

    /// The picture of two records of one key, and of those around them. Each has its number within
    /// the key.
    pub(super) fn rows(&self, title: &'static str, about: [usize; 2]) -> Rows {
        let subject = &self.records[about[0]];
        let is_alike = |record: &Record| record.key == subject.key && record.run() == subject.run();
        let alike = (0..self.records.len()).filter(|record| is_alike(&self.records[*record]));
        let alike = Vec::from_iter(alike);

        let places = about.iter().filter_map(|record| alike.binary_search(record).ok());
        let around = |place: usize| place.saturating_sub(AROUND)..alike.len().min(place + AROUND);
        let shown = BTreeSet::from_iter(places.flat_map(around));

        let mut intended = Vec::new();
        let mut stored = Vec::new();
        let mut processed = Vec::new();
        for place in shown {
            let record = alike[place];
            let cell = |owner: &str| Cell { number: place as u64 + 1, owner: owner.to_owned() };
            intended.push((record, cell(&subject.first().caller.program)));
            for copy in &self.copies[record] {
                stored.push(((copy.at, copy.entry), cell(&copy.at.shard)));
            }
            for mention in self.items[record].iter().flat_map(|item| &item.mentions) {
                processed.push((*mention, cell("output")));
            }
        }

        let processed = self.testimony.output.as_ref().map(|_| row(processed));
        let rows = [Some(row(intended)), Some(row(stored)), processed];
        Rows { title, key: subject.key.clone(), rows, lost: Vec::new() }
    }
}

fn row<Order: Ord>(mut cells: Vec<(Order, Cell)>) -> Vec<Cell> {
    cells.sort_by(|(one, _), (other, _)| one.cmp(other));
    cells.into_iter().map(|(_, cell)| cell).take(CELLS_MAX).collect()
}
