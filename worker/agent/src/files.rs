//! The files of one pattern: finds them, follows them through rotation, and reads them oldest
//! first.
//!
//! Invariant: a file gets its rank when it is first seen with content, and is read only after every
//! older file has been read to its end since then. So the lines of a writer stay in order when it
//! moves to a new file.

mod archives;
mod departures;
mod discovery;
mod gaps;
mod rotations;
mod sources;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;

use tristream_cli::binary::Binary;

use crate::config::{self, Position};
use crate::copies::{Index, Tails};
use crate::listing::{Listing, Renames};
use crate::metrics::{self, Metrics};
use crate::notice;
use crate::split::Splitter;
use crate::state::{Changes, State};
use crate::tail::{
    self, Archive, Cursor, Identity, Patience, QUIET_MILLIS, Rank, Read, Rewrite, Stamp, Tail, Take,
};

/// Files that are kept open. The others are opened for each read.
const OPEN_MAX: usize = 128;
/// How long a file without a writer is still followed after it left the pattern and last grew.
const LINGER_MILLIS: u64 = 30_000;
/// Files that are remembered after that, in case they return.
const DEPARTED_MAX: usize = 1024;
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

pub(crate) struct Files {
    tails: Tails,
    departed: BTreeMap<Rank, Cursor>,
    header_lines: usize,
    /// The newest rank of each followed file. During a scan, it also has files that have left.
    ranks: BTreeMap<Identity, Rank>,
    next: Rank,
    /// The files that may have something to read, and those whose cursors may differ from the
    /// checkpoint.
    active: BTreeSet<Rank>,
    touched: BTreeSet<Rank>,
    /// The unread files that may be copies, with their originals once these are found.
    suspects: BTreeMap<Rank, Option<Rank>>,
    listing: Listing,
    /// What the pattern matched before it was widened.
    former: Option<Listing>,
    /// The files of the vanished flows that this one continues.
    pub(crate) inherited: Option<Listing>,
    position: Position,
    /// Whether this run has passed over a file that may be a rotation.
    pub(crate) has_unsent: bool,
    /// The first file that this run has skipped although it may have lines for the flow, and why.
    pub(crate) skipped: Option<String>,
    rotations: rotations::Rotations,
    /// A file was renamed or truncated after the listing.
    is_stale: bool,
    pub(crate) patience: Patience,
    /// What could not be read since the last listing, and what has been reported.
    errors: BTreeSet<String>,
    reported: BTreeSet<String>,
    metrics: Metrics,
}

impl Files {
    pub(crate) fn new(settings: &config::Flow, state: &State, metrics: Metrics, now: u64) -> Files {
        let (departed, cursors): (BTreeMap<Rank, Cursor>, _) =
            state.cursors.clone().into_iter().partition(|it| it.1.has_departed);
        let tails: Tails =
            cursors.into_iter().map(|(rank, it)| (rank, Tail::resume(it, now))).collect();
        let copies = tails.iter().filter(|(_, it)| it.cursor.copied.is_some());
        Files {
            ranks: tails.iter().map(|(rank, it)| (it.cursor.identity, *rank)).collect(),
            departed,
            header_lines: settings.splitter.header_lines,
            next: state.cursors.keys().next_back().map_or(0, |last| last + 1),
            active: BTreeSet::new(),
            touched: BTreeSet::new(),
            suspects: copies.map(|(rank, _)| (*rank, None)).collect(),
            listing: Listing::new(settings.globs.clone(), state.since, metrics.file_checks.clone()),
            former: settings.former.clone().map(|globs| Listing::new(globs, 0, <_>::default())),
            inherited: None,
            position: settings.position,
            has_unsent: false,
            skipped: None,
            rotations: rotations::Rotations::default(),
            is_stale: true,
            patience: Patience::new(settings.line_wait),
            errors: BTreeSet::new(),
            reported: BTreeSet::new(),
            tails,
            metrics,
        }
    }

    pub(crate) fn cursors(&self) -> impl Iterator<Item = &Cursor> {
        self.tails.values().map(|tail| &tail.cursor)
    }

    /// That of a followed or a departed file.
    fn cursor(&self, rank: Rank) -> Option<&Cursor> {
        let followed = self.tails.get(&rank).map(|tail| &tail.cursor);
        followed.or_else(|| self.departed.get(&rank))
    }

