//! One followed file: where it is, and whether it has grown or was truncated.
//!
//! Invariant: bytes are used only if the file, after they were read, still has all that was seen
//! of it. That reveals truncation and a reused inode. Must not know the other files.

mod archive;
mod holes;
mod offer;
mod patience;
mod reading;

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::holes::written;
pub(crate) use self::offer::{Offer, Take};
pub(crate) use self::patience::{Moment, Patience, QUIET_MILLIS, ROTATED_QUIET_MILLIS};
pub(crate) use self::reading::{Read, Reading};
use crate::cursor::{Cursor, Departure, Packed, Rank, Role, Unpacking};
use crate::gzip::{self, Member, Unpacked};
use crate::identity::{Fingerprint, RECENT_MILLIS};
use crate::inode::{self, Inode, Stamp};
use crate::names;
use crate::source::{self, Plain, Source};

const WINDOW_BYTES_MIN: u64 = 64 << 10;

pub(crate) struct Tail {
    pub(crate) cursor: Cursor,
    /// Where the file was last found, also outside the listing.
    pub(crate) path: PathBuf,
    /// Keeps the file readable if it is renamed or deleted.
    pub(crate) handle: Option<Arc<File>>,
    pub(crate) presence: Presence,
    pub(crate) wait: Wait,
    /// When the file last grew, when it was found and when it was rotated, in milliseconds.
    pub(crate) changed: u64,
    pub(crate) found: u64,
    pub(crate) rotated: Option<u64>,
    /// It was no rotation yet when this run began.
    is_new_rotation: bool,
    /// The earliest time at which it can have been complete, although a copy may keep an old time.
    pub(crate) appeared: u64,
    /// This run has had it in a pass.
    pub(crate) has_begun: bool,
    /// The stamp for which the cursor was last checked.
    checked: Option<Stamp>,
    writing: patience::Writing,
    /// The NUL bytes that were passed over and are not reported yet.
    pub(crate) nuls: u64,
    /// The members of a gzip file, from its survey until they are read. One alone is not listed.
    pub(crate) members: Vec<Member>,
    /// Decompresses a gzip file while it is being read.
    unpacked: Option<Box<Unpacked>>,
}

/// Where a followed file is.
///
/// | From | To | When |
/// |---|---|---|
/// | any but `Truncated` | `Listed` | A listing has it. |
/// | `Listed` | `Unlisted` | It is still in its directory. |
/// | `Listed`, `Unlisted` | `Gone` | It is not, but the agent has it open. |
/// | `Gone` | `Succeeded` | Another file has taken its position, and it is not deleted. |
/// | any | `Truncated` | It lacks what was seen of it. The next scan ends the tail. |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Listed,
    Unlisted { since: u64 },
    Gone(Departure),
    Succeeded { since: u64 },
    Truncated,
}

/// Why a file is not read while it [may grow](Tail::may_grow).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Nothing,
    /// It looks like a copy of this file, which may be about to go.
    Original {
        rank: Rank,
        shares_records: bool,
    },
    /// It may be getting the content of a file that is gone.
    Content,
}

impl Tail {
    /// A file of the checkpoint.
    pub(crate) fn resume(cursor: Cursor, now: u64) -> Tail {
        Tail {
            path: cursor.name.clone().into(),
            handle: None,
            presence: Presence::Listed,
            wait: Wait::Nothing,
            changed: 0,
            found: now,
            rotated: cursor.is_rotated.then_some(now),
            is_new_rotation: false,
            appeared: 0,
            has_begun: false,
            checked: None,
            writing: patience::Writing::default(),
            nuls: 0,
            members: Vec::new(),
            unpacked: None,
            cursor,
        }
    }

