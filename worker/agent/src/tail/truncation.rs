//! What a file keeps from before its truncation: its header, and its place in case the same content
//! returns.
//!
//! Invariant: after a truncation, lines are passed over only if they are recognized. In doubt, they
//! are sent.

use std::fs::File;
use std::io;

use super::{Cursor, DETECT_BYTES, HEAD_BYTES, Tail, read};
use crate::short_hash;

/// Content that begins to return later than this after a truncation is new.
const RETURN_MILLIS: u64 = 60_000;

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
        let differs = |header: &String| {
            let head = String::from_utf8_lossy(&self.head);
            header.is_empty() || !(head.starts_with(header) || header.starts_with(&*head))
        };
        self.header.as_ref().is_some_and(differs) && self.place.skip_no_header()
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
        self.cursor.opening.is_none()
            && !self.has_lines_within(header_lines.max(1) + 1, self.cursor.length)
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
        let is_short = cursor.length < former.place.offset;
        let may_become = (is_alike || opening.is_none()) && former.head.starts_with(&cursor.head);
        let is_same = is_alike && is_prompt && !is_short && former.is_read_part_in(&file)?;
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
    let bytes = read(file, 0..length.min(DETECT_BYTES))?;
    let end = (0..bytes.len()).filter(|at| bytes[*at] == b'\n').nth(header_lines.max(1));
    Ok(end.or((length >= DETECT_BYTES).then_some(bytes.len())).map(|end| short_hash(&bytes[..end])))
}
