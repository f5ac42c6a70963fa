//! Stops a node whose identity file or a live segment was deleted, or whose open segment was
//! replaced. Open files stay writable, so the node would otherwise confirm copies of records that
//! no restart can find. The log's committer notices most of these losses at its next sync, but not
//! while it is idle, and not if the file has another name.
//!
//! Invariant: only `NotFound` or another file, twice at the same path, stops the node. Other errors
//! and slow responses never do. Must not know how the log replaces its segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tristream_base::disk::{Disk, FileId, LostFile};
use tristream_base::identity;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::Log;

/// A multiple of the period at which free space is measured, so that both wake the node together.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause before a missing file is looked for again.
const CONFIRM_PAUSE: Duration = Duration::from_millis(500);
/// How many older segments one look covers. They take turns, so a long log costs no more.
const SEGMENTS_PER_LOOK: usize = 8;

struct Watcher {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    log: Log,
    /// The segment at which the next look continues.
    next_segment: u64,
}

/// Watches the files in `data_dir` until the node stops.
pub(super) fn watch(disk: Arc<dyn Disk>, data_dir: PathBuf, log: Log, tasks: &Tasks) {
    let watcher = Watcher { disk, data_dir, log, next_segment: 0 };
    tasks.spawn(Kind::LogMaintenance, watcher.run(tasks.clone()));
}

impl Watcher {
    async fn run(mut self, tasks: Tasks) {
        let lost = loop {
            tasks.tick(LOOK_EVERY).await;
            if let Some(lost) = self.look().await {
                break lost;
            }
        };
        tasks.failed(Kind::LogMaintenance, LostFile::at(&lost));
    }

    /// A file that is certainly gone, if this look finds one.
    async fn look(&mut self) -> Option<PathBuf> {
        let identity = self.data_dir.join(identity::FILE);
        if self.is_gone(&identity, None).await {
            return Some(identity);
        }

        let older = self.log.segments_from(self.next_segment, SEGMENTS_PER_LOOK);
        self.next_segment = older.get(SEGMENTS_PER_LOOK - 1).map_or(0, |last| last + 1);
        for segment in self.log.unsealed_segment().into_iter().chain(older) {
            let Some(path) = self.log.path_if_live(segment) else { continue };
            let open_file = self.log.open_file_of(segment);
            let is_gone = self.is_gone(&path, open_file).await;

            // The log may have closed or dropped the segment during the look.
            let is_unchanged = self.log.path_if_live(segment).is_some()
                && self.log.open_file_of(segment) == open_file;
            if is_gone && is_unchanged {
                return Some(path);
            }
        }
        None
    }

    async fn is_gone(&self, path: &Path, expected: Option<FileId>) -> bool {
        if !self.seems_gone(path, expected).await {
            return false;
        }
        tokio::time::sleep(CONFIRM_PAUSE).await;
        self.seems_gone(path, expected).await
    }

    /// Whether `path` leads to no file, or to another one than the `expected`.
    async fn seems_gone(&self, path: &Path, expected: Option<FileId>) -> bool {
        match self.disk.file_id(path).await {
            Ok(Some(found)) => expected.is_some_and(|expected| expected != found),
            Ok(None) => false,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}
