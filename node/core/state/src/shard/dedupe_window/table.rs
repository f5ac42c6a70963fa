//! The rows of a window in the order of their age, and an index that finds those of a call.
//!
//! Invariant: each place has one row at most, and the index, the bytes and the span always match
//! the rows. Must not know when a row is too old.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use hashbrown::HashTable;
use tristream_proto::domain::CallId;

use super::{Place, Row, pause};

/// Rows, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    rows: VecDeque<(Place, Row)>,
    /// The serial number of the oldest row. The other rows are numbered consecutively from it,
    /// wrapping around on overflow.
    first: u32,
    /// Serial numbers, by the hash of the row's call.
    by_call: HashTable<u32>,
    /// The hash has a random key, because clients choose their call IDs and could otherwise force
    /// collisions.
    hasher: RandomState,
    bytes: usize,
    span: Duration,
}

impl PartialEq for Table {
    fn eq(&self, other: &Table) -> bool {
        (&self.rows, self.by_call.len(), self.bytes, self.span)
            == (&other.rows, other.by_call.len(), other.bytes, other.span)
    }
}

impl Eq for Table {}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Bytes of the encoded rows, each counted with a header of its own.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Time between the oldest row and the newest one, with each gap capped at `PAUSE_MAX`.
    pub(super) fn span(&self) -> Duration {
        self.span
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Place, &Row)> {
        self.rows.iter().map(|(place, row)| (place, row))
    }

    /// The rows of a call, in no order.
    pub(super) fn of_call(&self, call: CallId) -> impl Iterator<Item = &(Place, Row)> {
        let serials = self.by_call.iter_hash(self.hasher.hash_one(call));
        let rows = serials.map(|serial| &self.rows[serial.wrapping_sub(self.first) as usize]);
        rows.filter(move |(_, row)| row.call == call)
    }

    /// Adds rows, and replaces any row with the same place, because parts of a parent's window may
    /// overlap. The cost grows with the number of existing rows that are newer than these, and
    /// there are any only after a merge of two shards.
    pub(super) fn insert(&mut self, mut rows: Vec<(Place, Row)>) {
        let Some(oldest) = rows.iter().map(|(place, _)| *place).min() else { return };
        while self.rows.back().is_some_and(|(place, _)| *place >= oldest) {
            rows.extend(self.pop_newest());
        }
        // The sort is stable, so a new row precedes an old one with the same place, and is the one
        // that is kept.
        rows.sort_by_key(|(place, _)| *place);
        rows.dedup_by_key(|(place, _)| *place);
        if self.len() + rows.len() > self.rows.capacity() {
            // Grow by an eighth instead of doubling, because a ring buffer eventually touches all
            // of its memory.
            self.rows.reserve_exact(rows.len() + self.len() / 8);
        }
        rows.into_iter().for_each(|(place, row)| self.push(place, row));
    }

    pub(super) fn pop_oldest(&mut self) {
        let Some((place, row)) = self.rows.pop_front() else { return };
        self.forget(&row, self.first);
        self.first = self.first.wrapping_add(1);
        if let Some((next, _)) = self.rows.front() {
            self.span -= pause(place.arrival, next.arrival);
        }
        if self.len() < self.rows.capacity() / 3 * 2 {
            self.rows.shrink_to(self.len() + self.len() / 8);
            self.by_call.shrink_to_fit(rehash(&self.rows, self.first, &self.hasher));
        }
    }

    fn pop_newest(&mut self) -> Option<(Place, Row)> {
        let (place, row) = self.rows.pop_back()?;
        self.forget(&row, self.next_serial());
        if let Some((before, _)) = self.rows.back() {
            self.span -= pause(before.arrival, place.arrival);
        }
        Some((place, row))
    }

    fn push(&mut self, place: Place, row: Row) {
        if let Some((before, _)) = self.rows.back() {
            self.span += pause(before.arrival, place.arrival);
        }
        self.bytes += row.cost_bytes();
        let hash = self.hasher.hash_one(row.call);
        let serial = self.next_serial();
        self.rows.push_back((place, row));
        self.by_call.insert_unique(hash, serial, rehash(&self.rows, self.first, &self.hasher));
    }

    fn forget(&mut self, row: &Row, serial: u32) {
        self.bytes -= row.cost_bytes();
        if let Ok(found) =
            self.by_call.find_entry(self.hasher.hash_one(row.call), |it| *it == serial)
        {
            found.remove();
        }
        #[cfg(test)]
        assert_eq!(self.by_call.len(), self.rows.len());
    }

    fn next_serial(&self) -> u32 {
        self.first.wrapping_add(self.len() as u32)
    }
}

fn rehash(rows: &VecDeque<(Place, Row)>, first: u32, hasher: &RandomState) -> impl Fn(&u32) -> u64 {
    move |serial| hasher.hash_one(rows[serial.wrapping_sub(first) as usize].1.call)
}
