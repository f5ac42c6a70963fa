//! A `Disk` that is slow, stalled, full or failing while such a fault is active, and that can lose
//! power.
//!
//! Invariants: it never changes a byte that was synced. After it has lost power, it writes nothing.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::RwLock;
use tristream_faults::Kind;

use super::Faults;
use crate::disk::{Disk, File, FileId, Note, Open, RowStore, Space, Unsynced};

type Done<'a> = BoxFuture<'a, io::Result<()>>;

/// A disk, or one of its files.
struct Faulty<T: ?Sized>(Arc<T>, Faults);

/// What a power loss needs to know of the disk.
#[derive(Default)]
pub(super) struct Power {
    /// Every write and sync holds it for reading.
    on: RwLock<()>,
    unsynced: Unsynced,
}

impl Power {
    /// Waits for the calls that have reached the disk, blocks all others for good, and discards or
    /// tears the unsynced writes.
    pub(super) async fn cut(&self, kind: Kind) {
        std::mem::forget(self.on.write().await);
        let undone =
            if kind == Kind::TornWrite { self.unsynced.tear() } else { self.unsynced.discard() };
        if let Err(error) = undone {
            tracing::error!(%error, "FAULT failed in part: some unsynced writes remain");
        }
    }
}

impl Faults {
    /// `disk` with these faults.
    pub fn on_disk(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Faulty(disk, self.clone()))
    }
}

impl<T: ?Sized + Send + Sync> Faulty<T> {
    fn file(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(Faulty(file, self.1.clone()))
    }

    fn unsynced(&self) -> &Unsynced {
        &self.1.inner.power.unsynced
    }

    /// Waits until no fault of this kind is active.
    async fn wait_out(&self, kind: Kind) {
        while let Some(stall) = self.1.meet(kind, |_| true) {
            // Nothing heals a fault once the node's tasks are ending.
            let stopping = self.1.inner.tasks.stopping();
            if stopping.run_until_cancelled(stall.healed.cancelled()).await.is_none() {
                break;
            }
        }
    }

    fn writing<'a>(&'a self, call: impl FnOnce() -> Done<'a> + Send + 'a) -> Done<'a> {
        Box::pin(async move {
            self.wait_out(Kind::StalledDisk).await;
            let _on = self.1.inner.power.on.read().await;
            call().await
        })
    }

    fn syncing<'a>(&'a self, call: impl FnOnce() -> Done<'a> + Send + 'a) -> Done<'a> {
        Box::pin(async move {
            if let Some(slow) = self.1.meet(Kind::SlowDisk, |_| true) {
                slow.delay().await;
            }
            self.wait_out(Kind::PowerLoss).await;
            self.wait_out(Kind::TornWrite).await;
            if self.1.fails_sync() {
                return Err(injected_error());
            }
            self.writing(call).await
        })
    }
}

fn injected_error() -> io::Error {
    io::Error::other("an injected I/O error")
}

impl Faulty<dyn File> {
    fn fails_read(&self) -> bool {
        self.1.meet(Kind::FailedReads, |_| true).is_some()
    }

    /// Runs a `call` that writes and syncs in one step. If the write is about to be torn, it
    /// reaches the file first, because its sync will never begin.
    fn writing_synced<'a>(
        &'a self,
        offset: u64,
        parts: Vec<Bytes>,
        call: impl FnOnce(Vec<Bytes>) -> Done<'a> + Send + 'a,
    ) -> Done<'a> {
        Box::pin(async move {
            if self.1.meet(Kind::TornWrite, |_| true).is_some() {
                self.write_at(offset, parts.clone()).await?;
            }
            self.syncing(|| self.keeping(call(parts))).await
        })
    }

    /// Once `call` has succeeded, the file's content survives a power loss.
    fn keeping<'a>(&'a self, call: Done<'a>) -> Done<'a> {
        Box::pin(async move { call.await.and_then(|()| self.unsynced().keep(&*self.0)) })
    }
}

impl Disk for Faulty<dyn Disk> {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        Ok(self.file(self.0.open(path, how)?))
    }
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open_to_read(path)
    }
    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.file(self.0.create_private(path)?))
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path).inspect(|()| self.unsynced().close_deleted())
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to).inspect(|()| self.unsynced().close_deleted())
    }
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> Done<'a> {
        self.syncing(|| self.0.sync_dir(dir))
    }
    fn space<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Space>> {
        Box::pin(async move {
            let space = self.0.space(dir).await?;
            let is_full = self.1.meet(Kind::FullDisk, |_| true).is_some();
            Ok(if is_full { Space { free_bytes: 0, ..space } } else { space })
        })
    }
    fn file_id<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Option<FileId>>> {
        self.0.file_id(path)
    }
    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.0.lock(dir)
    }
    fn open_rows(&self, dir: &Path) -> io::Result<Box<dyn RowStore>> {
        self.0.open_rows(dir)
    }
}

impl File for Faulty<dyn File> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        if self.fails_read() {
            return Box::pin(async { Err(injected_error()) });
        }
        self.0.read_at(offset, len)
    }
    fn read_ranges(&self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, Vec<io::Result<Bytes>>> {
        if self.fails_read() {
            return Box::pin(async move { ranges.iter().map(|_| Err(injected_error())).collect() });
        }
        self.0.read_ranges(ranges)
    }
    fn read_ahead(&self, range: Range<u64>) -> BoxFuture<'_, ()> {
        self.0.read_ahead(range)
    }
    fn write_at(&self, offset: u64, parts: Vec<Bytes>) -> Done<'_> {
        self.writing(move || {
            self.unsynced().before_write(&*self.0, offset, parts.iter().map(Bytes::len).sum());
            self.0.write_at(offset, parts)
        })
    }
    fn sync(&self) -> Done<'_> {
        self.syncing(|| self.keeping(self.0.sync()))
    }
    fn write_synced(&self, offset: u64, parts: Vec<Bytes>) -> Done<'_> {
        self.writing_synced(offset, parts, move |parts| self.0.write_synced(offset, parts))
    }
    fn write_direct(&self, offset: u64, parts: Vec<Bytes>) -> Done<'_> {
        self.writing_synced(offset, parts, move |parts| self.0.write_direct(offset, parts))
    }
    fn write_noted(
        &self,
        offset: u64,
        parts: Vec<Bytes>,
        is_direct: bool,
        note: Option<Note>,
    ) -> Done<'_> {
        self.writing_synced(offset, parts, move |parts| {
            if let Some(note) = &note {
                self.unsynced().before_note(note);
            }
            self.0.write_noted(offset, parts, is_direct, note)
        })
    }
    fn links(&self) -> BoxFuture<'_, Option<u64>> {
        self.0.links()
    }
    fn expect_name(&self, path: &Path) {
        self.0.expect_name(path);
    }
    fn as_std(&self) -> Option<&std::fs::File> {
        self.0.as_std()
    }
    fn set_len(&self, len: u64) -> Done<'_> {
        self.writing(move || self.keeping(self.0.set_len(len)))
    }
    fn allocate(&self, len: u64) -> Done<'_> {
        self.writing(move || self.0.allocate(len))
    }
}
