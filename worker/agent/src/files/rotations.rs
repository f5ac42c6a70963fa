//! Finds the files that were rotated out of the pattern before a scan saw them, and serves
//! `--resend`.
//!
//! Invariant: every scan searches, whether or not the agent was stopped since the one before. A
//! file outside the pattern is read only if it was seen in the pattern, or has the whole name of
//! such a file with a number and did not exist beside it. It must have been modified after a scan
//! of the last minutes. Unless the user asks to resend, the file in the pattern must be new,
//! replaced or truncated, or too short to tell.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::path::{Path, PathBuf};

use tristream_cli::when;

use super::gaps::{Gaps, is_archive};
use super::{DEPARTED_MAX, Files, LINGER_MILLIS};
use crate::gzip::{self, Archives, Content};
use crate::listing::{Renames, unrotated};
use crate::metrics;
use crate::tail::{Cursor, Identity, Stamp, Tail, stamp, written};

/// How far the modification time of a file may be behind the clock.
const SLACK_MILLIS: u64 = 2_000;
/// How long after a scan could have seen it a rotated file may turn out to be one, by a truncation
/// or a new file.
const ROTATION_MILLIS: u64 = 60_000;

#[derive(Default)]
pub(super) struct Rotations {
    /// The times up to which all changes in the pattern, and all rotations, are known.
    scanned: u64,
    searched: u64,
    /// The scan to which `searched` moves next.
    next: u64,
    /// The paths whose rotations the present scan wants.
    wanted: BTreeMap<PathBuf, Evidence>,
    /// The empty files of the last scan, which have no cursors.
    empty: Vec<(Identity, PathBuf)>,
    /// The paths that were left without content, and up to when their rotations are known.
    vacant: BTreeMap<PathBuf, u64>,
    /// The names that files of the pattern were seen to get, with these files and their former
    /// paths.
    renamed: BTreeMap<PathBuf, (Identity, PathBuf)>,
    /// A time at which each path still had its known file. Its later files are created after that.
    held: BTreeMap<PathBuf, u64>,
    /// The known and the new files that the present scan has found outside the pattern, with their
    /// former paths.
    left: BTreeMap<Identity, PathBuf>,
    found: BTreeMap<Identity, PathBuf>,
}

enum Evidence {
    Replaced,
    Deleted,
    Truncated(Cursor),
    /// No more than a header is known, so a truncation would leave no trace.
    Short(Cursor),
}

impl Files {
    /// Gives up on the files that are old enough to have departed, so that a forgotten one is not
    /// found as new.
    pub(super) fn pass_old_files(&mut self, now: u64) {
        for time in self.rotations.vacant.values_mut().chain([&mut self.rotations.searched]) {
            *time = now.saturating_sub(LINGER_MILLIS - SLACK_MILLIS).max(*time);
        }
    }

    /// The time up to which the cursors include all rotated files.
    pub(crate) fn searched(&self) -> u64 {
        self.rotations.searched
    }

    /// The first scan of a run, whose checkpoint is from `saved`. Returns whether it found
    /// rotations outside the pattern.
    pub(crate) fn start(&mut self, searched: u64, saved: u64, at_end: bool, now: u64) -> bool {
        self.rotations = Rotations { scanned: searched, searched, next: now, ..<_>::default() };
        self.note_holders(searched.min(saved));
        self.scan(at_end, now);
        self.metrics.rotated_files.get() > 0
    }

    /// Reads the files that were modified after a time from their start again, oldest first.
    pub(crate) fn resend(&mut self, since: u64, now: u64) {
        let paths = self.listing.files.values().map(|it| (it.0.clone(), Evidence::Replaced));
        self.rotations.wanted.extend(paths);
        self.rotations.held.clear();
        self.rotations.searched = since;
        self.is_stale = true;
        self.scan(false, now);
        let chosen = BTreeSet::from_iter(self.tails.iter().filter_map(|(rank, tail)| {
            let modified = stamp(&tail.file().ok()?.metadata().ok()?).1;
            (modified / 1_000_000 > since).then_some((modified, *rank))
        }));
        for (_, rank) in chosen {
            let Some(mut tail) = self.tails.remove(&rank) else { continue };
            let is_resent = !tail.is_gzip()
                || self.rewind_archive(&mut tail).unwrap_or_else(|error| {
                    tail.damage = Some((tail.cursor.stamp, error.to_string()));
                    false
                });
            if !is_resent {
                self.tails.insert(rank, tail);
                continue;
            }

            let what = "it is sent again, which repeats the lines that the stream still has";
            metrics::report(&self.metrics.repeated_files, &tail.path, what);
            tail.cursor.rewind();
            self.touched.insert(rank);
            self.insert(self.next, tail);
            self.next += 1;
        }
        self.is_stale = true;
    }

