//! Updates the index and the segments' counters once a batch is durable.
//!
//! Must not do I/O.

use tristream_base::{invariant, planted};

use super::State;
use crate::frame::{Head, What};
use crate::group::{Dying, Kept, Place};

impl State {
    /// Records that a frame is durable, with its head and place.
    pub(crate) fn publish(&mut self, ticket: u64, head: &Head, place: Place) {
        if let Some(segment) = self.segments.get_mut(&place.segment) {
            segment.directory.note(head, place.offset);
            segment.frames += 1;
        }
        if head.what == What::DroppedBatches {
            set_place(self.dropped_batches.as_mut(), place);
            return;
        }

        let Some(group) = self.groups.get_mut(&head.group) else { return };
        match head.what {
            What::Entry { id, .. } => {
                let slot = group.slot_mut(id.index).filter(|slot| slot.ticket == ticket);
                let Some(slot) = slot else { return };
                slot.place = Some(place);
                self.hot_cache.push(head.group, id.index, slot);

                invariant!(
                    group.durable() == id.index.checked_sub(1),
                    "{id:?} of group {} became durable after entry {:?}",
                    head.group,
                    group.durable()
                );
                group.stored_upto(id.index);

                self.rewrite_budget += rewritable(u64::from(head.len));
                if let Some(segment) = self.segments.get_mut(&place.segment) {
                    segment.live_bytes += head.bytes();
                    segment.live_entries += 1;
                }
            }
            What::Repair { id, .. } => {
                if group.id(id.index) == Some(id) {
                    group.repairs.insert(id.index, place);
                    group.faulty.remove(&id.index);
                    group.unreadable.remove(&id.index);
                }
            }
            What::Vote if planted!(VoteLostWithSegment) => {}
            What::Vote => set_place(group.vote.as_mut(), place),
            What::Purge { .. } => set_place(group.purged.as_mut(), place),
            What::Committed { .. } => set_place(group.committed.as_mut(), place),
            What::Checkpoint { applied } => {
                let kept = group.checkpoints.iter_mut().rfind(|kept| kept.id == applied);
                if let Some(kept) = kept {
                    kept.place = Some(place);
                    kept.state = None;
                    group.set_checkpoint_bad(applied, false);
                }
            }
            What::Remove => group.tombstone = Some(place),
            What::Truncate { .. } | What::DroppedBatches => {}
        }
    }

    /// Subtracts the entries that a write removed from their segments' live counts, once that write
    /// is durable.
    pub(crate) fn count_dead(&mut self, dying: &Dying) {
        for (segment, dead) in &dying.0 {
            if let Some(segment) = self.segments.get_mut(segment) {
                segment.dying -= 1;
                segment.live_bytes = segment.live_bytes.saturating_sub(dead.bytes);
                segment.live_entries = segment.live_entries.saturating_sub(dead.entries);
                segment.removed_bytes += dead.removed_bytes;
            } else if let Some(by) = self.rewritten.get(segment)
                && let Some(by) = self.segments.get_mut(by)
            {
                // The segment was replaced by a rewritten one, whose live counts already exclude
                // these entries.
                by.dying -= 1;
            }
        }
    }
}

/// The rewrite budget that appending `bytes` earns, which is slightly less than `bytes`. See
/// `State::rewrite_budget`.
pub(crate) fn rewritable(bytes: u64) -> i64 {
    i64::try_from(bytes - bytes / 32).unwrap_or(i64::MAX)
}

fn set_place<T>(kept: Option<&mut Kept<T>>, place: Place) {
    if let Some(kept) = kept {
        kept.place = Some(place);
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::GroupId;

    use super::*;
    use crate::group::Group;
    use crate::segment::Header;
    use crate::state::{Segment, Write};

    #[test]
    fn what_dies_in_a_rewritten_segment_keeps_the_new_one_until_it_is_durable() {
        let header =
            Header { salt: 0, sequence: 1, log: 0, follows: 0, whole_upto: 0, rewritten: false };
        let mut state = State::default();
        state.segments.insert(1, Segment::new(header));
        state.groups.insert(GroupId(1), Group::default());
        let mut dying = Dying::default();
        dying.0.entry(1).or_default().entries = 3;
        let frames = Vec::new();
        state.enqueue(Write { frames, dying, done: None, room: None });
        assert!(state.lives_in(&[1].into()));
        let old = state.segments.remove(&1).unwrap();
        state.segments.insert(2, Segment { dying: old.dying, ..Segment::new(header) });
        state.rewritten.insert(1, 2);
        assert!(state.lives_in(&[2].into()));
        let write = state.take(1).remove(0);
        state.count_dead(&write.dying);
        assert!(!state.lives_in(&[2].into()));
    }
}
