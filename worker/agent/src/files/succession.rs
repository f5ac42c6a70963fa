//! Passes the positions of gone content to the files that continue it, by the rule of `identity`.
//!
//! Invariant: gone content has at most one successor, and the bytes that a file skips belong to at
//! most one predecessor.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::discovery::Unwanted;
use super::losses::is_in_new_directory;
use super::{Files, Scan};
use crate::cursor::{Cursor, Departure, Jump, Rank, Role, Unpacking};
use crate::gzip::{self, Member};
use crate::identity::{
    self, Candidate, Cause, Digest, Fingerprint, Gone, Mark, Merit, OPENING_BYTES_MAX, Relation,
    Verdict,
};
use crate::index::Index;
use crate::source::{Plain, Source};
use crate::split::Place;
use crate::tail::{Presence, Tail, Wait};
use crate::{metrics, names};

/// A file can continue gone content.
#[derive(Clone, Copy)]
struct Claim {
    merit: Merit,
    gone: Rank,
    successor: Rank,
    /// Where that content begins in the successor's.
    offset: u64,
    /// Both are gzip files with the same bytes, so neither has been decompressed for this.
    is_packed_copy: bool,
}

impl Claim {
    /// Where the content ends in the successor's. Empty content takes up one byte.
    fn end(&self) -> u64 {
        self.offset + self.merit.shared.max(1)
    }
}

/// All content that is gone.
struct Departures {
    index: Index,
    /// For each path, the newest file that was read there.
    latest: BTreeMap<String, Rank>,
    /// The finished rotations that equal a file with the path of their log.
    recurring: BTreeSet<Rank>,
    now: u64,
}

/// What the comparison of one file with gone content has found.
#[derive(Default)]
struct Findings {
    claims: Vec<Claim>,
    /// The gone content that it may still become.
    awaited: Vec<Rank>,
}

impl Files {
    pub(super) fn find_successors(&mut self, scan: &mut Scan) {
        let candidates = self.candidates(scan);
        if candidates.is_empty() {
            return;
        }
        let Some(departures) = self.departures(scan.now) else { return };

        let mut claims = Vec::new();
        let mut undecided = Vec::new();
        for rank in candidates {
            match self.compare_with_gone(rank, &departures, scan) {
                Ok(findings) => {
                    claims.extend(findings.claims);
                    undecided.extend(findings.awaited.into_iter().map(|gone| (gone, rank)));
                }
                Err(error) => self.fail(rank, &error),
            }
        }

        let chosen = choose(claims);
        let mut new_ranks = BTreeMap::new();
        for claim in chosen {
            match self.take_over(&claim, scan) {
                Ok(true) => new_ranks.entry(claim.successor).or_insert(claim.gone),
                Ok(false) => continue,
                Err(error) => {
                    self.fail(claim.successor, &error);
                    continue;
                }
            };
        }

        // These would otherwise continue a later file, once their logs have other content.
        for rank in departures.recurring {
            self.tails.remove(&rank);
            self.departed.remove(&rank);
            self.touched.insert(rank);
        }

        scan.awaited.clear();
        for (gone, rank) in undecided {
            let is_still_gone = self.departure(gone).is_some();
            if let Some(tail) = self.tails.get_mut(&rank)
                && is_still_gone
                && tail.cursor.is_unread()
            {
                tail.wait = Wait::Content;
                scan.awaited.insert(gone);
                self.unexamined.insert(rank);
            }
        }
        for (rank, earlier) in new_ranks {
            self.move_up(rank, earlier, scan);
        }
    }

    /// The files that have changed, and if content has gone, all that are unread.
    fn candidates(&mut self, scan: &Scan) -> Vec<Rank> {
        let mut candidates = Vec::new();
        for (rank, tail) in &mut self.tails {
            let is_open = !scan.gone.is_empty() && !tail.open_members().is_empty();
            let has_changed = self.unexamined.contains(rank);
            if (is_open || has_changed) && !tail.cursor.is_empty() {
                candidates.push(*rank);
            }
            if tail.wait == Wait::Content {
                tail.wait = Wait::Nothing;
            }
        }
        candidates
    }

