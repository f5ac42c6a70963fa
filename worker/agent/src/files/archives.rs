//! Decides where the reading of a gzip file begins: at its start, where the file that was
//! compressed into it was left, or nowhere.
//!
//! Invariants: a gzip file from before the flow's first start is read only to finish a known file.
//! A known file is the original of at most one gzip file, so equal content is not mistaken for it
//! twice. While the original can be read, the gzip file only stands by.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::Files;
use super::sources::{Sources, modified};
use crate::gzip::{self, Survey};
use crate::heads::Heads;
use crate::metrics;
use crate::split::Place;
use crate::tail::{self, Archive, Cursor, Identity, QUIET_MILLIS, Rank, Stamp, Tail, stamp};

/// A known file that a gzip file may have been made from.
struct Candidate<'a> {
    rank: Rank,
    cursor: &'a Cursor,
    /// Present if the file still has its content.
    readable: Option<&'a Tail>,
}

/// How a gzip file is known to hold a candidate, from the weakest evidence to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// It begins alike, but ends before the place: the file grew while it was being copied.
    Beginning,
    /// It is a copy of a log that is still being written.
    Snapshot,
    Content,
    /// It also has the name or the modification time of the file.
    Source,
}

/// What the comparison of a gzip file with its candidates has found.
struct Comparison {
    /// The length of its content.
    length: u64,
    /// The files that it holds, from the weakest evidence to the strongest.
    held: Vec<Rank>,
    /// Whether the evidence for the last one is the strongest there is.
    has_source: bool,
}

impl Files {
    /// The followed and the departed files.
    fn known(&self) -> Vec<(Rank, &Cursor)> {
        let followed = self.tails.iter().map(|(rank, tail)| (rank, &tail.cursor));
        followed.chain(&self.departed).map(|(rank, cursor)| (*rank, cursor)).collect()
    }

    /// The ranks of the known files.
    pub(super) fn heads(&self) -> Heads<Rank> {
        let mut heads = Heads::default();
        for (rank, cursor) in self.known() {
            heads.insert(&cursor.head, rank);
        }
        heads
    }

    /// Prepares a gzip file that is new to the flow.
    pub(super) fn take_up_archive(&mut self, tail: &mut Tail, known: &Heads<Rank>, now: u64) {
        tail.rotate(now);
        tail.cursor.is_skipped = true;

        // It may have returned to the pattern, or have been copied by rsync.
        let own = &tail.cursor;
        let is_same = |other: &Cursor| {
            let has_same_time = other.stamp.is_none_or(|it| own.stamp == Some(it));
            (has_same_time || other.identity == own.identity) && other.end == own.end
        };
        let is_followed = |rank: &Rank| self.tails.get(rank).is_some_and(|it| is_same(&it.cursor));
        let has_departed = |rank: &Rank| self.departed.get(rank).is_some_and(is_same);
        let followed = known.equal_to(&own.head).find(is_followed);
        let same = followed.or_else(|| known.equal_to(&own.head).find(has_departed));

        tail.cursor.archive = match same {
            Some(rank) => {
                self.touched.insert(rank);
                self.cursor_mut(rank).and_then(|other| other.archive.take())
            }
            None => Some(Archive::Unexamined),
        };
    }

    /// Compares the gzip files that are complete with the known files, oldest first.
    pub(super) fn examine_archives(&mut self, now: u64) {
        let unexamined =
            self.tails.iter().filter(|it| it.1.cursor.archive == Some(Archive::Unexamined));
        let mut indexes = None;
        for rank in Vec::from_iter(unexamined.map(|it| *it.0)) {
            let (heads, sources) =
                indexes.get_or_insert_with(|| (self.heads(), Sources::of(&self.known())));
            let tail = &self.tails[&rank];
            let stamp = tail.cursor.stamp;
            let has_failed = tail.damage.as_ref().is_some_and(|it| it.0 == stamp);
            if !has_failed
                && !self.is_being_compressed(tail)
                && let Err(error) = self.examine(rank, heads, sources)
                && let Some(tail) = self.tails.get_mut(&rank)
            {
                tail.damage = Some((stamp, error.to_string()));
            }
        }
        self.report_damage(now.saturating_sub(QUIET_MILLIS));
    }

