//! Decides whether a new file is a copy of a known one, as `copytruncate` and rsync make them.
//!
//! Invariant: a file takes over another's place only if it was seen to have the same bytes before
//! that place. An equal header proves nothing about a file with an unrelated name. In doubt, a file
//! is not a copy, and is sent whole.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::tail::{Rank, Tail};

/// A file is compared with this many on either side of it in an [`Index`], which keeps the cost
/// linear.
const NEIGHBORS: usize = 64;

pub(crate) type Tails = BTreeMap<Rank, Tail>;

/// Files in the order of their first bytes and their paths, in which a copy is near its original.
pub(crate) struct Index(Vec<(Vec<u8>, PathBuf, Rank)>);

/// What a file has of an original, from the weakest evidence to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Share {
    /// The part that was read, and then something else.
    Read,
    /// A beginning, which was compared while the original had it.
    Beginning,
    All,
}

impl Index {
    pub(crate) fn new(tails: &Tails, is_wanted: fn(&Tail) -> bool) -> Index {
        let wanted = tails.iter().filter(|(_, it)| is_wanted(it) && !it.is_truncated);
        let keys = wanted.map(|(rank, it)| (it.cursor.head.clone(), plain(&it.path), *rank));
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        Index(keys)
    }

    /// The file that continues a truncated or deleted one, and the number of bytes that they have
    /// in common.
    pub(crate) fn successor(&self, tails: &Tails, original: &Tail) -> Option<(Rank, u64)> {
        if original.is_repeated {
            return None;
        }

        let old = &original.cursor;
        let from = &original.path;
        let unread = self.near(tails, original).filter(|(_, it)| it.is_unread());
        // A copy may have been compressed since it was compared with its original.
        let is_copy = |it: &Tail| {
            original.is_truncated
                && !is_hidden(&it.path)
                && it.cursor.copied.is_some_and(|it| it.0 == old.identity)
        };
        let present = unread.filter(|(_, it)| it.gone.is_none() || is_copy(it));

        let candidates = present.filter_map(|(rank, tail)| {
            let is_in_place = tail.path == *from;
            let is_named = is_named_after(&tail.path, from);
            let is_rotation = || name(&tail.path).starts_with(name(from)) || from.exists();
            // In a spool directory, a new file may well equal one that was just deleted.
            if !(original.is_truncated || (is_named && is_rotation())) || tail.repeats(original) {
                return None;
            }

            let file = tail.file().ok()?;
            let length = tail.cursor.length;
            let (share, bytes) = if old.is_in(&file).ok()? {
                (Share::All, old.length)
            } else if !original.is_truncated && original.handle.is_some() {
                return None;
            } else if !is_in_place && tail.cursor.copied == Some((old.identity, length)) {
                (Share::Beginning, length)
            } else if old.place.offset > 0
                && old.is_read_part_in(&file).ok()?
                && (is_in_place || (is_named && tail.has_two_lines_within(old.place.offset)))
            {
                // The original may have been truncated before its copy could be compared with it.
                (Share::Read, old.place.offset)
            } else {
                return None;
            };

            let merit = (share, bytes, is_in_place, is_named, Reverse(rank));
            // A header and the first bytes of a line are too little to begin in the middle of that
            // line.
            let is_safe = is_named && !(old.place.is_unended() && length > bytes);
            (is_safe || tail.has_two_lines_within(bytes)).then_some(merit)
        });

        candidates.max().map(|(_, bytes, _, _, Reverse(rank))| (rank, bytes))
    }

    /// Whether a deleted file has been written once more in its place.
    pub(crate) fn has_repetition(&self, tails: &Tails, original: &Tail) -> bool {
        self.near(tails, original).any(|(_, tail)| tail.repeats(original))
    }

    /// The file of which an unread one is a copy so far. The error is a file that was truncated
    /// since the listing.
    pub(crate) fn original(&self, tails: &Tails, rank: Rank) -> Result<Option<Rank>, Rank> {
        let copy = &tails[&rank];
        let Ok(file) = copy.file() else { return Ok(None) };
        let mut best = None;
        for (other, tail) in self.near(tails, copy).filter(|(other, _)| *other != rank) {
            let is_named = is_named_after(&copy.path, &tail.path);
            let is_reverse = is_named_after(&tail.path, &copy.path);
            let is_older = other < rank || tail.cursor.identity < copy.cursor.identity;
            let is_plausible = match (is_named, is_reverse) {
                (true, false) => true,
                (false, true) => false,
                _ => is_older && (tail.rotated.is_none() || (is_named && tail.gone.is_some())),
            };
            if !is_plausible || tail.cursor.copied.is_some() {
                continue;
            }
            let Ok(original) = tail.file() else { continue };
            let may_be_longer = other < rank || is_hidden(&copy.path);
            let bytes = copy.cursor.length.min(tail.cursor.length);
            if copy.cursor.is_in(&original).unwrap_or(false)
                || (may_be_longer && tail.cursor.is_in(&file).unwrap_or(false))
            {
                let merit = (bytes, is_named, tail.gone.is_none(), other);
                best = best.max((is_named || copy.has_two_lines_within(bytes)).then_some(merit));
            } else if original.metadata().is_ok_and(|it| it.len() < tail.cursor.length) {
                return Err(other);
            }
        }
        Ok(best.map(|(.., other)| other))
    }

    /// The neighbors of a file that begin as it does.
    fn near<'a>(&self, tails: &'a Tails, tail: &Tail) -> impl Iterator<Item = (Rank, &'a Tail)> {
        let head = &tail.cursor.head;
        let path = plain(&tail.path);
        let at = self.0.partition_point(|it| (&it.0, &it.1) < (head, &path));
        (self.0[at.saturating_sub(NEIGHBORS)..self.0.len().min(at + NEIGHBORS)].iter())
            .filter(move |it| it.0.starts_with(head) || head.starts_with(&it.0))
            .filter_map(move |it| Some((it.2, tails.get(&it.2)?)))
    }
}

/// Whether `copy` is to `original` as `app.log`, `app.log.1`, `app-1.log` or `.app.log.tmp` is to
/// `app.log`.
pub(crate) fn is_named_after(copy: &Path, original: &Path) -> bool {
    let new = name(copy);
    let stem = original.file_stem().unwrap_or_default().as_bytes();
    let rest = new.strip_prefix(stem).or_else(|| new.strip_prefix(b".")?.strip_prefix(stem));
    rest.is_some_and(|it| !it.first().is_some_and(u8::is_ascii_alphanumeric))
        && new.len() >= name(original).len()
        && copy.parent() == original.parent()
}

/// Whether a name begins with a dot, like that of rsync's temporary file.
pub(crate) fn is_hidden(path: &Path) -> bool {
    name(path).starts_with(b".")
}

/// The path without the dot that hides it.
fn plain(path: &Path) -> PathBuf {
    path.with_file_name(String::from_utf8_lossy(name(path)).trim_start_matches('.'))
}

fn name(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}
