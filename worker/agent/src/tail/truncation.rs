//! What a file keeps from before its truncation: its header, and its place in case the same content
//! returns.
//!
//! Invariant: after a truncation, lines are passed over only if they are recognized. In doubt, they
//! are sent. Content that returns is continued only if it has grown, as after rsync, because a
//! program that crashes at each start writes the same lines again.

use std::fs::File;
use std::io;

use super::holes::data_start;
use super::{BLOCK_BYTES, Cursor, DETECT_BYTES, HEAD_BYTES, Stamp, Tail, read, stamp};
use crate::short_hash;

/// Content that begins to return later than this after a truncation is new.
const RETURN_MILLIS: u64 = 60_000;
/// Up to this size, a new modification time alone shows that a file was written again.
const REWRITE_BYTES_MAX: u64 = 1 << 20;

/// How the content of a truncated file compares with its former content.
pub(crate) enum Rewrite {
    /// It is the same so far.
    Unfinished,
    /// It has all that was read, and the cursor has moved past that.
    Continued,
    /// It begins with the same records, but is read from its start.
    Repeated,
    New,
}

impl Cursor {
    /// What is remembered until a truncated file has content again. Content that moved to a copy
    /// does not return.
    pub(crate) fn into_truncated(mut self, has_header: bool, is_copied: bool, now: u64) -> Cursor {
        self.has_departed = true;
        self.truncated = Some(now);
        if has_header && self.header.is_none() {
            self.header = Some(self.first_line().unwrap_or_default());
        }
        if is_copied {
            self.former = None;
        } else if self.former.is_none() && self.place.offset > 0 && self.opening.is_some() {
            self.former = Some(self.clone().into());
        }
        self
    }

    /// Keeps the first lines from being skipped unless they begin with the known header. Returns
    /// whether it did.
    pub(crate) fn check_header(&mut self) -> bool {
        self.lacks_header(&self.head) && self.place.skip_no_header()
    }

    /// Whether content that begins with `head` has lost its header in a truncation.
    pub(super) fn lacks_header(&self, head: &[u8]) -> bool {
        let differs = |header: &String| {
            let head = String::from_utf8_lossy(head);
            header.is_empty() || !(head.starts_with(header) || header.starts_with(&*head))
        };
        self.header.as_ref().is_some_and(differs)
    }

    /// Whether a stamp shows a later write that has left the file as long as it was.
    fn is_rewritten_as(&self, (length, modified): Stamp) -> bool {
        length == self.length && self.stamp.is_some_and(|it| it.0 == length && it.1 < modified)
    }

    /// Whether a file has the same head and the same first record, as far as both have one.
    pub(crate) fn begins_like(&self, file: &File, header_lines: usize) -> bool {
        let other = file.metadata().and_then(|it| opening(file, it.len(), header_lines));
        read(file, 0..self.head.len() as u64).is_ok_and(|it| self.head.starts_with(&it))
            && other.is_ok_and(|it| it.is_none() || self.opening.is_none() || it == self.opening)
    }

    /// The first line as far as the head has room for it, unless it is unfinished or follows a
    /// hole.
    fn first_line(&self) -> Option<String> {
        let line = self.head.split_inclusive(|it| *it == b'\n').next()?;
        let is_known = line.ends_with(b"\n") || line.len() as u64 == HEAD_BYTES;
        (is_known && line[0] != 0).then(|| String::from_utf8_lossy(line).into())
    }
}

impl Tail {
    /// Whether all that was seen of the file may be a header.
    pub(crate) fn is_short(&self, header_lines: usize) -> bool {
        let lines = header_lines.max(1) + 1;
        // Reading the file would hide from `is_rewritten_unseen` that it was only touched.
        let has_lines = if self.cursor.length <= HEAD_BYTES {
            self.cursor.head.split(|it| *it == b'\n').nth(lines).is_some()
        } else {
            self.cursor.opening.is_some() || self.has_lines_within(lines, self.cursor.length)
        };
        self.cursor.opening.is_none() && !has_lines
    }