    /// Reports the gzip files that cannot be decompressed, unless they have changed after a time.
    pub(super) fn report_damage(&mut self, time: u64) {
        let damaged = self.tails.values().filter_map(|tail| {
            let (_, why) = tail.damage.as_ref()?;
            let is_final = tail.changed <= time && !source(&tail.path).exists();
            let error = io::Error::other(format!(
                "it cannot be decompressed ({why}): replace it, or move it out of its directory"
            ));
            is_final.then(|| (tail.path.clone(), error))
        });
        for (path, error) in Vec::from_iter(damaged) {
            self.report(&path, &error);
        }
    }

    /// The gzip file that has the rest of a file which can no longer be read, and the length of its
    /// content.
    pub(super) fn archive_of(&self, old: &Tail) -> Option<(Rank, u64)> {
        let identity = old.cursor.compressed_into?;
        let rank = self.ranks.get(&identity)?;
        let tail = self.tails.get(rank).filter(|it| it.cursor.identity == identity)?;
        let Some(Archive::Examined { length, .. }) = tail.cursor.archive else { return None };

        let is_outgrown = old.cursor.has_only_snapshot && length < old.cursor.length;
        let has_unread = length > old.cursor.place.offset;
        // rsync may have replaced the file by a longer one before the rotation.
        let is_spent = !old.is_readable() || (old.is_deleted() && length > old.cursor.length);
        (is_spent && (has_unread || !is_outgrown)).then_some((*rank, length))
    }

    /// Lets a gzip file, whose content has this length, continue its original and take its rank.
    pub(super) fn continue_in_archive(
        &mut self,
        old: &Cursor,
        rank: Rank,
        archive: Rank,
        length: u64,
    ) {
        let is_verified = length >= old.length || old.opening.is_some();
        self.lose(old, if is_verified { length } else { 0 }, "was compressed");

        let Some(mut tail) = self.tails.remove(&archive) else { return };
        tail.cursor.header.clone_from(&old.header);

        // A copy does not grow after its original was truncated, so this file only began like one.
        let is_false_copy = old.copied.is_some() && length > old.length;
        tail.read_archive_from(if is_false_copy { Place::default() } else { old.place });
        self.insert(rank.min(archive), tail);
    }

    /// Reads a gzip file from its start again. Returns `false` if the flow has its lines in another
    /// file.
    pub(super) fn rewind_archive(&self, tail: &mut Tail) -> io::Result<bool> {
        let holds = |other: &Tail| {
            other.cursor.compressed_into == Some(tail.cursor.identity) && other.is_readable()
        };
        if self.tails.values().any(holds) || self.is_being_compressed(tail) {
            return Ok(false);
        }
        let length = Survey::of(tail.file()?, BTreeSet::new())?.length;
        tail.cursor.archive = Some(Archive::read_whole(length));
        tail.read_archive_from(Place::default());
        Ok(true)
    }

    /// Whether an archive that the agent cannot look into was made from a known file.
    pub(super) fn is_known_archive(&self, archive: &Tail) -> bool {
        let has_known_time = archive.cursor.stamp.is_some_and(|(_, it)| self.knows_time(it));
        has_known_time || self.is_being_compressed(archive)
    }

    /// Whether a known file has the modification time of an archive. Compressors keep that time,
    /// some only to the second.
    pub(super) fn knows_time(&self, modified: u64) -> bool {
        let has_time =
            |(_, time): Stamp| modified == time || modified == time - time % 1_000_000_000;
        let mut known = self.cursors().chain(self.departed.values()).filter(|it| !it.is_skipped);
        known.any(|it| it.stamp.is_some_and(has_time))
    }

    fn is_being_compressed(&self, archive: &Tail) -> bool {
        let Ok(source) = source(&archive.path).metadata() else { return false };
        let is_older = archive.cursor.stamp.is_some_and(|it| stamp(&source).1 < it.1);
        is_older && self.knows(Identity::of(&source))
    }

