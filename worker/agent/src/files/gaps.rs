//! Finds the files that may have had a log's path between two of its known files.
//!
//! Such a file has the times of that gap. It is named like the earlier file apart from numbers or,
//! if that name is unknown, has the letters of the path. Invariant: a file is compared only with
//! the gaps that its name fits, so the work grows in proportion to the files.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

use super::{Files, SLACK_MILLIS, Scan};
use crate::cursor::{Cursor, Role};
use crate::identity::Relation;
use crate::inode::{Inode, Stamp};
use crate::{gzip, metrics, names};

/// What rotations put before their number or date.
const SEPARATORS: [char; 3] = ['.', '-', '_'];

/// The extensions of the usual compressors.
const ARCHIVES: [&str; 6] = ["gz", "xz", "zst", "bz2", "lz4", "lzma"];

/// The regular files of a directory, by name.
type Directory = BTreeMap<String, Metadata>;

/// By the form of the names that fit them, and then by the numbers that these must have.
#[derive(Default)]
pub(super) struct Gaps {
    by_form: BTreeMap<PathBuf, BTreeMap<Vec<String>, Vec<Gap>>>,
    logs: BTreeSet<PathBuf>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Gap {
    log: PathBuf,
    /// The [`shape`] of the earlier file's new name, if that is known.
    new_shape: Option<String>,
    /// The last change of the earlier file.
    modified_nanos: u64,
    /// A time at which the earlier file still had the path, and the creation of the present one.
    held_millis: u64,
    next_millis: u64,
}

impl Files {
    /// Reports the unknown files that lie in the gaps of a scan.
    pub(super) fn report_gaps(&mut self, scan: &Scan) {
        if scan.gaps.logs.is_empty() {
            return;
        }

        let inodes = self.known().map(|(_, cursor)| cursor.inode);
        let known = BTreeSet::from_iter(inodes.chain(self.listing.files.keys().copied()));
        let mut unsent = scan.gaps.files_within(|file| {
            let is_recent = Stamp::of(file).modified_millis() >= self.terms.since;
            is_recent && !known.contains(&Inode::of(file))
        });
        unsent.retain(|path| !self.is_known_archive(path));

        for path in unsent {
            let what = if is_archive(&path) && !names::is_gzip(&path) {
                "it may have lines that were not sent; compress logs with gzip, or one rotation \
                 later"
            } else {
                "it is not sent; if it is a rotated log, widen the pattern to match it, and name \
                 the first pattern in formerFilePattern or --former-file-pattern"
            };
            self.faults.has_unsent = true;
            metrics::report(&self.metrics.missing_files, &path, what);
        }
    }

    /// Whether a file is an archive that has no content, or seems to have that of a known file.
    fn is_known_archive(&self, path: &Path) -> bool {
        let Ok(file) = std::fs::File::open(path) else { return false };
        let stamp = file.metadata().map(|file| Stamp::of(&file)).unwrap_or_default();
        if !names::is_gzip(path) {
            return is_archive(path) && self.is_made_from_known(path, stamp);
        }

        let Ok(content) = gzip::glance(file.into()) else { return false };
        let has_content = |(rank, cursor): (_, &Cursor)| {
            let begins_alike = cursor.seen.relate(&mut content.head.as_slice()).ok();
            // The archive of a file that was just renamed may not be complete yet.
            let is_leaving = self.tails.get(&rank).is_some_and(|tail| tail.left().is_some());
            let has_length = is_leaving || cursor.seen.length() == content.length();
            has_length && !cursor.is_empty() && begins_alike != Some(Relation::Unrelated)
        };
        content.length() == 0 || self.has_known_source(path) || self.known().any(has_content)
    }

    /// Whether an archive that the agent cannot look into is being made from a known file, or has
    /// the modification time of one.
    pub(super) fn is_made_from_known(&self, archive: &Path, stamp: Stamp) -> bool {
        let mut logs = self.known().filter(|(_, cursor)| cursor.role != Role::Binary);
        self.has_known_source(archive)
            || logs.any(|(_, log)| log.stamp.times_of_archives().contains(&stamp.modified_nanos))
    }