    /// Whether the file was truncated and written to its former length between two polls.
    pub(super) fn is_rewritten_unseen(&self, file: &File, seen: Stamp) -> io::Result<bool> {
        let is_current = self.rotated.is_none() && self.cursor.place.offset > 0;
        // A write that fails on a full disk also sets the time, once the last block is full.
        let may_be_full = seen.0.is_multiple_of(BLOCK_BYTES);
        let is_small = seen.0 <= REWRITE_BYTES_MAX;
        if !is_current || may_be_full || !is_small || !self.cursor.is_rewritten_as(seen) {
            return Ok(false);
        }

        // A write sets the time before the length. This seek waits for one that is under way.
        data_start(file, 0..seen.0);
        let now = file.metadata()?;
        let is_touched = now.accessed().ok() == now.modified().ok();
        Ok(stamp(&now) == seen && !is_touched)
    }

    /// Whether this file has taken the place of another, and is that file written once more.
    pub(crate) fn repeats(&self, earlier: &Tail) -> bool {
        let is_rewritten = self.cursor.stamp.is_some_and(|it| earlier.cursor.is_rewritten_as(it));
        // Each new file of a log may begin with the same first line.
        let has_records = earlier.cursor.opening.is_some();
        let is_certain =
            earlier.is_truncated || (has_records && self.cursor.length <= REWRITE_BYTES_MAX);
        self.path == earlier.path && is_rewritten && is_certain
    }

    /// Takes over what was remembered at the truncation of this file.
    pub(crate) fn succeed(&mut self, earlier: Cursor) {
        self.cursor.header = earlier.header;
        self.cursor.former = if self.is_unread() { earlier.former } else { None };
        if let Some(former) = &mut self.cursor.former {
            former.truncated.take_if(|it| self.changed > *it + RETURN_MILLIS);
        }
    }

    /// Compares the file with its former content, which is forgotten unless the result is
    /// `Unfinished`.
    pub(crate) fn compare(&mut self, header_lines: usize, may_grow: bool) -> io::Result<Rewrite> {
        let Some(former) = self.cursor.former.clone() else { return Ok(Rewrite::New) };
        let file = self.file()?;
        let cursor = &mut self.cursor;
        let opening = opening(&file, cursor.length, header_lines)?;
        let is_alike = opening == former.opening;
        let is_prompt = former.truncated.is_some();
        let is_short = cursor.length < former.length;
        let is_rewritten = cursor.stamp.is_some_and(|it| former.is_rewritten_as(it));
        let may_become = (is_alike || opening.is_none()) && former.head.starts_with(&cursor.head);
        let is_same =
            is_alike && is_prompt && !is_short && !is_rewritten && former.is_read_part_in(&file)?;
        if may_grow && (!cursor.is_in(&file)? || (is_prompt && is_short && may_become)) {
            return Ok(Rewrite::Unfinished);
        }
        cursor.former = None;
        if is_same {
            cursor.place = former.place;
            cursor.before = former.before;
            cursor.copied = None;
            cursor.has_grown = true;
            return Ok(Rewrite::Continued);
        }
        Ok(if is_alike { Rewrite::Repeated } else { Rewrite::New })
    }
}

/// A hash of a file up to the end of its first line that cannot be a header, or else of its first
/// block.
pub(super) fn opening(file: &File, length: u64, header_lines: usize) -> io::Result<Option<String>> {
    Ok(opening_of(&read(file, 0..length.min(DETECT_BYTES))?, header_lines))
}

/// The same for content whose first block is `bytes`.
pub(crate) fn opening_of(bytes: &[u8], header_lines: usize) -> Option<String> {
    let line_end = (0..bytes.len()).filter(|at| bytes[*at] == b'\n').nth(header_lines.max(1));
    let block_end = (bytes.len() as u64 >= DETECT_BYTES).then_some(bytes.len());
    line_end.or(block_end).map(|end| short_hash(&bytes[..end]))
}
