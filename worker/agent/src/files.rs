//! The files of one pattern: finds them, follows them through rotation, and reads them oldest first.
//!
//! Invariant: a file gets its rank when it is first seen with content, and is read only after every older file has been
//! read to its end since then. So the lines of a writer stay in order when it moves to a new file.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::metrics::Metrics;
use crate::split::Splitter;
use crate::tail::{self, Cursor, Identity, QUIET_MILLIS, Read, Tail, Take};
use crate::{notice, state};

/// Files that are kept open. The others are opened for each read.
const OPEN_MAX: usize = 128;
/// How long a file is still followed after it left the pattern and last grew.
const LINGER_MILLIS: u64 = 30_000;
/// How long a missing file is remembered while a directory cannot be read.
const HIDDEN_MILLIS: u64 = 24 * 3_600_000;
/// How long newer files wait for the last record of a rotated one.
const ROTATED_WAIT_MILLIS: u64 = 3 * tail::ROTATED_QUIET_MILLIS;
/// How long a growing file that looks like a copy waits for the truncation of its original.
const COPY_WAIT_MILLIS: u64 = 60_000;
/// Windows in one pass, so that a pass ends even if it yields no record.
const WINDOWS_MAX: usize = 128;

/// How a pass over the files ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Every complete record has been taken.
    Done,
    /// A record was not taken.
    Full,
    /// Another pass can continue at once.
    More,
    /// Another pass can continue after a pause.
    Waiting,
}

/// The files that match, with their lengths and modification times.
type Listing = BTreeMap<Identity, (PathBuf, (u64, u64))>;

pub(crate) struct Files {
    pattern: String,
    /// Oldest first.
    tails: Vec<Tail>,
    listing: Listing,
    /// A new file was renamed before it could be opened.
    is_stale: bool,
    /// What could not be read in the last scan and pass, and what has been reported.
    errors: BTreeSet<String>,
    reported: BTreeSet<String>,
    metrics: Metrics,
}

impl Files {
    pub(crate) fn new(pattern: String, cursors: &[Cursor], metrics: Metrics, now: u64) -> Files {
        let tails = cursors.iter().map(|cursor| Tail::resume(cursor.clone(), now)).collect();
        let (listing, errors, reported) = Default::default();
        Files { pattern, tails, listing, is_stale: false, errors, reported, metrics }
    }