    /// Adds the rotations that are not followed yet to the listing. Returns `false` if they were
    /// being renamed.
    pub(super) fn list_rotations(&mut self) -> bool {
        self.gather_evidence();
        if self.rotations.wanted.is_empty() {
            return true;
        }
        let [earlier, found] = [(); 2].map(|()| self.search());
        let names = |it: &Found| Vec::from_iter(it.iter().map(|(id, it)| (*id, it.0.clone())));
        let is_steady = names(&earlier) == names(&found);
        for (identity, (path, seen, former)) in found {
            if !self.listing.matches(&path) {
                self.rotations.found.insert(identity, former);
            }
            self.listing.files.insert(identity, (path, seen));
        }
        is_steady
    }

    fn gather_evidence(&mut self) {
        let Rotations { wanted, renamed, empty, left, scanned, searched, .. } = &mut self.rotations;
        let changed = self.listing.files.iter().filter(|it| it.1.1.1 / 1_000_000 >= *scanned);
        let mut changed = BTreeMap::from_iter(changed);
        let mut renames = Renames::default();
        let mut follow = |path: &PathBuf, identity| {
            let name = renames.find(path, identity);
            name.map(|name| renamed.insert(name, (identity, path.clone()))).is_some()
        };

        let mut archives = Archives::default();
        let mut compressed = Vec::new();
        let mut is_compressed = |tail: &Tail| {
            if tail.cursor.is_skipped {
                return false;
            } else if archives.with_same(tail).is_some() {
                return true;
            }
            let found = archives.with_more(tail, *searched);
            let is_found = found.is_some();
            compressed.extend(found.map(|(identity, name)| (name, (identity, tail.path.clone()))));
            is_found
        };

        for tail in self.tails.values() {
            let cursor = &tail.cursor;
            let mut path = &tail.path;
            let has_changed = changed.remove(&cursor.identity).is_some();
            let evidence = if tail.is_truncated {
                path = left.get(&cursor.identity).unwrap_or(path);
                is_compressed(tail);
                Evidence::Truncated(cursor.clone())
            } else if tail.rotated.or(tail.gone).is_some() {
                continue;
            } else if self.listing.files.contains_key(&cursor.identity) {
                if has_changed && tail.is_short(self.header_lines) {
                    wanted.entry(path.clone()).or_insert_with(|| Evidence::Short(cursor.clone()));
                }
                continue;
            } else if follow(path, cursor.identity) {
                left.insert(cursor.identity, path.clone());
                Evidence::Replaced
            } else if is_compressed(tail) {
                Evidence::Replaced
            } else {
                Evidence::Deleted
            };
            wanted.insert(path.clone(), evidence);
        }

        let gone = empty.iter().filter(|it| !self.listing.files.contains_key(&it.0));
        let gone = gone.inspect(|(identity, path)| _ = follow(path, *identity));
        for path in gone.map(|it| &it.1).chain(changed.into_values().map(|it| &it.0)) {
            wanted.entry(path.clone()).or_insert(Evidence::Replaced);
        }
        renamed.extend(compressed);
    }

