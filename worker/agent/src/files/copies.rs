//! Lets an unread file wait if it looks like a copy of one that is still there, as `copytruncate`,
//! rsync and compressors make them just before their original goes.
//!
//! Invariant: a file of the pattern waits forever only while its twin has all of its content.

use std::collections::BTreeSet;
use std::io;

use super::succession::beginning;
use super::{Files, Scan};
use crate::cursor::{Rank, Role};
use crate::gzip::Member;
use crate::identity::{self, Relation};
use crate::index::Index;
use crate::inode::{Inode, Stamp};
use crate::names;
use crate::tail::{Presence, Tail, Wait};

/// A present file that an unread one resembles. The greatest is taken for its original.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Likeness {
    is_twin: bool,
    shared: u64,
    is_named_after: bool,
    original: Rank,
    /// The original has all of the unread file. Otherwise it is the other way around.
    has_all: bool,
    shares_records: bool,
}

impl Files {
    /// Decompresses a gzip file, unless it is still being made from its twin. Returns whether it
    /// has.
    pub(super) fn survey(&mut self, rank: Rank, now: u64) -> io::Result<bool> {
        let Some(tail) = self.tails.get_mut(&rank) else { return Ok(false) };
        let is_being_compressed = has_twin(tail) && !tail.has_rested(now);
        if !is_being_compressed {
            tail.survey()?;
            self.active.insert(rank);
        }
        Ok(!is_being_compressed)
    }

    pub(super) fn find_originals(&mut self, scan: &Scan) {
        self.release_copies(scan);

        let mut comparable = Vec::new();
        for rank in std::mem::take(&mut self.unexamined) {
            match self.prepare(rank, scan) {
                Ok(true) => comparable.push(rank),
                Ok(false) => {}
                Err(error) => self.put_off(rank, &error),
            }
        }
        if comparable.is_empty() {
            return;
        }

        let mut index = Index::default();
        let present = self.tails.iter().filter(|(_, tail)| !tail.cursor.is_empty());
        present.for_each(|(rank, tail)| index.insert(*rank, &tail.cursor));

        for rank in comparable {
            if let Err(error) = self.examine(rank, &index, scan) {
                self.put_off(rank, &error);
            }
        }
    }

    fn put_off(&mut self, rank: Rank, error: &io::Error) {
        self.unexamined.insert(rank);
        self.fail(rank, error);
    }

    /// Deals with the copies that have continued nothing, if they or their originals are gone.
    fn release_copies(&mut self, scan: &Scan) {
        if scan.gone.is_empty() && scan.succeeded.is_empty() {
            return;
        }

        let present =
            self.tails.values().filter(|tail| !matches!(tail.presence, Presence::Gone(_)));
        let present = BTreeSet::from_iter(present.map(|tail| tail.cursor.inode));
        let truncated = self.departed.values().filter(|cursor| cursor.is_truncated());
        let truncated = BTreeSet::from_iter(truncated.map(|cursor| cursor.inode));
        let has_ended =
            |original: Inode| scan.succeeded.contains(&original) || truncated.contains(&original);

        let copies = self.known().filter_map(|(rank, cursor)| Some((rank, cursor.original?)));
        for (rank, original) in Vec::from_iter(copies) {
            let is_temporary =
                self.cursor(rank).is_some_and(|it| names::is_hidden(it.name.as_ref()));
            if self.departure(rank).is_some() && (is_temporary || has_ended(original)) {
                // Its lines are read, or reported as lost, with its original.
                self.tails.remove(&rank);
                self.departed.remove(&rank);
                self.touched.insert(rank);
            } else if let Some(tail) = self.tails.get_mut(&rank)
                && (has_ended(original) || !present.contains(&original))
            {
                tail.cursor.original = None;
                if tail.cursor.role == Role::Spare {
                    tail.cursor.regard_as_sent();
                }
                self.unexamined.insert(rank);
            }
        }
    }

    /// Brings what is known of a file up to date. Returns whether it might be a copy.
    fn prepare(&mut self, rank: Rank, scan: &Scan) -> io::Result<bool> {
        let Some(tail) = self.tails.get_mut(&rank) else { return Ok(false) };
        let is_undecided = tail.wait == Wait::Content;
        if tail.cursor.role == Role::Ignored {
            return Ok(false);
        } else if is_undecided || (tail.cursor.needs_survey() && !self.survey(rank, scan.now)?) {
            self.unexamined.insert(rank);
            return Ok(false);
        }

        let Some(tail) = self.tails.get_mut(&rank) else { return Ok(false) };
        let is_outside = !self.listing.has_matched(tail.cursor.inode);
        let was_alike = tail.cursor.original.is_some();
        if !(is_outside || was_alike || tail.may_grow(scan.now) || has_twin(tail)) {
            return Ok(false);
        }

        // Its original may have been seen with more than the copy had in the listing.
        if tail.cursor.is_unread() && !tail.cursor.is_archive() {
            tail.observe(Stamp::of(&tail.file()?.metadata()?), scan.now)?;
        }
        self.is_stale |= tail.presence == Presence::Truncated;
        Ok(tail.presence != Presence::Truncated && !tail.open_members().is_empty())
    }

