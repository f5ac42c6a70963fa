//! What the checkpoint holds of a file: what was seen of it, and how far it has been read. Pure.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::identity::{Cause, Digest, Fingerprint, Mark, RECENT_MILLIS};
use crate::inode::{Inode, Stamp};
use crate::split::Place;

/// The position of a file in the order of reading.
pub(crate) type Rank = u64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) inode: Inode,
    /// The path under which the file was last listed.
    pub(crate) name: String,
    pub(crate) stamp: Stamp,
    pub(crate) role: Role,
    /// All that was seen of its content. The place and the jumps also count bytes of the content.
    pub(crate) seen: Fingerprint,
    pub(crate) place: Place,
    /// Of the bytes before the place.
    pub(crate) before: Digest,
    /// In the order of their offsets, none of which lies before the place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) jumps: Vec<Jump>,
    /// Present for a gzip file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) packed: Option<Packed>,
    /// The end of the longest copy that was compared with this file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) copied: Option<Mark>,
    /// The file that this unread one seems to be a copy of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) original: Option<Inode>,
    /// The first line that the file had before its first truncation. It is empty if that is
    /// unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) header: Option<String>,
    pub(crate) has_grown: bool,
    pub(crate) is_rotated: bool,
    /// Present once the file is no longer followed. It is remembered in case its content returns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) departure: Option<Departure>,
}

/// Whether a file is read.
///
/// | From | To | When |
/// |---|---|---|
/// | `Text` | `Binary`, and back | A read finds out what it is. |
/// | `Text`, `Doubtful` | `Spare` | Its twin has all of it, or it is a copy outside the pattern. |
/// | `Spare` | `Doubtful` or `Text` | It changes, or its original goes. |
/// | `Doubtful` | `Text` | It continues gone content, or shows an unseen truncation. |
/// | `Doubtful` | `Ignored` | It does neither. |
/// | `Ignored` | none | If it enters the pattern, it is a new file. |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    Text,
    /// It has no lines, as far as it was seen.
    Binary,
    /// It is not read while its original is there.
    Spare,
    /// It is outside the pattern and named like a rotation, but its log has not been rotated.
    Doubtful,
    /// It is outside the pattern, and is known only so that neither it nor its successor is sent.
    Ignored,
}

/// A reader that arrives at an offset continues at a place. No line spans that offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Jump {
    pub(crate) offset: u64,
    pub(crate) to: Place,
}

/// A gzip file as it is on the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Packed {
    pub(crate) bytes: Fingerprint,
    pub(crate) unpacking: Unpacking,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unpacking {
    /// The file is new or has grown, so it may have more content than was seen.
    Due,
    /// The content is that of all but these parts of the file.
    Done { damaged: Vec<Range<u64>> },
    /// The members that begin in so many bytes are not wanted. What was seen of them is a glance.
    PassedOver { bytes: u64 },
}

/// How the content of a file has gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Departure {
    /// When that was noticed, in milliseconds.
    pub(crate) since: u64,
    pub(crate) cause: Cause,
    /// The file was neither seen to be deleted nor truncated.
    pub(crate) may_exist: bool,
    /// It was still the file to which its log is written.
    pub(crate) was_current: bool,
    /// What is lost with it has been reported.
    pub(crate) is_reported: bool,
}

impl Departure {
    /// That of a file which is only no longer followed.
    pub(crate) const UNFOLLOWED: Departure = Departure {
        since: 0,
        cause: Cause::Vanished,
        may_exist: true,
        was_current: false,
        is_reported: true,
    };

    pub(crate) fn is_recent(self, now: u64) -> bool {
        now <= self.since + RECENT_MILLIS
    }
}

impl Cursor {
    /// That of a file of which nothing was seen yet.
    pub(crate) fn new(inode: Inode, name: String) -> Cursor {
        Cursor {
            inode,
            name,
            stamp: Stamp::default(),
            role: Role::Text,
            seen: Fingerprint::empty(),
            place: Place::default(),
            before: Mark::start().before,
            jumps: Vec::new(),
            packed: None,
            copied: None,
            original: None,
            header: None,
            has_grown: false,
            is_rotated: false,
            departure: None,
        }
    }

