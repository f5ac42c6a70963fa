//! Finds the files that may have had a log's path between two of its known files.
//!
//! Such a file has the times of that gap. It is named like the earlier file apart from numbers or,
//! if that name is unknown, has the letters of the path. Invariant: a file is compared only with
//! the gaps that its name fits, so the work grows in proportion to the files. Must not read a file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

use crate::tail::{Identity, stamp};

/// What rotations put before their number or date.
const SEPARATORS: [char; 3] = ['.', '-', '_'];

/// The extensions of the usual compressors.
const ARCHIVES: [&str; 6] = ["gz", "xz", "zst", "bz2", "lz4", "lzma"];

/// The regular files of a directory, by name.
type Directory = BTreeMap<String, Metadata>;

/// By the form of the names that fit them, and then by the numbers that these must have.
#[derive(Default)]
pub(super) struct Gaps<'a>(BTreeMap<PathBuf, BTreeMap<Vec<String>, Vec<Gap<'a>>>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Gap<'a> {
    log: &'a Path,
    /// The [`shape`] of the earlier file's new name, if that is known.
    new_shape: Option<String>,
    /// The last change of the earlier file.
    modified_nanos: u64,
    /// A time at which the earlier file still had the path, and the creation of the present one.
    held_millis: u64,
    next_millis: u64,
}

impl<'a> Gaps<'a> {
    /// Notes that the file at `log` has left, and now has `new_name` if that is known.
    pub(super) fn add(
        &mut self,
        log: &'a Path,
        new_name: Option<&Path>,
        modified_nanos: u64,
        held_millis: u64,
    ) {
        let next = log.metadata().ok().and_then(|file| Identity::of(&file).created());
        let new_shape = new_name.map(|path| shape(&text(path.file_name())));
        let gap = Gap {
            log,
            new_shape,
            modified_nanos,
            held_millis,
            next_millis: next.unwrap_or(u64::MAX),
        };

        let form = new_name.map_or_else(|| only_letters(log), without_digits);
        let numbers = numbers(&text(log.file_stem()));
        self.0.entry(form).or_default().entry(numbers).or_default().push(gap);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The files with content that `is_unknown` accepts, and that lie within a gap.
    pub(super) fn files_within(&self, is_unknown: impl Fn(&Metadata) -> bool) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for parent in BTreeSet::from_iter(self.0.keys().filter_map(|form| form.parent())) {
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
                        && keeps_number(gap.log, name)
                        && !other_stems(gap.log, name).into_iter().any(is_another_log)
                });
                if is_within {
                    found.push(path);
                }
            }
        }
        found
    }

    /// The gaps with the form of this name, whose numbers follow each other in it.
    fn fitting(&self, path: &Path) -> impl Iterator<Item = &Gap<'a>> {
        let numbers = numbers(&text(path.file_name()));
        let mut fitting = Vec::new();
        for form in [without_digits(path), only_letters(path)] {
            let Some(gaps) = self.0.get(&form) else { continue };
            let runs = (1..=numbers.len()).flat_map(|length| numbers.windows(length));
            fitting.extend(runs.chain([&[][..]]).filter_map(|run| gaps.get(run)));
        }
        fitting.into_iter().flatten()
    }
}

impl Gap<'_> {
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
        let created = Identity::of(file).created();
        let is_timely = created.is_none_or(|time| (self.held_millis..=latest).contains(&time));
        is_timely && stamp(file).1 >= self.modified_nanos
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
fn has_rotations(stem: &str, gap: &Gap<'_>, directory: &Directory) -> bool {
    let own_stem = text(gap.log.file_stem());
    let ending = text(gap.log.file_name()).split_off(own_stem.len());
    let present = directory.get(&format!("{stem}{ending}"));

    for (name, file) in directory.range(stem.to_owned()..) {
        let Some(suffix) = name.strip_prefix(stem) else { break };
        if suffix == ending || !suffix.starts_with(SEPARATORS) || !suffix.contains(is_digit) {
            continue;
        }

        let is_succeeded =
            present.is_some_and(|now| now.len() == 0 || stamp(now).1 >= stamp(file).1);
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
