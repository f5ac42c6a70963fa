//! What shows that an open file has lost its name.
//!
//! A file that was deleted, or replaced by a copy, still accepts writes and syncs through an open
//! handle, although no restart can find them. Must not know what the files hold.

use std::io;
use std::path::{Path, PathBuf};

/// Distinguishes a file from a copy of it, for as long as the file is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    pub(super) device: u64,
    pub(super) inode: u64,
}

/// A path no longer leads to the file that the node has written.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{} was deleted or moved while the node ran, or replaced by a copy, so the node cannot keep \
     its copy of the records. If it was moved or a link to it was removed, undo that. Then start \
     the node again. Only if the file is lost, and the other zones have their data, empty the \
     data directory and start the node with --join",
    .0.display()
)]
pub struct LostFile(PathBuf);

impl LostFile {
    /// The loss of the file that was at `path`.
    pub fn at(path: &Path) -> LostFile {
        // This drops each `.` from the path that the operator will read.
        LostFile(path.components().collect())
    }
}

impl From<LostFile> for io::Error {
    fn from(lost: LostFile) -> io::Error {
        io::Error::other(lost)
    }
}
