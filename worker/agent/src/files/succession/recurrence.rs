//! Finds the gone rotations whose log has had the same content once more, as that of a job does
//! which always writes the same lines. A file that equals one of them may be a later rotation.
//!
//! Invariant: a log counts only if it has that content, or has changed and may have become the new
//! `NAME.1` that has it. It has not become that file if a different rotation has kept its number.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use crate::cursor::{Cursor, Rank};
use crate::files::losses::is_in_new_directory;
use crate::files::{Files, Scan};
use crate::gzip::Member;
use crate::identity::{Fingerprint, Mark};
use crate::names;

/// So many logs of one name in other directories are compared with a rotation.
const NAMESAKES_MAX: usize = 16;

/// A log as [`logs_of`] gives it, and the end of some content.
type Content = (PathBuf, Mark);

impl Files {
    pub(super) fn recurring(&mut self, scan: &Scan) -> BTreeSet<Rank> {
        let gone = self.known().filter(|(rank, _)| self.departure(*rank).is_some());
        let rotations = gone.filter(|(_, cursor)| is_finished_rotation(cursor));
        let rotations = Vec::from_iter(rotations.map(|(rank, cursor)| (rank, contents_of(cursor))));
        if rotations.is_empty() {
            return BTreeSet::new();
        }

        let mut contents = self.rotated_contents(scan);
        // A truncated log is remembered beside its own copy.
        for (_, log) in self.known().filter(|(_, cursor)| !cursor.is_truncated()) {
            contents.extend(keys_of(log.name.as_ref()).map(|key| (key, log.seen.end.clone())));
        }

        let recurs = |own: &[Content]| own.iter().any(|content| contents.contains(content));
        rotations.into_iter().filter(|(_, own)| recurs(own)).map(|(rank, _)| rank).collect()
    }

    /// What the logs that have changed had last, according to their new first rotations.
    fn rotated_contents(&mut self, scan: &Scan) -> BTreeSet<Content> {
        let mut logs = BTreeMap::<PathBuf, Vec<&Fingerprint>>::new();
        for (path, seen) in &scan.changed_logs {
            for key in keys_of(path) {
                logs.entry(key).or_default().push(seen);
            }
        }

        let seconds = self.second_rotations();
        let firsts = self.tails.iter().filter(|(_, tail)| names::generation(&tail.path) == 1);
        let unread = firsts.filter(|(_, tail)| tail.cursor.is_unread());
        let mut contents = BTreeSet::new();
        for (rank, path) in Vec::from_iter(unread.map(|(rank, tail)| (*rank, tail.path.clone()))) {
            for name in logs_of(&path) {
                let Some(seen) = logs.get(&name) else { continue };
                match self.is_rotation_of(rank, seen, &seconds, scan.now) {
                    Ok(true) => {
                        _ = contents.insert((name, self.tails[&rank].cursor.seen.end.clone()))
                    }
                    Ok(false) => {}
                    Err(error) => self.fail(rank, &error),
                }
            }
        }
        contents
    }

    /// The gone and the present files called `NAME.2`, by their paths without the `.2` and a `.gz`.
    fn second_rotations(&self) -> BTreeMap<PathBuf, Vec<Rank>> {
        let mut seconds = BTreeMap::<PathBuf, Vec<Rank>>::new();
        for (rank, cursor) in self.known() {
            let path = Path::new(&cursor.name);
            if names::generation(path) == 2 {
                seconds.entry(without_number(path)).or_default().push(rank);
            }
        }
        seconds
    }

    /// Whether a new first rotation can have been one of these logs.
    fn is_rotation_of(
        &mut self,
        rank: Rank,
        logs: &[&Fingerprint],
        seconds: &BTreeMap<PathBuf, Vec<Rank>>,
        now: u64,
    ) -> io::Result<bool> {
        let Some(own) = self.surveyed(rank, now)? else { return Ok(false) };

        let mut gone = BTreeSet::new();
        let mut present = BTreeSet::new();
        for &second in seconds.get(&without_number(&self.tails[&rank].path)).into_iter().flatten() {
            let contents = if self.departure(second).is_some() { &mut gone } else { &mut present };
            contents.extend(self.surveyed(second, now)?);
        }
        let is_unshifted = gone.intersection(&present).any(|kept| *kept != own);
        if is_unshifted {
            return Ok(false);
        }

        for log in logs.iter().take(NAMESAKES_MAX) {
            if log.relate(&mut *self.tails[&rank].content(Member::default())?)?.has_all() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The end of a file's content, unless it is still being compressed.
    fn surveyed(&mut self, rank: Rank, now: u64) -> io::Result<Option<Mark>> {
        let is_due = self.tails.get(&rank).is_some_and(|tail| tail.cursor.needs_survey());
        if is_due && !self.survey(rank, now)? {
            return Ok(None);
        }
        Ok(self.cursor(rank).map(|cursor| cursor.seen.end.clone()))
    }
}

/// In a copy of the directory, all files are new without any rotation.
fn is_finished_rotation(cursor: &Cursor) -> bool {
    !logs_of(cursor.name.as_ref()).is_empty()
        && !cursor.is_unread()
        && cursor.unread() == 0
        && !is_in_new_directory(cursor)
}

fn contents_of(rotation: &Cursor) -> Vec<Content> {
    let logs = logs_of(rotation.name.as_ref()).into_iter();
    logs.map(|log| (log, rotation.seen.end.clone())).collect()
}

/// The logs of which a path may be a rotation. One that is not beside it has only its name, because
/// logrotate can move rotations to another directory.
fn logs_of(path: &Path) -> Vec<PathBuf> {
    let logs = names::rotated_from(path).into_iter().filter(|log| !names::are_twins(path, log));
    logs.map(|log| if log.exists() { log } else { name_of(&log) }).collect()
}

/// Both ways in which [`logs_of`] may give a log.
fn keys_of(log: &Path) -> [PathBuf; 2] {
    [log.to_owned(), name_of(log)]
}

fn without_number(rotation: &Path) -> PathBuf {
    names::unpacked(rotation).with_extension("")
}

fn name_of(path: &Path) -> PathBuf {
    path.file_name().unwrap_or_default().into()
}
