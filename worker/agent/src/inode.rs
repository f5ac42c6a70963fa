//! What the file system says about a file: which one it is, how long it is, and when it changed.
//!
//! Must not decide what has been sent. These facts only say where to look, and when to look again.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// A file, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Inode {
    /// The time of creation in nanoseconds. Only if there is none, the device, whose number a
    /// reboot may change.
    origin: u64,
    inode: u64,
}

impl Inode {
    pub(crate) fn of(file: &Metadata) -> Inode {
        Inode { origin: file.created().map_or(file.dev(), nanos), inode: file.ino() }
    }

    /// The time of creation in milliseconds, if the file system keeps it. No device has so high a
    /// number.
    pub(crate) fn created(self) -> Option<u64> {
        (self.origin >= 1 << 48).then_some(self.origin / 1_000_000)
    }

    pub(crate) fn is_at(self, path: &Path) -> bool {
        path.metadata().is_ok_and(|file| Inode::of(&file) == self)
    }

    /// Fails with `NotFound` if another file has that path.
    pub(crate) fn open(self, path: &Path) -> io::Result<File> {
        let file = File::open(path)?;
        let is_same = Inode::of(&file.metadata()?) == self;
        if is_same { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
    }
}

/// What changes when a file is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) length: u64,
    pub(crate) modified_nanos: u64,
}

impl Stamp {
    pub(crate) fn of(file: &Metadata) -> Stamp {
        Stamp { length: file.len(), modified_nanos: file.modified().map_or(0, nanos) }
    }

    pub(crate) fn modified_millis(self) -> u64 {
        self.modified_nanos / 1_000_000
    }

    /// The modification times that a compressor may give to an archive of this file.
    pub(crate) fn times_of_archives(self) -> [u64; 2] {
        [self.modified_nanos, self.modified_seconds() * 1_000_000_000]
    }

    /// Some compressors keep the time of their source only to the second.
    pub(crate) fn modified_seconds(self) -> u64 {
        self.modified_millis() / 1_000
    }
}

/// When a file was last written or renamed, in milliseconds. No program can set this time back.
pub(crate) fn changed_millis(file: &Metadata) -> u64 {
    let changed =
        file.ctime().unsigned_abs() * 1_000 + file.ctime_nsec().unsigned_abs() / 1_000_000;
    changed.max(Stamp::of(file).modified_millis())
}

fn nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}
