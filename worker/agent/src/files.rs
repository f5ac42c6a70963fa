//! The files of one pattern: finds them, follows them through rotation, and reads them oldest
//! first. A scan takes these steps, and `identity` has the rule that they apply:
//!
//! | Step | Question |
//! |---|---|
//! | `locating` | Where is each known file now, and does it still have its content? |
//! | `discovery` | Which files are new, and does the flow want them? |
//! | `succession` | Which unread files continue content that is gone? |
//! | `copies` | Which of the others wait, because they look like a file that is still there? |
//! | `losses`, `gaps` | What may be missing in the stream? |
//!
//! Invariant: a file gets its rank when it is first seen with content, and is read only after every
//! older file has been read to its end since then. So the lines of a writer stay in order when it
//! moves to a new file.

mod copies;
mod discovery;
mod gaps;
mod locating;
mod losses;
mod passes;
mod resend;
mod succession;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(crate) use self::passes::Pass;
use crate::config::{self, Position};
use crate::cursor::{Cursor, Rank, Role, Unpacking};
use crate::identity::Fingerprint;
use crate::inode::{Inode, Stamp};
use crate::listing::{Directories, Listing};
use crate::metrics::Metrics;
use crate::notice;
use crate::state::{Changes, State};
use crate::tail::{Patience, Presence, Tail};

/// Files that are kept open. The others are opened for each read.
const OPEN_MAX: usize = 128;
/// How far the time of a file may be behind the clock.
const SLACK_MILLIS: u64 = 2_000;

pub(crate) struct Files {
    tails: BTreeMap<Rank, Tail>,
    /// The files that are no longer followed. Each has its `departure`.
    departed: BTreeMap<Rank, Cursor>,
    /// The rank of each followed file, as of the last whole scan.
    ranks: BTreeMap<Inode, Rank>,
    next: Rank,
    /// The files that may have something to read, and those whose cursors may differ from the
    /// checkpoint.
    active: BTreeSet<Rank>,
    touched: BTreeSet<Rank>,
    /// The files with content that is new, unread, and not yet compared with the known files.
    unexamined: BTreeSet<Rank>,
    /// The files that were empty when they got their ranks, and no longer are.
    filled: BTreeSet<Rank>,
    listing: Listing,
    /// A file was renamed or truncated after the listing.
    is_stale: bool,
    /// The time of the last whole scan.
    scanned: u64,
    terms: Terms,
    /// The files of the vanished flows that this one continues.
    pub(crate) inherited: Option<Listing>,
    pub(crate) faults: Faults,
    pub(crate) patience: Patience,
    /// What could not be read since the last listing, and what has been reported.
    errors: BTreeSet<String>,
    reported: BTreeSet<String>,
    metrics: Metrics,
}

/// Which lines the flow wants.
struct Terms {
    position: Position,
    header_lines: usize,
    logs_are_deleted: bool,
    /// What the pattern matched before it was widened.
    former: Option<Listing>,
    /// See [`State`].
    since: u64,
    rotations_since: u64,
    /// When this run began.
    started: u64,
}

/// Why lines may be missing after this run.
#[derive(Default)]
pub(crate) struct Faults {
    /// It has passed over a file that may be a rotation.
    pub(crate) has_unsent: bool,
    /// A current log has vanished, and no file continues it.
    pub(crate) has_vanished: bool,
    /// The first file that it has skipped although it may have lines for the flow, and why.
    pub(crate) skipped: Option<String>,
}

/// What the steps of one whole scan tell each other.
#[derive(Default)]
struct Scan {
    now: u64,
    /// The time of the listing before this one.
    earlier: u64,
    /// It is the first one of the flow, and not only of this run.
    is_first: bool,
    /// It has listed the files so often that it goes on although they still change.
    is_last_round: bool,
    /// The lowest rank of the files that it has found.
    first_new: Rank,
    directories: Directories,
    /// The content that it has found gone.
    gone: BTreeSet<Rank>,
    /// The current logs that it has found changed, moved or gone, with what was last seen of them.
    changed_logs: Vec<(PathBuf, Fingerprint)>,
    /// The gone content that a growing file may still continue.
    awaited: BTreeSet<Rank>,
    /// The files whose content has found a successor.
    succeeded: BTreeSet<Inode>,
    /// The new files that are sent only if they continue gone content.
    unwanted: BTreeMap<Rank, discovery::Unwanted>,
    gaps: gaps::Gaps,
}

