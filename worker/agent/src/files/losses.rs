//! Reports the gone content that no file has continued, and the archives that are damaged.
//!
//! Invariant: bytes that were seen are either read somewhere, or reported as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::copies::has_twin;
use super::{Files, Scan, gaps};
use crate::cursor::{Cursor, Departure, Role};
use crate::identity::Cause;
use crate::inode::Inode;
use crate::tail::Presence;
use crate::{metrics, names, notice};

const VANISHED: &str = "it has vanished and no file continues it, so the lines that it got last \
    may be lost. If it was rotated, let the pattern match its new place too, as in \
    '/var/log/{app.log*,old/app.log*}', and name the first pattern in formerFilePattern or \
    --former-file-pattern. If logs are deleted on purpose, set logsAreDeleted or --logs-are-deleted";

/// The modification times of the archives in each directory that the agent cannot decompress.
type OpaqueTimes = BTreeMap<PathBuf, BTreeSet<u64>>;

impl Files {
    pub(super) fn report_losses(&mut self, scan: &mut Scan) {
        let departures = self.known().filter_map(|(rank, _)| Some((rank, self.departure(rank)?)));
        let mut due = Vec::from_iter(departures);
        due.retain(|(rank, departure)| !departure.is_reported && !scan.awaited.contains(rank));

        let new = self.tails.range(scan.first_new..).map(|(_, tail)| &tail.cursor);
        let entries =
            new.filter(|it| it.is_unread()).flat_map(|it| self.listing.files.get(&it.inode));
        let rotated = BTreeSet::from_iter(entries.filter_map(|entry| entry.log.clone()));

        let mut opaque = OpaqueTimes::new();
        for (rank, departure) in due {
            let Some(cursor) = self.cursor(rank).cloned() else { continue };
            let path = Path::new(&cursor.name);
            // It may be in a directory that cannot be read at the moment.
            if path.symlink_metadata().is_err_and(|error| !is_absence(&error)) {
                continue;
            }

            let reported = Departure { is_reported: true, ..departure };
            if let Some(tail) = self.tails.get_mut(&rank) {
                tail.presence = Presence::Gone(reported);
                self.report_replacement(&cursor, departure, rotated.contains(path));
            } else {
                self.departed.entry(rank).and_modify(|cursor| cursor.departure = Some(reported));
                self.touched.insert(rank);
                let is_packed = is_in_opaque_archive(&cursor, &mut opaque, scan);
                self.report_unreadable(&cursor, departure, is_packed);
            }
        }
        self.report_damage(scan.now);
    }

    /// The agent has the file open, so none of its own lines is lost.
    fn report_replacement(&mut self, cursor: &Cursor, departure: Departure, has_rotations: bool) {
        let path = Path::new(&cursor.name);
        let was_deleted = departure.was_current && !departure.may_exist;
        if !was_deleted || cursor.role != Role::Text {
            return;
        }

        if has_rotations {
            let what = "its rotations outran the kept files, so whole files may be lost";
            self.faults.has_unsent = true;
            metrics::report(&self.metrics.missing_files, path, what);
        } else if departure.cause == Cause::Replaced && !cursor.is_empty() {
            let what = "it was replaced by a different file, which is sent whole";
            metrics::report(&self.metrics.repeated_files, path, what);
        }
    }

    fn report_unreadable(&mut self, cursor: &Cursor, departure: Departure, is_packed: bool) {
        let name = &cursor.name;
        if cursor.role != Role::Text {
            return;
        } else if departure.cause == Cause::Truncated {
            self.metrics.truncated_files.inc();
            notice(format!(
                "{name} was truncated or replaced; reading it from its start, which repeats any old lines among changed ones"
            ));
            return self.lose(cursor, 0, "was truncated");
        }

        self.lose(cursor, 0, "has disappeared");

        // An empty log may have got lines and been rotated since, if another file has its path.
        let may_be_rotated = departure.cause == Cause::Replaced && !is_in_new_directory(cursor);
        let was_in_use = !cursor.is_empty() || may_be_rotated;
        if departure.was_current && was_in_use && !is_packed && !self.terms.logs_are_deleted {
            self.faults.has_vanished = true;
            metrics::report(&self.metrics.missing_files, name.as_ref(), VANISHED);
        }
    }

    /// Reports the unread bytes of a file, except for those among its first `saved` bytes.
    pub(super) fn lose(&self, cursor: &Cursor, saved: u64, what: &str) {
        let lost = cursor.unread().min(cursor.seen.length().saturating_sub(saved));
        if lost > 0 {
            self.metrics.lost_bytes.inc_by(lost);
            let name = &cursor.name;
            notice(format!("{name} {what} with at least {lost} unread bytes, which are lost"));
        }
    }

    /// Reports the gzip files with parts that cannot be decompressed, if they have rested by `now`.
    pub(super) fn report_damage(&mut self, now: u64) {
        let mut errors = Vec::new();
        for tail in self.tails.values().filter(|tail| tail.cursor.role == Role::Text) {
            if let Some(first) = tail.cursor.damaged().first()
                && tail.has_rested(now)
                && !has_twin(tail)
            {
                let text = format!(
                    "it cannot be decompressed from byte {} on, and only its intact members are \
                     sent: replace it, or move it out of its directory",
                    first.start
                );
                errors.push((tail.path.clone(), io::Error::other(text)));
            }
        }

        for (path, error) in errors {
            self.report(&path, &error);
        }
    }
}

/// Whether the directory of a file has been replaced, as by a copy.
pub(super) fn is_in_new_directory(cursor: &Cursor) -> bool {
    let directory = Path::new(&cursor.name).with_file_name("").metadata();
    directory.is_ok_and(|directory| Inode::of(&directory).created() > cursor.inode.created())
}

fn is_absence(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Whether a current log seems to have been compressed, as it was last seen, by another method than
/// gzip.
fn is_in_opaque_archive(cursor: &Cursor, times: &mut OpaqueTimes, scan: &mut Scan) -> bool {
    let path = Path::new(&cursor.name);
    let times = times.entry(path.with_file_name("")).or_insert_with(|| {
        let files = scan.directories.beside(path).values();
        let opaque = files.filter(|(path, _)| gaps::is_archive(path) && !names::is_gzip(path));
        opaque.map(|(_, stamp)| stamp.modified_nanos).collect()
    });
    cursor.stamp.times_of_archives().iter().any(|time| times.contains(time))
}
