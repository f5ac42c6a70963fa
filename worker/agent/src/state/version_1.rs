//! Converts the cursors that releases up to 0.10.0 have written. Pure.
//!
//! Invariant: no byte that such a release has sent or skipped is unread afterward, and none that it
//! had yet to send is passed over.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::cursor::{self, Departure, Packed, Rank, Role, Unpacking};
use crate::gzip::MAGIC;
use crate::identity::{Cause, Digest, Fingerprint, Mark};
use crate::inode::{Inode, Stamp};
use crate::split::Place;

/// The fields that are optional came after release 0.7.0. For a gzip file, all but `archive`
/// describe its compressed bytes.
#[derive(Clone, Deserialize)]
pub(super) struct Cursor {
    identity: Inode,
    name: String,
    place: Place,
    length: u64,
    is_skipped: bool,
    #[serde(with = "super::base64_text")]
    head: Vec<u8>,
    before: String,
    end: Option<String>,
    /// The file of which this one is a copy, and its own length at that time.
    copied: Option<(Inode, u64)>,
    #[serde(default)]
    has_grown: bool,
    #[serde(default)]
    is_rotated: bool,
    #[serde(default)]
    has_departed: bool,
    truncated: Option<u64>,
    header: Option<String>,
    /// What a truncated file had, unless a copy has continued that.
    former: Option<Box<Cursor>>,
    /// The length, and the modification time in nanoseconds.
    stamp: Option<(u64, u64)>,
    compressed_into: Option<Inode>,
    #[serde(default)]
    has_only_snapshot: bool,
    archive: Option<Archive>,
}

#[derive(Clone, Copy, Deserialize)]
enum Archive {
    Unexamined,
    Examined { place: Place, length: u64 },
}

pub(super) struct Converted {
    pub(super) cursors: BTreeMap<Rank, cursor::Cursor>,
    /// The names of the gzip files whose lines were not sent.
    pub(super) skipped_archives: Vec<String>,
}

/// `since` is the time of the flow's first start.
pub(super) fn convert(mut old: BTreeMap<Rank, Cursor>, since: u64) -> Converted {
    // Such an archive counts as read, although its source has yet to pass its position to it.
    let sources = old.values().filter(|it| !it.has_departed && !it.has_only_snapshot);
    let standing_by = BTreeSet::from_iter(sources.filter_map(|cursor| cursor.compressed_into));
    old.retain(|_, cursor| !standing_by.contains(&cursor.identity));

    let known = BTreeSet::from_iter(old.values().map(|cursor| cursor.identity));
    let is_continued =
        |cursor: &Cursor| cursor.compressed_into.is_some_and(|it| known.contains(&it));
    old.retain(|_, cursor| !(cursor.has_departed && is_continued(cursor)));

    // Release 0.9.0 kept the cursor of a replaced log for a while, and had reported that log.
    let mut names = BTreeSet::new();
    for cursor in old.values_mut().rev() {
        let has_successor = !names.insert(cursor.name.clone());
        cursor.is_rotated |= has_successor;
    }

    let skipped =
        old.values().filter(|cursor| !cursor.has_departed && cursor.is_skipped_gzip(since));
    let skipped_archives = skipped.map(|cursor| cursor.name.clone()).collect();

    let copies = old.values().filter(|cursor| cursor.place.offset == 0);
    let copies = copies.filter_map(|copy| Some((copy.copied?.0, copy.bytes().end)));
    let copies = BTreeMap::from_iter(copies);

    let mut cursors = BTreeMap::new();
    let mut spare_ranks = old.keys().next_back().map_or(0, |last| last + 1)..;
    for (rank, mut cursor) in old {
        // The file may be getting the content again that it had before a truncation.
        if let Some(former) = cursor.former.take() {
            cursors.extend(spare_ranks.next().map(|rank| (rank, former.convert(since))));
        }
        cursor.truncated = cursor.truncated.map(|_| 0);

        let copied = copies.get(&cursor.identity).cloned();
        cursors.insert(rank, cursor::Cursor { copied, ..cursor.convert(since) });
    }
    Converted { cursors, skipped_archives }
}

impl Cursor {
    fn bytes(&self) -> Fingerprint {
        let before = self.end.clone().map_or(Digest::Unknown, Digest::Hash);
        let end = Mark { offset: self.length, before };
        Fingerprint { head: self.head.clone(), opening: None, end }
    }

    fn stamp(&self) -> Stamp {
        let (length, modified_nanos) = self.stamp.unwrap_or_default();
        Stamp { length, modified_nanos }
    }

    fn is_skipped_gzip(&self, since: u64) -> bool {
        match self.archive {
            None => self.is_skipped && self.head.starts_with(MAGIC),
            Some(Archive::Unexamined) => self.stamp().modified_millis() <= since,
            Some(Archive::Examined { .. }) => false,
        }
    }

    fn convert(self, since: u64) -> cursor::Cursor {
        let mut new = cursor::Cursor::new(self.identity, self.name.clone());
        new.stamp = self.stamp();
        new.header.clone_from(&self.header);
        new.has_grown = self.has_grown;
        new.is_rotated = self.is_rotated;
        new.departure = match self.truncated {
            Some(since) => Some(Departure {
                since,
                cause: Cause::Truncated,
                may_exist: false,
                ..Departure::UNFOLLOWED
            }),
            None => self.has_departed.then_some(Departure::UNFOLLOWED),
        };

        if !self.head.starts_with(MAGIC) {
            new.role = if self.is_skipped { Role::Binary } else { Role::Text };
            new.seen = self.bytes();
            new.place = self.place;
            if self.place.offset == 0 {
                new.original = self.copied.map(|(original, _)| original);
            }
            new.before = Digest::Hash(self.before);
            return new;
        }

        // The first scan fills in what is known of the content.
        let unpacking = match self.archive {
            Some(Archive::Examined { place, length }) if place.offset < length => {
                new.seen.end = Mark { offset: length, before: Digest::Unknown };
                new.place = place;
                new.before = Digest::Unknown;
                Unpacking::Due
            }
            Some(Archive::Examined { .. }) => Unpacking::PassedOver { bytes: self.length },
            _ if self.is_skipped_gzip(since) => Unpacking::PassedOver { bytes: self.length },
            _ => Unpacking::Due,
        };
        new.is_rotated = true;
        new.packed = Some(Packed { bytes: self.bytes(), unpacking });
        new
    }
}
