//! Compares one file with all gone content: gathers the facts that `identity` needs, and turns its
//! verdicts into claims.
//!
//! Invariant: no position changes here.

use std::cmp::Reverse;
use std::io;
use std::path::Path;

use super::{Claim, Departures};
use crate::cursor::{Cursor, Rank, Role, Unpacking};
use crate::files::discovery::Unwanted;
use crate::files::{Files, Scan};
use crate::gzip::{self, Member};
use crate::identity::{
    self, Candidate, Fingerprint, Gone, Merit, OPENING_BYTES_MAX, Relation, Verdict,
};
use crate::names;
use crate::source::{Plain, Source};
use crate::tail::Tail;

/// What the comparison of one file with gone content has found.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) claims: Vec<Claim>,
    /// The gone content that it may still become.
    pub(super) awaited: Vec<Rank>,
}

impl Files {
    pub(super) fn compare_with_gone(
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
            has_same_time: old.stamp.modified_nanos == tail.cursor.stamp.modified_nanos,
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
}

/// The fingerprint of a file's content, or that of the first bytes of one of its members.
pub(in crate::files) fn beginning(
    tail: &Tail,
    member: Member,
    content: &mut dyn Source,
) -> io::Result<Fingerprint> {
    if member.offset == 0 {
        return Ok(tail.cursor.seen.clone());
    }
    Fingerprint::of(&mut content.read(0..OPENING_BYTES_MAX)?.as_slice())
}
