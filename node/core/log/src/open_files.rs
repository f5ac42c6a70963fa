//! Caches a bounded number of segment files that are open for reading, and closes the least
//! recently used first.
//!
//! Invariant: once compaction has taken the file of a segment it removes, no reader gets that file,
//! so that none reads while the pool overwrites it. No file is opened under the lock, because that
//! can hang. Must not know what files hold.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tristream_base::disk::{Disk, File, Open};

use super::segment::{self, footer};

/// Most files that are kept open.
const OPEN_MAX: usize = 64;

/// The open files.
pub(super) struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: BTreeMap<u64, (Arc<dyn File>, u64)>,
    /// Files that were evicted from `open` but that readers still hold. Their handles are reused,
    /// because the pool checks a handle's reference count for readers, and would miss those of a
    /// second handle.
    lent: BTreeMap<u64, Weak<dyn File>>,
    /// The footers that were rebuilt because the disk could not read them.
    footers: BTreeMap<u64, KeptFooter>,
    /// Segments that compaction is removing.
    leaving: BTreeSet<u64>,
    /// How many segments have left.
    departures: u64,
    uses: u64,
}

/// A footer in memory, without its trailer.
#[derive(Clone)]
pub(super) struct KeptFooter {
    offset: u64,
    bytes: Bytes,
}

impl KeptFooter {
    /// This range of the file, if it lies within the footer.
    pub(super) fn get(&self, offset: u64, len: usize) -> Option<Bytes> {
        let from = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let to = from.checked_add(len)?;
        (to <= self.bytes.len()).then(|| self.bytes.slice(from..to))
    }
}

impl Files {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Files {
        Files { disk, dir, state: Mutex::new(State::default()) }
    }

    /// The file of a segment.
    ///
    /// # Errors
    /// `NotFound`: it is removed or being removed. Others: the disk's.
    pub(super) fn get(&self, sequence: u64) -> io::Result<Arc<dyn File>> {
        loop {
            let departures = {
                let mut state = self.state.lock();
                if let Some(file) = state.cached(sequence)? {
                    return Ok(file);
                }
                state.departures
            };

            let opened = self.open(sequence)?;

            let mut state = self.state.lock();
            if let Some(file) = state.cached(sequence)? {
                return Ok(file);
            }
            // Otherwise the pool may have this file by now.
            if state.departures == departures {
                state.insert(sequence, Arc::clone(&opened));
                return Ok(opened);
            }
        }
    }

    /// Keeps the footer of a segment in memory, until the segment is removed.
    pub(super) fn keep_footer(&self, sequence: u64, encoded: &footer::Encoded) {
        let kept = KeptFooter { offset: encoded.trailer.blocks_end, bytes: encoded.footer.clone() };
        self.state.lock().footers.insert(sequence, kept);
    }

    /// The footer of a segment, if it is kept in memory.
    pub(super) fn footer(&self, sequence: u64) -> Option<KeptFooter> {
        self.state.lock().footers.get(&sequence).cloned()
    }

    fn open(&self, sequence: u64) -> io::Result<Arc<dyn File>> {
        self.disk.open(&segment::path(&self.dir, sequence), Open::Existing)
    }

    /// Takes the file of a segment that is going to be removed. Readers no longer get it.
    pub(super) fn take(&self, sequence: u64) -> io::Result<Arc<dyn File>> {
        let known = {
            let mut state = self.state.lock();
            state.leaving.insert(sequence);
            state.take(sequence)
        };
        known.map_or_else(|| self.open(sequence), Ok)
    }

    /// Ends the effect of `take`, which makes `get` fail for this segment. Call it once the removal
    /// has succeeded or failed.
    pub(super) fn left(&self, sequence: u64) {
        let mut state = self.state.lock();
        state.leaving.remove(&sequence);
        state.footers.remove(&sequence);
        state.departures += 1;
    }
}

impl State {
    /// The file of a segment, if it is open. It becomes the most recently used one.
    fn cached(&mut self, sequence: u64) -> io::Result<Option<Arc<dyn File>>> {
        if self.leaving.contains(&sequence) {
            return Err(io::ErrorKind::NotFound.into());
        }

        let Some(file) = self.take(sequence) else { return Ok(None) };
        self.insert(sequence, Arc::clone(&file));
        Ok(Some(file))
    }

    /// Removes and returns the handle that is kept open, or that a reader still holds.
    fn take(&mut self, sequence: u64) -> Option<Arc<dyn File>> {
        match self.open.remove(&sequence) {
            Some((file, _)) => Some(file),
            None => self.lent.remove(&sequence)?.upgrade(),
        }
    }

    fn insert(&mut self, sequence: u64, file: Arc<dyn File>) {
        self.uses += 1;
        self.open.insert(sequence, (file, self.uses));
        if self.open.len() > OPEN_MAX {
            self.close_oldest();
        }
    }

    fn close_oldest(&mut self) {
        let oldest = self.open.iter().min_by_key(|(_, (_, used))| *used);
        let Some(oldest) = oldest.map(|(sequence, _)| *sequence) else { return };
        if let Some((file, _)) = self.open.remove(&oldest) {
            self.lent.insert(oldest, Arc::downgrade(&file));
        }
        self.lent.retain(|_, file| file.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use tristream_base::disk::SimulatedDisk;

    fn files(count: u64) -> Files {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let dir = Path::new("/log");
        disk.create_dir_all(dir).unwrap();
        for sequence in 0..count {
            disk.open(&segment::path(dir, sequence), Open::New).unwrap();
        }
        Files::new(disk, dir.to_owned())
    }

    #[test]
    fn the_least_recently_used_is_closed() {
        let files = files(OPEN_MAX as u64 + 1);
        for sequence in 0..OPEN_MAX as u64 {
            files.get(sequence).unwrap();
        }
        files.get(0).unwrap();
        files.get(OPEN_MAX as u64).unwrap();
        let state = files.state.lock();
        assert_eq!(state.open.len(), OPEN_MAX);
        assert!(state.open.contains_key(&0));
        assert!(!state.open.contains_key(&1));
    }

    #[test]
    fn what_is_being_read_is_in_use_even_when_it_was_closed() {
        let files = files(OPEN_MAX as u64 + 3);
        let held = files.get(0).unwrap();
        let again = files.get(1).unwrap();
        for sequence in 2..OPEN_MAX as u64 + 3 {
            files.get(sequence).unwrap();
        }
        let state = files.state.lock();
        assert!(!state.open.contains_key(&0));
        assert!(!state.open.contains_key(&2));
        assert_eq!(state.lent.keys().copied().collect::<Vec<_>>(), [0, 1]);
        drop(state);
        let mut taken = files.take(0).unwrap();
        assert!(Arc::get_mut(&mut taken).is_none());
        drop(held);
        assert!(Arc::get_mut(&mut taken).is_some());
        assert!(Arc::ptr_eq(&files.get(1).unwrap(), &again));
        let mut unread = files.take(2).unwrap();
        assert!(Arc::get_mut(&mut unread).is_some());
    }

    #[test]
    fn what_leaves_is_not_handed_out() {
        let files = files(2);
        let held = files.get(1).unwrap();
        let mut taken = files.take(1).unwrap();
        assert!(Arc::get_mut(&mut taken).is_none());
        assert_eq!(files.get(1).err().unwrap().kind(), io::ErrorKind::NotFound);
        drop(held);
        assert!(Arc::get_mut(&mut taken).is_some());
        files.left(1);
        assert!(files.get(1).is_ok());
    }
}
