//! One followed file: what identifies it, how far it has been read, and reading on from there.
//!
//! Invariant: bytes are used only if the file, after they were read, still has the same beginning
//! and the same bytes before the cursor and before its known end. That reveals truncation and a
//! reused inode. Must not know the other files.

mod archive;
mod holes;
mod offer;
mod patience;
mod truncation;

use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tristream_cli::binary::Binary;

pub(crate) use self::archive::Archive;
use self::holes::data_start;
pub(crate) use self::holes::written;
pub(crate) use self::offer::{Offer, Take};
use self::offer::{Taken, offer_all};
pub(crate) use self::patience::{Patience, QUIET_MILLIS, ROTATED_QUIET_MILLIS};
pub(crate) use self::truncation::{Rewrite, opening_of};
use crate::short_hash;
use crate::split::{self, Place, Splitter, Window};

pub(crate) const HEAD_BYTES: u64 = 256;
pub(crate) const BEFORE_BYTES: u64 = 1024;
pub(crate) const DETECT_BYTES: u64 = 4096;
const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// Buffered writers flush multiples of this size.
const BLOCK_BYTES: u64 = 4096;

/// The position of a file in the order of reading.
pub(crate) type Rank = u64;
/// The length of a file, and its modification time in nanoseconds.
pub(crate) type Stamp = (u64, u64);

/// A file, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The time of creation in nanoseconds. Only if there is none, the device, whose number a
    /// reboot may change.
    origin: u64,
    inode: u64,
}

impl Identity {
    pub(crate) fn of(file: &Metadata) -> Identity {
        Identity { origin: file.created().map_or(file.dev(), nanos), inode: file.ino() }
    }

    /// The time of creation in milliseconds, if the file system keeps it. No device has so high a
    /// number.
    pub(crate) fn created(self) -> Option<u64> {
        (self.origin >= 1 << 48).then_some(self.origin / 1_000_000)
    }

    pub(crate) fn is_at(self, path: &Path) -> bool {
        path.metadata().is_ok_and(|file| Identity::of(&file) == self)
    }
}

pub(crate) fn nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |it| it.as_nanos() as u64)
}

/// What the checkpoint holds of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) identity: Identity,
    /// The path under which the file was last seen.
    pub(crate) name: String,
    pub(crate) place: Place,
    /// The greatest length that was seen.
    pub(crate) length: u64,
    pub(crate) is_skipped: bool,
    #[serde(with = "crate::state::base64_text")]
    pub(crate) head: Vec<u8>,
    /// A hash of the bytes just before the place.
    pub(crate) before: String,
    /// A hash of the bytes just before the length. Release 0.7.0 wrote neither this field nor those
    /// below.
    pub(crate) end: Option<String>,
    /// The file of which this one was found to be a copy, and its own length at that time.
    pub(crate) copied: Option<(Identity, u64)>,
    #[serde(default)]
    has_grown: bool,
    #[serde(default)]
    is_rotated: bool,
    /// The file is no longer followed, and is remembered in case it returns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_departed: bool,
    /// When the content that this cursor describes was truncated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) truncated: Option<u64>,
    /// The first line that the file had before its first truncation. It is empty if that is
    /// unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) header: Option<String>,
    /// The cursor from before a truncation, while the file may be getting that content again.
    #[serde(skip_serializing_if = "Option::is_none")]
    former: Option<Box<Cursor>>,
    /// The [`truncation::opening`], once it is complete.
    pub(crate) opening: Option<String>,
    /// The stamp that was last seen. Releases up to 0.9.2 wrote neither this field nor those below.
    pub(crate) stamp: Option<Stamp>,
    /// The gzip file that has this content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compressed_into: Option<Identity>,
    /// That file was made while this one was still being written, so a later one may replace it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_only_snapshot: bool,
    /// What is to be read of a gzip file. All other fields describe its compressed bytes, which are
    /// skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<Archive>,
}

impl Cursor {
    pub(crate) fn unread(&self) -> u64 {
        match self.archive {
            Some(Archive::Examined { place, length }) => length.saturating_sub(place.offset),
            _ if self.is_skipped => 0,
            _ => self.length.saturating_sub(self.place.offset),
        }
    }

    pub(crate) fn rewind(&mut self) {
        self.place = Place::default();
        self.before = short_hash(&[]);
        self.copied = None;
        self.former = None;
    }

    /// Whether a file begins with everything that was seen.
    pub(crate) fn is_in(&self, file: &File) -> io::Result<bool> {
        let has_end = match &self.end {
            Some(end) => before(file, self.length)? == *end,
            None => file.metadata()?.len() >= self.length,
        };
        Ok(has_end
            && read(file, 0..self.head.len() as u64)? == self.head
            && before(file, self.place.offset)? == self.before)
    }

