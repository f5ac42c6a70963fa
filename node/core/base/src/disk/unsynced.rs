//! An undo log of the writes to real files that were not synced, so that a fault can discard them
//! as a power loss does.
//!
//! The writes themselves reach the files, so reads need no overlay and a killed process loses
//! nothing. Invariant: what a sync has covered, through any handle or name of the file, is never
//! undone. Must not know what the files hold.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::{fs, io};

use parking_lot::Mutex;

use super::{File, Note};

/// The files that were written since their last sync, by device and inode.
#[derive(Default)]
pub(crate) struct Unsynced(Mutex<BTreeMap<(u64, u64), Undo>>);

struct Undo {
    file: fs::File,
    synced_len: u64,
    /// The offset and the length of the oldest write.
    first: (u64, usize),
    /// Offsets and their former bytes, the oldest first.
    overwritten: Vec<(u64, Vec<u8>)>,
}

impl Unsynced {
    /// Saves what a write is about to overwrite.
    pub(crate) fn before_write(&self, file: &dyn File, offset: u64, len: usize) {
        if let Some(Err(error)) = file.as_std().map(|file| self.save(file, offset, len as u64)) {
            tracing::warn!(%error, "the fault power_loss will be unable to undo a write");
        }
    }

    /// The same for the write of a note.
    pub(crate) fn before_note(&self, note: &Note) {
        self.before_write(&*note.file, note.offset, note.bytes.len());
    }

    fn save(&self, file: &fs::File, offset: u64, len: u64) -> io::Result<()> {
        let mut files = self.0.lock();
        let stat = file.metadata()?;
        let undo = match files.entry((stat.dev(), stat.ino())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let file = file.try_clone()?;
                let first = (offset, len as usize);
                new.insert(Undo { file, synced_len: stat.len(), first, overwritten: Vec::new() })
            }
        };
        let mut former = vec![0; undo.synced_len.saturating_sub(offset).min(len) as usize];
        file.read_exact_at(&mut former, offset)?;
        undo.overwritten.push((offset, former));
        Ok(())
    }

    /// Makes the present content of a file survive.
    pub(crate) fn keep(&self, file: &dyn File) -> io::Result<()> {
        if let Some(stat) = file.as_std().map(fs::File::metadata).transpose()? {
            self.0.lock().remove(&(stat.dev(), stat.ino()));
        }
        Ok(())
    }

    /// Closes the files that were deleted, which frees their space.
    pub(crate) fn close_deleted(&self) {
        self.0.lock().retain(|_, undo| undo.file.metadata().is_ok_and(|it| it.nlink() > 0));
    }

    /// Returns every file to its content at its last sync.
    pub(crate) fn discard(&self) -> io::Result<()> {
        std::mem::take(&mut *self.0.lock()).values().try_for_each(Undo::discard)
    }

    /// The same, except that each file keeps the beginning of its oldest unsynced write.
    pub(crate) fn tear(&self) -> io::Result<()> {
        for undo in std::mem::take(&mut *self.0.lock()).values() {
            let (offset, len) = undo.first;
            let mut written = vec![0; len];
            undo.file.read_exact_at(&mut written, offset)?;
            undo.discard()?;

            // A tear within the zeros that pad a write would leave its content whole.
            let content_len = written.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
            undo.file.write_all_at(&written[..content_len / 2], offset)?;
        }
        Ok(())
    }
}

impl Undo {
    fn discard(&self) -> io::Result<()> {
        for (offset, former) in self.overwritten.iter().rev() {
            self.file.write_all_at(former, *offset)?;
        }
        self.file.set_len(self.synced_len)
    }
}
