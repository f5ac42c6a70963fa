//! The newest marks of a group: vote, purge point, committed id, checkpoints, repairs.
//!
//! Pure. Invariant: the state of a checkpoint is in memory only until it is durable. Must not read
//! files.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Group, Place};
use crate::frame::{HEAD_BYTES, What};
use crate::{EntryId, EntryKind};

/// A value and where its newest durable frame lies.
#[derive(Clone, Debug)]
pub(crate) struct Kept<T> {
    pub(crate) value: T,
    pub(crate) place: Option<Place>,
}

/// Sets the value. The place stays that of the old frame until the new one is durable.
pub(crate) fn keep<T>(kept: &mut Option<Kept<T>>, value: T) {
    let place = kept.as_ref().and_then(|kept| kept.place);
    *kept = Some(Kept { value, place });
}

/// A checkpoint: the state of the group's state machine after an entry.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    /// The last entry it covers.
    pub(crate) id: EntryId,
    /// Length of the state in bytes.
    pub(crate) len: u32,
    pub(crate) place: Option<Place>,
    /// The state, which is kept in memory until it is durable.
    pub(crate) state: Option<Bytes>,
}

impl Group {
    /// Adds a checkpoint. If it replaces a checkpoint of the same entry, it keeps the old frame's
    /// place until the new frame is durable.
    pub(crate) fn add_checkpoint(&mut self, mut checkpoint: Checkpoint) {
        let index = checkpoint.id.index;
        self.bad_checkpoints.remove(&index);

        // A new checkpoint is usually the newest. This path avoids searching and sorting the list.
        if self.checkpoints.last().is_none_or(|newest| newest.id.index < checkpoint.id.index) {
            self.checkpoints.push(checkpoint);
            return self.drop_old_checkpoints();
        }
        let same = self.checkpoints.iter().find(|kept| kept.id == checkpoint.id);
        checkpoint.place = checkpoint.place.or(same.and_then(|kept| kept.place));
        self.checkpoints.retain(|kept| kept.id.index != index);
        self.checkpoints.push(checkpoint);
        self.checkpoints.sort_by_key(|kept| kept.id.index);
        self.drop_old_checkpoints();
    }

    /// Of the checkpoints at or below the purge point, keeps only the newest. No replica can start
    /// from an older one, because the entries that follow it are purged.
    pub(crate) fn drop_old_checkpoints(&mut self) {
        let first = self.first();
        let below = self.checkpoints.iter().take_while(|kept| kept.id.index < first).count();
        self.checkpoints.drain(..below.saturating_sub(1));
    }

    /// Ids of the checkpoints that are not bad, and whose entry is in the log or is the purge
    /// point, rising.
    pub(crate) fn checkpoints(&self) -> impl DoubleEndedIterator<Item = EntryId> {
        let ids = self.checkpoints.iter().map(|kept| kept.id);
        ids.filter(|&id| self.is_listed(id))
    }

    fn is_listed(&self, checkpoint: EntryId) -> bool {
        self.holds(checkpoint) && !self.bad_checkpoints.contains(&checkpoint.index)
    }

    /// Ids of the checkpoints that would be listed if they were not bad, rising.
    pub(crate) fn bad_checkpoints(&self) -> impl Iterator<Item = EntryId> {
        let at = |index: &u64| self.checkpoints_upto(*index).last();
        self.bad_checkpoints.iter().filter_map(at).map(|kept| kept.id).filter(|&id| self.holds(id))
    }

    /// Whether the group is purged, and the checkpoint at the purge point is bad or missing.
    pub(crate) fn lacks_first_checkpoint(&self) -> bool {
        self.purged.as_ref().is_some_and(|kept| self.checkpoint_upto(kept.value.index).is_none())
    }

    pub(crate) fn set_checkpoint_bad(&mut self, applied: EntryId, is_bad: bool) {
        if is_bad {
            self.bad_checkpoints.insert(applied.index);
        } else {
            self.bad_checkpoints.remove(&applied.index);
        }
    }