    fn cursor_mut(&mut self, rank: Rank) -> Option<&mut Cursor> {
        let followed = self.tails.get_mut(&rank).map(|tail| &mut tail.cursor);
        followed.or_else(|| self.departed.get_mut(&rank))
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

    /// Finds new, changed, renamed and deleted files. With `at_end`, the present content of new
    /// files is passed over.
    pub(crate) fn scan(&mut self, at_end: bool, now: u64) {
        self.is_stale = self.is_stale || !self.suspects.is_empty() || !self.listing.refresh(now);
        for identity in self.listing.recent.clone() {
            if let Some(rank) = self.ranks.get(&identity)
                && !self.is_stale
            {
                self.observe(*rank, self.listing.files[&identity].1, now);
            }
        }
        if self.is_stale {
            self.scan_all(at_end, now);
        }
        let active = self.active.iter().filter_map(|rank| self.tails.get(rank));
        self.metrics.unread_bytes.set(active.map(|it| it.cursor.unread()).sum::<u64>() as i64);
        self.metrics.files.set(self.tails.len() as i64);
    }

    /// Offers the unread records to `take`, in order. With `is_last`, the run ends after a pass
    /// that is done.
    pub(crate) fn read(
        &mut self,
        splitter: &Splitter,
        now: u64,
        is_last: bool,
        take: Take,
    ) -> Pass {
        if self.is_stale {
            return Pass::Waiting;
        } else if is_last {
            self.pass_old_files(now);
            self.report_damage(u64::MAX);
        }

        let mut from = 0;
        let mut windows = 0;
        let mut ending = Pass::Done;
        while let Some(&rank) = self.active.range(from..).next() {
            from = rank + 1;
            self.touched.insert(rank);
            if self.is_being_rewritten(rank, now) {
                ending = Pass::Waiting;
                continue;
            }

            let original = self.suspects.get(&rank).and_then(|it| self.tails.get(it.as_ref()?));
            let original_length = original.map_or(u64::MAX, |it| it.cursor.length);
            let Some(tail) = self.tails.get_mut(&rank) else { continue };
            match self.suspects.get(&rank) {
                // Both were found at the same time. The copy must not hold back its original.
                Some(original) if may_be_copying(tail, now) && *original > Some(rank) => {
                    ending = Pass::Waiting;
                    continue;
                }
                Some(_) if may_be_copying(tail, now) => return Pass::Waiting,
                Some(_) => {
                    // A file that only shares a header with another repeats nothing.
                    let shared = tail.cursor.length.min(original_length);
                    let header = self.header_lines.max(usize::from(tail.cursor.length > shared));
                    if tail.cursor.copied.take().is_some()
                        && tail.is_unread()
                        && tail.has_lines_within(header + 1, shared)
                    {
                        let what =
                            "it looks like a copy, but its original remains, so it is sent whole";
                        metrics::report(&self.metrics.repeated_files, &tail.path, what);
                    }
                    self.suspects.remove(&rank);
                }
                None => {}
            }

            if !tail.is_gzip() && tail.cursor.check_header() {
                let what =
                    "it does not begin with its header after a truncation, so no line is skipped";
                metrics::report(&self.metrics.doubtful_headers, &tail.path, what);
            }
            let just_rotated = tail.rotated.is_some_and(|it| now < it + ROTATED_WAIT_MILLIS);

            let read = if tail.is_gzip() {
                tail.read_archive(splitter, take)
            } else {
                tail.read((splitter, &mut self.patience), (now, is_last), take)
            };
            let nuls = std::mem::take(&mut tail.nuls);
            if nuls > 0 && self.metrics.skipped_nul_bytes.inc_by(nuls) == 0 {
                notice(format!(
                    "{}: holes and NUL bytes between lines are skipped",
                    tail.path.display()
                ));
            }

            if matches!(read, Ok(Read::Drained | Read::Unended | Read::Skipped(_))) {
                self.active.remove(&rank);
            }
            match read {
                Ok(Read::Refused) => return Pass::Full,
                Ok(Read::Advanced) if windows == WINDOWS_MAX => return Pass::More,
                Ok(Read::Advanced) => (from, windows) = (rank, windows + 1),
                Ok(Read::Incomplete) if just_rotated => return Pass::Waiting,
                Ok(Read::Drained | Read::Incomplete) => {}
                Ok(Read::Unended) => {
                    let what = "the last line has no line ending, and is sent as it is";
                    metrics::report(&self.metrics.unended_lines, &tail.path, what);
                }
                Ok(Read::Truncated) => {
                    tail.is_truncated = true;
                    self.is_stale = true;
                    return Pass::More;
                }
                Ok(Read::Skipped(binary)) => self.skip(rank, binary),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.is_stale = true;
                    return Pass::Waiting;
                }
                Err(error) => {
                    let path = tail.path.clone();
                    self.report(&path, &error);
                }
            }
        }
        ending
    }