    /// `None` if nothing is gone.
    fn departures(&self, now: u64) -> Option<Departures> {
        let mut gone = self.known().filter(|(rank, _)| self.departure(*rank).is_some()).peekable();
        gone.peek()?;

        let mut index = Index::default();
        gone.for_each(|(rank, cursor)| index.insert(rank, cursor));

        let mut latest = BTreeMap::new();
        for (rank, cursor) in self.known().filter(|(_, cursor)| cursor.place.offset > 0) {
            let newest = latest.entry(cursor.name.clone()).or_insert(rank);
            *newest = rank.max(*newest);
        }
        Some(Departures { index, latest, recurring: self.recurring(), now })
    }

    /// In a copy of the directory, all files are new without any rotation.
    fn recurring(&self) -> BTreeSet<Rank> {
        // A truncated log is remembered beside its own copy.
        let logs = self.known().filter(|(_, cursor)| !cursor.is_truncated());
        let contents = logs.map(|(_, cursor)| (Path::new(&cursor.name), &cursor.seen.end));
        let contents = BTreeSet::from_iter(contents);

        let mut recurring = BTreeSet::new();
        for (rank, cursor) in self.known().filter(|(rank, _)| self.departure(*rank).is_some()) {
            let path = Path::new(&cursor.name);
            let is_equal = |log: &PathBuf| {
                !names::are_twins(path, log) && contents.contains(&(log, &cursor.seen.end))
            };
            if names::rotated_from(path).iter().any(is_equal)
                && !cursor.is_unread()
                && cursor.unread() == 0
                && !is_in_new_directory(cursor)
            {
                recurring.insert(rank);
            }
        }
        recurring
    }

    pub(super) fn departure(&self, rank: Rank) -> Option<Departure> {
        match self.tails.get(&rank).map(|tail| tail.presence) {
            Some(Presence::Gone(departure)) => Some(departure),
            Some(_) => None,
            None => self.departed.get(&rank)?.departure,
        }
    }

    fn compare_with_gone(
        &mut self,
        rank: Rank,
        departures: &Departures,
        scan: &Scan,
    ) -> io::Result<Findings> {
        let mut findings = Findings::default();
        let unwanted = scan.unwanted.get(&rank).copied();

        if self.tails[&rank].cursor.needs_survey() {
            findings.claims = self.claims_of_packed_copy(rank, departures)?;
            let is_needed = unwanted.is_none() || self.begins_like_gone(rank, departures)?;
            let is_known = findings.claims.iter().any(|claim| claim.merit.skipped > 0);
            if is_known || !is_needed || !self.survey(rank, scan.now)? {
                return Ok(findings);
            }
        }

        // An archive without content can still continue a log without content.
        let tail = &self.tails[&rank];
        let replaced = departures.latest.get(&tail.cursor.name);
        let is_new = replaced.is_none_or(|replaced| departures.recurring.contains(replaced));
        let is_new_archive = tail.cursor.is_archive() && is_new;
        for member in tail.open_members() {
            let mut content = tail.content(member)?;
            let start = beginning(tail, member, &mut *content)?;
            let mut near = Vec::from_iter(departures.index.near(&tail.cursor, &start));
            near.retain(|gone| *gone != rank && self.may_concern(*gone, tail, &start, unwanted));
            // An archive is read forward.
            near.sort_by_key(|gone| self.cursor(*gone).map(|cursor| cursor.seen.length()));

            for gone_rank in near {
                let Some(gone) = self.gone(gone_rank, departures) else { continue };
                let mut candidate =
                    self.candidate(tail, member, &mut *content, gone_rank, departures.now);
                match identity::judge(&gone, &mut candidate, self.terms.header_lines)? {
                    Verdict::Continues { shared } => {
                        let mut claim = self.claim(rank, gone_rank, member.offset, shared);
                        claim.merit.is_last_chance = unwanted.is_some();
                        claim.merit.is_heir |= is_new_archive && !gone.is_archive;
                        findings.claims.extend(self.is_fit(&claim).then_some(claim));
                    }
                    Verdict::Undecided => findings.awaited.push(gone_rank),
                    Verdict::Distinct => {}
                }
            }
        }
        Ok(findings)
    }

