//! A disk in memory that fails like a real one: for tests, and for simulation.
//!
//! Invariant: after `power_loss` only synced bytes are certain; after `process_crash` all written
//! bytes are still readable, and no more durable than before. Handles opened before either one
//! fail. The same calls with the same seeds give the same bytes. Must not know what the files hold.
//!
//! | part | file |
//! |---|---|
//! | faults that a test can ask for | `simulated/faults.rs` |
//! | an open file | `simulated/file.rs` |
//! | files, names, free space | `simulated/state.rs` |
//! | the bytes of one file | `simulated/content.rs` |
//! | memory for the bytes, in pages | `simulated/pages.rs` |

mod content;
mod faults;
mod file;
mod pages;
mod state;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{Disk, File, FileId, Open, Space};
use file::SimulatedFile;
use state::{NameChange, State};

pub use content::Damage;
pub use faults::{Call, Flip, Lasting};

/// Capacity of a new disk.
const CAPACITY_BYTES: u64 = 1 << 40;

/// A disk in memory. Clones are handles of the same process to the same disk: after a crash they
/// fail, and `restarted` gives a handle to the next process. Tests inject faults through any
/// handle.
#[derive(Clone)]
pub struct SimulatedDisk {
    inner: Arc<Inner>,
    life: u64,
}

struct Inner {
    state: Mutex<State>,
    /// How many syncs still go through before later ones are held; `None`: all of them.
    passing: watch::Sender<Option<u64>>,
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        SimulatedDisk::new()
    }
}

impl SimulatedDisk {
    /// An empty disk of 1 TiB.
    pub fn new() -> SimulatedDisk {
        let state = Mutex::new(State::new(CAPACITY_BYTES));
        let inner = Inner { state, passing: watch::channel(None).0 };
        SimulatedDisk { inner: Arc::new(inner), life: 0 }
    }

    /// A handle for the process that starts after a crash.
    pub fn restarted(&self) -> SimulatedDisk {
        let life = self.state().life;
        SimulatedDisk { inner: Arc::clone(&self.inner), life }
    }

    /// A snapshot: a healthy disk with everything that is readable on this one now, all of it
    /// durable.
    pub fn snapshot(&self) -> SimulatedDisk {
        let copy = SimulatedDisk::new();
        copy.state().copy_from(&self.state());
        copy
    }

    /// Kills the process: open handles and locks are gone, all written bytes stay readable, and
    /// unsynced ones can still be lost by a power loss.
    pub fn process_crash(&self) {
        self.state().crash();
    }

    /// Cuts the power: `seed` decides which unsynced writes are kept, lost or torn. Of the unsynced
    /// changes of names, the first ones survive, in the order in which they were made.
    pub fn power_loss(&self, seed: u64) {
        let mut state = self.state();
        state.crash();
        state.lose_power(seed);
    }

    /// Lets the next power loss keep nothing of the writes that are unsynced now.
    pub fn doom_unsynced(&self) {
        self.state().doom_unsynced();
    }

    /// What all power losses so far did to unsynced writes.
    pub fn damage(&self) -> Damage {
        self.state().damage
    }

    /// Bytes written and not yet synced, in all files.
    pub fn unsynced_bytes(&self) -> u64 {
        self.state().unsynced_bytes()
    }

    /// Leaves this file out of `damage` and `unsynced_bytes`. It fails like any other.
    pub fn leave_uncounted(&self, path: &Path) {
        self.state().uncounted = Some(path.to_owned());
    }

    /// The bytes of all files, whatever the capacity is.
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// How many syncs are held now.
    pub fn waiting_syncs(&self) -> usize {
        self.state().waiting_syncs
    }

    /// How many syncs of files were asked for so far.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// The state, also for handles of a process that crashed.
    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock()
    }

    fn alive(&self) -> io::Result<MutexGuard<'_, State>> {
        self.inner.alive(self.life)
    }

    fn passing(&self) -> &watch::Sender<Option<u64>> {
        &self.inner.passing
    }
}

