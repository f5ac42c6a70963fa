//! Stops a node whose identity file or a live segment was deleted. Open files stay writable, so the
//! node would otherwise confirm copies of records that no restart can find.
//!
//! Invariant: only `NotFound`, twice for the same file, stops the node. Other errors and slow
//! responses never do. Must not know how the log replaces its segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tristream_base::disk::Disk;
use tristream_base::identity;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::Log;

/// A multiple of the period at which free space is measured, so that a look wakes no thread.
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
    // This drops each `.` from the path that the operator will read.
    let data_dir = data_dir.components().collect();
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

        let why = format!(
            "{} was deleted or moved while the node ran, so the node cannot keep its copy of the \
             records. If it was moved or a link to it was removed, undo that and start the node \
             again. Only if it is lost, and the other zones have their data, empty {} and start \
             the node with --join",
            lost.display(),
            self.data_dir.display()
        );
        tasks.failed(Kind::LogMaintenance, why);
    }

    /// A file that is certainly gone, if this look finds one.
    async fn look(&mut self) -> Option<PathBuf> {
        let identity = self.data_dir.join(identity::FILE);
        if self.is_gone(&identity).await {
            return Some(identity);
        }

        let older = self.log.segments_from(self.next_segment, SEGMENTS_PER_LOOK);
        self.next_segment = older.get(SEGMENTS_PER_LOOK - 1).map_or(0, |last| last + 1);
        for segment in self.log.unsealed_segment().into_iter().chain(older) {
            let Some(path) = self.log.path_if_live(segment) else { continue };
            // Compaction may have dropped the segment during the look.
            if self.is_gone(&path).await && self.log.path_if_live(segment).is_some() {
                return Some(path);
            }
        }
        None
    }

    async fn is_gone(&self, path: &Path) -> bool {
        let is_missing =
            || self.disk.open_to_read(path).is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        if !is_missing() {
            return false;
        }
        tokio::time::sleep(CONFIRM_PAUSE).await;
        is_missing()
    }
}
