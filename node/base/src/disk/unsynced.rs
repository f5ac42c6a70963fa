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
                new.insert(Undo { file, synced_len: stat.len(), overwritten: Vec::new() })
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
        for undo in std::mem::take(&mut *self.0.lock()).into_values() {
            for (offset, former) in undo.overwritten.iter().rev() {
                undo.file.write_all_at(former, *offset)?;
            }
            undo.file.set_len(undo.synced_len)?;
        }
        Ok(())
    }
}
