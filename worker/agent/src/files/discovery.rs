//! Takes up the files that are new to a flow, and decides where their reading begins.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use super::{Files, archives};
use crate::listing::unrotated;
use crate::tail::{Identity, Stamp, Tail};
use crate::{gzip, metrics, notice};

impl Files {
    /// Appends the new and the truncated files that have content, oldest first. They appeared after
    /// `earlier`.
    pub(super) fn discover(&mut self, at_end: bool, earlier: u64, now: u64) {
        let intact = self.tails.values().filter(|tail| !tail.is_truncated);
        let known: BTreeSet<Identity> = intact.map(|tail| tail.cursor.identity).collect();
        let mut new: Vec<_> = (self.listing.files.iter())
            .filter(|(identity, (_, (length, _)))| *length > 0 && !known.contains(identity))
            .map(|(id, (path, seen))| (seen.1, Reverse(generation(path)), *id, path.clone(), *seen))
            .collect();
        if new.is_empty() {
            return;
        }
        new.sort();

        let cursors = self.cursors().chain(self.departed.values());
        let mut unpacked = BTreeSet::from_iter(cursors.filter_map(archives::unpacked));
        let mut heads = self.heads();
        for (_, _, identity, path, seen) in new {
            // The former pattern cannot have missed a file that was last written before the first
            // run.
            let is_older = self.former.as_ref().is_some_and(|former| !former.matches(&path))
                && seen.1 / 1_000_000 <= self.listing.since
                && self.departed.values().all(|it| it.identity != identity);
            if is_older {
                notice(format!(
                    "{} predates the first run, so only its new lines are sent",
                    path.display()
                ));
            }

            let at_end = at_end && !self.is_inherited(identity, &path, seen);
            let is_sent = unpacked.contains(&(path.clone(), seen));
            match Tail::new((identity, &path, seen), at_end || is_older || is_sent, now) {
                Ok(mut tail) => {
                    tail.changed = tail.changed.max(earlier);
                    if generation(&path) > 0 {
                        tail.rotate(now);
                    }
                    self.adopt(&mut tail, now);
                    if tail.is_gzip() {
                        self.take_up_archive(&mut tail, &heads, now);
                        unpacked.extend(archives::unpacked(&tail.cursor));
                    } else {
                        self.recall(&mut tail, now);
                    }
                    heads.insert(&tail.cursor.head, self.next);
                    self.suspects.insert(self.next, None);
                    self.insert(self.next, tail);
                    self.next += 1;
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.is_stale = true;
                    return;
                }
                Err(error) => self.report(&path, &error),
            }
        }
    }

    /// Whether the flows that this one continues would have read a new file from its start.
    fn is_inherited(&self, identity: Identity, path: &Path, seen: Stamp) -> bool {
        let Some(inherited) = &self.inherited else { return false };
        let modified = seen.1 / 1_000_000;
        let is_rotation =
            unrotated(&path.to_string_lossy()).any(|it| inherited.matches(it.as_ref()));
        let appeared = if is_rotation { modified } else { identity.created().unwrap_or(modified) };
        inherited.files.contains_key(&identity) || appeared > self.listing.since
    }

    /// Lets a file that has returned to the pattern continue where it was left.
    fn recall(&mut self, tail: &mut Tail, now: u64) {
        let identity = tail.cursor.identity;
        let found = self
            .departed
            .extract_if(.., |_, it| it.identity == identity && it.truncated.is_none())
            .next();
        let Some((rank, cursor)) = found else { return };
        self.touched.insert(rank);
        let old = Tail::resume(cursor, now);
        if !tail.continues(&old.cursor) || tail.inherit(&old, old.cursor.length, now).is_err() {
            let what = "it has returned but may have changed, so it is sent whole";
            metrics::report(&self.metrics.repeated_files, &tail.path, what);
        }
    }
}

/// The number of rotations that a name such as `app.log.2` or `app.log.2.gz` shows.
fn generation(path: &Path) -> u16 {
    if gzip::is_named(path) {
        return generation(&path.with_extension(""));
    }
    let suffix = path.extension().and_then(|it| it.to_str()).filter(|it| it.len() <= 3);
    suffix.and_then(|it| it.parse().ok()).unwrap_or(0)
}
