//! One followed file: what identifies it, how far it has been read, and reading on from there.
//!
//! Invariant: bytes are used only if the file, after they were read, still has the same beginning and the same bytes
//! before the cursor. That reveals truncation and a reused inode. Must not know the other files.

use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::short_hash;
use crate::split::{self, Place, Splitter, Window};

const HEAD_BYTES: u64 = 256;
const BEFORE_BYTES: u64 = 1024;
const DETECT_BYTES: u64 = 4096;
const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// A last record without an end is sent when its file has not grown for this time.
pub(crate) const QUIET_MILLIS: u64 = 5_000;
/// The same for a file that was rotated.
pub(crate) const ROTATED_QUIET_MILLIS: u64 = 1_000;

/// A file, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The time of creation in nanoseconds. Only if there is none, the device, whose number a reboot may change.
    origin: u64,
    inode: u64,
}

impl Identity {
    pub(crate) fn of(file: &Metadata) -> Identity {
        Identity { origin: file.created().map_or(file.dev(), nanos), inode: file.ino() }
    }
}

pub(crate) fn nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |it| it.as_nanos() as u64)
}

/// What the checkpoint holds of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) identity: Identity,
    /// The path under which the file was found.
    pub(crate) name: String,
    pub(crate) place: Place,
    /// The greatest length that was seen.
    pub(crate) length: u64,
    pub(crate) is_skipped: bool,
    #[serde(with = "crate::state::base64_text")]
    head: Vec<u8>,
    /// A hash of the bytes just before the place.
    before: String,
}

impl Cursor {
    pub(crate) fn unread(&self) -> u64 {
        if self.is_skipped { 0 } else { self.length.saturating_sub(self.place.offset) }
    }
}

/// How a read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// Nothing is left.
    Drained,
    /// Some was read, and more may be left.
    Advanced,
    /// The last record is not complete yet.
    Incomplete,
    /// A record was not taken.
    Refused,
    /// The file no longer has the bytes that were read earlier.
    Truncated,
    /// The file has no lines, for this reason.
    Skipped(&'static str),
}

/// Takes the record from a range of a file, or returns `false`.
pub(crate) type Take<'a> = &'a mut dyn FnMut(Vec<u8>, &Path, Range<u64>) -> bool;

pub(crate) struct Tail {
    pub(crate) cursor: Cursor,
    pub(crate) path: PathBuf,
    /// Keeps the file readable if it is renamed or deleted.
    pub(crate) handle: Option<Arc<File>>,
    /// When the file last grew, when it was found, when it was rotated and when it left the pattern, in milliseconds.
    pub(crate) changed: u64,
    pub(crate) found: u64,
    pub(crate) rotated: Option<u64>,
    pub(crate) gone: Option<u64>,
    pub(crate) is_truncated: bool,
    /// The length and modification time at which nothing was left to read.
    pub(crate) drained: Option<(u64, u64)>,
}

impl Tail {
    /// A file of the checkpoint.
    pub(crate) fn resume(cursor: Cursor, now: u64) -> Tail {
        Tail {
            path: cursor.name.clone().into(),
            cursor,
            handle: None,
            changed: 0,
            found: now,
            rotated: None,
            gone: None,
            is_truncated: false,
            drained: None,
        }
    }

    /// A new file, to be read from its start or only after its present end.
    pub(crate) fn new(path: &Path, identity: Identity, at_end: bool, now: u64) -> io::Result<Tail> {
        let file = open(path, identity)?;
        let length = file.metadata()?.len();
        let mut head = read(&file, 0..DETECT_BYTES)?;
        let place = match split::detect(&head) {
            Ok((encoding, mark)) if at_end => Place::end(length, encoding, mark),
            _ => Place::default(),
        };
        head.truncate(HEAD_BYTES as usize);
        let (name, before) = (path.to_string_lossy().into(), before(&file, place.offset)?);
        let cursor = Cursor { identity, name, place, length, is_skipped: false, head, before };
        Ok(Tail { path: path.into(), ..Tail::resume(cursor, now) })
    }

    /// The open file. `NotFound` if it has been renamed since the last scan.
    pub(crate) fn file(&self) -> io::Result<Arc<File>> {
        self.handle.clone().map_or_else(|| open(&self.path, self.cursor.identity).map(Arc::new), Ok)
    }

    /// Notes the present length and modification time in nanoseconds.
    pub(crate) fn observe(&mut self, (length, modified): (u64, u64), now: u64) {
        if self.changed == 0 {
            self.changed = (modified / 1_000_000).clamp(1, now);
        } else if length > self.cursor.length {
            self.changed = now;
        }
        self.cursor.length = self.cursor.length.max(length);
    }