impl Files {
    pub(crate) fn new(settings: &config::Flow, state: &State, metrics: Metrics, now: u64) -> Files {
        let (departed, followed): (BTreeMap<Rank, Cursor>, _) =
            state.cursors.clone().into_iter().partition(|(_, cursor)| cursor.departure.is_some());
        let tails = followed.into_iter().map(|(rank, cursor)| (rank, Tail::resume(cursor, now)));
        let tails = BTreeMap::from_iter(tails);

        let terms = Terms {
            position: settings.position,
            header_lines: settings.splitter.header_lines,
            logs_are_deleted: settings.logs_are_deleted,
            former: settings.former.clone().map(|globs| Listing::new(globs, <_>::default())),
            since: state.since,
            rotations_since: state.rotations_since,
            started: now,
        };
        Files {
            departed,
            ranks: tails.iter().map(|(rank, tail)| (tail.cursor.inode, *rank)).collect(),
            next: state.cursors.keys().next_back().map_or(0, |last| last + 1),
            active: BTreeSet::new(),
            touched: BTreeSet::new(),
            unexamined: BTreeSet::new(),
            filled: BTreeSet::new(),
            listing: Listing::new(settings.globs.clone(), metrics.file_checks.clone()),
            is_stale: true,
            scanned: state.scanned,
            terms,
            inherited: None,
            faults: Faults::default(),
            patience: Patience::new(settings.line_wait),
            errors: BTreeSet::new(),
            reported: BTreeSet::new(),
            tails,
            metrics,
        }
    }

    /// Those of the followed files that have content for the flow.
    pub(crate) fn cursors(&self) -> impl Iterator<Item = &Cursor> {
        let followed = self.tails.values().map(|tail| &tail.cursor);
        followed.filter(|cursor| !cursor.is_empty() && cursor.role != Role::Ignored)
    }

    /// Those of all followed and departed files.
    fn known(&self) -> impl Iterator<Item = (Rank, &Cursor)> {
        let followed = self.tails.iter().map(|(rank, tail)| (rank, &tail.cursor));
        followed.chain(&self.departed).map(|(rank, cursor)| (*rank, cursor))
    }

    /// That of a followed or a departed file.
    fn cursor(&self, rank: Rank) -> Option<&Cursor> {
        let followed = self.tails.get(&rank).map(|tail| &tail.cursor);
        followed.or_else(|| self.departed.get(&rank))
    }

