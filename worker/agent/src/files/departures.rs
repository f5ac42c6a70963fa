//! Handles the files that are truncated, deleted or out of the pattern: hands their place to a copy
//! or an archive, reports what is lost, and remembers them in case they return.
//!
//! Invariant: bytes that were seen are either read somewhere, or reported as lost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use super::{DEPARTED_MAX, Files, LINGER_MILLIS};
use crate::copies::{self, Index};
use crate::gzip::Archives;
use crate::tail::{Cursor, Identity, Tail};
use crate::{listing, metrics, notice};

/// How long a missing file is remembered while a directory cannot be read.
const HIDDEN_MILLIS: u64 = 24 * 3_600_000;

impl Files {
    /// Tells the truncated files that have content again, and their copies, what was known before.
    pub(super) fn recall_truncated(&mut self) {
        let truncated = self.departed.iter().filter(|it| it.1.truncated.is_some());
        let truncated = BTreeMap::from_iter(truncated.map(|(rank, it)| (it.identity, *rank)));
        let headers = self.cursors().chain(self.departed.values());
        let headers =
            Vec::from_iter(headers.filter_map(|it| Some((it.header.clone()?, it.name.clone()))));
        for (rank, tail) in &mut self.tails {
            let earlier = truncated.get(&tail.cursor.identity);
            if let Some((other, earlier)) = earlier.and_then(|it| self.departed.remove_entry(it)) {
                tail.succeed(earlier);
                self.touched.insert(other);
            } else if tail.cursor.header.is_none() && self.suspects.contains_key(rank) {
                let is_original =
                    |it: &Path| it != tail.path && copies::is_named_after(&tail.path, it);
                let known = headers.iter().find(|it| is_original(Path::new(&it.1)));
                tail.cursor.header = known.map(|it| it.0.clone());
            }
        }
    }

    fn remember_truncated(&mut self, cursor: Cursor, is_copied: bool, now: u64) {
        self.departed
            .insert(self.next, cursor.into_truncated(self.header_lines > 0, is_copied, now));
        self.touched.insert(self.next);
        self.next += 1;
    }

    /// Lets copies continue the files that were truncated or deleted, and stops following the
    /// truncated ones.
    pub(super) fn hand_over(&mut self, now: u64) {
        let ended = self.tails.iter().filter(|(_, it)| it.is_truncated || it.is_deleted());
        // The more is known of a file, the better is its claim to a copy.
        let ended = BTreeSet::from_iter(ended.map(|(rank, it)| (Reverse(it.cursor.length), *rank)));
        let mut index = None;
        let mut archives = Archives::default();

        for (_, rank) in ended {
            let Some(mut old) = self.tails.remove(&rank) else { continue };
            let archive = self.archive_of(&old);
            let is_temporary =
                old.cursor.copied.is_some() && old.is_unread() && copies::is_hidden(&old.path);
            if is_temporary && archive.is_none() {
                // This was a temporary file, and its original is still followed.
                continue;
            }

            let index = index.get_or_insert_with(|| Index::new(&self.tails, Tail::is_unread));
            old.is_repeated |= !old.is_truncated && index.has_repetition(&self.tails, &old);
            let has_more = archive.is_some() || (old.is_readable() && self.active.contains(&rank));
            if old.is_repeated && !has_more {
                self.lose(&old.cursor, 0, "was replaced");
                continue;
            }

            // After a file was compressed, one that only begins like it is new.
            let is_compressed =
                old.cursor.compressed_into.is_some() && !old.cursor.has_only_snapshot;
            let is_as_good = |copy: &Tail| match archive {
                Some((_, length)) => copy.path != old.path && copy.cursor.length == length,
                None => !is_compressed,
            };
            let successor = index.successor(&self.tails, &old);
            let successor = successor.filter(|(other, _)| is_as_good(&self.tails[other]));

            if let Some((other, shared)) = successor
                && self
                    .tails
                    .get_mut(&other)
                    .is_some_and(|it| it.inherit(&old, shared, now).is_ok())
                && let Some(copy) = self.tails.remove(&other)
            {
                if !old.is_truncated {
                    let what = "it is a copy of a deleted file, so only its unread part is sent";
                    metrics::report(&self.metrics.replaced_files, &copy.path, what);
                }
                self.lose(&old.cursor, shared, "was truncated or replaced");
                self.suspects.remove(&other);
                self.suspects.remove(&rank);
                self.insert(if copy.path == old.path { other } else { rank.min(other) }, copy);
                if old.is_truncated {
                    self.remember_truncated(old.cursor, true, now);
                }
            } else if let Some((archive, length)) = archive {
                self.continue_in_archive(&old.cursor, rank, archive, length);
                if old.is_truncated {
                    self.remember_truncated(old.cursor, true, now);
                }
            } else if old.is_truncated {
                self.metrics.truncated_files.inc();
                let name = &old.cursor.name;
                let is_copied = archives.with_same(&old).is_some();
                if !is_copied {
                    notice(format!(
                        "{name} was truncated or replaced; reading it from its start, which repeats any old lines among changed ones"
                    ));
                }
                self.lose(&old.cursor, 0, "was truncated");
                self.remember_truncated(old.cursor, is_copied, now);
            } else {
                if !old.is_replaced
                    && old
                        .path
                        .metadata()
                        .is_ok_and(|it| it.len() > 0 && Identity::of(&it) != old.cursor.identity)
                {
                    old.is_replaced = true;
                    // A file that was rotated before its deletion has a successor, not a
                    // replacement.
                    let was_rotated =
                        old.rotated.is_some_and(|it| it < now || old.handle.is_none());
                    let is_alike = |file| old.cursor.begins_like(&file, self.header_lines);
                    let is_shifted = was_rotated && !File::open(&old.path).is_ok_and(is_alike);
                    let is_compressed = is_compressed || archives.with_same(&old).is_some();
                    if !(is_shifted || old.cursor.is_skipped || is_compressed) {
                        let what = "it was replaced by a different file, which is sent whole";
                        metrics::report(&self.metrics.repeated_files, &old.path, what);
                    }
                }
                self.tails.insert(rank, old);
            }
        }
    }

