//! Compares a queue with its shards: forgets the records that are gone, and counts the others.
//!
//! Invariant: a delivery is dropped only for a reason that a lagging replica cannot get wrong: a
//! trim or a seal.

use std::ops::Range;

use prost::Message;
use serde::Serialize;
use tristream_proto::domain::RecordPosition;

use crate::state::Cursor;
use crate::{Place, Queue};

/// What a replica of a shard has applied. Positions are counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The number of records that the shard has ever stored.
    pub records: u64,
    /// The position after the last record that is known to have expired.
    pub begin: u64,
    /// No record before this position can be read.
    pub kept_from: u64,
    /// The position after the last record.
    pub end: u64,
    /// Whether no record will follow.
    pub is_sealed: bool,
}

/// The number of records of a queue in each state.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize)]
pub struct Counts {
    /// Ready to be received. After the queue has skipped records, this is an estimate until it has
    /// caught up.
    #[prost(uint64, tag = "1")]
    pub waiting: u64,
    /// Received, and within their visibility timeout.
    #[prost(uint64, tag = "2")]
    pub in_flight: u64,
    /// Dead letters.
    #[prost(uint64, tag = "3")]
    pub dead: u64,
    /// An estimate of those that expired without an acknowledgment.
    #[prost(uint64, tag = "4")]
    pub expired: u64,
    /// Whether a limit stops first deliveries.
    #[prost(bool, tag = "5")]
    pub is_full: bool,
}

impl Extent {
    /// Moves a cursor forward. The skipped records are estimated as if all entries held the same
    /// number.
    pub(crate) fn skip(&self, from: Cursor, to: u64) -> Cursor {
        let next = to.max(from.next);
        if next >= self.end {
            // A replica that has exactly the records before the cursor knows their number.
            let passed =
                if next == self.end { self.records } else { self.records.max(from.passed) };
            return Cursor { next, passed };
        }
        let index = |counter| u128::from(RecordPosition::from_counter(counter).index);
        let skipped = index(next) - index(from.next);
        let all = index(self.end) - index(from.next);
        let share = u128::from(self.records.saturating_sub(from.passed)) * skipped / all.max(1);
        Cursor { next, passed: from.passed + share as u64 }
    }
}

impl Queue {
    /// Takes note of a shard's records.
    pub fn observe(&mut self, shard: u32, extent: Extent) {
        self.extents.insert(shard, extent);
        let before = self.cursor(shard);
        let after = extent.skip(before, extent.begin);
        self.set_cursor(shard, after);
        let unread = if after.next > before.next {
            after.passed.saturating_sub(before.passed).max(1)
        } else {
            0
        };
        let unacknowledged = self.forget(shard, 0..extent.kept_from);
        self.count_expired(unread + unacknowledged);
        if extent.is_sealed {
            // A restore or a recovery has lost these records.
            self.forget(shard, extent.end..u64::MAX);
        }
    }

    /// Forgets the shards that the stream no longer has.
    pub fn retain_shards(&mut self, exists: impl Fn(u32) -> bool) {
        let unread = self.extents.keys().filter(|it| !exists(**it)).map(|it| self.unread(*it));
        let mut expired = unread.sum();
        self.extents.retain(|shard, _| exists(*shard));
        for (shard, _) in
            Vec::from_iter(self.rows.cursors.extract_if(.., |shard, _| !exists(*shard)))
        {
            expired += self.forget(shard, 0..u64::MAX);
            let changes = self.changes.get_or_insert_default();
            changes.cursors.remove(&shard);
            changes.deleted_cursors.push(shard);
        }
        self.count_expired(expired);
    }

    /// Whether every record that the shard will ever have was delivered.
    pub fn has_finished(&self, shard: u32) -> bool {
        self.extents.get(&shard).is_some_and(|it| it.is_sealed && it.end <= self.next(shard))
    }

    /// The counts as of the last observations.
    pub fn counts(&self) -> Counts {
        let unread: u64 = self.extents.keys().map(|shard| self.unread(*shard)).sum();
        Counts {
            waiting: unread + self.visible[0].len() as u64,
            in_flight: self.hidden[0].len() as u64,
            dead: (self.hidden[1].len() + self.visible[1].len()) as u64,
            expired: self.rows.expired,
            is_full: self.is_full(),
        }
    }

    fn unread(&self, shard: u32) -> u64 {
        let Cursor { next, passed } = self.cursor(shard);
        let ahead = self.extents.get(&shard).filter(|extent| extent.end > next);
        ahead.map_or(0, |extent| extent.records.saturating_sub(passed).max(1))
    }

    fn forget(&mut self, shard: u32, Range { start, end }: Range<u64>) -> u64 {
        let range = Place { shard, counter: start }..Place { shard, counter: end };
        let places = Vec::from_iter(self.rows.deliveries.range(range).map(|(place, _)| *place));
        places.iter().for_each(|place| self.set(*place, None));
        places.len() as u64
    }

    fn count_expired(&mut self, count: u64) {
        if count > 0 {
            self.rows.expired += count;
            self.changes.get_or_insert_default().expired += count;
        }
    }
}
