//! A file for each order that a console gives to the processes of a `tristream up`. All its nodes
//! see the file, and it outlives the one that the order kills.
//!
//! Invariant: the file is empty until the order has taken effect, and locked while a command works
//! on it. Must not know what the order is.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

const DIRECTORY: &str = "up.orders";
/// Far longer than a page repeats an order.
const REMEMBERED: Duration = Duration::from_secs(60 * 60);

/// The record of one order.
pub(super) struct OrderRecord(File);

impl OrderRecord {
    /// Opens or creates the record `id` in the directory of a cluster.
    pub(super) fn open(cluster: &Path, id: &str) -> io::Result<OrderRecord> {
        let directory = cluster.join(DIRECTORY);
        fs::create_dir_all(&directory)?;
        remove_old_records(&directory)?;
        File::options().create(true).append(true).open(directory.join(id)).map(OrderRecord)
    }

    pub(super) fn is_done(&self) -> io::Result<bool> {
        Ok(self.0.metadata()?.len() > 0)
    }

    pub(super) fn mark_done(&mut self) -> io::Result<()> {
        writeln!(self.0, "done")
    }

    /// Whether the caller may work on the order, because nobody else does.
    pub(super) fn try_claim(&self) -> io::Result<bool> {
        match self.0.try_lock() {
            Ok(()) => Ok(true),
            Err(fs::TryLockError::WouldBlock) => Ok(false),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    /// The output for a command that prints once the order has taken effect. The command shares the
    /// claim, and keeps it if the caller dies.
    pub(super) fn output(&self) -> io::Result<File> {
        self.0.try_clone()
    }
}

fn remove_old_records(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)?.flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        let age = modified.ok().and_then(|time| time.elapsed().ok());
        if age > Some(REMEMBERED) {
            // Another node may be removing it too.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}