    fn examine(&mut self, rank: Rank, index: &Index, scan: &Scan) -> io::Result<()> {
        let tail = &self.tails[&rank];
        let mut best = None;
        let mut compared = Vec::new();
        for member in tail.open_members() {
            let mut content = tail.content(member)?;
            let start = beginning(tail, member, &mut *content)?;
            for other in index.near(&tail.cursor, &start) {
                let head = &mut start.head.as_slice();
                let differs = self.tails[&other].cursor.seen.relate(head)? == Relation::Unrelated;
                if !differs && self.may_be_original(other, rank) {
                    best = best.max(self.likeness(rank, member, other)?);
                    compared.push(other);
                }
            }
        }

        // A comparison with a file that was just truncated says nothing.
        for other in compared {
            if let Some(original) = self.tails.get_mut(&other)
                && !original.is_intact(original.file()?)?
            {
                original.presence = Presence::Truncated;
                self.is_stale = true;
                self.unexamined.insert(rank);
                return Ok(());
            }
        }
        self.note_likeness(rank, best, scan)
    }

    /// Of two files that are alike, only one waits for the other.
    fn may_be_original(&self, original_rank: Rank, copy_rank: Rank) -> bool {
        let original = &self.tails[&original_rank];
        let copy = &self.tails[&copy_rank];
        let is_unknown = original.cursor.needs_survey() || original.presence == Presence::Truncated;
        if original_rank == copy_rank || is_unknown || original.cursor.role == Role::Spare {
            return false;
        }

        let is_named = names::is_named_after(&copy.path, &original.path);
        let is_reverse = names::is_named_after(&original.path, &copy.path);
        let is_ignored = original.cursor.role == Role::Ignored;
        if is_ignored && self.listing.has_matched(copy.cursor.inode) {
            false
        } else if names::are_twins(&copy.path, &original.path) {
            copy.cursor.is_archive() || !original.cursor.is_unread()
        } else if original.cursor.original.is_some() {
            false
        } else if copy.cursor.is_archive() && !original.cursor.is_unread() {
            true
        } else if is_named != is_reverse {
            is_named
        } else {
            let is_older = original_rank < copy_rank || original.cursor.inode < copy.cursor.inode;
            is_older && (original.rotated.is_none() || copy.cursor.is_archive() || is_named)
        }
    }

    fn likeness(&self, rank: Rank, member: Member, other: Rank) -> io::Result<Option<Likeness>> {
        let copy = &self.tails[&rank];
        let original = &self.tails[&other];
        let own = &copy.cursor.seen;
        let known = &original.cursor.seen;
        let mut content = copy.content(member)?;

        let is_whole = member.offset == 0;
        let has_all = is_whole
            && (own == known || own.relate(&mut *original.content(Member::default())?)?.has_all());
        let may_be_longer =
            other < rank || copy.cursor.is_archive() || names::is_hidden(&copy.path);
        if !(has_all || (may_be_longer && known.relate(&mut *content)?.has_all())) {
            return Ok(None);
        }

        let shared = if has_all { own.length() } else { known.length() };
        let is_named_after = names::is_named_after(&copy.path, &original.path);
        let header_lines = self.terms.header_lines;
        let is_more_than_header =
            identity::is_more_than_header(&mut *content, shared, header_lines)?;

        // A whole copy of a file with one line repeats that line, unless it is a header.
        let is_one_line = has_all && header_lines == 0 && own.head.contains(&b'\n');
        let likeness = Likeness {
            is_twin: has_all && names::are_twins(&copy.path, &original.path),
            shared,
            is_named_after,
            original: other,
            has_all,
            shares_records: is_more_than_header || is_one_line,
        };

        // Every rotation of a log that has only its header so far is longer than that log.
        let is_made_from_it = (is_named_after && (has_all || names::is_hidden(&copy.path)))
            || !copy.members.is_empty();
        Ok((is_more_than_header || is_made_from_it).then_some(likeness))
    }