    fn has_known_source(&self, archive: &Path) -> bool {
        let Ok(source) = archive.with_extension("").metadata() else { return false };
        self.known().any(|(_, cursor)| cursor.inode == Inode::of(&source))
    }
}

impl Gaps {
    /// Notes that a file has left the path `log`, which it still had in the scan at `scanned`. It
    /// now has `new_name`, if that is known.
    pub(super) fn add(&mut self, log: PathBuf, new_name: Option<&Path>, file: Stamp, scanned: u64) {
        if !self.logs.insert(log.clone()) {
            return;
        }

        let next = log.metadata().ok().and_then(|file| Inode::of(&file).created());
        let form = new_name.map_or_else(|| only_letters(&log), without_digits);
        let numbers = numbers(&text(log.file_stem()));
        let gap = Gap {
            log,
            new_shape: new_name.map(|path| shape(&text(path.file_name()))),
            modified_nanos: file.modified_nanos,
            held_millis: scanned.saturating_sub(SLACK_MILLIS),
            next_millis: next.unwrap_or(u64::MAX),
        };
        self.by_form.entry(form).or_default().entry(numbers).or_default().push(gap);
    }

    /// Notes that a new file has the path `log`, unless it is known which file had it before.
    pub(super) fn add_arrival(&mut self, log: PathBuf, scanned: u64) {
        let modified_nanos = scanned.saturating_sub(SLACK_MILLIS).saturating_mul(1_000_000);
        self.add(log, None, Stamp { length: 0, modified_nanos }, scanned);
    }

    /// The files with content that `is_unknown` accepts, and that lie within a gap.
    fn files_within(&self, is_unknown: impl Fn(&Metadata) -> bool) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for parent in BTreeSet::from_iter(self.by_form.keys().filter_map(|form| form.parent())) {
            let directory = list(parent);
            // Many files share a stem, and each verdict takes a look at all of them.
            let mut verdicts = BTreeMap::new();

            for (name, file) in &directory {
                if file.len() == 0 || !is_unknown(file) {
                    continue;
                }

                let path = parent.join(name);
                let is_within = self.fitting(&path).any(|gap| {
                    let is_another_log = |stem| {
                        let verdict = verdicts.entry((gap, stem));
                        *verdict.or_insert_with(|| has_rotations(stem, gap, &directory))
                    };
                    gap.has_times_of(&path, file)
                        && keeps_number(&gap.log, name)
                        && !other_stems(&gap.log, name).into_iter().any(is_another_log)
                });
                if is_within {
                    found.push(path);
                }
            }
        }
        found
    }

    /// The gaps with the form of this name, whose numbers follow each other in it.
    fn fitting(&self, path: &Path) -> impl Iterator<Item = &Gap> {
        let numbers = numbers(&text(path.file_name()));
        let mut fitting = Vec::new();
        for form in [without_digits(path), only_letters(path)] {
            let Some(gaps) = self.by_form.get(&form) else { continue };
            let runs = (1..=numbers.len()).flat_map(|length| numbers.windows(length));
            fitting.extend(runs.chain([&[][..]]).filter_map(|run| gaps.get(run)));
        }
        fitting.into_iter().flatten()
    }
}

impl Gap {
    /// Whether the log's own rotations may begin like this, as `web-20270101.log.1` does.
    fn may_have_stem(&self, stem: &str) -> bool {
        let addition = stem.strip_prefix(&text(self.log.file_stem()));
        match &self.new_shape {
            Some(own) => own.starts_with(&shape(stem)),
            None => addition.is_some_and(|it| it.starts_with(SEPARATORS)),
        }
    }