    /// The files whose last record is waiting for its end, after a pass that is done.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = &Cursor> {
        self.active.iter().filter_map(|rank| Some(&self.tails.get(rank)?.cursor))
    }

    /// The cursors that differ from the checkpoint. The caller must save them.
    pub(crate) fn take_changes(&mut self, state: &State) -> Changes {
        (std::mem::take(&mut self.touched).into_iter())
            .map(|rank| (rank, self.cursor(rank)))
            .filter(|(rank, cursor)| state.cursors.get(rank) != *cursor)
            .map(|(rank, cursor)| (rank, cursor.cloned()))
            .collect()
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    pub(crate) fn scanned(&self) -> u64 {
        self.scanned
    }

    /// The first scan of a run. With `is_first`, the flow has no checkpoint.
    pub(crate) fn start(&mut self, is_first: bool, now: u64) {
        self.scan_all(is_first, now);
        self.glance_at_converted();
        self.update_gauges();
    }

    /// Finds new, changed, renamed and deleted files.
    pub(crate) fn scan(&mut self, now: u64) {
        self.is_stale = self.is_stale || !self.unexamined.is_empty() || !self.listing.refresh(now);
        for inode in self.listing.recent.clone() {
            if let Some(rank) = self.ranks.get(&inode)
                && !self.is_stale
            {
                self.observe(*rank, self.listing.files[&inode].stamp, now);
            }
        }

        if self.is_stale || !self.unexamined.is_empty() {
            self.scan_all(false, now);
        }
        self.update_gauges();
    }

    /// The checkpoint of an earlier release says nothing of the content of a finished archive.
    fn glance_at_converted(&mut self) {
        for (rank, tail) in &mut self.tails {
            let cursor = &tail.cursor;
            let is_passed_over = matches!(cursor.unpacking(), Some(Unpacking::PassedOver { .. }));
            if is_passed_over && cursor.seen.length() == 0 && tail.pass_over().is_ok() {
                self.touched.insert(*rank);
            }
        }
    }

    fn update_gauges(&self) {
        let active = self.active.iter().filter_map(|rank| self.tails.get(rank));
        self.metrics.unread_bytes.set(active.map(|it| it.cursor.unread()).sum::<u64>() as i64);
    }

    fn scan_all(&mut self, is_first: bool, now: u64) {
        self.reported = std::mem::take(&mut self.errors);
        self.touched.extend(self.tails.keys());
        let earlier = self.listing.listed.min(now);
        let mut scan = Scan { now, earlier, is_first, first_new: self.next, ..Scan::default() };

        // Only a listing from after a truncation is sure to show the copy. Files that never rest
        // must not stop the others, so the last round goes on regardless.
        for rounds_left in (0..8).rev() {
            scan.is_last_round = rounds_left == 0;
            self.is_stale = false;
            self.list(&mut scan);
            self.locate(&mut scan);

            if !self.is_stale || scan.is_last_round {
                self.discover(&mut scan);
            }
            if !self.is_stale || scan.is_last_round {
                self.is_stale = false;
                self.find_successors(&mut scan);
                self.settle_unwanted(&mut scan);
                self.note_ranks();
                self.find_originals(&scan);
            }
            if !self.is_stale {
                break;
            }
        }

        self.report_losses(&mut scan);
        self.report_gaps(&scan);
        self.forget(now);

        self.scanned = now;
        self.note_ranks();
        self.active.retain(|rank| self.tails.contains_key(rank));
        self.unexamined.retain(|rank| self.tails.contains_key(rank));
        self.metrics.files.set(self.cursors().count() as i64);
        self.keep_open();
    }

    fn note_ranks(&mut self) {
        self.ranks = self.tails.iter().map(|(rank, tail)| (tail.cursor.inode, *rank)).collect();
    }

    fn list(&mut self, scan: &mut Scan) {
        let current = self.tails.values().filter(|tail| tail.rotated.is_none());
        self.listing.expected = current.map(|tail| tail.cursor.name.clone().into()).collect();
        let followed = BTreeSet::from_iter(self.tails.values().filter_map(|it| it.path.parent()));
        self.listing.followed = followed.into_iter().map(Path::to_owned).collect();

        let reported = std::mem::take(&mut self.listing.special);
        self.listing.list(scan.now);
        scan.directories = Directories::default();

        for path in self.listing.special.difference(&reported) {
            let text = format!("{} is skipped: it is not a regular file", path.display());
            notice(&text);
            self.faults.skipped.get_or_insert(text);
        }
        for (path, error) in std::mem::take(&mut self.listing.errors) {
            self.report(&path, &error);
        }
    }

    /// A deleted file cannot be opened again, so a file that has left the listing keeps its handle
    /// first.
    fn keep_open(&mut self) {
        let mut ranked = Vec::from_iter(self.tails.values_mut());
        ranked.retain(|tail| tail.cursor.role != Role::Ignored || tail.handle.is_some());
        ranked.sort_by_key(|tail| {
            Reverse((tail.left().is_some() && tail.cursor.unread() > 0, tail.changed))
        });

        for (place, tail) in ranked.into_iter().enumerate().rev() {
            let is_kept = place < OPEN_MAX && tail.cursor.role != Role::Ignored;
            tail.handle = if is_kept { tail.file().ok() } else { None };
        }
    }

    fn observe(&mut self, rank: Rank, stamp: Stamp, now: u64) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        let was_empty = tail.cursor.is_empty();
        let has_changed = match tail.observe(stamp, now) {
            Ok(has_changed) => has_changed,
            Err(error) => return self.fail(rank, &error),
        };

        let cursor = &tail.cursor;
        let has_new_content = cursor.needs_survey() || (cursor.is_unread() && !cursor.is_empty());
        if has_changed && has_new_content {
            self.unexamined.insert(rank);
        }
        if was_empty && !cursor.is_empty() {
            self.filled.insert(rank);
        }
        if has_changed || cursor.unread() > 0 {
            self.active.insert(rank);
            self.touched.insert(rank);
        }
        self.is_stale |= tail.presence == Presence::Truncated;
    }

    fn insert(&mut self, rank: Rank, tail: Tail) {
        self.tails.insert(rank, tail);
        self.active.insert(rank);
        self.touched.insert(rank);
    }

    /// Gives a file the next rank, and lets it be compared with the others.
    fn append(&mut self, tail: Tail) -> Rank {
        let rank = self.next;
        self.next += 1;
        if !tail.cursor.is_empty() {
            self.unexamined.insert(rank);
        }
        self.insert(rank, tail);
        rank
    }

    /// A followed file could not be read.
    fn fail(&mut self, rank: Rank, error: &io::Error) {
        self.is_stale |= error.kind() == ErrorKind::NotFound;
        if let Some(tail) = self.tails.get(&rank)
            && tail.cursor.role != Role::Ignored
        {
            self.report(&tail.path.clone(), error);
        }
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