    /// Whether a file begins with everything that was read.
    pub(crate) fn is_read_part_in(&self, file: &File) -> io::Result<bool> {
        let head = read(file, 0..self.place.offset.min(self.head.len() as u64))?;
        Ok(self.head.starts_with(&head) && before(file, self.place.offset)? == self.before)
    }
}

/// How a read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// Nothing is left.
    Drained,
    /// Nothing is left, and the last line was taken without a line ending.
    Unended,
    /// Some was read, and more may be left.
    Advanced,
    /// The last record is not complete yet.
    Incomplete,
    /// A record was not taken.
    Refused,
    /// The file no longer has the bytes that were read earlier.
    Truncated,
    /// The file has no lines, for this reason.
    Skipped(Binary),
}

pub(crate) struct Tail {
    pub(crate) cursor: Cursor,
    pub(crate) path: PathBuf,
    /// Keeps the file readable if it is renamed or deleted.
    pub(crate) handle: Option<Arc<File>>,
    /// When the file last grew, when it was found, when it was rotated and when it left the
    /// pattern, in milliseconds.
    pub(crate) changed: u64,
    pub(crate) found: u64,
    pub(crate) rotated: Option<u64>,
    pub(crate) gone: Option<u64>,
    pub(crate) is_truncated: bool,
    /// It has been reported that another file took its name.
    pub(crate) is_replaced: bool,
    /// That file has the same content, so no copy continues this one.
    pub(crate) is_repeated: bool,
    /// The stamp for which the cursor was last checked.
    checked: Option<Stamp>,
    /// What is left cannot be taken before its last line is finished.
    pub(crate) is_unfinished: bool,
    /// The descriptor of the last writer that was seen.
    writer: Option<PathBuf>,
    /// A search since the last change found no writer.
    is_closed: bool,
    /// The NUL bytes that were passed over and are not reported yet.
    pub(crate) nuls: u64,
    /// Decompresses a gzip file while it is being read.
    unpacker: Option<Box<archive::Unpacker>>,
    /// Why a gzip file could not be decompressed when it had this stamp.
    pub(crate) damage: Option<(Option<Stamp>, String)>,
}

impl Tail {
    /// A file of the checkpoint.
    pub(crate) fn resume(cursor: Cursor, now: u64) -> Tail {
        Tail {
            path: cursor.name.clone().into(),
            handle: None,
            changed: 0,
            found: now,
            rotated: cursor.is_rotated.then_some(now),
            gone: None,
            is_truncated: false,
            is_replaced: false,
            is_repeated: false,
            checked: None,
            is_unfinished: false,
            writer: None,
            is_closed: false,
            nuls: 0,
            unpacker: None,
            damage: None,
            cursor,
        }
    }

    /// A new file, to be read from its start or only after its end. `NotFound` if the listing is
    /// out of date.
    pub(crate) fn new(
        (identity, path, seen): (Identity, &Path, Stamp),
        at_end: bool,
        now: u64,
    ) -> io::Result<Tail> {
        let file = open(path, identity)?;
        let length = written(&file, 0..seen.0)?;
        let place = match at_end.then(|| detect(&file, length, false)).transpose()? {
            Some(Ok((encoding, mark))) => Place::end(length, encoding, mark),
            _ => Place::default(),
        };
        let cursor = Cursor {
            identity,
            name: path.to_string_lossy().into(),
            place,
            length,
            is_skipped: false,
            head: read(&file, 0..length.min(HEAD_BYTES))?,
            before: before(&file, place.offset)?,
            end: Some(before(&file, length)?),
            copied: None,
            has_grown: false,
            is_rotated: false,
            has_departed: false,
            truncated: None,
            header: None,
            former: None,
            opening: None,
            stamp: Some(seen),
            compressed_into: None,
            has_only_snapshot: false,
            archive: None,
        };
        if file.metadata()?.len() < length {
            return Err(io::ErrorKind::NotFound.into());
        }
        let changed = (seen.1 / 1_000_000).clamp(1, now);
        let checked = Some(seen);
        Ok(Tail { path: path.into(), changed, checked, ..Tail::resume(cursor, now) })
    }

    /// The open file. `NotFound` if it has been renamed since the last scan.
    pub(crate) fn file(&self) -> io::Result<Arc<File>> {
        self.handle.clone().map_or_else(|| open(&self.path, self.cursor.identity).map(Arc::new), Ok)
    }

    pub(crate) fn is_unread(&self) -> bool {
        self.cursor.place.offset == 0 && !self.cursor.is_skipped
    }

    /// Whether the content that the cursor describes can still be read.
    pub(crate) fn is_readable(&self) -> bool {
        !self.is_truncated && self.file().is_ok()
    }

