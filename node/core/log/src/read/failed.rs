//! Failed reads: an error of the disk says nothing about the bytes, so it is no damage.
//!
//! The log notes what it could not read, so that the caller can try again later, and replace what
//! stays unreadable. Invariant: such a note hides no entry and drops nothing. Must not know the
//! peers.

use std::io;

use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;

use crate::{Faulty, GroupLog, Log, Shared};

/// The disk has failed to read an entry, which may well be intact. It is wrapped in an `io::Error`.
#[derive(Debug, thiserror::Error)]
#[error("group {group}: entry {index} cannot be read: {cause}")]
pub struct Unreadable {
    /// Its group.
    pub group: GroupId,
    /// Its index.
    pub index: u64,
    /// The error of the disk.
    pub cause: io::Error,
}

impl Unreadable {
    /// The unreadable entry, if that is what the error is about.
    pub fn of(error: &io::Error) -> Option<&Unreadable> {
        error.get_ref()?.downcast_ref()
    }
}

impl Shared {
    /// Notes why the entry `index` could not be read from its segment, and returns the error for
    /// the reader: a [`Faulty`] or an [`Unreadable`].
    pub(crate) fn blame(&self, group: GroupId, index: u64, cause: io::Error) -> io::Error {
        if Faulty::of(&cause).is_some() {
            return cause;
        }

        // Such damage is in the footer, without which the entry cannot be found.
        if cause.kind() == io::ErrorKind::InvalidData {
            if self.mark_faulty(&mut self.state.lock(), group, index, None) {
                tracing::warn!(%group, index, %cause, "log entry is damaged on disk");
            }
            return Faulty { group, index }.error();
        }

        self.mark_unreadable(group, index);
        io::Error::other(Unreadable { group, index, cause })
    }

    pub(crate) fn mark_unreadable(&self, group: GroupId, index: u64) {
        if let Some(known) = self.state.lock().groups.get_mut(&group)
            && known.id(index).is_some()
        {
            known.unreadable.insert(index);
        }
    }
}

impl Log {
    /// The groups for which [`GroupLog::has_failed_reads`] holds.
    pub fn groups_with_failed_reads(&self) -> Vec<GroupId> {
        let state = self.shared.state.lock();
        let failed = state.groups.iter().filter(|(_, group)| group.has_failed_reads());
        failed.map(|(id, _)| *id).collect()
    }
}

impl GroupLog {
    /// Whether the group has unreadable entries or bad checkpoints, or lacks the checkpoint at its
    /// purge point.
    pub fn has_failed_reads(&self) -> bool {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).is_some_and(|group| group.has_failed_reads())
    }

    /// The entries whose read has failed, until [`GroupLog::stays_unreadable`] has read them or
    /// [`GroupLog::repair`] has replaced them.
    pub fn unreadable(&self) -> Vec<u64> {
        let state = self.shared.state.lock();
        let group = state.groups.get(&self.group);
        group.map(|group| group.unreadable.iter().copied().collect()).unwrap_or_default()
    }

    /// Reads an entry again, and returns whether the disk fails again.
    #[boxed]
    pub async fn stays_unreadable(&self, index: u64) -> bool {
        let read = self.read(index..index + 1, 1).await;
        if read.is_err_and(|error| Unreadable::of(&error).is_some()) {
            return true;
        }

        if let Some(group) = self.shared.state.lock().groups.get_mut(&self.group) {
            group.unreadable.remove(&index);
        }
        self.shared.compaction.notify_one();
        false
    }

    /// Writes the footer of an entry's segment again if that is what cannot be read. This reads the
    /// whole segment, so it is not repeated for a footer that has been rebuilt.
    ///
    /// # Errors
    /// The blocks of the segment cannot be read either.
    #[boxed]
    pub async fn repair_footer_of(&self, index: u64) -> io::Result<()> {
        let segment = {
            let state = self.shared.state.lock();
            let run = state.groups.get(&self.group).and_then(|group| group.run(index));
            let segment = run.and_then(|run| state.segments.get(&run.segment));
            segment.filter(|known| !known.is_footer_rebuilt).map(|known| known.header.sequence)
        };
        if let Some(segment) = segment {
            self.shared.repair_footer(segment).await?;
        }
        Ok(())
    }
}
