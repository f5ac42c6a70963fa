//! Finds the names in a directory that look like rotations, without reading it at every poll.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tristream_cli::when;

use crate::{inode, names};

/// Some file systems give two changes within this time the same timestamp.
const TICK_MILLIS_MAX: u64 = 2_000;

#[derive(Default)]
pub(super) struct Rotations(BTreeMap<PathBuf, Directory>);

struct Directory {
    /// Its time of change, if a further change would be sure to give it another one.
    changed: Option<u64>,
    rotations: Vec<Rotation>,
}

pub(super) struct Rotation {
    pub(super) path: PathBuf,
    /// The logs that it may be named after.
    pub(super) logs: Vec<PathBuf>,
}

impl Rotations {
    /// Those in these directories. The other directories are forgotten.
    pub(super) fn list(&mut self, directories: BTreeSet<&Path>) -> impl Iterator<Item = &Rotation> {
        let mut earlier = std::mem::take(&mut self.0);
        for path in directories {
            let Ok(metadata) = path.metadata() else { continue };
            let changed = inode::changed_millis(&metadata);
            let known = earlier.remove(path).filter(|known| known.changed == Some(changed));
            self.0.insert(path.into(), known.unwrap_or_else(|| read(path, changed)));
        }
        self.0.values().flat_map(|directory| &directory.rotations)
    }
}

fn read(path: &Path, changed: u64) -> Directory {
    let is_settled = changed + TICK_MILLIS_MAX < when::now().0;
    let paths = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let named = paths.map(|path| Rotation { logs: names::rotated_from(&path), path });
    let rotations = named.filter(|rotation| !rotation.logs.is_empty()).collect();
    Directory { changed: is_settled.then_some(changed), rotations }
}
