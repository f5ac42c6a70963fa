//! Selects the records of one key and producer that a picture shows as intended, as stored and as
//! processed.

use std::collections::HashSet;

use super::facts::Facts;

/// The length of a row.
pub(crate) const CELLS_MAX: usize = 16;
/// How many records are shown around each of the two that a picture is about.
pub(super) const AROUND: usize = 4;

#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) title: &'static str,
    pub(crate) key: String,
    /// A row is `None` if no program has recorded it.
    pub(crate) rows: [Option<Vec<Cell>>; 3],
    /// The numbers of the records that the cluster has lost.
    pub(crate) lost: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct Cell {
    pub(crate) number: u64,
    /// Its producer, its shard or its consumer.
    pub(crate) owner: String,
}

impl Rows {
    pub(super) fn of(
        facts: &Facts<'_>,
        title: &'static str,
        about: [usize; 2],
        consumer: usize,
    ) -> Rows {
        let records = &facts.records;
        let subject = &facts.records[about[0]];
        let is_alike =
            |id: &usize| records[*id].key == subject.key && records[*id].by == subject.by;
        let mut intended = Vec::from_iter((0..records.len()).filter(is_alike));
        intended.sort_by_key(|id| records[*id].number);
        let places = about.iter().filter_map(|id| intended.iter().position(|it| it == id));
        let around = |at: usize| intended.iter().skip(at.saturating_sub(AROUND)).take(2 * AROUND);
        let shown: HashSet<usize> = places.flat_map(around).copied().collect();
        let row = |all: &mut dyn Iterator<Item = (usize, &str)>| {
            let cells = all.filter(|(id, _)| shown.contains(id)).take(CELLS_MAX);
            cells
                .map(|(id, it)| Cell { number: records[id].number, owner: it.to_owned() })
                .collect()
        };
        let rows = [
            (!subject.sent.is_empty())
                .then(|| row(&mut intended.iter().map(|id| (*id, subject.by)))),
            Some(row(&mut facts.in_order().map(|(at, id)| (id, at.shard.as_str())))),
            facts.consumers.get(consumer).map(|consumer| {
                let steps = consumer.processed.iter();
                row(&mut steps.filter_map(|it| Some((*facts.stored.get(it.at)?, it.by))))
            }),
        ];
        let lost = shown.iter().map(|id| &records[*id]).filter(|it| it.is_lost);
        Rows { title, key: subject.key.to_owned(), rows, lost: lost.map(|it| it.number).collect() }
    }
}