    pub(crate) fn cursors(&self) -> impl Iterator<Item = &Cursor> {
        self.tails.iter().map(|tail| &tail.cursor)
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Finds new, renamed and deleted files. With `at_end`, the present content of new files is passed over.
    pub(crate) fn scan(&mut self, at_end: bool, now: u64) {
        self.reported = std::mem::take(&mut self.errors);
        self.list();
        self.locate(now);
        self.discover(at_end, now);
        while let Some(at) = self.tails.iter().position(|tail| tail.is_truncated) {
            self.replace_truncated(at);
            self.discover(false, now);
        }
        // A file that has left the pattern cannot be opened again, so it keeps its handle first.
        let mut ranked: Vec<&mut Tail> = self.tails.iter_mut().collect();
        ranked.sort_by_key(|it| Reverse((it.gone.is_some() && it.cursor.unread() > 0, it.changed)));
        for (rank, tail) in ranked.into_iter().enumerate().rev() {
            tail.handle = (rank < OPEN_MAX).then(|| tail.file().ok()).flatten();
        }
        self.metrics.files.set(self.tails.len() as i64);
        self.metrics.unread_bytes.set(self.cursors().map(Cursor::unread).sum::<u64>() as i64);
    }

    /// Offers the unread records to `take`, in order. With `is_last`, incomplete records count as complete.
    pub(crate) fn read(
        &mut self,
        splitter: &Splitter,
        now: u64,
        is_last: bool,
        take: Take,
    ) -> Pass {
        let (mut at, mut windows) = (0, 0);
        while let Some(tail) = self.tails.get(at) {
            let listed = self.listing.get(&tail.cursor.identity).map(|(_, stamp)| *stamp);
            if tail.handle.is_none() && (listed.is_none() || listed == tail.drained) {
                at += 1;
                continue;
            }
            match self.original_of(at, now) {
                Some(original) if original < at => return Pass::Waiting,
                // Both were found at the same time. The copy must wait behind its original.
                Some(original) => {
                    self.tails[at..=original].rotate_right(1);
                    continue;
                }
                None => {}
            }
            let tail = &mut self.tails[at];
            let just_rotated = tail.rotated.is_some_and(|it| now < it + ROTATED_WAIT_MILLIS);
            match tail.read(splitter, (now, is_last), take) {
                Ok(Read::Refused) => return Pass::Full,
                Ok(Read::Advanced) if windows == WINDOWS_MAX => return Pass::More,
                Ok(Read::Advanced) => {
                    windows += 1;
                    continue;
                }
                Ok(Read::Incomplete) if just_rotated => return Pass::Waiting,
                Ok(Read::Drained | Read::Incomplete) => {}
                Ok(Read::Truncated) => {
                    // Only a listing from after the truncation is sure to show the copy.
                    tail.is_truncated = true;
                    return Pass::More;
                }
                Ok(Read::Skipped(why)) => {
                    if !std::mem::replace(&mut tail.cursor.is_skipped, true) {
                        self.metrics.skipped_files.inc();
                        notice(format!("{} is skipped: {why}", tail.path.display()));
                    }
                }
                Err(error) if error.kind() == ErrorKind::NotFound => return Pass::Waiting,
                Err(error) => {
                    let path = tail.path.clone();
                    self.report(&path, &error);
                }
            }
            at += 1;
        }
        if self.is_stale { Pass::Waiting } else { Pass::Done }
    }

    /// A rename can hide a file from a listing, so this lists until two listings agree.
    fn list(&mut self) {
        for _ in 0..8 {
            let mut listing = Listing::new();
            for found in glob::glob(&self.pattern).into_iter().flatten() {
                match found.map(|path| (path.metadata(), path)) {
                    Ok((Ok(file), path)) if file.is_file() && !state::is_own(&path) => {
                        listing.insert(Identity::of(&file), (path, tail::stamp(&file)));
                    }
                    Ok((Err(error), path)) => self.report(&path, &error),
                    Ok(_) => {}
                    Err(error) => self.report(error.path(), error.error()),
                }
            }
            let is_stable = names(&listing).eq(names(&self.listing));
            self.listing = listing;
            if is_stable {
                return;
            }
        }
    }

    /// Updates the paths of the known files, and forgets those that are finished or lost.
    fn locate(&mut self, now: u64) {
        let may_be_hidden = self.has_errors();
        self.tails.retain_mut(|tail| {
            if let Some((path, stamp)) = self.listing.get(&tail.cursor.identity) {
                (tail.path, tail.gone) = (path.clone(), None);
                tail.observe(*stamp, now);
                if path.to_string_lossy() != tail.cursor.name || generation(path) > 0 {
                    tail.rotated.get_or_insert(now);
                }
                return true;
            }
            tail.rotated.get_or_insert(now);
            if tail.gone.is_none() && tail.handle.is_none() {
                tail.path = renamed(&tail.path, tail.cursor.identity).unwrap_or(tail.path.clone());
                tail.handle = tail.file().ok();
            }
            let since = tail.changed.max(*tail.gone.get_or_insert(now));
            let is_lingering = now < since + LINGER_MILLIS;
            if tail.handle.is_some() {
                return is_lingering || tail.drained.is_none();
            }
            // The file may return, as when its file system is mounted late.
            let is_kept = (may_be_hidden && now < since + HIDDEN_MILLIS)
                || (is_lingering && tail.cursor.unread() == 0);
            if !is_kept {
                lose(&self.metrics, &tail.cursor, "has disappeared");
            }
            is_kept
        });
    }

    /// Appends the files that are new and have content, oldest first.
    fn discover(&mut self, at_end: bool, now: u64) {
        let known: BTreeSet<Identity> = self.cursors().map(|cursor| cursor.identity).collect();
        let mut new: Vec<_> = (self.listing.iter())
            .filter(|(identity, (_, (length, _)))| *length > 0 && !known.contains(identity))
            .map(|(id, (path, stamp))| {
                (stamp.1, Reverse(generation(path)), *id, path.clone(), *stamp)
            })
            .collect();
        new.sort();
        self.is_stale = false;
        for (_, _, identity, path, stamp) in new {
            match Tail::new(&path, identity, at_end, now) {
                Ok(mut tail) => {
                    tail.observe(stamp, now);
                    tail.rotated = (generation(&path) > 0).then_some(now);
                    self.tails.push(tail);
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.is_stale = true;
                    return;
                }
                Err(error) => self.report(&path, &error),
            }
        }
    }

    /// Forgets a truncated file, which is then found as a new one. Its copy, if any, takes its rank and its place.
    fn replace_truncated(&mut self, at: usize) {
        let original = self.tails.remove(at).cursor;
        let copy = self.tails[at..].iter().position(|tail| tail.is_copy_of(&original));
        if let Some(copy) = copy.filter(|it| self.tails[at + it].inherit(&original).is_ok()) {
            self.tails[at..=at + copy].rotate_right(1);
            return;
        }
        self.metrics.truncated_files.inc();
        notice(format!("{} was truncated or replaced; reading it from its start", original.name));
        lose(&self.metrics, &original, "was truncated");
    }

    /// The rank of the original, if a file may be the copy that `copytruncate` makes before it truncates.
    fn original_of(&self, at: usize, now: u64) -> Option<usize> {
        let tail = &self.tails[at];
        let until = (tail.changed + QUIET_MILLIS).min(tail.found + COPY_WAIT_MILLIS);
        if tail.cursor.place.offset > 0 || now >= until {
            return None;
        }
        self.tails.iter().enumerate().position(|(rank, other)| {
            let is_older = rank < at || other.cursor.identity < tail.cursor.identity;
            is_older && other.rotated.is_none() && tail.is_copy_of(&other.cursor)
        })
    }

    fn report(&mut self, path: &Path, error: &io::Error) {
        let text = format!("cannot read {}: {error}", path.display());
        let is_new = error.kind() != ErrorKind::NotFound && self.errors.insert(text.clone());
        if is_new && !self.reported.contains(&text) {
            self.metrics.read_errors.inc();
            notice(text);
        }
    }
}

fn names(listing: &Listing) -> impl Iterator<Item = (&Identity, &PathBuf, bool)> {
    listing.iter().map(|(identity, (path, (length, _)))| (identity, path, *length > 0))
}

/// The number of rotations that a name such as `app.log.2` shows.
fn generation(path: &Path) -> u16 {
    let suffix = path.extension().and_then(|it| it.to_str()).filter(|it| it.len() <= 3);
    suffix.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// The present path of a file that was renamed within its directory.
fn renamed(path: &Path, identity: Identity) -> Option<PathBuf> {
    let mut paths = path.parent()?.read_dir().ok()?.flatten().map(|entry| entry.path());
    paths.find(|path| path.metadata().is_ok_and(|file| Identity::of(&file) == identity))
}

fn lose(metrics: &Metrics, cursor: &Cursor, what: &str) {
    let (name, unread) = (&cursor.name, cursor.unread());
    if unread > 0 {
        metrics.lost_bytes.inc_by(unread);
        notice(format!("{name} {what} with at least {unread} unread bytes, which are lost"));
    }
}