    /// Whether this file has the content that `original` has read, as far as both go.
    pub(crate) fn is_copy_of(&self, original: &Cursor) -> bool {
        let (mine, offset) = (&self.cursor, original.place.offset);
        let same_before =
            |file: Arc<File>| before(&file, offset).is_ok_and(|it| it == original.before);
        mine.identity != original.identity
            && mine.place.offset == 0
            && mine.head.iter().zip(&original.head).all(|(a, b)| a == b)
            && (mine.length < offset || self.file().is_ok_and(same_before))
    }

    /// Continues where the reading of the original ended.
    pub(crate) fn inherit(&mut self, original: &Cursor) -> io::Result<()> {
        let (file, mut place) = (self.file()?, original.place);
        place.offset = place.offset.min(file.metadata()?.len());
        (self.cursor.before, self.cursor.place) = (before(&file, place.offset)?, place);
        Ok(())
    }

    /// Offers the records of one window to `take`. With `is_last`, an incomplete record is not waited for.
    pub(crate) fn read(
        &mut self,
        splitter: &Splitter,
        (now, is_last): (u64, bool),
        take: Take,
    ) -> io::Result<Read> {
        let file = self.file()?;
        let seen = stamp(&file.metadata()?);
        if seen.0 < self.cursor.length {
            return Ok(Read::Truncated);
        }
        self.observe(seen, now);
        if self.drained == Some(seen) {
            return Ok(Read::Drained);
        }
        let quiet = if self.rotated.is_some() { ROTATED_QUIET_MILLIS } else { QUIET_MILLIS };
        let is_quiet = is_last || now.saturating_sub(self.changed) >= quiet;
        let (length, offset) = (seen.0, self.cursor.place.offset);
        let mut size = WINDOW_BYTES_MIN;
        self.drained = None;
        loop {
            let start = offset.saturating_sub(BEFORE_BYTES);
            let bytes = read(&file, start..length.min(offset + size))?;
            let head = read(&file, 0..DETECT_BYTES)?;
            let is_whole = start + bytes.len() as u64 == length.min(offset + size);
            if !is_whole
                || length < offset
                || !head.starts_with(&self.cursor.head)
                || before(&file, offset)? != self.cursor.before
            {
                return Ok(Read::Truncated);
            }
            self.cursor.head = head[..head.len().min(HEAD_BYTES as usize)].to_vec();
            let (encoding, mark) = match split::detect(&head) {
                Ok(detected) => detected,
                Err(why) => {
                    self.drained = Some(seen);
                    return Ok(Read::Skipped(why));
                }
            };
            self.cursor.is_skipped = false;
            let is_all = offset + size >= length;
            let at = |offset: u64| ((offset - start) as usize).min(bytes.len());
            let mut place = self.cursor.place;
            place.offset = offset.max(mark.min(length));
            let mut is_refused = false;
            loop {
                let (bytes, is_final) = (&bytes[at(place.offset)..], is_all && is_quiet);
                let piece = splitter.next(Window { bytes, encoding, is_final }, place);
                let Some((next, record)) = piece else { break };
                is_refused =
                    record.is_some_and(|it| !take(it, &self.path, place.offset..next.offset));
                if is_refused {
                    break;
                }
                place = next;
            }
            let hashed = at(place.offset.saturating_sub(BEFORE_BYTES))..at(place.offset);
            (self.cursor.before, self.cursor.place) = (short_hash(&bytes[hashed]), place);
            if is_refused {
                return Ok(Read::Refused);
            } else if is_all && (is_quiet || place.offset == length) {
                self.drained = Some(seen);
                return Ok(Read::Drained);
            } else if is_all {
                return Ok(Read::Incomplete);
            } else if place.offset > offset {
                return Ok(Read::Advanced);
            }
            size *= 2;
        }
    }
}

/// The length of a file, and its modification time in nanoseconds.
pub(crate) fn stamp(file: &Metadata) -> (u64, u64) {
    (file.len(), file.modified().map_or(0, nanos))
}

fn open(path: &Path, identity: Identity) -> io::Result<File> {
    let file = File::open(path)?;
    let is_same = Identity::of(&file.metadata()?) == identity;
    if is_same { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn before(file: &File, offset: u64) -> io::Result<String> {
    Ok(short_hash(&read(file, offset.saturating_sub(BEFORE_BYTES)..offset)?))
}

/// The bytes of a range, or fewer if the file ends earlier.
fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let (mut bytes, mut filled) = (vec![0; range.end.saturating_sub(range.start) as usize], 0);
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], range.start + filled as u64)? {
            0 => bytes.truncate(filled),
            count => filled += count,
        }
    }
    Ok(bytes)
}