    pub(crate) fn is_gzip(&self) -> bool {
        self.cursor.head.starts_with(crate::gzip::MAGIC)
    }

    /// Whether the file has no name any more, or cannot be found.
    pub(crate) fn is_deleted(&self) -> bool {
        self.gone.is_some()
            && !self.file().and_then(|it| it.metadata()).is_ok_and(|it| it.nlink() > 0)
    }

    /// Whether the first bytes of the file are more than a header line.
    pub(crate) fn has_two_lines_within(&self, bytes: u64) -> bool {
        self.has_lines_within(2, bytes)
    }

    /// Whether the first bytes of the file hold this many whole lines, or are too many to count
    /// them.
    pub(crate) fn has_lines_within(&self, lines: usize, bytes: u64) -> bool {
        let has_all = |text: Vec<u8>| text.split(|it| *it == b'\n').nth(lines).is_some();
        bytes > WINDOW_BYTES_MIN
            || self.file().and_then(|it| read(&it, 0..bytes)).is_ok_and(has_all)
    }

    /// Whether this is the file of an earlier cursor. Without a time of creation, its inode may
    /// have been reused.
    pub(crate) fn continues(&self, earlier: &Cursor) -> bool {
        self.file().is_ok_and(|file| {
            let is_dated = file.metadata().and_then(|it| it.created()).is_ok();
            earlier.is_in(&file).unwrap_or(false)
                && (is_dated || self.has_two_lines_within(earlier.length))
        })
    }

    /// Notes the present path of the file. A second name is not a rotation.
    pub(crate) fn move_to(&mut self, path: &Path, now: u64) {
        if self.path != path {
            if self.cursor.name != path.to_string_lossy() && !self.cursor.identity.is_at(&self.path)
            {
                self.rotate(now);
            }
            self.path = path.into();
            self.cursor.name = path.to_string_lossy().into();
        }
    }

    pub(crate) fn rotate(&mut self, now: u64) {
        self.rotated.get_or_insert(now);
        self.cursor.is_rotated = true;
    }

    /// Notes that the file has grown or was truncated. Returns whether its stamp is new.
    pub(crate) fn observe(&mut self, seen: Stamp, now: u64) -> io::Result<bool> {
        let known = self.cursor.length;
        // A write to mapped memory need not change the stamp.
        if self.checked == Some(seen)
            && (seen.0 <= known || read(&*self.file()?, known..known + 1)? == [0])
        {
            return Ok(false);
        }

        let file = self.file()?;
        let is_rewritten = self.is_rewritten_unseen(&file, seen)?;
        let length = written(&file, known..seen.0.max(known))?;
        let head = read(&file, 0..length.min(HEAD_BYTES))?;
        let end = before(&file, length)?;
        if is_rewritten || !self.cursor.is_in(&file)? || file.metadata()?.len() < length {
            self.is_truncated = true;
            return Ok(true);
        }

        let has_grown = length > self.cursor.length;
        if has_grown && self.is_gzip() {
            self.extend_archive()?;
        }

        let cursor = &mut self.cursor;
        if self.changed == 0 {
            self.changed = (seen.1 / 1_000_000).clamp(1, now);
        } else if has_grown {
            self.changed = now;
        }
        if has_grown && cursor.place.offset > 0 && cursor.copied.take().is_some() {
            // A copy does not grow after its original was truncated, so this file only began like
            // one.
            cursor.rewind();
        }

        cursor.head = head;
        cursor.end = Some(end);
        cursor.length = length;
        cursor.stamp = Some(seen);
        cursor.has_grown |= has_grown;
        self.checked = Some(seen);
        self.is_unfinished = false;
        self.is_closed = false;
        Ok(true)
    }

    /// Continues where the reading of the original ended. The files have `shared` bytes in common.
    pub(crate) fn inherit(&mut self, original: &Tail, shared: u64, now: u64) -> io::Result<()> {
        let file = self.file()?;
        let mut place = original.cursor.place;
        self.observe(stamp(&file.metadata()?), now)?;
        self.cursor.copied.take_if(|_| shared >= place.offset);
        place.offset = place.offset.min(shared);
        self.cursor.before = before(&file, place.offset)?;
        self.cursor.place = place;
        self.cursor.header.clone_from(&original.cursor.header);
        self.cursor.former.clone_from(&original.cursor.former);
        if original.cursor.compressed_into.is_some() {
            self.cursor.compressed_into = original.cursor.compressed_into;
            self.cursor.has_only_snapshot = original.cursor.has_only_snapshot;
        }
        if self.path == original.path {
            self.rotated = None;
            self.cursor.is_rotated = false;
            self.cursor.has_grown = true;
        } else {
            self.rotate(now);
        }
        Ok(())
    }

