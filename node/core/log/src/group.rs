//! The index of one group: where its entries are stored, and its newest marks (vote, checkpoints
//! and the like).
//!
//! Pure. The entries in one sealed segment share a *run*, which takes about 60 bytes however many
//! they are. An entry has a *slot* of its own while its segment is not sealed, or while its payload
//! is in memory.
//!
//! ```text
//!  purged |  run  |   run   |  run  |
//!                       | slot slot slot slot slot slot     (may overlap the runs: hot cache)
//!         first         base              ^ durable       next
//! ```
//!
//! Invariants: entries are consecutive and follow the purge point; slots end at `next`, and entries
//! before `base` are in runs; all entries in runs are durable. A `place` is the location of the
//! newest *durable* frame, even while a newer value waits to be written. Must not know about files.

mod marks;
mod run;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tristream_base::invariant;

use super::frame::{HEAD_BYTES, Head};
use super::segment::directory::Part;
use super::term_index::TermIndex;
use super::{EntryId, EntryKind, GroupState};

pub(super) use marks::{Checkpoint, Kept, keep};
pub(super) use run::Run;

/// The list of slots is not shrunk while its capacity is at most this.
const SLOTS_KEPT: usize = 32;

/// Where the head of a durable frame begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) segment: u64,
    pub(super) offset: u64,
}

/// The entries that a queued write removes, by segment. They count as dead only once that write is
/// durable.
#[derive(Debug, Default)]
pub(super) struct Dying(pub(super) BTreeMap<u64, DyingIn>);

/// The entries that a queued write removes from one segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DyingIn {
    pub(super) bytes: u64,
    pub(super) entries: u64,
    /// The part of `bytes` that belongs to groups that were removed or cleared.
    pub(super) removed_bytes: u64,
}

impl Dying {
    fn add(&mut self, segment: u64, entries: u64, bytes: u64) {
        let dying = self.0.entry(segment).or_default();
        dying.entries += entries;
        dying.bytes += bytes;
    }
}

/// What the index knows about a single entry.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    /// A unique number, which distinguishes this entry from truncated ones that had the same index.
    pub(super) ticket: u64,
    pub(super) stamp_ms: u64,
    /// Length of the payload.
    pub(super) len: u32,
    pub(super) place: Option<Place>,
    /// Kept until the entry is durable, then while the hot cache's budget allows.
    pub(super) payload: Option<(EntryKind, Bytes)>,
}

impl Slot {
    /// Bytes of its frame.
    pub(super) fn bytes(&self) -> u64 {
        HEAD_BYTES as u64 + u64::from(self.len)
    }
}

/// The index of one group.
#[derive(Default)]
pub(super) struct Group {
    pub(super) removed: bool,
    /// The place of the newest durable frame that says that the group was removed.
    pub(super) tombstone: Option<Place>,
    pub(super) purged: Option<Kept<EntryId>>,
    pub(super) vote: Option<Kept<Bytes>>,
    pub(super) committed: Option<Kept<Option<EntryId>>>,
    /// The checkpoints, sorted by index: all above the purge point, and the newest at or below it.
    pub(super) checkpoints: Vec<Checkpoint>,
    /// The indexes of the checkpoints whose last read has failed, or has found damage.
    bad_checkpoints: BTreeSet<u64>,
    /// The entries whose read has failed, and has not been repeated with success.
    pub(super) unreadable: BTreeSet<u64>,
    /// The damaged entries, each with its frame's head if that is intact.
    pub(super) faulty: BTreeMap<u64, Option<Head>>,
    /// The places of the repair frames that replace damaged entries, by entry index.
    pub(super) repairs: BTreeMap<u64, Place>,
    term_index: TermIndex,
    runs: VecDeque<Run>,
    slots: VecDeque<Slot>,
    /// Index of the first slot.
    base: u64,
    /// The index after the last durable entry.
    durable_next: u64,
}

