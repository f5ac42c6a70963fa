//! The first scan after a restart, which also finds what was rotated out of the pattern, and `--resend`.
//!
//! Invariant: a file outside the pattern is read only if it is named like a rotation of a file in the pattern, and was
//! modified after the given time. Unless the user asks to resend, that file must have been replaced or truncated too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::Files;
use crate::listing::{Renames, unrotated};
use crate::tail::{Identity, stamp};
use crate::{copies, metrics, notice};

impl Files {
    /// Scans, and includes the files that were rotated since the checkpoint was `saved`. Returns whether there are any.
    pub(crate) fn catch_up(&mut self, saved: u64, now: u64) -> bool {
        self.listing.list(now);
        self.listing.listed = 0;
        let changed = self.listing.files.values().filter(|it| it.1.1 / 1_000_000 >= saved);
        let mut rotated = BTreeSet::from_iter(changed.map(|it| it.0.clone()));
        let (mut renames, mut forms) = (Renames::default(), BTreeMap::new());
        for tail in self.tails.values().filter(|it| it.rotated.is_none()) {
            if tail.file().and_then(|it| tail.cursor.is_in(&it)).unwrap_or(false) {
                rotated.remove(&tail.path);
            } else {
                rotated.insert(tail.path.clone());
                let renamed = renames.find(&tail.path, tail.cursor.identity);
                forms.extend(renamed.map(|it| (form(&it), tail.path.clone())));
            }
        }
        self.scan_with_rotations(&rotated, &forms, saved, now)
    }

    /// Reads the files that were modified after a time from their start again, oldest first.
    pub(crate) fn resend(&mut self, since: u64, now: u64) {
        let paths = self.listing.files.values().map(|it| it.0.clone()).collect();
        self.scan_with_rotations(&paths, &BTreeMap::new(), since, now);
        let chosen = BTreeSet::from_iter(self.tails.iter().filter_map(|(rank, tail)| {
            let modified = stamp(&tail.file().ok()?.metadata().ok()?).1;
            (modified / 1_000_000 > since).then_some((modified, *rank))
        }));
        for (_, rank) in chosen {
            let Some(mut tail) = self.tails.remove(&rank) else { continue };
            let what = "it is sent again, which repeats the lines that the stream still has";
            metrics::report(&self.metrics.repeated_files, &tail.path, what);
            tail.cursor.rewind();
            self.touched.insert(rank);
            self.insert(self.next, tail);
            self.next += 1;
        }
        self.is_stale = true;
    }

    /// `forms` has the [`form`] of the name that each of some `paths` was seen to get.
    fn scan_with_rotations(
        &mut self,
        paths: &BTreeSet<PathBuf>,
        forms: &BTreeMap<PathBuf, PathBuf>,
        since: u64,
        now: u64,
    ) -> bool {
        let known = BTreeSet::from_iter(self.cursors().map(|it| it.identity));
        let directories = BTreeSet::from_iter(paths.iter().filter_map(|it| it.parent()));
        for entry in directories.into_iter().flat_map(Path::read_dir).flatten().flatten() {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            let is_base = |base: &str| {
                let suffix = name[base.len()..].trim_end_matches(".gz");
                !suffix.contains(char::is_alphabetic) && paths.contains(&path.with_file_name(base))
            };
            if (unrotated(&name).any(is_base)
                || forms
                    .get(&form(&path))
                    .is_some_and(|it| form(it) != form(&path) && copies::is_named_after(&path, it)))
                && let Ok(file) = entry.metadata()
                && file.is_file()
                && stamp(&file).1 / 1_000_000 > since
                && !known.contains(&Identity::of(&file))
                && !self.listing.files.contains_key(&Identity::of(&file))
            {
                notice(format!(
                    "{} was rotated out of the pattern, and is read too",
                    path.display()
                ));
                self.listing.extra.push(path);
            }
        }
        self.is_stale = true;
        self.scan(false, now);
        !std::mem::take(&mut self.listing.extra).is_empty()
    }
}

/// The path without the digits in its name.
fn form(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(name.replace(|it: char| it.is_ascii_digit(), ""))
}