    /// What was seen of the file as it is on the disk.
    pub(crate) fn on_disk(&self) -> &Fingerprint {
        self.packed.as_ref().map_or(&self.seen, |packed| &packed.bytes)
    }

    /// The part of the content before the place.
    pub(crate) fn read(&self) -> Fingerprint {
        self.seen.up_to(&Mark { offset: self.place.offset, before: self.before.clone() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.on_disk().length() == 0
    }

    pub(crate) fn is_archive(&self) -> bool {
        self.packed.is_some()
    }

    pub(crate) fn is_truncated(&self) -> bool {
        self.departure.is_some_and(|departure| departure.cause == Cause::Truncated)
    }

    /// Whether none of its lines has been sent or passed over, and they might be.
    pub(crate) fn is_unread(&self) -> bool {
        let is_passed_over = matches!(self.unpacking(), Some(Unpacking::PassedOver { .. }));
        let is_set_aside = matches!(self.role, Role::Binary | Role::Ignored);
        self.place.offset == 0 && !is_passed_over && !is_set_aside
    }

    /// How many bytes are still to be sent.
    pub(crate) fn unread(&self) -> u64 {
        if self.role != Role::Text {
            return 0;
        }
        let jumped: u64 = self.jumps.iter().map(|jump| jump.to.offset - jump.offset).sum();
        self.seen.length().saturating_sub(self.place.offset + jumped)
    }

    pub(crate) fn unpacking(&self) -> Option<&Unpacking> {
        self.packed.as_ref().map(|packed| &packed.unpacking)
    }

    /// Whether this is a gzip file that may have more content than was seen.
    pub(crate) fn needs_survey(&self) -> bool {
        let Some(Packed { bytes, unpacking }) = &self.packed else { return false };
        match unpacking {
            Unpacking::Due => true,
            Unpacking::Done { .. } => false,
            Unpacking::PassedOver { bytes: passed } => *passed < bytes.length(),
        }
    }

    /// The parts of a gzip file that cannot be decompressed.
    pub(crate) fn damaged(&self) -> &[Range<u64>] {
        match self.unpacking() {
            Some(Unpacking::Done { damaged }) => damaged,
            _ => &[],
        }
    }

    pub(crate) fn add_jump(&mut self, jump: Jump) {
        match self.jumps.binary_search_by_key(&jump.offset, |known| known.offset) {
            Ok(at) if self.jumps[at].to.offset < jump.to.offset => self.jumps[at] = jump,
            Ok(_) => {}
            Err(at) => self.jumps.insert(at, jump),
        }
    }

    /// Lets only what follows the content that was seen be read.
    pub(crate) fn regard_as_sent(&mut self) {
        if self.role == Role::Spare {
            self.role = Role::Text;
        }
        self.place = Place::at(self.seen.length());
        self.before = self.seen.end.before.clone();
        self.jumps.clear();
    }

    /// Lets the file be read from its start.
    pub(crate) fn rewind(&mut self) {
        self.role = Role::Text;
        self.place = Place::default();
        self.before = Mark::start().before;
        self.jumps.clear();
        if let Some(packed) = &mut self.packed {
            packed.unpacking = Unpacking::Due;
            self.seen = Fingerprint::empty();
        }
    }

    /// The first line as far as the head has room for it. It is empty if that line is unfinished or
    /// follows a hole.
    pub(crate) fn first_line(&self) -> String {
        let head = &self.seen.head;
        let line = head.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        let fills_head = (head.len() as u64) < self.seen.length();
        let is_known = (line.ends_with(b"\n") || fills_head) && !line.starts_with(&[0]);
        if is_known { String::from_utf8_lossy(line).into() } else { String::new() }
    }

    /// Whether the file has lost its header in a truncation.
    pub(crate) fn lacks_header(&self) -> bool {
        let head = String::from_utf8_lossy(&self.seen.head);
        let differs = |header: &String| {
            header.is_empty() || !(head.starts_with(header) || header.starts_with(&*head))
        };
        self.header.as_ref().is_some_and(differs)
    }
}