    fn examine(&mut self, rank: Rank, heads: &Heads<Rank>, sources: &Sources) -> io::Result<()> {
        let archive = &self.tails[&rank];
        let identity = archive.cursor.identity;
        let path = archive.path.clone();
        let is_old = modified_millis(&archive.cursor) <= self.listing.since;

        let head = match gzip::head(archive.file()?) {
            // Its damage concerns no line of this flow.
            Err(_) if is_old => Vec::new(),
            head => head?,
        };

        // No other evidence outweighs that of a source, so the other files need no comparison then.
        let likely = sources.likely(&source(&path), &archive.cursor);
        let likely = self.candidates(archive, &head, likely);
        let first = (!likely.is_empty()).then(|| self.compare(archive, &head, &likely));
        let Comparison { length, held, .. } = match first.transpose()? {
            Some(comparison) if comparison.has_source => comparison,
            _ => {
                let alike = self.candidates(archive, &head, heads.agreeing_with(&head));
                if is_old && alike.is_empty() {
                    self.pass_over(&path);
                    self.set_archive(rank, None);
                    return Ok(());
                }
                self.compare(archive, &head, &alike)?
            }
        };

        let original_of = |copy: Rank| self.original_of_lost_copy(copy, &held, length);
        let original = held.last().map(|best| original_of(*best).unwrap_or(*best));
        let copies = Vec::from_iter(held.iter().copied().filter(|it| original_of(*it) == original));

        for copy in copies {
            self.tails.remove(&copy);
        }
        self.set_archive(rank, Some(Archive::read_whole(length)));
        let from = match original {
            Some(original) => self.note_original(original, identity, length),
            None if is_old => None,
            None => Some(Place::default()),
        };
        if let Some(from) = from
            && let Some(mut tail) = self.tails.remove(&rank)
        {
            tail.read_archive_from(from);
            self.insert(rank, tail);
        }
        Ok(())
    }

    /// Reads a gzip file whose content begins with `head`, to see which candidates it holds.
    fn compare(
        &self,
        archive: &Tail,
        head: &[u8],
        candidates: &[Candidate],
    ) -> io::Result<Comparison> {
        let offsets = candidates.iter().flat_map(|it| [it.cursor.place.offset, it.cursor.length]);
        let survey = Survey::of(archive.file()?, offsets.collect())?;
        let opening = tail::opening_of(head, self.header_lines);

        let mut held = Vec::from_iter(candidates.iter().filter_map(|candidate| {
            let evidence = candidate.evidence(&survey, opening.as_ref(), archive)?;
            let cursor = candidate.cursor;
            Some((evidence, cursor.place.offset, !cursor.has_departed, candidate.rank))
        }));
        held.sort_unstable();

        let has_source = matches!(held.last(), Some((Evidence::Source, ..)));
        let held = held.into_iter().map(|(.., rank)| rank).collect();
        Ok(Comparison { length: survey.length, held, has_source })
    }

    /// The original of a copy that `copytruncate` has made and compressed before it could be read.
    /// The archive holds the files `held`, and content of this length.
    fn original_of_lost_copy(&self, rank: Rank, held: &[Rank], length: u64) -> Option<Rank> {
        let copy = self.tails.get(&rank).filter(|it| it.is_unread() && !it.is_readable())?;
        let (identity, _) = copy.cursor.copied?;
        let (rank, original) = self.tails.iter().find(|(_, it)| it.cursor.identity == identity)?;

        // The original may have grown beyond its copy before the truncation.
        let was_compared = original.is_truncated && copy.cursor.length == length;
        (held.contains(rank) || was_compared).then_some(*rank)
    }

    /// Those of these files that begin as a gzip file does.
    fn candidates(
        &self,
        archive: &Tail,
        head: &[u8],
        ranks: impl IntoIterator<Item = Rank>,
    ) -> Vec<Candidate<'_>> {
        if head.is_empty() {
            return Vec::new();
        }