    pub(crate) fn forget_checkpoint(&mut self, applied: EntryId) {
        self.checkpoints.retain(|kept| kept.id != applied);
        self.bad_checkpoints.remove(&applied.index);
    }

    /// The checkpoint that covers up to exactly this entry.
    pub(crate) fn checkpoint(&self, applied: EntryId) -> Option<&Checkpoint> {
        self.checkpoints_upto(applied.index).last().filter(|kept| kept.id == applied)
    }

    /// The newest of `checkpoints` that covers no entry after `index`.
    pub(crate) fn checkpoint_upto(&self, index: u64) -> Option<EntryId> {
        self.checkpoints_upto(index).iter().map(|kept| kept.id).rfind(|&id| self.is_listed(id))
    }

    /// The checkpoints up to `index`. The search is binary, because a busy shard makes some 100,000
    /// a day.
    fn checkpoints_upto(&self, index: u64) -> &[Checkpoint] {
        &self.checkpoints[..self.checkpoints.partition_point(|kept| kept.id.index <= index)]
    }

    /// All marks that have a durable frame, with its place.
    pub(crate) fn marks(&self) -> Vec<(What, Place)> {
        let mut marks = Vec::new();
        let mut add = |what: What, place: Option<Place>| {
            marks.extend(place.map(|place| (what, place)));
        };
        if let Some(kept) = &self.vote {
            add(What::Vote, kept.place);
        }
        if let Some(kept) = &self.purged {
            add(What::Purge { upto: kept.value }, kept.place);
        }
        if let Some(kept) = &self.committed {
            add(What::Committed { committed: kept.value }, kept.place);
        }
        for kept in &self.checkpoints {
            add(What::Checkpoint { applied: kept.id }, kept.place);
        }
        for (&index, place) in &self.repairs {
            let id = self.id(index).unwrap_or(EntryId { index, ..EntryId::default() });
            add(What::Repair { id, kind: EntryKind::Blank }, Some(*place));
        }
        marks
    }

    /// Places and bytes of the marks' durable frames.
    pub(crate) fn mark_bytes(&self) -> impl Iterator<Item = (Place, u64)> {
        let vote = self.vote.as_ref().map_or(0, |kept| kept.value.len() as u64);
        let single = [
            (self.purged.as_ref().and_then(|kept| kept.place), 0),
            (self.vote.as_ref().and_then(|kept| kept.place), vote),
            (self.committed.as_ref().and_then(|kept| kept.place), 0),
        ];
        let checkpoints = self.checkpoints.iter().map(|kept| (kept.place, u64::from(kept.len)));
        let marks = single.into_iter().chain(checkpoints);
        marks.filter_map(|(place, len)| Some((place?, len + HEAD_BYTES as u64)))
    }

    /// Changes the places of marks that compaction copied.
    pub(crate) fn move_marks(&mut self, moved: &BTreeMap<Place, Place>) {
        let single = [
            self.purged.as_mut().map(|kept| &mut kept.place),
            self.vote.as_mut().map(|kept| &mut kept.place),
            self.committed.as_mut().map(|kept| &mut kept.place),
        ];
        let checkpoints = self.checkpoints.iter_mut().map(|kept| &mut kept.place);
        for place in single.into_iter().flatten().chain(checkpoints) {
            if let Some(to) = place.and_then(|from| moved.get(&from)) {
                *place = Some(*to);
            }
        }
        for place in self.repairs.values_mut() {
            *place = moved.get(place).copied().unwrap_or(*place);
        }
    }

    /// Where the marks' durable frames lie.
    pub(super) fn mark_places(&self) -> impl Iterator<Item = Place> {
        let marks = [
            self.purged.as_ref().and_then(|kept| kept.place),
            self.vote.as_ref().and_then(|kept| kept.place),
            self.committed.as_ref().and_then(|kept| kept.place),
        ];
        marks.into_iter().chain(self.checkpoints.iter().map(|kept| kept.place)).flatten()
    }
}
