//! Lists the files that a flow's patterns match under their real paths, and the files beside them
//! that are named like their rotations.
//!
//! Invariant: a listing shows every file that had content when the lengths in it were taken, unless
//! the directories change without pause. So a file is not read beyond the end of its copy before
//! that copy is known.

mod rotations;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};

use glob::Pattern;
use prometheus_client::metrics::counter::Counter;

use self::rotations::Rotations;
use crate::inode::{Inode, Stamp};
use crate::{state, walk};

/// The most recently modified files, which every poll checks.
const RECENT_MAX: usize = 128;
/// The rate at which the other files are checked.
const FILES_PER_MILLI: u64 = 2;
/// Two changes of a directory within this time may leave the same modification time.
const TICK_MILLIS: u64 = 20;
/// The longest chain of symbolic links that Linux follows.
const LINKS_MAX: usize = 40;

#[derive(Default)]
pub(crate) struct Listing {
    globs: Vec<String>,
    patterns: Vec<Pattern>,
    pub(crate) files: BTreeMap<Inode, Entry>,
    pub(crate) errors: Vec<(PathBuf, io::Error)>,
    /// The matches that are pipes, sockets or devices.
    pub(crate) special: BTreeSet<PathBuf>,
    pub(crate) recent: Vec<Inode>,
    /// The directories of the recent files, with their modification times from before the listing.
    directories: BTreeMap<PathBuf, u64>,
    /// Logs whose rotations are listed although they themselves may be missing.
    pub(crate) expected: BTreeSet<PathBuf>,
    /// The directories of the followed files, in which rotations may come although no log is left.
    pub(crate) followed: BTreeSet<PathBuf>,
    rotations: Rotations,
    pub(crate) listed: u64,
    checks: Counter,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) path: PathBuf,
    pub(crate) stamp: Stamp,
    /// For a file outside the pattern, the log that it is named after.
    pub(crate) log: Option<PathBuf>,
}

impl Listing {
    pub(crate) fn new(globs: Vec<String>, checks: Counter) -> Listing {
        let patterns = globs.iter().flat_map(|glob| Pattern::new(glob)).collect();
        Listing { globs, patterns, checks, ..Listing::default() }
    }

    /// Updates only the recent files. Returns `false` if that is not enough, or if a whole listing
    /// is cheap or due.
    pub(crate) fn refresh(&mut self, now: u64) -> bool {
        let count = self.files.len();
        let listed = self.listed;
        let mut refresh = |inode: &Inode| {
            let entry = self.files.get_mut(inode)?;
            self.checks.inc();
            let file = entry.path.metadata().ok().filter(|it| Inode::of(it) == *inode)?;
            ((file.len() > 0) == (entry.stamp.length > 0)).then(|| entry.stamp = Stamp::of(&file))
        };
        count > RECENT_MAX
            && now.abs_diff(listed) < count as u64 / FILES_PER_MILLI
            && self.directories.values().all(|time| listed.abs_diff(time / 1_000_000) > TICK_MILLIS)
            && self.recent.iter().all(|inode| refresh(inode).is_some())
            && self.has_same_directories()
    }

    /// A rename can hide a file from a listing, so this lists until two listings agree.
    pub(crate) fn list(&mut self, now: u64) {
        self.listed = now;
        for round in 0..8 {
            let earlier = std::mem::take(&mut self.files);
            let parents = self.recent.iter().filter_map(|it| earlier.get(it)?.path.parent());
            let parents = BTreeSet::from_iter(parents).into_iter();
            self.directories = parents.map(|it| (it.into(), modified(it))).collect();

            self.list_once(&earlier);
            let age =
                |(inode, entry): (&Inode, &Entry)| (Reverse(entry.stamp.modified_nanos), *inode);
            let mut ages = Vec::from_iter(self.files.iter().map(age));
            ages.sort_unstable();
            self.recent = ages.iter().take(RECENT_MAX).map(|(_, inode)| *inode).collect();

            let mut parents = self.recent.iter().filter_map(|it| self.files[it].path.parent());
            let is_watched = parents.all(|it| self.directories.contains_key(it));
            if names(&earlier).eq(names(&self.files))
                && (round > 0 || (is_watched && self.has_same_directories()))
            {
                return;
            }
        }
    }

