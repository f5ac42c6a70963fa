//! Reads checkpoints, and notes the *bad* ones: those that were unreadable or damaged.
//!
//! Invariant: a checkpoint is forgotten only if another can take its place. A bad one is therefore
//! only left out of the group's list, until it is read again or replaced. The exception is a
//! damaged one above the purge point, because an earlier state and the entries still lead to it.
//! Must not know how a checkpoint is replaced.

use std::io;

use bytes::Bytes;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;

use crate::fetch::fetch_one;
use crate::frame::{Frame, What};
use crate::group::{Group, Place};
use crate::segment::{damaged, name};
use crate::{EntryId, GroupLog, Shared};

impl GroupLog {
    /// The state of the checkpoint that covers exactly up to `applied`; `None` when the log has
    /// none.
    ///
    /// # Errors
    /// `InvalidData`: the checkpoint is damaged on disk. Any other error comes from the disk. In
    /// both cases the log no longer lists it. Retrying is safe.
    #[boxed]
    pub async fn read_checkpoint(&self, applied: EntryId) -> io::Result<Option<Bytes>> {
        loop {
            let place = {
                let state = self.shared.state.lock();
                let group = state.groups.get(&self.group).filter(|group| group.holds(applied));
                let Some(kept) = group.and_then(|group| group.checkpoint(applied)) else {
                    return Ok(None);
                };
                if let Some(bytes) = &kept.state {
                    return Ok(Some(bytes.clone()));
                }
                let Some(place) = kept.place else { return Ok(None) };
                place
            };

            if let Some(frame) = self.shared.checkpoint_at(self.group, applied, place).await? {
                return Ok(Some(frame.payload));
            }
        }
    }

    /// The checkpoints that the log keeps but does not list, in index order.
    pub fn bad_checkpoints(&self) -> Vec<EntryId> {
        let state = self.shared.state.lock();
        let group = state.groups.get(&self.group);
        group.map(|group| group.bad_checkpoints().collect()).unwrap_or_default()
    }

    /// Whether the group is purged, and the checkpoint at the purge point is bad or missing.
    pub fn lacks_first_checkpoint(&self) -> bool {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).is_some_and(Group::lacks_first_checkpoint)
    }

    /// Reads the bad checkpoints again. Those that turn out to be intact are listed again.
    #[boxed]
    pub async fn read_bad_checkpoints(&self) {
        for applied in self.bad_checkpoints() {
            if let Err(error) = self.read_checkpoint(applied).await {
                tracing::debug!(%error, "a checkpoint is still bad");
            }
        }
    }

    /// Forgets the bad checkpoints between the purge point and `replacement`, a checkpoint that
    /// must be durable and readable.
    pub fn forget_bad_checkpoints(&self, replacement: EntryId) {
        let mut state = self.shared.state.lock();
        let Some(group) = state.groups.get_mut(&self.group) else { return };

        let replaced = group.first()..replacement.index;
        let bad: Vec<EntryId> = group.bad_checkpoints().collect();
        for applied in bad {
            if replaced.contains(&applied.index) {
                group.forget_checkpoint(applied);
            }
        }
    }
}

impl Shared {
    /// Reads a checkpoint from `place`, and notes whether it is bad. Returns `None` if the read
    /// fails because the checkpoint has moved or been replaced meanwhile.
    pub(crate) async fn checkpoint_at(
        &self,
        group: GroupId,
        applied: EntryId,
        place: Place,
    ) -> io::Result<Option<Frame>> {
        let read = self.frame_at(place).await;

        let mut state = self.state.lock();
        let known = state.groups.get_mut(&group).filter(|known| is_at(known, applied, place));
        let is_wanted = |frame: &Frame| {
            frame.head.group == group && frame.head.what == What::Checkpoint { applied }
        };
        let index = applied.index;
        let segment = name(place.segment);

        match (read, known) {
            (Ok(Some(frame)), known) if is_wanted(&frame) => {
                known.into_iter().for_each(|known| known.set_checkpoint_bad(applied, false));
                Ok(Some(frame))
            }
            (_, None) => Ok(None),
            (Ok(_), Some(known)) => {
                if index >= known.first() || planted!(FailedReadIsDamage) {
                    known.forget_checkpoint(applied);
                } else {
                    known.set_checkpoint_bad(applied, true);
                }
                Err(damaged(format!(
                    "group {group}: the checkpoint at {index} is damaged, in segment {segment}"
                )))
            }
            (Err(error), Some(known)) => {
                known.set_checkpoint_bad(applied, true);
                Err(io::Error::other(format!(
                    "group {group}: the checkpoint at {index} cannot be read: {error}"
                )))
            }
        }
    }

    /// The frame at `place`; `None` if it is damaged, or its segment is gone.
    pub(crate) async fn frame_at(&self, place: Place) -> io::Result<Option<Frame>> {
        let salt = self.state.lock().segments.get(&place.segment).map(|known| known.header.salt);
        let (Some(salt), Some(file)) = (salt, self.file(place.segment)?) else { return Ok(None) };
        fetch_one(&*file, salt, place.offset).await
    }
}

/// Whether the frame at `place` is the only copy of this checkpoint.
fn is_at(group: &Group, applied: EntryId, place: Place) -> bool {
    group.checkpoint(applied).is_some_and(|kept| kept.place == Some(place) && kept.state.is_none())
}
