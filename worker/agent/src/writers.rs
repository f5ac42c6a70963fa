//! Finds a process that has a file open for writing, by way of `/proc`.
//!
//! Only a positive result is certain: the processes of other users, containers and machines may be
//! invisible. Only files with the name in question are examined, so an unrelated file system that
//! hangs does not stop the agent.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::inode::Inode;

pub(crate) struct Writers {
    /// A pattern for the directories of `/proc` that are searched.
    pub(crate) processes: &'static str,
    /// The descriptors of all processes by the names of their files, and when they were listed.
    descriptors: BTreeMap<String, Vec<PathBuf>>,
    listed: u64,
}

impl Writers {
    pub(crate) fn new() -> Writers {
        Writers { processes: "[0-9]*", descriptors: BTreeMap::new(), listed: 0 }
    }

    /// A descriptor through which the file, which was last seen at `path`, can be written.
    pub(crate) fn find(&mut self, file: &File, path: &Path, now: u64) -> Option<PathBuf> {
        if std::mem::replace(&mut self.listed, now) != now {
            self.descriptors.clear();
            let lists = glob::glob(&format!("/proc/{}/fd", self.processes)).ok()?.flatten();
            for entry in lists.flat_map(|list| list.read_dir()).flatten().flatten() {
                if let Some(target) = entry.path().read_link().ok().filter(|it| it.has_root()) {
                    self.descriptors.entry(name(&target)).or_default().push(entry.path());
                }
            }
        }
        let inode = Inode::of(&file.metadata().ok()?);
        let present = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
        let named = [path, &present].into_iter().filter_map(|it| self.descriptors.get(&name(it)));
        named.flatten().find(|descriptor| writes(descriptor, inode)).cloned()
    }
}

/// Whether a descriptor in `/proc` is open for writing this file. The link's mode shows how it was
/// opened.
pub(crate) fn writes(descriptor: &Path, inode: Inode) -> bool {
    descriptor.symlink_metadata().is_ok_and(|it| it.mode() & 0o200 != 0) && inode.is_at(descriptor)
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().trim_end_matches(" (deleted)").into()
}
