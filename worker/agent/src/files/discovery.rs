//! Takes up the files that are new to a flow, and decides which of them it wants.
//!
//! Invariant: a file outside the pattern is read only if it continues gone content, or is named
//! like a rotation and appears when its log is rotated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::{Files, Scan};
use crate::config::Position;
use crate::cursor::{Rank, Role};
use crate::identity::RECENT_MILLIS;
use crate::inode::{Inode, Stamp};
use crate::tail::{Presence, Tail};
use crate::{metrics, names, notice};

/// What becomes of a new file, unless it continues gone content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unwanted {
    /// Only the lines that it gets from now on are sent.
    SoFar,
    /// It is remembered as [`Role::Ignored`].
    Ignored,
    /// It is not in the listing, and is forgotten.
    Forgotten,
}

/// What a scan has seen of the logs, by which it judges files that are named like their rotations.
struct Logs {
    /// The paths that have kept their file, with the lines that were read of it, for a while.
    steady: BTreeSet<PathBuf>,
    /// The directories in which a file of the pattern has come or gone.
    changed: BTreeSet<PathBuf>,
}

impl Files {
    /// Gives the files with new content their ranks, oldest first.
    pub(super) fn discover(&mut self, scan: &mut Scan) {
        let Some(mut arrivals) = self.open_new_files(scan) else { return };
        let filled = std::mem::take(&mut self.filled);
        let filled = Vec::from_iter(filled.iter().filter_map(|rank| self.tails.remove(rank)));
        let is_filled = BTreeSet::from_iter(filled.iter().map(|tail| tail.cursor.inode));
        arrivals.extend(filled);
        arrivals.extend(self.open_unlisted_archives(scan));
        if arrivals.is_empty() {
            return;
        }

        arrivals.sort_by_cached_key(|Tail { cursor, path, .. }| {
            (cursor.stamp.modified_nanos, Reverse(names::generation(path)), cursor.inode)
        });
        let logs = self.logs(&arrivals, scan);
        let headers = self.headers();

        for mut tail in arrivals {
            let is_new = !is_filled.contains(&tail.cursor.inode);
            let unwanted = if is_new { self.admit(&mut tail, &logs, scan) } else { None };
            if tail.cursor.header.is_none() {
                tail.cursor.header = header_for(&tail.path, &headers);
            }
            tail.found = scan.now;
            tail.changed = tail.changed.max(scan.earlier);

            let rank = self.append(tail);
            scan.unwanted.extend(unwanted.map(|unwanted| (rank, unwanted)));
        }
    }

    /// `None` if the listing is out of date.
    fn open_new_files(&mut self, scan: &Scan) -> Option<Vec<Tail>> {
        let known = BTreeSet::from_iter(self.tails.values().map(|tail| tail.cursor.inode));
        let new = self.listing.files.iter().filter(|(inode, _)| !known.contains(inode));

        let mut tails = Vec::new();
        let mut errors = Vec::new();
        for (inode, entry) in new {
            let is_outside = entry.log.is_some();
            match Tail::new(*inode, &entry.path, entry.stamp, scan.now) {
                Ok(tail) if is_outside && tail.cursor.is_empty() => {}
                Ok(tail) => tails.push(tail),
                Err(error) if error.kind() == ErrorKind::NotFound => self.is_stale = true,
                Err(_) if is_outside && entry.stamp.modified_millis() <= self.terms.since => {}
                Err(error) => errors.push((entry.path.clone(), error)),
            }
        }

        for (path, error) in errors {
            self.report(&path, &error);
        }
        (!self.is_stale || scan.is_last_round).then_some(tails)
    }

    /// The gzip files of any name beside the plain files that have just gone, unless they are
    /// older.
    fn open_unlisted_archives(&self, scan: &mut Scan) -> Vec<Tail> {
        let mut oldest = BTreeMap::new();
        let gone = scan.gone.iter().filter_map(|rank| self.cursor(*rank));
        for cursor in gone.filter(|cursor| !cursor.is_archive() && cursor.role == Role::Text) {
            let path = Path::new(&cursor.name);
            let seconds = cursor.stamp.modified_seconds();
            let (_, time) = oldest.entry(path.parent()).or_insert((path, seconds));
            *time = seconds.min(*time);
        }
        if oldest.is_empty() {
            return Vec::new();
        }

        let known = BTreeSet::from_iter(self.known().map(|(_, cursor)| cursor.inode));
        let mut tails = Vec::new();
        for (path, seconds) in oldest.into_values() {
            for (inode, (path, stamp)) in scan.directories.beside(path) {
                let is_unknown = !known.contains(inode) && !self.listing.files.contains_key(inode);
                if is_unknown && names::is_gzip(path) && stamp.modified_seconds() >= seconds {
                    tails.extend(Tail::new(*inode, path, *stamp, scan.now));
                }
            }
        }
        tails
    }

    /// Says what becomes of a new file, unless it is simply sent.
    fn admit(&self, tail: &mut Tail, logs: &Logs, scan: &mut Scan) -> Option<Unwanted> {
        let Some(entry) = self.listing.files.get(&tail.cursor.inode) else {
            tail.presence = Presence::Unlisted { since: scan.now };
            tail.rotate(scan.now);
            return Some(Unwanted::Forgotten);
        };

        if entry.log.is_some() || tail.cursor.is_archive() || names::generation(&tail.path) > 0 {
            tail.rotate(scan.now);
        }
        let Some(log) = &entry.log else {
            if tail.rotated.is_none() && !scan.is_first {
                scan.gaps.add_arrival(tail.path.clone(), self.scanned);
            }
            return self.is_before_start(tail, scan).then_some(Unwanted::SoFar);
        };

        let is_old = (scan.is_first && self.inherited.is_none())
            || tail.appeared <= self.terms.since
            || entry.stamp.modified_millis() <= self.terms.rotations_since;
        // A dated log may have been created and compressed since the last scan.
        let is_dated = names::are_twins(&tail.path, log) && !log.exists();
        let is_unexplained = is_dated && !logs.changed.contains(&log.with_file_name(""));
        if is_old || is_unexplained {
            return Some(Unwanted::Ignored);
        }

        if logs.steady.contains(log) {
            tail.cursor.role = Role::Doubtful;
        }
        None
    }