    fn search(&self) -> Found {
        let Rotations { wanted, renamed, vacant, searched, .. } = &self.rotations;
        let intact = self.tails.values().filter(|it| !it.is_truncated);
        let tails = BTreeMap::from_iter(intact.map(|it| (it.cursor.identity, it)));
        let departed = self.departed.values().filter(|it| it.truncated.is_none());
        let done = BTreeMap::from_iter(
            departed.map(|it| (it.identity, it.length.saturating_sub(it.unread()))),
        );

        let directories = BTreeSet::from_iter(wanted.keys().filter_map(|it| it.parent()));
        let entries = directories.into_iter().flat_map(Path::read_dir).flatten().flatten();
        Found::from_iter(entries.filter_map(|entry| {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            let suffix = |base: &str| name[base.len()..].trim_end_matches(".gz");
            let bases = unrotated(&name).filter(|it| !suffix(it).contains(char::is_alphabetic));
            let seen = renamed.get(&path).filter(|it| it.0.is_at(&path)).map(|it| &it.1);
            let mut formers = bases.map(|it| path.with_file_name(it)).chain(seen.cloned());

            // A dated log may have been created and compressed since the last scan.
            let source = path.with_extension("");
            let is_dated = gzip::is_named(&path) && self.listing.matches(&source);
            let dated = is_dated.then_some((&source, &Evidence::Replaced));
            let (former, evidence) = formers.find_map(|it| wanted.get_key_value(&it)).or(dated)?;

            let file = entry.metadata().ok().filter(|it| it.is_file() && it.len() > 0)?;
            let identity = Identity::of(&file);
            let modified = stamp(&file).1 / 1_000_000;
            if self.listing.files.get(&identity).is_some_and(|it| identity.is_at(&it.0)) {
                return None;
            }

            // The length in a cursor excludes NUL bytes at the end, which most gzip files have.
            let end = |from: u64| written(&File::open(&path).ok()?, from..file.len()).ok();
            let is_wanted = match (tails.get(&identity), evidence) {
                // Only a listed copy can continue its original.
                (Some(tail), _) => tail.is_unread() && tail.rotated.is_some(),
                _ if modified <= *vacant.get(former).unwrap_or(searched) => false,
                _ if done.get(&identity).is_some_and(|it| end(*it) == Some(*it)) => false,
                (_, Evidence::Short(cursor)) if gzip::is_named(&path) => {
                    Content::of(&path)?.begins_with(&cursor.head)
                }
                (_, Evidence::Short(cursor)) => cursor.is_in(&File::open(&path).ok()?).ok()?,
                _ if identity.created().is_none_or(|it| it >= self.held(former)) => true,
                (_, Evidence::Truncated(old)) if seen.is_none() => {
                    old.begins_like(&File::open(&path).ok()?, self.header_lines)
                }
                _ => seen.is_some(),
            };
            is_wanted.then(|| (identity, (path, stamp(&file), former.clone())))
        }))
    }

    fn held(&self, path: &Path) -> u64 {
        self.rotations.held.get(path).copied().unwrap_or(0)
    }

    /// Reports the unknown files that may have had the former path of a rotated file, between it
    /// and the present one.
    pub(super) fn report_unsent(&mut self, rotated: &[(PathBuf, Metadata)]) {
        let renamed = self.rotations.renamed.iter().rev();
        let new_names = BTreeMap::from_iter(renamed.map(|(name, (identity, _))| (*identity, name)));

        let mut gaps = Gaps::default();
        for (former, file) in rotated {
            let new_name = new_names.get(&Identity::of(file)).map(|name| name.as_path());
            gaps.add(former, new_name, stamp(file).1, self.held(former));
        }

        // The rotated file cannot be compared if it was empty, or has been compressed or deleted.
        let compared = BTreeSet::from_iter(rotated.iter().map(|it| &it.0));
        for (former, evidence) in &self.rotations.wanted {
            if matches!(evidence, Evidence::Replaced | Evidence::Deleted)
                && !compared.contains(former)
            {
                let known = self.rotations.scanned.max(self.listing.since).max(self.held(former));
                gaps.add(former, None, known.saturating_mul(1_000_000), known);
            }
        }
        if gaps.is_empty() {
            return;
        }

        let followed = self.cursors().chain(self.departed.values()).map(|cursor| cursor.identity);
        let known = BTreeSet::from_iter(followed.chain(self.listing.files.keys().copied()));
        let mut unsent = gaps.files_within(|file| {
            let is_recent = stamp(file).1 / 1_000_000 >= self.listing.since;
            is_recent && !known.contains(&Identity::of(file))
        });
        unsent.retain(|path| !self.is_compressed_copy(path));

        for path in unsent {
            let what = if is_archive(&path) && !gzip::is_named(&path) {
                "it may have lines that were not sent; compress logs with gzip, or one rotation \
                 later"
            } else {
                "it is not sent; if it is a rotated log, widen the pattern to match it, and name \
                 the first pattern in formerFilePattern or --former-file-pattern"
            };
            self.has_unsent = true;
            metrics::report(&self.metrics.missing_files, &path, what);
        }
    }

    pub(super) fn knows(&self, identity: Identity) -> bool {
        self.listing.files.contains_key(&identity)
            || self.cursors().chain(self.departed.values()).any(|it| it.identity == identity)
    }

