//! A run describes all entries of one group in one sealed segment, in a fixed amount of memory.
//!
//! Pure. Invariant: `table_at` is the row of the run's first entry in the footer's table of entry
//! positions. Must not read footers.

use super::{Dying, Part};

/// Consecutive entries of one group in one sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) segment: u64,
    pub(crate) first: u64,
    pub(crate) count: u64,
    pub(crate) table_at: u64,
    /// The size of the entries, including their heads. It is an estimate once the run has been cut.
    pub(crate) bytes: u64,
    /// Bounds of the entries' stamps, not counting entries without one. They may be too wide, never
    /// too narrow.
    pub(crate) stamp_min: u64,
    pub(crate) stamp_max: u64,
}

impl Run {
    /// Creates a run of `count` entries, from index `first` on, out of the group's `part` of a
    /// segment.
    pub(crate) fn of(segment: u64, part: &Part, first: u64, count: u64) -> Run {
        Run {
            segment,
            first,
            count,
            table_at: part.table_at + (first - part.first),
            bytes: share(part.bytes, count, part.count),
            stamp_min: part.stamp_min,
            stamp_max: part.stamp_max,
        }
    }

    /// The index after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.count
    }

    /// Removes the entries from `from` on.
    pub(crate) fn cut_from(&mut self, from: u64, dying: &mut Dying) {
        self.shrink(self.end() - from.clamp(self.first, self.end()), dying);
    }

    /// Removes the entries before `to`.
    pub(crate) fn cut_before(&mut self, to: u64, dying: &mut Dying) {
        let gone = to.clamp(self.first, self.end()) - self.first;
        self.shrink(gone, dying);
        self.first += gone;
        self.table_at += gone;
    }

    fn shrink(&mut self, gone: u64, dying: &mut Dying) {
        let bytes = share(self.bytes, gone, self.count);
        self.bytes -= bytes;
        self.count -= gone;
        dying.add(self.segment, gone, bytes);
    }
}

/// Estimates the size of `some` entries, given that `all` entries take `bytes`.
fn share(bytes: u64, some: u64, all: u64) -> u64 {
    if some == all {
        return bytes;
    }
    (u128::from(bytes) * u128::from(some) / u128::from(all.max(1))) as u64
}
