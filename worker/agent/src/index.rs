//! Finds the few known files that are worth comparing with a new one, so that the time for many
//! files stays linear.
//!
//! Must not decide what is sent. A file that it misses is sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::cursor::{Cursor, Rank};
use crate::identity::{Fingerprint, Mark};
use crate::inode::Inode;
use crate::names;

/// Of the files that have something in common with a new one, so many on either side of its name
/// are compared with it.
const NEIGHBORS: usize = 8;

/// Files in the order of their [`names::sort_key`].
type Group = BTreeSet<(Rc<[u8]>, Rank)>;

#[derive(Default)]
pub(crate) struct Index {
    groups: BTreeMap<Clue, Group>,
    head_lengths: BTreeSet<usize>,
}

/// What the files of a group have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Clue {
    Nothing,
    Inode(Inode),
    Path(PathBuf),
    Head(Vec<u8>),
    Mark(Mark),
}

impl Index {
    pub(crate) fn insert(&mut self, rank: Rank, cursor: &Cursor) {
        let path = Path::new(&cursor.name);
        let mut clues = vec![Clue::Nothing, Clue::Inode(cursor.inode), Clue::Path(path.into())];
        clues.push(Clue::Head(cursor.seen.head.clone()));
        clues.extend(marks(&cursor.seen));
        clues.extend(cursor.packed.iter().map(|packed| Clue::Mark(packed.bytes.end.clone())));

        let key: Rc<[u8]> = names::sort_key(path).into();
        for clue in clues {
            self.groups.entry(clue).or_default().insert((key.clone(), rank));
        }
        self.head_lengths.insert(cursor.seen.head.len());
    }

    /// The files whose inode, name or content is like that of a file with these bytes.
    pub(crate) fn near(&self, cursor: &Cursor, content: &Fingerprint) -> BTreeSet<Rank> {
        let path = Path::new(&cursor.name);
        let mut clues = vec![Clue::Nothing, Clue::Inode(cursor.inode), Clue::Path(path.into())];
        clues.extend(names::rotated_from(path).into_iter().map(Clue::Path));
        clues.extend(marks(content));

        let lengths = self.head_lengths.range(..=content.head.len());
        clues.extend(lengths.map(|length| Clue::Head(content.head[..*length].to_vec())));

        let own: (Rc<[u8]>, Rank) = (names::sort_key(path).into(), Rank::MAX);
        let mut near = BTreeSet::new();
        for group in clues.iter().filter_map(|clue| self.groups.get(clue)) {
            let before = group.range(..&own).rev().take(NEIGHBORS);
            let after = group.range(&own..).take(NEIGHBORS);
            near.extend(before.chain(after).map(|(_, rank)| *rank));
        }
        near
    }
}

fn marks(content: &Fingerprint) -> impl Iterator<Item = Clue> {
    content.opening.iter().chain([&content.end]).cloned().map(Clue::Mark)
}