    /// Passes over a file that is not text, and notes whether lines may be lost with it.
    fn skip(&mut self, rank: Rank, binary: Binary) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        let is_news = !std::mem::replace(&mut tail.cursor.is_skipped, true) || tail.is_gzip();
        let tail = &self.tails[&rank];
        let is_old = archives::modified_millis(&tail.cursor) <= self.listing.since;

        let is_archive = binary.command.is_some();
        let may_have_lines = if is_archive {
            is_news && !is_old && !self.is_known_archive(tail)
        } else {
            !is_old || self.position == Position::Start
        };

        let text = format!("{} is skipped: {binary}", tail.path.display());
        if is_news {
            self.metrics.skipped_files.inc();
            notice(&text);
        }
        if may_have_lines {
            self.skipped.get_or_insert(text);
        }
    }

    /// Whether a truncated file must wait, because it may be getting its former content again.
    fn is_being_rewritten(&mut self, rank: Rank, now: u64) -> bool {
        let Some(tail) = self.tails.get_mut(&rank) else { return false };
        let may_grow = tail.rotated.is_none() && may_be_copying(tail, now);
        let (counter, what) = match tail.compare(self.header_lines, may_grow) {
            Ok(Rewrite::Unfinished) => return true,
            // Reading the file meets the same error.
            Ok(Rewrite::New) | Err(_) => return false,
            Ok(Rewrite::Continued) => (
                &self.metrics.replaced_files,
                "it was rewritten with the lines that were already read, so only the rest is sent",
            ),
            Ok(Rewrite::Repeated) => (
                &self.metrics.repeated_files,
                "it was rewritten and is sent whole, which repeats at least its first lines",
            ),
        };
        metrics::report(counter, &tail.path, what);
        false
    }

    fn scan_all(&mut self, at_end: bool, now: u64) {
        self.reported = std::mem::take(&mut self.errors);
        self.touched.extend(self.tails.keys());
        let earlier = self.listing.listed.min(now);

        // Only a listing from after a truncation is sure to show the copy. Files that never rest
        // must not stop the others, so the last round goes on regardless.
        for rounds_left in (0..8).rev() {
            self.list(now);
            self.is_stale = !self.list_rotations();
            let errors = std::mem::take(&mut self.listing.errors);
            errors.iter().for_each(|(path, error)| self.report(path, error));
            self.locate(now);

            if !self.is_stale || rounds_left == 0 {
                self.discover(at_end, earlier, now);
            }
            if !self.is_stale || rounds_left == 0 {
                if !std::mem::take(&mut self.is_stale) {
                    self.end_search(now);
                }
                self.examine_archives(now);
                self.hand_over(now);
                self.recall_truncated();
                self.forget(!errors.iter().all(|it| it.1.kind() == ErrorKind::NotFound), now);
                self.find_originals(now);
            }
            if !self.is_stale {
                break;
            }
        }

        self.ranks = self.tails.iter().map(|(rank, it)| (it.cursor.identity, *rank)).collect();
        self.active.retain(|rank| self.tails.contains_key(rank));
        // A deleted file cannot be opened again, so a file that has left the pattern keeps its
        // handle first.
        let mut ranked: Vec<&mut Tail> = self.tails.values_mut().collect();
        ranked.sort_by_key(|it| Reverse((it.gone.is_some() && it.cursor.unread() > 0, it.changed)));
        for (rank, tail) in ranked.into_iter().enumerate().rev() {
            tail.handle = (rank < OPEN_MAX).then(|| tail.file().ok()).flatten();
        }
    }

    fn list(&mut self, now: u64) {
        let reported = std::mem::take(&mut self.listing.special);
        self.listing.list(now);
        for path in self.listing.special.difference(&reported) {
            let text = format!("{} is skipped: it is not a regular file", path.display());
            notice(&text);
            self.skipped.get_or_insert(text);
        }
    }

    fn observe(&mut self, rank: Rank, seen: Stamp, now: u64) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        match tail.observe(seen, now) {
            Ok(false) if tail.cursor.unread() == 0 => {}
            Ok(_) => {
                self.is_stale |= tail.is_truncated;
                self.active.insert(rank);
                self.touched.insert(rank);
            }
            Err(error) => {
                let path = tail.path.clone();
                self.is_stale |= error.kind() == ErrorKind::NotFound;
                self.report(&path, &error);
            }
        }
    }

    /// Updates the paths and lengths of the known files.
    fn locate(&mut self, now: u64) {
        let mut renames = Renames::default();
        let mut rotated = vec![];
        for rank in Vec::from_iter(self.tails.keys().copied()) {
            let Some(tail) = self.tails.get_mut(&rank).filter(|it| !it.is_truncated) else {
                continue;
            };
            let identity = tail.cursor.identity;
            if let Some((path, seen)) = self.listing.files.get(&identity) {
                tail.move_to(path, now);
                tail.gone = None;
                self.observe(rank, *seen, now);
                continue;
            }

            let former = tail.rotated.is_none().then(|| tail.path.clone());
            let is_wanted = tail.gone.is_none() || self.active.contains(&rank);
            if is_wanted
                && tail.file().is_err()
                && let Some(path) = renames.find(&tail.path, identity)
            {
                tail.move_to(&path, now);
            }

            tail.gone.get_or_insert(now);
            if let Ok(file) = tail.file().and_then(|it| it.metadata()) {
                tail.rotate(now);
                rotated.extend(former.map(|path| (path, file.clone())));
                self.observe(rank, tail::stamp(&file), now);
            } else {
                self.active.remove(&rank);
            }
        }

        self.report_unsent(&rotated);
    }

    fn insert(&mut self, rank: Rank, tail: Tail) {
        self.ranks.insert(tail.cursor.identity, rank);
        self.tails.insert(rank, tail);
        self.active.insert(rank);
        self.touched.insert(rank);
    }

    /// Compares the files that may be copies with their originals, while these still have their
    /// content.
    fn find_originals(&mut self, now: u64) {
        let mut index = None;
        for rank in std::mem::take(&mut self.suspects).into_keys() {
            let is_suspect = |it: &Tail| it.cursor.copied.is_some() || may_be_copying(it, now);
            if !self.tails.get(&rank).is_some_and(|it| it.is_unread() && is_suspect(it)) {
                continue;
            }
            let index = index.get_or_insert_with(|| Index::new(&self.tails, |_| true));
            match index.original(&self.tails, rank) {
                Ok(original) => {
                    let length = self.tails[&rank].cursor.length;
                    let copied = original.map(|it| (self.tails[&it].cursor.identity, length));
                    self.tails.entry(rank).and_modify(|it| it.cursor.copied = copied);
                    self.suspects.extend(original.map(|_| (rank, original)));
                }
                Err(truncated) => {
                    self.tails.entry(truncated).and_modify(|it| it.is_truncated = true);
                    self.suspects.insert(rank, None);
                    self.is_stale = true;
                }
            }
        }
    }

    /// Reports the unread bytes of a file, except for those among its first `saved` bytes.
    fn lose(&self, cursor: &Cursor, saved: u64, what: &str) {
        let name = &cursor.name;
        let lost = match cursor.archive {
            Some(Archive::Unexamined) => 0,
            Some(Archive::Examined { .. }) => cursor.unread(),
            None => cursor.unread().min(cursor.length.saturating_sub(saved)),
        };
        if lost > 0 {
            self.metrics.lost_bytes.inc_by(lost);
            notice(format!("{name} {what} with at least {lost} unread bytes, which are lost"));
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

/// Whether a file is so new that its original, if it has one, may be about to be truncated or
/// replaced.
fn may_be_copying(tail: &Tail, now: u64) -> bool {
    now < (tail.changed + QUIET_MILLIS).min(tail.found + COPY_WAIT_MILLIS)
}