impl Group {
    /// About how many bytes the entries from `index` on have.
    pub(super) fn bytes_from(&self, index: u64) -> u64 {
        let slots_from = if self.slots.is_empty() { u64::MAX } else { self.base };
        let of_run = |run: &Run| {
            let count = run.end().min(slots_from).saturating_sub(run.first.max(index));
            run.bytes.saturating_mul(count) / run.count.max(1)
        };
        let slots = self.slots.iter().skip(index.saturating_sub(self.base) as usize);
        self.runs.iter().map(of_run).chain(slots.map(Slot::bytes)).sum()
    }

    /// Index of the next entry.
    pub(super) fn next(&self) -> u64 {
        self.base + self.slots.len() as u64
    }

    /// The index after the purge point, or 0 if nothing was purged. The first entry, if any, has
    /// this index.
    pub(super) fn first(&self) -> u64 {
        self.purged.as_ref().map_or(0, |purged| purged.value.index + 1)
    }

    /// Index of the last durable entry, or the purge point.
    pub(super) fn durable(&self) -> Option<u64> {
        self.durable_next.checked_sub(1)
    }

    /// Id of the entry at `index`.
    pub(super) fn id(&self, index: u64) -> Option<EntryId> {
        let known = (self.first()..self.next()).contains(&index);
        known.then(|| self.term_index.id(index)).flatten()
    }

    /// Whether the log knows nothing of the group.
    pub(super) fn is_empty(&self) -> bool {
        self.purged.is_none()
            && self.vote.is_none()
            && self.committed.as_ref().is_none_or(|committed| committed.value.is_none())
            && self.checkpoints.is_empty()
            && self.next() == 0
    }

    /// Returns each leader's last entry within `first..=last`, or `None` if the log lacks part of
    /// that range.
    pub(super) fn lasts(&self, first: u64, last: u64) -> Option<Vec<EntryId>> {
        let known = self.first() <= first && first <= last && last < self.next();
        known.then(|| self.term_index.lasts(first, last))
    }

    /// The entry at `index`, if it has a slot.
    pub(super) fn slot(&self, index: u64) -> Option<&Slot> {
        let at = index.checked_sub(self.base)?;
        self.slots.get(usize::try_from(at).ok()?)
    }

    /// The entry at `index`, if it has a slot.
    pub(super) fn slot_mut(&mut self, index: u64) -> Option<&mut Slot> {
        let at = index.checked_sub(self.base)?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }

    /// The run with the entry at `index`.
    pub(super) fn run(&self, index: u64) -> Option<&Run> {
        let at = self.runs.partition_point(|run| run.end() <= index);
        self.runs.get(at).filter(|run| run.first <= index)
    }

    /// The runs, sorted by index.
    pub(super) fn runs(&self) -> impl DoubleEndedIterator<Item = &Run> {
        self.runs.iter()
    }

    /// The slots that no run covers, with their indexes.
    pub(super) fn young_slots(&self) -> impl Iterator<Item = (u64, &Slot)> {
        let from = self.runs_end().max(self.base);
        let slots = (self.base..).zip(&self.slots);
        slots.skip((from - self.base) as usize)
    }

    /// Where the newest durable frame of the entry at `index` lies, when that is known without
    /// looking into a footer.
    pub(super) fn place(&self, index: u64) -> Option<Place> {
        if let Some(repaired) = self.repairs.get(&index) {
            return Some(*repaired);
        }
        if index < self.runs_end() {
            return None;
        }
        self.slot(index)?.place
    }

    /// Appends an entry, which must follow the last.
    pub(super) fn push(&mut self, id: EntryId, slot: Slot) {
        assert_eq!(id.index, self.next(), "entries are consecutive");
        self.term_index.push(id);
        self.slots.push_back(slot);
    }

    /// Appends a sealed segment's entries as a run. They must follow the last entry, and the group
    /// must have no slots yet.
    pub(super) fn push_run(&mut self, run: Run, term_index: &TermIndex) {
        assert!(run.first == self.next(), "entries are consecutive");
        assert!(self.slots.is_empty(), "entries are consecutive");
        self.term_index.extend(term_index);
        self.base = run.end();
        self.durable_next = run.end();
        self.runs.push_back(run);
    }