    /// Forgets the files that have left the pattern and are finished or lost.
    pub(super) fn forget(&mut self, may_be_hidden: bool, now: u64) {
        let mut archives = Archives::default();
        let standing_by = BTreeSet::from_iter(self.cursors().filter_map(|it| it.compressed_into));
        let ended = self.tails.extract_if(.., |rank, tail| {
            let Some(since) = tail.gone.map(|it| it.max(tail.changed)) else { return false };
            let is_lingering = now < since + LINGER_MILLIS;
            if tail.file().is_ok() {
                let is_needed =
                    standing_by.contains(&tail.cursor.identity) || tail.damage.is_some();
                let is_kept = is_lingering || is_needed || self.active.contains(rank);
                return !(is_kept || tail.has_writer(&mut self.patience.writers, now));
            }

            if tail.changed == 0 && !may_be_hidden && !tail.cursor.is_skipped {
                // Rotated files get no more lines, and are deleted in the end.
                let is_rotated = tail.rotated.is_some()
                    || listing::unrotated(&tail.cursor.name).any(|it| Path::new(it).is_file());
                if is_rotated || archives.with_same(tail).is_some() {
                    tail.rotate(now);
                } else {
                    let what =
                        "it vanished while the agent was stopped; any lines added to it are lost";
                    metrics::report(&self.metrics.missing_files, &tail.path, what);
                }
                tail.changed = 1;
            }

            // The file may return, as when its file system is mounted late.
            let is_hidden = may_be_hidden && now < since + HIDDEN_MILLIS;
            !(is_hidden || (is_lingering && tail.cursor.unread() == 0))
        });

        for (rank, mut tail) in Vec::from_iter(ended) {
            self.lose(&tail.cursor, 0, "has disappeared");
            // Without a handle, a deleted file cannot be told from one that was moved. A compressed
            // one may be found later.
            let archive = tail.cursor.compressed_into.or_else(|| archives.with_same(&tail));
            if tail.handle.is_none() || !tail.is_deleted() || archive.is_some() {
                tail.cursor.compressed_into = archive;
                tail.cursor.has_departed = true;
                self.departed.insert(rank, tail.cursor);
            }
        }

        while self.departed.len() > DEPARTED_MAX {
            self.pass_old_files(now);
            self.touched.extend(self.departed.pop_first().map(|it| it.0));
        }
    }
}
