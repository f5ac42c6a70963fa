//! Passes the positions of gone content to the files that continue it, by the rule of `identity`.
//!
//! Invariant: gone content has at most one successor, and the bytes that a file skips belong to at
//! most one predecessor.

mod comparison;
mod handover;
mod recurrence;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::comparison::beginning;
use super::{Files, Scan};
use crate::cursor::{Departure, Rank};
use crate::identity::Merit;
use crate::index::Index;
use crate::tail::{Presence, Wait};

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
    /// The finished rotations whose log has had the same content once more.
    recurring: BTreeSet<Rank>,
    now: u64,
}

impl Files {
    pub(super) fn find_successors(&mut self, scan: &mut Scan) {
        // The exact copy of a gzip file is not decompressed. If another copy has got that file's
        // position, this one has yet to be compared with the rest of the gone content.
        let has_spare_copy = self.grant_claims(scan);
        if has_spare_copy {
            self.grant_claims(scan);
        }
    }

    /// Returns whether the exact copy of a gone gzip file has been left without a predecessor.
    fn grant_claims(&mut self, scan: &mut Scan) -> bool {
        let candidates = self.candidates(scan);
        if candidates.is_empty() {
            return false;
        }
        let Some(departures) = self.departures(scan) else { return false };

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

        let packed = claims.iter().filter(|claim| claim.is_packed_copy);
        let mut spare_copies = BTreeSet::from_iter(packed.map(|claim| claim.successor));
        let mut new_ranks = BTreeMap::new();
        for claim in choose(claims) {
            spare_copies.remove(&claim.successor);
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
        !spare_copies.is_empty()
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
    fn departures(&mut self, scan: &Scan) -> Option<Departures> {
        let recurring = self.recurring(scan);
        let mut gone = self.known().filter(|(rank, _)| self.departure(*rank).is_some()).peekable();
        gone.peek()?;

        let mut index = Index::default();
        gone.for_each(|(rank, cursor)| index.insert(rank, cursor));

        let mut latest = BTreeMap::new();
        for (rank, cursor) in self.known().filter(|(_, cursor)| cursor.place.offset > 0) {
            let newest = latest.entry(cursor.name.clone()).or_insert(rank);
            *newest = rank.max(*newest);
        }
        Some(Departures { index, latest, recurring, now: scan.now })
    }

    pub(super) fn departure(&self, rank: Rank) -> Option<Departure> {
        match self.tails.get(&rank).map(|tail| tail.presence) {
            Some(Presence::Gone(departure)) => Some(departure),
            Some(_) => None,
            None => self.departed.get(&rank)?.departure,
        }
    }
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