    /// A quick look that spares most comparisons. `start` describes the beginning of the candidate.
    fn may_concern(
        &self,
        gone: Rank,
        candidate: &Tail,
        start: &Fingerprint,
        unwanted: Option<Unwanted>,
    ) -> bool {
        let Some(gone) = self.cursor(gone) else { return false };
        let is_unverifiable = gone.seen.head.is_empty() && !gone.is_empty();
        let head = &mut start.head.as_slice();
        let differs = matches!(gone.seen.relate(head), Ok(Relation::Unrelated));

        // An old file that the flow does not want may begin like any log.
        let seconds = |cursor: &Cursor| cursor.stamp.modified_seconds();
        let is_old = unwanted.is_some() && seconds(&candidate.cursor) < seconds(gone);
        !is_unverifiable && !differs && (!is_old || gone.inode == candidate.cursor.inode)
    }

    /// Whether an archive is worth decompressing only for the sake of gone content.
    fn begins_like_gone(&self, rank: Rank, departures: &Departures) -> io::Result<bool> {
        let tail = &self.tails[&rank];
        let start = gzip::glance(tail.file()?)?;
        let mut near = departures.index.near(&tail.cursor, &start).into_iter();
        Ok(near.any(|gone| self.may_concern(gone, tail, &start, Some(Unwanted::Ignored))))
    }

    /// The gone gzip files of which an unread one is an exact copy.
    fn claims_of_packed_copy(&self, rank: Rank, departures: &Departures) -> io::Result<Vec<Claim>> {
        let tail = &self.tails[&rank];
        let bytes = tail.cursor.on_disk();
        let mut claims = Vec::new();
        if !tail.cursor.is_unread() {
            return Ok(claims);
        }

        let mut source = Plain { file: tail.file()?, length: bytes.length() };
        for gone_rank in departures.index.near(&tail.cursor, bytes) {
            let Some(gone) = self.gone(gone_rank, departures) else { continue };
            let Some(packed) = self.cursor(gone_rank).and_then(|it| it.packed.as_ref()) else {
                continue;
            };

            let member = Member::default();
            let candidate = self.candidate(tail, member, &mut source, gone_rank, departures.now);
            let is_possible = gone_rank != rank
                && packed.bytes.length() == bytes.length()
                && identity::can_have_moved(&gone, &candidate);
            if is_possible && packed.bytes.relate(&mut source)? == Relation::Same {
                let mut claim = self.claim(rank, gone_rank, 0, gone.seen.length());
                claim.merit.is_exact = true;
                claims.push(Claim { is_packed_copy: true, ..claim });
            }
        }
        Ok(claims)
    }

