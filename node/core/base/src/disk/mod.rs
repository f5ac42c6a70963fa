//! Files and directories behind a trait, so that tests can run on a simulated disk that fails.
//!
//! Invariant: written bytes are durable only after `File::sync` (an fsync) answered `Ok`; a
//! created, renamed or removed name only after `Disk::sync_dir` of its directory did. Must not know
//! what the files hold.

#[cfg(test)]
mod contract;
mod direct;
mod file_lock;
mod free_space;
mod names;
mod real;
mod rows;
mod simulated;
mod unsynced;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

pub use file_lock::FileLock;
pub use free_space::{FreeSpace, Reserve, Storage};
pub use names::{FileId, LostFile};
pub use real::RealDisk;
pub use rows::{RowRange, RowStore};
pub use simulated::{Call, Damage, Flip, Lasting, SimulatedDisk};
pub(crate) use unsynced::Unsynced;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// It must exist.
    Existing,
    /// It must not exist; it is created empty.
    New,
}

/// A directory tree of one node.
pub trait Disk: Send + Sync + 'static {
    /// Creates the directory and its missing parents, accessible only to their owner. Existing ones
    /// keep their mode.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// The names of the files in `dir` (no directories), sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing.
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file that the node may be unable to write.
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path, Open::Existing)
    }

    /// Creates a file that only its owner can read.
    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path, Open::New)
    }

    /// Removes a file. Open handles stay readable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Replaces `to` by `from` in one step.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes names created, renamed or removed in `dir` durable.
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>>;
    /// Bytes free for this node, and bytes in all.
    fn space<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Space>>;
    /// The file to which `path` leads now; `None` if the disk cannot tell files apart. Fails with
    /// `NotFound` if there is no such file.
    fn file_id<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Option<FileId>>> {
        Box::pin(async move { self.open_to_read(path).map(|_| None) })
    }
    /// Locks the directory for this process until the guard is dropped. Fails at once: with
    /// `WouldBlock` when somebody holds the lock, and only then.
    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Opens an empty store of rows, in memory unless the disk is real. A real disk deletes
    /// everything in the directory.
    fn open_rows(&self, _dir: &Path) -> io::Result<Box<dyn RowStore>> {
        Ok(Box::new(BTreeMap::new()))
    }
}

/// Free and total space of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes that can still be written.
    pub free_bytes: u64,
    /// Size of the disk.
    pub total_bytes: u64,
}

/// A few bytes for another file: see [`File::write_noted`].
pub struct Note {
    file: Arc<dyn File>,
    offset: u64,
    bytes: Bytes,
}

impl Note {
    /// These `bytes` at `offset` of `file`.
    pub fn new(file: Arc<dyn File>, offset: u64, bytes: Bytes) -> Note {
        Note { file, offset, bytes }
    }
}

/// An open file. Offsets in bytes from its beginning.
pub trait File: Send + Sync + 'static {
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Exactly `len` bytes from `offset`; `UnexpectedEof` when there are fewer.
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>>;
    /// `read_at` of each range, in their order. A disk may override it to read them all at once.
    fn read_ranges(&self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, Vec<io::Result<Bytes>>> {
        Box::pin(async move {
            let mut read = Vec::with_capacity(ranges.len());
            for range in ranges {
                read.push(self.read_at(range.start, (range.end - range.start) as usize).await);
            }
            read
        })
    }
    /// Brings a range into the page cache with few disk operations, if there is such a cache.
    /// Errors are ignored.
    fn read_ahead(&self, _range: Range<u64>) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Writes the parts one after the other from `offset`.
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>>;
    /// Makes everything written durable (fdatasync: data and length).
    fn sync(&self) -> BoxFuture<'_, io::Result<()>>;
    /// `write_at`, then `sync`; a disk may do both in one step.
    fn write_synced(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.write_at(offset, parts).await?;
            self.sync().await
        })
    }
    /// `write_synced` of bytes that need not stay in the page cache.
    fn write_direct(&self, offset: u64, parts: Vec<Bytes>) -> BoxFuture<'_, io::Result<()>> {
        self.write_synced(offset, parts)
    }
    /// `write_direct` or `write_synced`, and then an unsynced write of `note`, which is for a file
    /// of the same disk.
    fn write_noted(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
        is_direct: bool,
        note: Option<Note>,
    ) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if is_direct {
                self.write_direct(offset, parts).await?
            } else {
                self.write_synced(offset, parts).await?
            }
            let Some(Note { file, offset, bytes }) = note else { return Ok(()) };
            file.write_at(offset, vec![bytes]).await
        })
    }
    /// The file's link count, which is its number of names; `None` if that is not known. Some file
    /// systems always report 0.
    fn links(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(std::future::ready(None))
    }
    /// From now on, a sync through this handle fails with a [`LostFile`] at `path` if the link
    /// count is 0 afterward.
    fn expect_name(&self, _path: &Path) {}
    /// The operating system's file, if this is one.
    fn as_std(&self) -> Option<&std::fs::File> {
        None
    }
    /// Cuts or extends (with zeros) the file.
    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>>;
    /// Makes the file at least `len` bytes long (with zeros), and reserves the space for them now
    /// where the disk can. `StorageFull`: there is too little space; the file may have grown in
    /// part.
    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>>;
}
