//! Makes the names of all segments durable again when the log opens.
//!
//! After a failed directory sync, a file name may be visible although it is not on disk, and a
//! later successful sync does not write it. So recovery renames every segment to a temporary name
//! and back, which forces the file system to write the names, before anything depends on them.
//! Invariant: a segment always has one of its two names. Must not know what segments hold.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use tristream_base::disk::Disk;

use crate::segment;

/// Suffix of a segment's name between the two renames.
const MOVED: &str = ".moved";

/// Finishes renames that a crash interrupted.
pub(crate) fn finish_renames(dir: &Path, disk: &dyn Disk) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    let names: BTreeSet<String> = disk.list(dir)?.into_iter().collect();
    for moved in &names {
        let Some(name) = moved.strip_suffix(MOVED).filter(|name| is_segment(name)) else {
            continue;
        };
        if names.contains(name) {
            // Both names lead to the same file.
            disk.remove(&dir.join(moved))?
        } else {
            disk.rename(&dir.join(moved), &dir.join(name))?
        }
    }
    Ok(())
}

/// Makes the names of all segments, and the name of their directory, durable.
pub(super) async fn renew(dir: &Path, disk: &dyn Disk) -> io::Result<()> {
    let mut names = disk.list(dir)?;
    names.retain(|name| is_segment(name));
    let moved = |name: &String| dir.join(format!("{name}{MOVED}"));
    for name in &names {
        disk.rename(&dir.join(name), &moved(name))?;
    }
    disk.sync_dir(dir).await?;
    for name in &names {
        disk.rename(&moved(name), &dir.join(name))?;
    }
    disk.sync_dir(dir).await?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => disk.sync_dir(parent).await,
        _ => Ok(()),
    }
}

fn is_segment(name: &str) -> bool {
    segment::sequence_of(name).is_some()
}