    fn gone(&self, rank: Rank, departures: &Departures) -> Option<Gone<'_>> {
        let departure = self.departure(rank)?;
        let cursor = self.cursor(rank)?;
        Some(Gone {
            path: Path::new(&cursor.name),
            cause: departure.cause,
            seen: &cursor.seen,
            read: cursor.read(),
            copied: cursor.copied.as_ref().map(|end| cursor.seen.up_to(end)),
            is_archive: cursor.is_archive(),
            is_recent: departure.is_recent(departures.now),
            may_exist: departure.may_exist,
            is_readable: self.tails.contains_key(&rank),
            is_latest: departures.latest.get(&cursor.name).is_none_or(|latest| *latest <= rank),
            recurs: departures.recurring.contains(&rank),
            ends_within_line: cursor.place.is_unended(),
        })
    }

    fn candidate<'a>(
        &self,
        tail: &'a Tail,
        member: Member,
        content: &'a mut dyn Source,
        gone: Rank,
        now: u64,
    ) -> Candidate<'a> {
        let own = &tail.cursor;
        let gone = self.cursor(gone).unwrap_or(own);
        Candidate {
            path: Path::new(&own.name),
            content,
            is_archive: own.is_archive(),
            has_same_inode: own.inode == gone.inode,
            has_same_time: own.stamp.modified_nanos == gone.stamp.modified_nanos,
            is_joined: tail.has_member_ending_at(member.offset + gone.seen.length()),
            // A later member is only known once it is complete.
            may_grow: tail.may_grow(now) && member.offset == 0,
        }
    }

    fn claim(&self, successor: Rank, gone: Rank, offset: u64, shared: u64) -> Claim {
        let tail = &self.tails[&successor];
        let old = self.cursor(gone).unwrap_or(&tail.cursor);
        let old_path = Path::new(&old.name);
        let end = offset + shared;

        // Content that is not sent uses up its successor as read content does.
        let is_unwanted = matches!(old.role, Role::Binary | Role::Ignored);
        let is_passed_over = matches!(old.unpacking(), Some(Unpacking::PassedOver { .. }));
        let skipped = if is_unwanted || is_passed_over {
            shared.max(1)
        } else {
            old.place.offset.min(shared)
        };

        let merit = Merit {
            skipped,
            shared,
            is_present: self.departure(successor).is_none(),
            is_last_chance: false,
            is_heir: tail.path == old_path && old.inode != tail.cursor.inode,
            is_exact: end == tail.cursor.seen.length() || tail.has_member_ending_at(end),
            has_same_inode: old.inode == tail.cursor.inode,
            keeps_name: names::keeps_name(&tail.path, old_path),
            is_named_after: names::is_named_after(&tail.path, old_path),
            rank: Reverse(successor),
        };
        Claim { merit, gone, successor, offset, is_packed_copy: false }
    }

    /// Content that was never to be sent must not keep further lines from being sent.
    fn is_fit(&self, claim: &Claim) -> bool {
        let role = self.cursor(claim.gone).map(|cursor| cursor.role);
        role == Some(Role::Text) || claim.merit.is_exact
    }

    /// Lets a successor skip what was read of gone content. Returns whether it should be read in
    /// the turn of that content.
    fn take_over(&mut self, claim: &Claim, scan: &mut Scan) -> io::Result<bool> {
        let Some(departure) = self.departure(claim.gone) else { return Ok(false) };
        let Some(old) = self.cursor(claim.gone).cloned() else { return Ok(false) };
        let Some(tail) = self.tails.get_mut(&claim.successor) else { return Ok(false) };
        let is_outside = !self.listing.has_matched(tail.cursor.inode);
        let is_in_place = tail.cursor.name == old.name;

        inherit_place(tail, &old, claim)?;
        if claim.offset == 0 {
            tail.cursor.role = match old.role {
                Role::Ignored if !is_outside => Role::Text,
                Role::Spare | Role::Doubtful => tail.cursor.role,
                role => role,
            };
            if old.role == Role::Text {
                tail.cursor.header.clone_from(&old.header);
            }
        }

        if old.role == Role::Text && tail.cursor.role == Role::Doubtful {
            tail.cursor.role = Role::Text;
        }

        if !is_in_place {
            tail.rotate(scan.now);
        } else if departure.was_current {
            // rsync has renamed its temporary file, which is no rotation.
            tail.rotated = None;
            tail.cursor.is_rotated = false;
            tail.cursor.has_grown |= old.has_grown || tail.cursor.seen.length() > old.seen.length();
        }
        if !tail.cursor.is_unread() {
            tail.wait = Wait::Nothing;
            tail.cursor.original = None;
        }

        let is_plain = !tail.cursor.is_archive() && !old.is_archive();
        let was_read = old.role == Role::Text && old.place.offset > 0;
        let has_returned = tail.cursor.inode == old.inode && departure.cause != Cause::Truncated;
        let is_rotation = departure.cause == Cause::Truncated && !is_in_place;
        if is_plain && was_read && !has_returned && !is_rotation {
            let what = "it has the lines of a file that is gone, so only the rest is sent";
            metrics::report(&self.metrics.replaced_files, &tail.path, what);
        } else if is_outside && was_read {
            self.metrics.rotated_files.inc();
        }

        // A file that is ignored is remembered only if it is in the listing.
        let is_forgotten = scan.unwanted.get(&claim.successor) == Some(&Unwanted::Forgotten);
        if old.role == Role::Text || (claim.offset == 0 && !is_forgotten) {
            scan.unwanted.remove(&claim.successor);
        }
        // Its other members may be copies of files that are about to go too.
        self.unexamined.insert(claim.successor);
        self.active.insert(claim.successor);
        self.touched.insert(claim.gone);
        scan.succeeded.insert(old.inode);

        // An earlier copy has only lines that were sent, and does not show what became of the rest.
        // After a truncation, there is nothing else to find.
        let is_earlier_copy = claim.merit.shared < old.place.offset;
        let is_explained = !is_earlier_copy || departure.cause == Cause::Truncated;
        if is_explained && !departure.is_reported {
            self.lose(&old, claim.merit.shared, "was truncated or replaced");
        }
        if is_earlier_copy && let Some(cursor) = self.departed.get_mut(&claim.gone) {
            let is_reported = departure.is_reported || is_explained;
            cursor.departure = Some(Departure { is_reported, ..departure });
            cursor.copied = None;
            return Ok(false);
        }

        // A writer may still have a file open that was moved to another directory.
        if let Some(moved) = self.tails.get_mut(&claim.gone).filter(|it| !it.is_deleted()) {
            moved.presence = Presence::Succeeded { since: departure.since };
            return Ok(false);
        }
        self.tails.remove(&claim.gone);
        self.departed.remove(&claim.gone);
        scan.gone.remove(&claim.gone);
        Ok(!is_in_place && old.role == Role::Text && !old.is_empty())
    }

    /// Gives a file the earlier rank of the content that it continues.
    fn move_up(&mut self, rank: Rank, earlier: Rank, scan: &mut Scan) {
        if earlier < rank
            && let Some(tail) = self.tails.remove(&rank)
        {
            if self.unexamined.remove(&rank) {
                self.unexamined.insert(earlier);
            }
            if let Some(unwanted) = scan.unwanted.remove(&rank) {
                scan.unwanted.insert(earlier, unwanted);
            }
            self.touched.insert(rank);
            self.insert(earlier, tail);
        }
    }
}