    /// Whether an archive is still being made from a known file, or has the content of one, or has
    /// none. Unless it is a gzip file, only its time can tell of its content.
    fn is_compressed_copy(&self, path: &Path) -> bool {
        if !is_archive(path) {
            return false;
        }
        let has_known_time = path.metadata().is_ok_and(|it| self.knows_time(stamp(&it).1));
        if has_known_time && !gzip::is_named(path) {
            return true;
        }

        let source = path.with_extension("").metadata().ok();
        let mut known = self.cursors().chain(self.departed.values());
        source.is_some_and(|it| self.knows(Identity::of(&it)))
            || Content::of(path).is_some_and(|content| {
                content.is(0, &[]) || known.any(|it| content.is(it.length, &it.head))
            })
    }

    /// Reports a new file if it is outside the pattern, and notes whose copy it is.
    pub(super) fn adopt(&mut self, tail: &mut Tail, now: u64) {
        let Some(former) = self.rotations.found.remove(&tail.cursor.identity) else { return };
        tail.rotate(now);
        match self.rotations.wanted.get(&former) {
            _ if tail.is_gzip() => {
                self.metrics.rotated_files.inc();
            }
            Some(Evidence::Truncated(old) | Evidence::Short(old))
                if old.length == tail.cursor.length && old.head == tail.cursor.head =>
            {
                self.metrics.rotated_files.inc();
            }
            _ => {
                let what = "it was rotated out of the pattern, and is read too";
                metrics::report(&self.metrics.rotated_files, &tail.path, what);
            }
        }

        match self.rotations.wanted.get_mut(&former) {
            // A file that is newer than the truncated one is not its copy.
            Some(Evidence::Truncated(old)) if tail.cursor.identity == old.identity => old.rewind(),
            // The original may have been read beyond the end of this copy, and can no longer be
            // compared with it.
            Some(Evidence::Truncated(old))
                if old.place.offset > 0
                    && tail.cursor.length < old.length
                    && tail.file().is_ok_and(|it| old.begins_like(&it, self.header_lines)) =>
            {
                tail.cursor.copied = Some((old.identity, tail.cursor.length));
            }
            Some(evidence @ Evidence::Deleted) => {
                *evidence = Evidence::Replaced;
                let what = "its rotations outran the kept files, so whole files may be lost";
                self.has_unsent = true;
                metrics::report(&self.metrics.missing_files, &former, what);
            }
            _ => {}
        }
    }

    /// Notes that a scan which began at `now` has found all rotations.
    pub(super) fn end_search(&mut self, now: u64) {
        let Rotations {
            wanted, empty, vacant, renamed, left, found, scanned, searched, next, ..
        } = &mut self.rotations;
        *scanned = now.saturating_sub(SLACK_MILLIS);
        if now.abs_diff(*next) >= ROTATION_MILLIS {
            *searched = next.saturating_sub(SLACK_MILLIS).max(*searched);
            *next = now;
        }
        *searched = now.min(*searched);
        for path in std::mem::take(wanted).into_keys() {
            vacant.remove(&path);
            let has_content = path.metadata().is_ok_and(|it| it.len() > 0);
            vacant.extend((!has_content).then_some((path, *searched)));
        }
        let files = self.listing.files.iter().filter(|(_, (_, (length, _)))| *length == 0);
        *empty = files.map(|(identity, it)| (*identity, it.0.clone())).collect();
        (*left, *found) = Default::default();
        while vacant.len() > DEPARTED_MAX && vacant.pop_first().is_some() {}
        while renamed.len() > DEPARTED_MAX && renamed.pop_first().is_some() {}
        self.note_holders(now.min(when::now().0));
    }

    /// Notes that the files which are not rotated had their paths at `time`.
    fn note_holders(&mut self, time: u64) {
        let Rotations { held, vacant, .. } = &mut self.rotations;
        held.retain(|path, _| vacant.contains_key(path));
        for tail in self.tails.values().filter(|it| it.rotated.or(it.gone).is_none()) {
            let created = tail.cursor.identity.created().unwrap_or(0);
            held.insert(tail.path.clone(), time.saturating_sub(SLACK_MILLIS).max(created));
        }
    }
}

/// Files with their paths, their stamps and their former paths.
type Found = BTreeMap<Identity, (PathBuf, Stamp, PathBuf)>;
