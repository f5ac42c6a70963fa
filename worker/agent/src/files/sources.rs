//! Finds the known files that a gzip file's name or time points to, without a pass over all files.
//!
//! Must not decide what is sent: it only says which files to compare first.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::tail::{Cursor, Rank};

/// The ranks of the known files, by what a compressor keeps of them.
#[derive(Default)]
pub(super) struct Sources {
    by_name: BTreeMap<PathBuf, Vec<Rank>>,
    by_time: BTreeMap<Option<u64>, Vec<Rank>>,
    /// The copies that `copytruncate` has made, and their originals. An archive of one may stand
    /// for the other.
    copies: Vec<Rank>,
}

impl Sources {
    pub(super) fn of(known: &[(Rank, &Cursor)]) -> Sources {
        let copied = known.iter().filter_map(|(_, cursor)| cursor.copied);
        let originals = BTreeSet::from_iter(copied.map(|(identity, _)| identity));

        let mut sources = Sources::default();
        for (rank, cursor) in known {
            sources.by_name.entry(PathBuf::from(&cursor.name)).or_default().push(*rank);
            sources.by_time.entry(modified(cursor)).or_default().push(*rank);
            if cursor.copied.is_some() || originals.contains(&cursor.identity) {
                sources.copies.push(*rank);
            }
        }
        sources
    }

    /// The files that have this name or the time of an archive, and all copies with their
    /// originals.
    pub(super) fn likely(&self, name: &Path, archive: &Cursor) -> BTreeSet<Rank> {
        let named = self.by_name.get(name).into_iter().flatten();
        let timed = self.by_time.get(&modified(archive)).into_iter().flatten();
        named.chain(timed).chain(&self.copies).copied().collect()
    }
}

/// The modification time in nanoseconds.
pub(super) fn modified(cursor: &Cursor) -> Option<u64> {
    cursor.stamp.map(|(_, nanos)| nanos)
}