        let agrees =
            |cursor: &Cursor| head.starts_with(&cursor.head) || cursor.head.starts_with(head);
        let alike = ranks.into_iter().filter_map(|rank| {
            let cursor = self.cursor(rank).filter(|it| !it.is_skipped && agrees(it))?;
            let readable = self.tails.get(&rank).filter(|it| it.is_readable());
            Some(Candidate { rank, cursor, readable })
        });
        alike.filter(|candidate| candidate.may_be_in(archive)).collect()
    }

    /// Notes the gzip file of a known file. Returns its place if nothing else will hand it over.
    fn note_original(&mut self, rank: Rank, archive: Identity, length: u64) -> Option<Place> {
        self.touched.insert(rank);
        let may_have_more = |tail: &Tail| tail.rotated.is_none() || tail.cursor.length > length;
        let is_snapshot =
            self.tails.get(&rank).is_some_and(|it| it.is_readable() && may_have_more(it));

        let cursor = self.cursor_mut(rank)?;
        cursor.compressed_into = Some(archive);
        cursor.has_only_snapshot = is_snapshot;
        cursor.has_departed.then_some(cursor.place)
    }

    fn set_archive(&mut self, rank: Rank, archive: Option<Archive>) {
        if let Some(tail) = self.tails.get_mut(&rank) {
            tail.cursor.archive = archive;
            tail.damage = None;
        }
    }

    /// Tells of an archive that the flow does not need.
    fn pass_over(&self, path: &Path) {
        if self.listing.matches(path) {
            let what = "it is skipped, because it is an archive from before the first start";
            metrics::report(&self.metrics.skipped_files, path, what);
        }
    }
}

impl Candidate<'_> {
    fn may_be_in(&self, archive: &Tail) -> bool {
        let is_free = self.cursor.has_only_snapshot
            || self.cursor.compressed_into.is_none_or(|it| it == archive.cursor.identity);
        match self.readable {
            Some(tail) if tail.path == source(&archive.path) => true,
            // A newer file that has not been read only happens to have the same content.
            Some(tail) if !tail.is_deleted() => {
                let created = self.cursor.identity.created().unwrap_or(0);
                let is_older = created <= modified_millis(&archive.cursor);
                is_older && !tail.is_unread() && gzip::may_hold(&archive.path, self.cursor)
            }
            _ => is_free && gzip::may_hold(&archive.path, self.cursor),
        }
    }

    fn evidence(
        &self,
        survey: &Survey,
        opening: Option<&String>,
        archive: &Tail,
    ) -> Option<Evidence> {
        let cursor = self.cursor;
        match (opening, &cursor.opening) {
            (Some(own), Some(known)) if own != known => return None,
            // An archive that has only a header fits every log with that header.
            (None, _) if !gzip::is_named_after(&archive.path, cursor) => return None,
            _ => {}
        }

        let has_content = match self.readable {
            Some(tail) if !tail.is_deleted() || survey.length <= cursor.length => {
                let end = tail.file().and_then(|file| tail::before(&file, survey.length)).ok()?;
                survey.before.get(&survey.length) == Some(&end)
            }
            _ => survey.continues(cursor),
        };
        if !has_content {
            let is_shorter = survey.length < cursor.place.offset;
            let is_just_gone = self.readable.is_none() && !cursor.has_departed;
            let begins_alike = opening.is_some() && cursor.opening.is_some();
            return (is_shorter && is_just_gone && begins_alike).then_some(Evidence::Beginning);
        }

        let has_name = source(&archive.path) == Path::new(&cursor.name);
        Some(if has_name || modified(cursor) == modified(&archive.cursor) {
            Evidence::Source
        } else if self.readable.is_some_and(|tail| !tail.is_deleted()) {
            Evidence::Snapshot
        } else {
            Evidence::Content
        })
    }
}

/// The path and the stamp of the file that `gunzip` would make from an archive, if its lines were
/// all read.
pub(super) fn unpacked(archive: &Cursor) -> Option<(PathBuf, Stamp)> {
    let Some(Archive::Examined { place, length }) = archive.archive else { return None };
    let (_, modified) = archive.stamp?;
    let is_read = place.offset == length;
    is_read.then(|| (source(archive.name.as_ref()), (length, modified)))
}

/// The file from which a compressor makes this one.
fn source(archive: &Path) -> PathBuf {
    archive.with_extension("")
}

pub(super) fn modified_millis(cursor: &Cursor) -> u64 {
    cursor.stamp.map_or(0, |(_, nanos)| nanos / 1_000_000)
}