/// The fingerprint of a file's content, or that of the first bytes of one of its members.
pub(super) fn beginning(
    tail: &Tail,
    member: Member,
    content: &mut dyn Source,
) -> io::Result<Fingerprint> {
    if member.offset == 0 {
        return Ok(tail.cursor.seen.clone());
    }
    Fingerprint::of(&mut content.read(0..OPENING_BYTES_MAX)?.as_slice())
}

/// The claims that are granted, best first. Pure.
fn choose(mut claims: Vec<Claim>) -> Vec<Claim> {
    claims.sort_by_key(|claim| Reverse((claim.merit, claim.gone)));
    let mut granted = Vec::new();
    let mut continued = BTreeSet::new();
    // The end of each range that is taken, by its successor and its start.
    let mut taken = BTreeMap::<(Rank, u64), u64>::new();

    // Such claims differ only in the member of an archive.
    for options in claims.chunk_by(|a, b| (a.merit, a.gone) == (b.merit, b.gone)) {
        let is_free = |claim: &&Claim| {
            let mut earlier = taken.range((claim.successor, 0)..(claim.successor, claim.end()));
            earlier.next_back().is_none_or(|(_, end)| *end <= claim.offset)
        };
        // Unread content skips nothing, so it can share its successor.
        let shared = options.iter().find(|claim| claim.merit.skipped == 0);

        if let Some(claim) = options.iter().find(is_free).or(shared)
            && continued.insert(claim.gone)
        {
            taken.entry((claim.successor, claim.offset)).or_insert(claim.end());
            granted.push(*claim);
        }
    }
    granted
}

fn inherit_place(tail: &mut Tail, old: &Cursor, claim: &Claim) -> io::Result<()> {
    let cursor = &mut tail.cursor;
    if claim.is_packed_copy {
        if claim.merit.skipped > 0 {
            cursor.seen.clone_from(&old.seen);
            cursor.place = old.place;
            cursor.before.clone_from(&old.before);
            cursor.jumps.clone_from(&old.jumps);
            cursor.packed.clone_from(&old.packed);
        }
        return Ok(());
    }

    let moved = |mut place: Place| {
        place.offset = claim.offset + place.offset.min(claim.merit.shared);
        place
    };
    for jump in old.jumps.iter().filter(|jump| jump.offset < claim.merit.shared) {
        cursor.add_jump(Jump { offset: claim.offset + jump.offset, to: moved(jump.to) });
    }

    let place = moved(old.place);
    if claim.offset > 0 {
        // Unread content has its header still to be skipped.
        cursor.add_jump(Jump { offset: claim.offset, to: place });
        return Ok(());
    } else if place.offset <= cursor.place.offset {
        return Ok(());
    }

    tail.cursor.before = if place.offset == cursor.seen.length() {
        cursor.seen.end.before.clone()
    } else if place.offset == old.place.offset && matches!(old.before, Digest::Hash(_)) {
        old.before.clone()
    } else {
        Mark::at(&mut *tail.content(Member::default())?, place.offset)?.before
    };
    tail.cursor.place = place;
    Ok(())
}