impl Inner {
    /// The state, for handles of the current process; an error for older ones.
    fn alive(&self, life: u64) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.life == life { Ok(state) } else { Err(dead()) }
    }

    async fn wait_for_release(&self) {
        let mut passes = true;
        self.passing.send_if_modified(|passing| {
            passes = *passing != Some(0);
            *passing = passing.map(|count| count.saturating_sub(1));
            // Waiting syncs need no wake-up: a lower count releases none of them.
            false
        });
        if passes {
            return;
        }
        let life = {
            let mut state = self.state.lock();
            state.waiting_syncs += 1;
            state.life
        };
        // The sender lives as long as the disk.
        let _ = self.passing.subscribe().wait_for(Option::is_none).await;
        let mut state = self.state.lock();
        if state.life == life {
            state.waiting_syncs -= 1;
        }
    }

    async fn take_time(&self) {
        let time = self.state.lock().faults.sync_time();
        if let Some(time) = time {
            tokio::time::sleep(time).await;
        }
    }

    async fn wait_out_stall(&self) {
        let until = self.state.lock().faults.stalled_until();
        if let Some(until) = until.filter(|until| *until > tokio::time::Instant::now()) {
            tokio::time::sleep_until(until).await;
        }
    }
}

fn dead() -> io::Error {
    io::Error::other("the process that opened this crashed")
}

impl Disk for SimulatedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.alive()?;
        if !state.dirs.contains(dir) {
            state.take_space_for_a_name()?;
        }
        state.dirs.extend(dir.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.alive()?;
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = state.names.keys().filter(|path| path.parent() == Some(dir));
        let names = inside.filter_map(|path| path.file_name());
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let mut state = self.alive()?;
        let file = match (state.names.get(path).copied(), how) {
            (Some(file), Open::Existing) => file,
            (None, Open::Existing) => return Err(io::ErrorKind::NotFound.into()),
            (Some(_), Open::New) => return Err(io::ErrorKind::AlreadyExists.into()),
            (None, Open::New) => state.create(path)?,
        };
        state.opened(file);
        Ok(Arc::new(SimulatedFile::new(Arc::clone(&self.inner), file, self.life)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.alive()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.rename(NameChange::Remove { path: path.to_owned() });
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.alive()?;
        let file = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        state.rename(NameChange::Set { path: to.to_owned(), file });
        state.rename(NameChange::Remove { path: from.to_owned() });
        Ok(())
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.inner.wait_for_release().await;
            self.inner.wait_out_stall().await;
            let end = self.alive()?.next_name_change;
            self.inner.take_time().await;
            let mut state = self.alive()?;
            if !state.dirs.contains(dir) {
                return Err(io::ErrorKind::NotFound.into());
            }
            let fails = state.faults.next_dir_sync_fails();
            state.sync_names(dir, end, fails);
            if fails { Err(io::Error::other("injected I/O error in sync")) } else { Ok(()) }
        })
    }

    fn space<'a>(&'a self, _dir: &'a Path) -> BoxFuture<'a, io::Result<Space>> {
        Box::pin(async move {
            let state = self.alive()?;
            Ok(Space { free_bytes: state.free_bytes(), total_bytes: state.capacity_bytes })
        })
    }

    fn file_id<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Option<FileId>>> {
        Box::pin(async move {
            let inode = *self.alive()?.names.get(path).ok_or(io::ErrorKind::NotFound)?;
            Ok(Some(FileId { device: 0, inode }))
        })
    }

    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut state = self.alive()?;
        let life = state.life;
        if state.locks.contains_key(dir) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.locks.insert(dir.to_owned(), life);
        Ok(Box::new(Guard { inner: Arc::clone(&self.inner), dir: dir.to_owned(), life }))
    }
}

/// The lock on a directory.
struct Guard {
    inner: Arc<Inner>,
    dir: PathBuf,
    life: u64,
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut state = self.inner.state.lock();
        if state.locks.get(&self.dir) == Some(&self.life) {
            state.locks.remove(&self.dir);
        }
    }
}