    fn has_times_of(&self, path: &Path, file: &Metadata) -> bool {
        // Compression makes a new file, at any later time.
        let latest = if is_archive(path) { u64::MAX } else { self.next_millis };
        let created = Inode::of(file).created();
        let is_timely = created.is_none_or(|time| (self.held_millis..=latest).contains(&time));
        is_timely && Stamp::of(file).modified_nanos >= self.modified_nanos
    }
}

/// Whether a name has the numbers in the stem of a log: `web1.log` is rotated to neither
/// `web2.log.1` nor `web10.log.1`.
fn keeps_number(log: &Path, name: &str) -> bool {
    let stem = text(log.file_stem());
    let is_whole =
        |(_, rest): (&str, &str)| !(stem.ends_with(is_digit) && rest.starts_with(is_digit));
    !stem.contains(is_digit) || name.split_once(&stem).is_some_and(is_whole)
}

/// The beginnings of a name that may be the stem of another log. One is if it has rotations of its
/// own: `web2.log.1` shows that neither it nor `web2.log` is a rotation of `web.log`.
fn other_stems<'a>(log: &Path, name: &'a str) -> Vec<&'a str> {
    let own_name = text(log.file_name());
    let ends = name.match_indices(SEPARATORS).map(|(at, _)| at).chain([name.len()]);
    ends.map(|end| &name[..end]).filter(|stem| !own_name.starts_with(stem)).collect()
}

/// Whether a file has this stem and a number, and is named just like a rotation of the gap's log.
/// For a stem that cannot be the log's own, it is enough to be older than the stem's present file.
fn has_rotations(stem: &str, gap: &Gap, directory: &Directory) -> bool {
    let own_stem = text(gap.log.file_stem());
    let ending = text(gap.log.file_name()).split_off(own_stem.len());
    let present = directory.get(&format!("{stem}{ending}"));

    for (name, file) in directory.range(stem.to_owned()..) {
        let Some(suffix) = name.strip_prefix(stem) else { break };
        if suffix == ending || !suffix.starts_with(SEPARATORS) || !suffix.contains(is_digit) {
            continue;
        }

        let is_succeeded = present.is_some_and(|now| {
            now.len() == 0 || Stamp::of(now).modified_nanos >= Stamp::of(file).modified_nanos
        });
        let has_twin = directory.contains_key(&format!("{own_stem}{suffix}"));
        if has_twin || (is_succeeded && !gap.may_have_stem(stem)) {
            return true;
        }
    }
    false
}

fn list(directory: &Path) -> Directory {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let files =
        entries.filter_map(|entry| Some((text(Some(&entry.file_name())), entry.metadata().ok()?)));
    files.filter(|(_, file)| file.is_file()).collect()
}

fn text(name: Option<&OsStr>) -> String {
    name.unwrap_or_default().to_string_lossy().into_owned()
}

fn is_digit(character: char) -> bool {
    character.is_ascii_digit()
}

fn numbers(name: &str) -> Vec<String> {
    let runs = name.split(|character| !is_digit(character));
    runs.filter(|run| !run.is_empty()).map(str::to_owned).collect()
}

/// A name with `0` in the place of each number.
fn shape(name: &str) -> String {
    let mut characters = Vec::from_iter(name.replace(is_digit, "0").chars());
    characters.dedup_by(|one, other| *one == '0' && *other == '0');
    String::from_iter(characters)
}

fn without_digits(path: &Path) -> PathBuf {
    without(path, is_digit)
}

fn only_letters(path: &Path) -> PathBuf {
    without(path, |character| !character.is_alphabetic())
}

pub(super) fn is_archive(path: &Path) -> bool {
    path.extension().is_some_and(|own| ARCHIVES.iter().any(|usual| own == *usual))
}

/// A path without a compressor's extension and without some characters in its name.
fn without(path: &Path, is_dropped: fn(char) -> bool) -> PathBuf {
    let name = if is_archive(path) { path.file_stem() } else { path.file_name() };
    path.with_file_name(text(name).replace(is_dropped, ""))
}