    /// Records that all entries up to `index` are durable.
    pub(super) fn stored_upto(&mut self, index: u64) {
        assert!(index < self.next(), "a durable entry is in the index");
        self.durable_next = self.durable_next.max(index + 1);
    }

    /// Adds a run for the group's live entries in a segment that has just got its footer.
    pub(super) fn seal(&mut self, segment: u64, part: &Part) {
        let from = part.first.max(self.runs_end()).max(self.base);
        let here = |index: &u64| {
            self.slot(*index).and_then(|slot| slot.place).is_some_and(|at| at.segment == segment)
        };
        let count = (from..part.end()).take_while(here).count() as u64;
        if count > 0 {
            self.runs.push_back(Run::of(segment, part, from, count));
        }
        self.drop_cold();
        self.check_bounds();
    }

    /// Removes slots that runs cover and whose payload is not in memory.
    pub(super) fn drop_cold(&mut self) {
        let covered = self.runs_end();
        while self.base < covered && self.slots.front().is_some_and(|slot| slot.payload.is_none()) {
            self.slots.pop_front();
            self.base += 1;
        }
        self.trim_slots();
    }

    /// Frees unused capacity of `slots`, which an idle group would otherwise keep forever.
    fn trim_slots(&mut self) {
        if self.slots.capacity() > SLOTS_KEPT.max(4 * self.slots.len()) {
            self.slots.shrink_to(2 * self.slots.len());
        }
    }

    /// Replaces all runs in `sources` by one in the rewritten `segment`. Returns the bytes of that
    /// run.
    pub(super) fn rewrite(&mut self, sources: &BTreeSet<u64>, segment: u64, part: &Part) -> u64 {
        let old = |run: &&Run| sources.contains(&run.segment);
        let Some(first) = self.runs.iter().find(old).map(|run| run.first) else { return 0 };
        let end = self.runs.iter().rev().find(old).map_or(first, Run::end);
        assert!(part.first <= first, "what counts was copied");
        assert!(end <= part.end(), "what counts was copied");
        self.runs.retain(|run| !sources.contains(&run.segment));
        let at = self.runs.partition_point(|run| run.first < first);
        let run = Run::of(segment, part, first, end - first);
        let bytes = run.bytes;
        self.runs.insert(at, run);
        bytes
    }

    /// Removes the entries from `index` on, and the checkpoints that cover any of them. Returns the
    /// slots of removed entries.
    pub(super) fn truncate_from(&mut self, index: u64, dying: &mut Dying) -> Vec<Slot> {
        let from = index.max(self.first()).min(self.next());
        let covered = self.runs_end();
        while let Some(run) = self.runs.back_mut().filter(|run| run.end() > from) {
            run.cut_from(from, dying);
            if run.count == 0 {
                self.runs.pop_back();
            }
        }
        let stay = from.saturating_sub(self.base).min(self.slots.len() as u64);
        let gone: Vec<Slot> = self.slots.drain(stay as usize..).collect();
        slots_die(&gone, self.base + stay, covered, dying);
        self.base = self.base.min(from);
        self.term_index.truncate_from(from);
        self.durable_next = self.durable_next.min(from);
        self.faulty.split_off(&from);
        self.unreadable.split_off(&from);
        self.repairs.split_off(&from);
        self.checkpoints.retain(|kept| kept.id.index < index);
        self.bad_checkpoints.split_off(&index);
        self.check_bounds();
        gone
    }

