//! The exclusive lock of a file, by which a directory belongs to one process.
//!
//! Invariants: a lock changes nothing in its file; `WouldBlock` means that somebody holds the lock,
//! and every other error names the system's reason. Must not know what the directory holds.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// A locked file. The lock ends when this is dropped.
#[derive(Debug)]
pub struct FileLock {
    _file: File,
}

impl FileLock {
    /// Locks a file, and creates it empty if it is missing.
    ///
    /// # Errors
    /// `WouldBlock`: somebody holds the lock. Others: the system's, which may know no locks there.
    pub fn of(path: &Path) -> io::Result<FileLock> {
        FileLock::take(path, try_flock)
    }

    fn take(path: &Path, try_lock: impl Fn(&File) -> Result<(), Errno>) -> io::Result<FileLock> {
        let told = |what: &str, error: io::Error, advice: &str| {
            let text = format!("cannot {what} {}: {error}{advice}", path.display());
            io::Error::new(error.kind(), text)
        };
        // NFS gives an exclusive lock only on a file that is open for writing.
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(path).map_err(|error| told("open", error, ""))?;
        loop {
            return match try_lock(&file) {
                Ok(()) => Ok(FileLock { _file: file }),
                Err(Errno::INTR) => continue,
                Err(Errno::WOULDBLOCK) => Err(io::ErrorKind::WouldBlock.into()),
                Err(error) => Err(told("lock", error.into(), NO_LOCKS)),
            };
        }
    }
}

const NO_LOCKS: &str = ". The file system must support file locks: use a local disk, or check the \
                        lock service and the mount options of the network disk";

fn try_flock(file: &File) -> Result<(), Errno> {
    flock(file, FlockOperation::NonBlockingLockExclusive)
}

#[cfg(test)]
mod tests {
    use rustix::fs::{OFlags, fcntl_getfl};

    use super::*;

    /// What Linux does for a file on NFS, where it turns the lock into one of a byte range.
    fn as_on_nfs(file: &File) -> Result<(), Errno> {
        let mode = fcntl_getfl(file)? & OFlags::RWMODE;
        if mode == OFlags::RDONLY { Err(Errno::BADF) } else { try_flock(file) }
    }

    #[test]
    fn a_file_on_nfs_is_locked_again_and_again_and_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        drop(FileLock::take(&path, as_on_nfs).unwrap());
        std::fs::write(&path, "rows").unwrap();
        for _ in 0..2 {
            let held = FileLock::take(&path, as_on_nfs).unwrap();
            let refused = FileLock::take(&path, as_on_nfs).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
            drop(held);
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "rows");
        }
    }

    #[test]
    fn only_a_lock_that_is_held_counts_as_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        for error in [Errno::NOLCK, Errno::OPNOTSUPP, Errno::BADF, Errno::IO] {
            let refused = FileLock::take(&path, |_| Err(error)).unwrap_err();
            assert_ne!(refused.kind(), io::ErrorKind::WouldBlock);
            let text = refused.to_string();
            let reason = io::Error::from(error).to_string();
            assert!(text.contains(&reason), "{text}");
            assert!(text.contains("LOCK"), "{text}");
        }
        let interrupted = std::cell::Cell::new(true);
        let lock = |file: &File| {
            if interrupted.replace(false) { Err(Errno::INTR) } else { try_flock(file) }
        };
        FileLock::take(&path, lock).unwrap();
    }
}