    /// Whether the content of a new file in the pattern is from before the flow's initial position.
    fn is_before_start(&self, tail: &Tail, scan: &Scan) -> bool {
        let Tail { cursor, path, .. } = tail;
        if cursor.is_empty() {
            return false;
        }

        // The former pattern cannot have missed a file that was last written before the first run.
        let is_added = self.terms.former.as_ref().is_some_and(|former| !former.matches(path));
        let is_older = is_added && cursor.stamp.modified_millis() <= self.terms.since;

        let starts_at_end = scan.is_first && self.terms.position == Position::End;
        is_older || (starts_at_end && !self.is_inherited(cursor.inode, path, cursor.stamp))
    }

    /// Whether the flows that this one continues would have read a new file from its start.
    fn is_inherited(&self, inode: Inode, path: &Path, stamp: Stamp) -> bool {
        let Some(inherited) = &self.inherited else { return false };
        let modified = stamp.modified_millis();
        let is_rotation =
            names::unrotated(&path.to_string_lossy()).any(|it| inherited.matches(it.as_ref()));
        let appeared = if is_rotation { modified } else { inode.created().unwrap_or(modified) };
        inherited.has_matched(inode) || appeared > self.terms.since
    }

    fn logs(&self, arrivals: &[Tail], scan: &Scan) -> Logs {
        let is_steady = |tail: &&Tail| {
            let is_recent =
                tail.found > self.terms.started && scan.now < tail.found + RECENT_MILLIS;
            // A few bytes of an unfinished first line may well be those of the next content too.
            tail.presence == Presence::Listed && !tail.cursor.is_unread() && !is_recent
        };
        let earlier = self.tails.range(..scan.first_new).map(|(_, tail)| tail);
        let steady = earlier.filter(is_steady).map(|tail| tail.path.clone()).collect();

        let arrived = arrivals.iter().map(|tail| &tail.cursor);
        let matched = arrived.filter(|cursor| self.listing.has_matched(cursor.inode));
        let gone = scan.gone.iter().filter_map(|rank| self.cursor(*rank));
        let changed = matched.chain(gone).map(|it| Path::new(&it.name).with_file_name(""));
        Logs { steady, changed: changed.collect() }
    }

    /// The headers of the logs that have been truncated, by their paths without an extension.
    fn headers(&self) -> BTreeMap<PathBuf, Vec<(PathBuf, String)>> {
        let mut headers = BTreeMap::<PathBuf, Vec<_>>::new();
        for (_, cursor) in self.known() {
            let path = PathBuf::from(&cursor.name);
            if let Some(header) = &cursor.header
                && (!cursor.is_rotated || cursor.is_truncated())
            {
                headers.entry(path.with_extension("")).or_default().push((path, header.clone()));
            }
        }
        headers
    }

    /// Deals with the unwanted files that have continued nothing.
    pub(super) fn settle_unwanted(&mut self, scan: &mut Scan) {
        for (rank, unwanted) in std::mem::take(&mut scan.unwanted) {
            self.unexamined.remove(&rank);
            let settled = match unwanted {
                Unwanted::SoFar => self.pass_over(rank, scan),
                Unwanted::Ignored => self.ignore(rank, scan),
                Unwanted::Forgotten => {
                    self.tails.remove(&rank);
                    Ok(())
                }
            };

            // It must not be sent from its start, so it is found again instead.
            if let Err(error) = settled {
                self.fail(rank, &error);
                self.tails.remove(&rank);
            }
        }
    }

    fn pass_over(&mut self, rank: Rank, scan: &Scan) -> std::io::Result<()> {
        let Some(tail) = self.tails.get_mut(&rank) else { return Ok(()) };
        tail.pass_over()?;

        if tail.cursor.is_archive() {
            let what = "it is skipped, because it is an archive from before the first start";
            metrics::report(&self.metrics.skipped_files, &tail.path, what);
        } else if !scan.is_first {
            let path = tail.path.display();
            notice(format!("{path} predates the first run, so only its new lines are sent"));
        }
        Ok(())
    }

    pub(super) fn ignore(&mut self, rank: Rank, scan: &Scan) -> std::io::Result<()> {
        let Some(tail) = self.tails.get_mut(&rank) else { return Ok(()) };
        tail.cursor.role = Role::Ignored;

        // A successor in the pattern is sent, unless this file is from before the initial position.
        if scan.is_first && self.terms.position == Position::End {
            tail.pass_over()
        } else if tail.cursor.needs_survey() {
            tail.glance()
        } else {
            Ok(())
        }
    }
}

/// The header of the log that a new file has the name of, or is named after.
fn header_for(path: &Path, headers: &BTreeMap<PathBuf, Vec<(PathBuf, String)>>) -> Option<String> {
    let name = path.file_name()?.to_string_lossy();
    let ends = name.match_indices(|letter: char| !letter.is_alphanumeric()).map(|(at, _)| at);
    let stems = ends.chain([name.len()]).map(|end| path.with_file_name(&name[..end]));

    let mut logs = stems.filter_map(|stem| headers.get(&stem)).flatten();
    logs.find(|(log, _)| names::is_named_after(path, log)).map(|(_, header)| header.clone())
}