    /// Removes the entries up to `upto`. Returns the slots of removed entries.
    pub(super) fn purge(&mut self, upto: EntryId, dying: &mut Dying) -> Vec<Slot> {
        let to = upto.index.saturating_add(1);
        let covered = self.runs_end();
        while let Some(run) = self.runs.front_mut().filter(|run| run.first < to) {
            run.cut_before(to, dying);
            if run.count == 0 {
                self.runs.pop_front();
            }
        }
        let count = to.saturating_sub(self.base).min(self.slots.len() as u64);
        let gone: Vec<Slot> = self.slots.drain(..count as usize).collect();
        slots_die(&gone, self.base, covered, dying);
        self.trim_slots();
        self.base = self.base.max(to);
        if self.next() > to {
            self.term_index.forget_before(to)
        } else {
            self.term_index.clear()
        }
        self.durable_next = self.durable_next.max(to);
        self.faulty = self.faulty.split_off(&to);
        self.unreadable = self.unreadable.split_off(&to);
        self.bad_checkpoints = self.bad_checkpoints.split_off(&upto.index);
        self.repairs = self.repairs.split_off(&to);
        keep(&mut self.purged, upto);
        self.drop_old_checkpoints();
        self.check_bounds();
        gone
    }

    /// Forgets everything but the tombstone. Returns the slots of removed entries.
    pub(super) fn remove(&mut self, dying: &mut Dying) -> Vec<Slot> {
        let old = std::mem::take(self);
        old.runs.iter().for_each(|run| dying.add(run.segment, run.count, run.bytes));
        let covered = old.runs_end();
        let slots: Vec<Slot> = old.slots.into();
        slots_die(&slots, old.base, covered, dying);
        dying.0.values_mut().for_each(|dead| dead.removed_bytes = dead.bytes);
        self.removed = true;
        self.tombstone = old.tombstone;
        slots
    }

    /// Whether anything live lies in one of the segments.
    pub(super) fn lives_in(&self, segments: &BTreeSet<u64>) -> bool {
        let here = |place: &Place| segments.contains(&place.segment);
        self.runs.iter().any(|run| segments.contains(&run.segment))
            || self.young_slots().any(|(_, slot)| slot.place.as_ref().is_some_and(here))
            || self.mark_places().any(|place| here(&place))
            || self.repairs.values().any(here)
    }

    /// See [`crate::GroupLog::has_failed_reads`].
    pub(super) fn has_failed_reads(&self) -> bool {
        let has_bad_checkpoint = self.bad_checkpoints().next().is_some();
        self.lacks_first_checkpoint() || has_bad_checkpoint || !self.unreadable.is_empty()
    }

    /// The last entry, or the purge point.
    pub(super) fn last(&self) -> Option<EntryId> {
        let last = self.next().checked_sub(1).and_then(|index| self.id(index));
        last.or(self.purged.as_ref().map(|kept| kept.value))
    }

    /// The group's state as callers see it.
    pub(super) fn state(&self) -> GroupState {
        let last = self.last();
        let committed = self.committed.as_ref().and_then(|kept| kept.value);
        let committed = match (committed, last) {
            (Some(committed), Some(last)) if committed.index > last.index => Some(last),
            (Some(committed), Some(_)) => Some(committed),
            _ => None,
        };
        GroupState {
            purged: self.purged.as_ref().map(|kept| kept.value),
            last,
            vote: self.vote.as_ref().map(|kept| kept.value.clone()),
            committed,
            checkpoint: self.checkpoints().next_back(),
        }
    }

    /// Whether exactly this entry is in the log, or is the purge point.
    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.id(id.index) == Some(id) || self.purged.as_ref().is_some_and(|kept| kept.value == id)
    }

    /// Asserts that the purge point and the runs do not extend past the last durable entry, and
    /// that this entry is not past the end of the group's log.
    fn check_bounds(&self) {
        let bounds = || [self.first().max(self.runs_end()), self.durable_next, self.next()];
        invariant!(bounds().is_sorted(), "the bounds of a group are out of order: {:?}", bounds());
    }

    fn runs_end(&self) -> u64 {
        self.runs.back().map_or(0, Run::end)
    }
}

/// Adds removed slots, which begin at index `first`, to `dying`. It skips those before `covered`,
/// because they were already counted with their runs.
fn slots_die(slots: &[Slot], first: u64, covered: u64, dying: &mut Dying) {
    for (index, slot) in (first..).zip(slots) {
        if index >= covered
            && let Some(place) = slot.place
        {
            dying.add(place.segment, 1, slot.bytes());
        }
    }
}
