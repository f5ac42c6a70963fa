//! Lists the files that a flow's patterns match, under their real paths.
//!
//! Invariant: a listing shows every file that had content when the lengths in it were taken, unless
//! the directories change without pause. So a file is not read beyond the end of its copy before
//! that copy is known.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};

use prometheus_client::metrics::counter::Counter;

use crate::tail::{Identity, Stamp, stamp};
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
    patterns: Vec<String>,
    /// Rotated targets of links belong to the flow if they were modified after this time.
    pub(crate) since: u64,
    pub(crate) files: BTreeMap<Identity, (PathBuf, Stamp)>,
    pub(crate) errors: Vec<(PathBuf, io::Error)>,
    /// The matches that are pipes, sockets or devices.
    pub(crate) special: BTreeSet<PathBuf>,
    pub(crate) recent: Vec<Identity>,
    /// The directories of the recent files, with their modification times from before the listing.
    directories: BTreeMap<PathBuf, u64>,
    pub(crate) listed: u64,
    checks: Counter,
}

impl Listing {
    pub(crate) fn new(patterns: Vec<String>, since: u64, checks: Counter) -> Listing {
        Listing { patterns, since, checks, ..Listing::default() }
    }

    /// Updates only the recent files. Returns `false` if that is not enough, or if a whole listing
    /// is cheap or due.
    pub(crate) fn refresh(&mut self, now: u64) -> bool {
        let count = self.files.len();
        let listed = self.listed;
        let mut refresh = |identity: &Identity| {
            let (path, known) = self.files.get_mut(identity)?;
            self.checks.inc();
            let file = path.metadata().ok().filter(|it| Identity::of(it) == *identity)?;
            ((file.len() > 0) == (known.0 > 0)).then(|| *known = stamp(&file))
        };
        count > RECENT_MAX
            && now.abs_diff(listed) < count as u64 / FILES_PER_MILLI
            && self.directories.values().all(|it| listed.abs_diff(it / 1_000_000) > TICK_MILLIS)
            && self.recent.iter().all(|identity| refresh(identity).is_some())
            && self.has_same_directories()
    }

    /// A rename can hide a file from a listing, so this lists until two listings agree.
    pub(crate) fn list(&mut self, now: u64) {
        self.listed = now;
        for round in 0..8 {
            let earlier = std::mem::take(&mut self.files);
            let parents = self.recent.iter().filter_map(|it| earlier.get(it)?.0.parent());
            let parents = BTreeSet::from_iter(parents).into_iter();
            self.directories = parents.map(|it| (it.into(), modified(it))).collect();
            self.list_once();
            let mut ages = Vec::from_iter(self.files.iter().map(|(id, it)| (Reverse(it.1.1), *id)));
            ages.sort_unstable();
            self.recent = ages.iter().take(RECENT_MAX).map(|it| it.1).collect();
            let mut parents = self.recent.iter().filter_map(|it| self.files[it].0.parent());
            let is_watched = parents.all(|it| self.directories.contains_key(it));
            if names(&earlier).eq(names(&self.files))
                && (round > 0 || (is_watched && self.has_same_directories()))
            {
                return;
            }
        }
    }

    pub(crate) fn matches(&self, path: &Path) -> bool {
        self.patterns.iter().flat_map(|it| glob::Pattern::new(it)).any(|it| it.matches_path(path))
    }

    fn has_same_directories(&self) -> bool {
        self.directories.iter().all(|(path, known)| modified(path) == *known)
    }

    fn list_once(&mut self) {
        self.errors.clear();
        self.special.clear();
        let mut parents = BTreeMap::new();
        let mut targets = BTreeSet::<PathBuf>::new();
        for pattern in self.patterns.clone() {
            for path in walk::matches(&pattern, &mut self.errors) {
                let (path, file, is_link) = resolve(path, &mut parents);
                targets.extend(is_link.then(|| path.clone()));
                self.add(path, file);
            }
        }
        // A pattern that matches a link cannot also match the rotated files of its target.
        let directories = BTreeSet::from_iter(targets.iter().filter_map(|it| it.parent()));
        for entry in directories.iter().flat_map(|it| it.read_dir()).flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name();
            if unrotated(&name.to_string_lossy())
                .any(|it| targets.contains(&path.with_file_name(it)))
                && let Ok(file) = entry.metadata()
                && stamp(&file).1 / 1_000_000 > self.since
            {
                self.add(path, Ok(file));
            }
        }
    }

    fn add(&mut self, path: PathBuf, file: io::Result<Metadata>) {
        self.checks.inc();
        match file {
            Ok(file) if file.is_file() && !state::is_own(&path) => {
                self.files.entry(Identity::of(&file)).or_insert((path, stamp(&file)));
            }
            Ok(file) if file.is_file() || file.is_dir() || file.is_symlink() => {}
            Ok(_) => _ = self.special.insert(path),
            Err(error) => self.errors.push((path, error)),
        }
    }
}

/// Finds files that were renamed within their directory. It reads each directory once.
#[derive(Default)]
pub(crate) struct Renames(BTreeMap<PathBuf, BTreeMap<Identity, PathBuf>>);

impl Renames {
    pub(crate) fn find(&mut self, former: &Path, identity: Identity) -> Option<PathBuf> {
        let (former, ..) = resolve(former.into(), &mut BTreeMap::new());
        let files = self.0.entry(former.parent()?.into()).or_insert_with_key(|directory| {
            let entries = directory.read_dir().into_iter().flatten().flatten();
            entries.filter_map(|it| Some((Identity::of(&it.metadata().ok()?), it.path()))).collect()
        });
        files.get(&identity).cloned()
    }
}

/// The real path, which need not exist, what is there, and whether `path` is a link. `parents`
/// caches real directories.
fn resolve(
    mut path: PathBuf,
    parents: &mut BTreeMap<PathBuf, PathBuf>,
) -> (PathBuf, io::Result<Metadata>, bool) {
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
    (path, file, links > 0)
}

/// The names from which a rotation may have made this one, by appending `.NUMBER` or `-DATE`.
pub(crate) fn unrotated(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices(['.', '-']).filter_map(|(at, mark)| {
        let digits = name[at + 1..].bytes().take_while(u8::is_ascii_digit).count();
        (digits >= if mark == "." { 1 } else { 4 }).then_some(&name[..at])
    })
}

fn names(
    files: &BTreeMap<Identity, (PathBuf, Stamp)>,
) -> impl Iterator<Item = (&Identity, &PathBuf, bool)> {
    files.iter().map(|(identity, (path, (length, _)))| (identity, path, *length > 0))
}

fn modified(path: &Path) -> u64 {
    path.metadata().map_or(0, |it| stamp(&it).1)
}
