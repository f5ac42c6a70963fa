//! Recognizes the gzip file into which a rotation has compressed a known file, by its length and
//! its first bytes.
//!
//! Invariant: a match never keeps a line from being sent. It only shows that there is no loss to
//! report.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

use crate::tail::{HEAD_BYTES, Tail};

/// The length of the content modulo 4 GiB, and its first bytes.
pub(crate) struct Content(u32, Vec<u8>);

impl Content {
    pub(crate) fn of(path: &Path) -> Option<Content> {
        let file = (is_named(path) && path.is_file()).then(|| File::open(path))?.ok()?;
        let mut length = [0; 4];
        let mut head = Vec::new();
        file.read_exact_at(&mut length, file.metadata().ok()?.len().checked_sub(4)?).ok()?;
        GzDecoder::new(file).take(HEAD_BYTES).read_to_end(&mut head).ok()?;
        Some(Content(u32::from_le_bytes(length), head))
    }

    pub(crate) fn is(&self, length: u64, head: &[u8]) -> bool {
        self.0 == length as u32 && self.1.starts_with(head)
    }
}

/// The gzip files of directories. It reads each directory once.
#[derive(Default)]
pub(crate) struct Archives(BTreeMap<PathBuf, Vec<Content>>);

impl Archives {
    /// Whether a file was compressed with no more content than the agent has seen.
    pub(crate) fn have(&mut self, Tail { path, cursor, .. }: &Tail) -> bool {
        let contents = self.0.entry(path.with_file_name("")).or_insert_with_key(|directory| {
            let entries = directory.read_dir().into_iter().flatten().flatten();
            entries.filter_map(|it| Content::of(&it.path())).collect()
        });
        contents.iter().any(|it| it.is(cursor.length, &cursor.head))
    }
}

pub(crate) fn is_named(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "gz")
}