    pub(crate) fn matches(&self, path: &Path) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches_path(path))
    }

    /// Whether the pattern itself has matched a file.
    pub(crate) fn has_matched(&self, inode: Inode) -> bool {
        self.files.get(&inode).is_some_and(|entry| entry.log.is_none())
    }

    fn has_same_directories(&self) -> bool {
        self.directories.iter().all(|(path, known)| modified(path) == *known)
    }

    fn list_once(&mut self, earlier: &BTreeMap<Inode, Entry>) {
        self.errors.clear();
        self.special.clear();

        let mut parents = BTreeMap::new();
        let mut matched = BTreeSet::new();
        for glob in self.globs.clone() {
            for path in walk::matches(&glob, &mut self.errors) {
                let (path, file) = resolve(path, &mut parents);
                matched.insert(path.clone());
                self.add(path, file, None);
            }
        }

        let mut logs = BTreeSet::from_iter(matched.iter().chain(&self.expected).map(|it| &**it));
        logs.extend(earlier.values().filter_map(|entry| entry.log.as_deref()));
        let is_log = |path: &Path| {
            logs.contains(path) || self.patterns.iter().any(|it| it.matches_path(path))
        };

        let mut directories = BTreeSet::from_iter(logs.iter().filter_map(|log| log.parent()));
        directories.extend(self.followed.iter().map(PathBuf::as_path));
        let mut found = Vec::new();
        for named in self.rotations.list(directories).filter(|it| !matched.contains(&it.path)) {
            let log = named.logs.iter().find(|log| is_log(log));
            found.extend(log.map(|log| (named.path.clone(), log.clone())));
        }

        for (path, log) in found {
            if let Ok(file) = path.symlink_metadata()
                && file.is_file()
            {
                self.add(path, Ok(file), Some(log));
            }
        }
    }

    fn add(&mut self, path: PathBuf, file: io::Result<Metadata>, log: Option<PathBuf>) {
        self.checks.inc();
        match file {
            Ok(file) if file.is_file() && !state::is_own(&path) => {
                let entry = Entry { path, stamp: Stamp::of(&file), log };
                self.files.entry(Inode::of(&file)).or_insert(entry);
            }
            Ok(file) if file.is_file() || file.is_dir() || file.is_symlink() => {}
            Ok(_) => _ = self.special.insert(path),
            Err(error) => self.errors.push((path, error)),
        }
    }
}

/// The files of directories, by their inodes. It reads each directory once.
#[derive(Default)]
pub(crate) struct Directories(BTreeMap<PathBuf, BTreeMap<Inode, (PathBuf, Stamp)>>);

impl Directories {
    /// The regular files in the directory of a path.
    pub(crate) fn beside(&mut self, path: &Path) -> &BTreeMap<Inode, (PathBuf, Stamp)> {
        let (path, _) = resolve(path.into(), &mut BTreeMap::new());
        self.0.entry(path.with_file_name("")).or_insert_with_key(|directory| {
            let entries = directory.read_dir().into_iter().flatten().flatten();
            let files = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
            let regular = files.filter(|(_, file)| file.is_file());
            regular.map(|(path, file)| (Inode::of(&file), (path, Stamp::of(&file)))).collect()
        })
    }
}

/// The real path, which need not exist, and what is there. `parents` caches real directories.
fn resolve(
    mut path: PathBuf,
    parents: &mut BTreeMap<PathBuf, PathBuf>,
) -> (PathBuf, io::Result<Metadata>) {
    let mut file = path.symlink_metadata();
    let mut links = 0;
    while file.as_ref().is_ok_and(Metadata::is_symlink)
        && let Ok(target) = path.read_link()
    {
        path = path.with_file_name(target);
        links += 1;
        file = if links < LINKS_MAX { path.symlink_metadata() } else { path.metadata() };
    }
    if let Some((parent, name)) = path.parent().zip(path.file_name()) {
        let real = || parent.canonicalize().unwrap_or_else(|_| parent.into());
        path = parents.entry(parent.into()).or_insert_with(real).join(name);
    }
    (path, file)
}

fn names(files: &BTreeMap<Inode, Entry>) -> impl Iterator<Item = (&Inode, &PathBuf, bool)> {
    files.iter().map(|(inode, entry)| (inode, &entry.path, entry.stamp.length > 0))
}

fn modified(path: &Path) -> u64 {
    path.metadata().map_or(0, |it| Stamp::of(&it).modified_nanos)
}