    /// A new file. `NotFound` if the listing is out of date.
    pub(crate) fn new(inode: Inode, path: &Path, stamp: Stamp, now: u64) -> io::Result<Tail> {
        let file = inode.open(path)?;
        let appeared = inode::changed_millis(&file.metadata()?).min(now);
        let cursor = Cursor::new(inode, path.to_string_lossy().into());
        let mut tail = Tail { path: path.into(), appeared, ..Tail::resume(cursor, now) };

        tail.handle = Some(file.into());
        tail.observe(stamp, now)?;
        tail.handle = None;

        let is_intact = tail.presence != Presence::Truncated;
        if is_intact { Ok(tail) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// The open file. `NotFound` if it has been renamed since the last scan.
    pub(crate) fn file(&self) -> io::Result<Arc<File>> {
        self.handle.clone().map_or_else(|| self.cursor.inode.open(&self.path).map(Arc::new), Ok)
    }

    /// What was seen of the content, from a member on. A plain file has the default member.
    pub(crate) fn content(&self, member: Member) -> io::Result<Box<dyn Source>> {
        let file = self.file()?;
        let length = self.cursor.seen.length();
        if self.cursor.is_archive() {
            Ok(Box::new(Unpacked::new(file, member, length, self.cursor.damaged().to_vec())))
        } else {
            Ok(Box::new(Plain { file, length }))
        }
    }

    /// Whether the open file has no name any more.
    pub(crate) fn is_deleted(&self) -> bool {
        let metadata = self.handle.as_ref().and_then(|file| file.metadata().ok());
        metadata.is_some_and(|file| file.nlink() == 0)
    }

    /// When the file left the listing.
    pub(crate) fn left(&self) -> Option<u64> {
        match self.presence {
            Presence::Listed | Presence::Truncated => None,
            Presence::Unlisted { since } | Presence::Succeeded { since } => Some(since),
            Presence::Gone(departure) => Some(departure.since),
        }
    }

    /// Whether the file is so new that it may be a copy in the making.
    pub(crate) fn may_grow(&self, now: u64) -> bool {
        !self.has_rested(now) && now < self.found + RECENT_MILLIS
    }

    pub(crate) fn has_rested(&self, now: u64) -> bool {
        now >= self.changed.max(self.appeared) + QUIET_MILLIS
    }

    /// Notes the path under which the file is listed. Neither a second name is a rotation, nor is
    /// the final name of rsync's temporary file.
    pub(crate) fn move_to(&mut self, path: &Path, now: u64) {
        self.presence = Presence::Listed;
        let name = path.to_string_lossy();
        if self.cursor.name != name {
            let former = Path::new(&self.cursor.name);
            let was_temporary = names::is_hidden(former) && !names::is_hidden(path);
            if !was_temporary && !self.cursor.inode.is_at(former) {
                self.rotate(now);
            }
            self.cursor.name = name.into();
        }
        path.clone_into(&mut self.path);
    }

    pub(crate) fn rotate(&mut self, now: u64) {
        self.is_new_rotation |= self.rotated.is_none();
        self.rotated.get_or_insert(now);
        self.cursor.is_rotated = true;
    }

    pub(crate) fn was_just_rotated(&self, now: u64) -> bool {
        self.is_new_rotation && self.rotated.is_some_and(|at| now < at + RECENT_MILLIS)
    }

    /// Lets the file be read from its start.
    pub(crate) fn rewind(&mut self) {
        self.cursor.rewind();
        self.checked = None;
        self.unpacked = None;
    }

    /// Whether the file still has all that was seen of it.
    pub(crate) fn is_intact(&self, file: Arc<File>) -> io::Result<bool> {
        let seen = self.cursor.on_disk();
        let mut bytes = Plain { file, length: seen.length() };
        let has_read_elsewhere = !self.cursor.is_archive()
            && (1..self.cursor.seen.length()).contains(&self.cursor.place.offset);

        Ok(seen.relate(&mut bytes)?.has_all()
            && (!has_read_elsewhere || self.cursor.read().relate(&mut bytes)?.has_all()))
    }

    /// Notes that the file has grown or was truncated. Returns whether its stamp is new.
    pub(crate) fn observe(&mut self, stamp: Stamp, now: u64) -> io::Result<bool> {
        let known = self.cursor.on_disk().length();
        if self.checked == Some(stamp) && !self.has_filled_padding(stamp)? {
            return Ok(false);
        }

        let file = self.file()?;
        let length = written(&file, known..stamp.length.max(known))?;
        let bytes = Fingerprint::of(&mut Plain { file: file.clone(), length })?;
        if !self.is_intact(file.clone())? || file.metadata()?.len() < length {
            self.presence = Presence::Truncated;
            return Ok(true);
        }

        // Another program's log would otherwise change the checkpoint at every poll.
        self.checked = Some(stamp);
        if self.cursor.role == Role::Ignored {
            return Ok(false);
        }

        let has_grown = length > known;
        if self.changed == 0 {
            self.changed = stamp.modified_millis().clamp(1, now);
        } else if has_grown {
            self.changed = now;
        }

        self.cursor.has_grown |= has_grown && known > 0;
        self.note_bytes(bytes, stamp);
        self.writing.reopen();
        Ok(true)
    }

    /// A write to mapped memory need not change the stamp.
    fn has_filled_padding(&self, stamp: Stamp) -> io::Result<bool> {
        let known = self.cursor.on_disk().length();
        let is_padded = stamp.length > known && !self.cursor.is_archive();
        let is_watched = is_padded && self.cursor.role != Role::Ignored;
        Ok(is_watched && source::read(&*self.file()?, known..known + 1)? != [0])
    }

    fn note_bytes(&mut self, bytes: Fingerprint, stamp: Stamp) {
        let cursor = &mut self.cursor;
        match &mut cursor.packed {
            Some(packed) => {
                // The last bytes of a member may be zeros, which its fingerprint leaves out.
                let has_grown =
                    stamp.length != cursor.stamp.length || bytes.end != packed.bytes.end;
                if has_grown && matches!(packed.unpacking, Unpacking::Done { .. }) {
                    packed.unpacking = Unpacking::Due;
                }
                packed.bytes = bytes;
            }
            None if bytes.head.starts_with(gzip::MAGIC) => {
                cursor.packed = Some(Packed { bytes, unpacking: Unpacking::Due });
                cursor.rewind();
            }
            None => cursor.seen = bytes,
        }
        cursor.stamp = stamp;
    }
}