    /// Offers the records of one window to `take`, up to the observed length. `time` also says
    /// whether the run is ending.
    pub(crate) fn read(
        &mut self,
        (splitter, patience): (&Splitter, &mut Patience),
        time: (u64, bool),
        take: Take,
    ) -> io::Result<Read> {
        let length = self.cursor.length;
        let from = self.cursor.place.offset;
        if self.is_truncated {
            return Ok(Read::Truncated);
        } else if self.is_unfinished && !self.is_finished(patience, time) {
            return Ok(Read::Incomplete);
        }

        let file = self.file()?;
        let mut size = WINDOW_BYTES_MIN;
        let offset = data_start(&file, from..length);
        self.is_unfinished = false;
        loop {
            let start = offset.saturating_sub(BEFORE_BYTES);
            let bytes = read(&file, start..length.min(offset + size))?;
            let detected = detect(&file, length, from > 0)?;
            let opening = match &self.cursor.opening {
                None => truncation::opening(&file, length, splitter.header_lines)?,
                known => known.clone(),
            };
            let is_whole = start + bytes.len() as u64 == length.min(offset + size);
            if !is_whole || length < offset || !self.cursor.is_in(&file)? {
                return Ok(Read::Truncated);
            }

            let (encoding, mark) = match detected {
                Ok(detected) => detected,
                Err(why) => return Ok(Read::Skipped(why)),
            };
            self.cursor.former = None;
            self.cursor.is_skipped = false;
            self.cursor.opening = opening;

            let is_all = offset + size >= length;
            let is_ended = offset == length || bytes.ends_with(encoding.newline());
            // A writer may have added its last bytes and closed the file since it was observed.
            let is_final = is_all
                && (!is_ended || self.is_quiet(time))
                && ((is_ended && patience.wait.is_none()) || self.is_finished(patience, time))
                && written(&file, length..file.metadata()?.len())? == length;

            let at = |offset: u64| ((offset - start) as usize).min(bytes.len());
            let mut place = self.cursor.place;
            self.nuls += offset - place.offset;
            place.offset = offset.max(mark.min(length));
            let window = Window { bytes: &bytes[at(place.offset)..], encoding, is_final };
            let read_first = || {
                let offset = data_start(&file, mark..length);
                splitter.first_record(FileReader::new(file.clone(), offset), encoding)
            };
            let Taken { place, is_refused, nuls } =
                offer_all(splitter, window, place, &self.path, read_first, take);
            self.nuls += nuls;

            let hashed = at(place.offset.saturating_sub(BEFORE_BYTES))..at(place.offset);
            self.cursor.before = short_hash(&bytes[hashed]);
            self.cursor.place = place;

            if is_refused {
                return Ok(Read::Refused);
            } else if place.offset > offset && place.is_unended() && is_final {
                return Ok(Read::Unended);
            } else if is_final || place.offset == length {
                return Ok(Read::Drained);
            } else if is_all {
                self.is_unfinished = !is_ended;
                return Ok(Read::Incomplete);
            } else if place.offset > offset {
                return Ok(Read::Advanced);
            }
            size *= 2;
        }
    }
}

fn detect(file: &File, length: u64, was_text: bool) -> io::Result<split::Detected> {
    // After a hole, the data may begin at the very end of its first block.
    let start = data_start(file, 0..length);
    let end = start + if start > 0 { 2 * DETECT_BYTES } else { DETECT_BYTES };
    let head = read(file, start.saturating_sub(1)..length.min(end))?;
    Ok(split::detect(&head, was_text))
}

/// Reads a file from an offset, without moving the position that its other readers share.
pub(crate) struct FileReader {
    file: Arc<File>,
    offset: u64,
}

impl FileReader {
    pub(crate) fn new(file: Arc<File>, offset: u64) -> FileReader {
        FileReader { file, offset }
    }
}

impl io::Read for FileReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(bytes, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

pub(crate) fn stamp(file: &Metadata) -> Stamp {
    (file.len(), file.modified().map_or(0, nanos))
}

fn open(path: &Path, identity: Identity) -> io::Result<File> {
    let file = File::open(path)?;
    let is_same = Identity::of(&file.metadata()?) == identity;
    if is_same { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// A hash of the bytes just before an offset.
pub(crate) fn before(file: &File, offset: u64) -> io::Result<String> {
    Ok(short_hash(&read(file, offset.saturating_sub(BEFORE_BYTES)..offset)?))
}

/// The bytes of a range, or fewer if the file ends earlier.
fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], range.start + filled as u64)? {
            0 => bytes.truncate(filled),
            count => filled += count,
        }
    }
    Ok(bytes)
}