    fn note_likeness(&mut self, rank: Rank, best: Option<Likeness>, scan: &Scan) -> io::Result<()> {
        let end = self.tails[&rank].cursor.seen.end.clone();
        let mut original = None;
        if let Some(likeness) = &best
            && let Some(tail) = self.tails.get_mut(&likeness.original)
        {
            original = Some(tail.cursor.inode);
            if likeness.has_all && likeness.shared > 0 {
                tail.cursor.copied = tail.cursor.copied.take().max(Some(end));
            }
        }

        let tail = &self.tails[&rank];
        let is_outside = !self.listing.has_matched(tail.cursor.inode);
        let is_wanted = !is_outside || self.is_log_refilled(tail);
        let is_backup = |likeness: &Likeness| {
            let original = &self.tails[&likeness.original];
            likeness.has_all && !is_wanted && self.may_be_backup(tail, original, scan.now)
        };
        let is_spare = best.as_ref().is_some_and(|it| it.is_twin || is_backup(it));
        let role = self.role_of(rank, is_spare, is_wanted)?;
        let Some(tail) = self.tails.get_mut(&rank) else { return Ok(()) };

        if tail.cursor.is_unread() {
            tail.cursor.original = original;
            tail.cursor.role = role;
        }
        tail.wait = match best {
            Some(Likeness { original, shares_records, .. }) if !is_spare => {
                Wait::Original { rank: original, shares_records }
            }
            _ => Wait::Nothing,
        };

        self.active.insert(rank);
        if tail.cursor.role == Role::Doubtful && !tail.may_grow(scan.now) {
            tail.cursor.original = None;
            return self.ignore(rank, scan);
        } else if tail.cursor.role == Role::Doubtful {
            self.unexamined.insert(rank);
        }
        Ok(())
    }

    /// Whether a file outside the pattern can have been copied from its log, before or after a
    /// rotation. Otherwise, it is a rotation with the same lines.
    fn may_be_backup(&self, copy: &Tail, original: &Tail, now: u64) -> bool {
        let inode = original.cursor.inode;
        let was_its_backup = copy.cursor.role == Role::Spare && copy.cursor.original == Some(inode);

        let is_its_log = self.log_of(copy).is_some_and(|log| log.cursor.inode == inode);
        let is_log_younger = Some(copy.cursor.stamp.modified_millis()) < inode.created();
        let is_of_log = is_its_log && !is_log_younger;

        let is_of_rotation =
            original.was_just_rotated(now) && !names::are_of_one_series(&copy.path, &original.path);
        was_its_backup || is_of_log || is_of_rotation
    }

    /// Whether the log of a new rotation was written later, and yet has no more than that rotation.
    /// So `copytruncate` may have emptied it between two polls.
    fn is_log_refilled(&self, rotation: &Tail) -> bool {
        let Some(Tail { cursor: log, .. }) = self.log_of(rotation) else { return false };
        let copy = &rotation.cursor;
        let is_written_later = log.stamp.modified_nanos > copy.stamp.modified_nanos;
        copy.role != Role::Spare && log.seen == copy.seen && is_written_later
    }

    /// The log that a file outside the pattern is named after.
    fn log_of(&self, rotation: &Tail) -> Option<&Tail> {
        let path = self.listing.files.get(&rotation.cursor.inode)?.log.as_ref()?;
        let inode = Inode::of(&path.metadata().ok()?);
        self.tails.get(self.ranks.get(&inode)?)
    }

    /// What an unread file is, now that it has been compared with the others.
    fn role_of(&self, rank: Rank, is_spare: bool, is_wanted: bool) -> io::Result<Role> {
        let tail = &self.tails[&rank];
        let was_set_aside = matches!(tail.cursor.role, Role::Spare | Role::Doubtful);
        if is_spare {
            Ok(Role::Spare)
        } else if !is_wanted && was_set_aside && !self.shows_unseen_truncation(tail)? {
            Ok(Role::Doubtful)
        } else {
            Ok(Role::Text)
        }
    }

    /// Whether a rotation has what was read of its log, and then other lines than the log has. That
    /// was then truncated between two polls, and began with the same bytes again.
    fn shows_unseen_truncation(&self, rotation: &Tail) -> io::Result<bool> {
        let Some(log) = self.log_of(rotation) else { return Ok(true) };

        let mut content = rotation.content(Member::default())?;
        let first_line = log.cursor.first_line();
        let begins_alike = rotation.cursor.seen.head.starts_with(first_line.as_bytes())
            && log.cursor.read().relate(&mut *content)?.has_all();

        // A program may prepare the next version of a log under such a name.
        let seen = &log.cursor.seen;
        let is_next_version = seen.relate(&mut *content)?.has_all()
            && identity::is_more_than_header(
                &mut *content,
                seen.length(),
                self.terms.header_lines,
            )?;
        Ok(begins_alike && !is_next_version)
    }
}

/// Whether there is a `NAME` for `NAME.gz`, or the other way around.
pub(super) fn has_twin(tail: &Tail) -> bool {
    if names::is_gzip(&tail.path) {
        names::unpacked(&tail.path).exists()
    } else {
        tail.path.with_added_extension("gz").exists()
    }
}
