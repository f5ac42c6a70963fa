//! Finds the data in sparse and preallocated files.
//!
//! Invariant: the time that this takes does not depend on the size of a hole, if the file system
//! reports its holes.

use std::fs::File;
use std::io;
use std::ops::Range;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::WINDOW_BYTES_MIN;
use crate::source::read;

/// The first position in a range that is not in a hole, or else its end.
pub(super) fn data_start(file: &File, Range { start, end }: Range<u64>) -> u64 {
    match seek(file, SeekFrom::Data(start)) {
        Ok(found) => found.min(end).max(start),
        Err(Errno::NXIO) => end.max(start),
        Err(_) => start,
    }
}

/// The end of a range without the hole in which it ends. No call searches backward, so this
/// bisects.
fn data_end(file: &File, Range { mut start, mut end }: Range<u64>) -> u64 {
    let mut probe = end.saturating_sub(1);
    while start < end {
        match data_start(file, probe..end) {
            found if found < end => start = found + 1,
            _ => end = probe,
        }
        probe = start.midpoint(end);
    }
    end
}

/// The end of a range without the NUL bytes that pad a preallocated file. In UTF-16, they may
/// belong to a character.
pub(super) fn written(file: &File, Range { start, mut end }: Range<u64>) -> io::Result<u64> {
    if end <= start
        || read(file, end - 1..end)? != [0]
        || matches!(read(file, 0..2)?[..], [0xff, 0xfe] | [0xfe, 0xff])
    {
        return Ok(end);
    }
    while end > start {
        let from = end.saturating_sub(WINDOW_BYTES_MIN).max(start);
        if let Some(last) = read(file, from..end)?.iter().rposition(|it| *it != 0) {
            return Ok(from + last as u64 + 1);
        }
        end = data_end(file, start..from);
    }
    Ok(end)
}
