//! Carries out a claim that was granted: the successor gets the position, the role and the rank of
//! the gone content.
//!
//! Must not know how claims are found or chosen.

use std::io;

use super::Claim;
use crate::cursor::{Cursor, Departure, Jump, Rank, Role};
use crate::files::discovery::Unwanted;
use crate::files::{Files, Scan};
use crate::gzip::Member;
use crate::identity::{Cause, Digest, Mark};
use crate::metrics;
use crate::split::Place;
use crate::tail::{Presence, Tail, Wait};

impl Files {
    /// Lets a successor skip what was read of gone content. Returns whether it should be read in
    /// the turn of that content.
    pub(super) fn take_over(&mut self, claim: &Claim, scan: &mut Scan) -> io::Result<bool> {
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
    pub(super) fn move_up(&mut self, rank: Rank, earlier: Rank, scan: &mut Scan) {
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
