//! The bookkeeping for each segment: its stage, and how much of it is live.
//!
//! Invariants: `live_entries` is exact while `dying` is 0; `live_bytes` is an estimate, used only
//! to decide when to rewrite. Must not do I/O.

use std::collections::{BTreeMap, BTreeSet};

use tristream_base::disk::FileId;
use tristream_proto::domain::GroupId;

use super::State;
use crate::group::Group;
use crate::segment::directory::{Directory, Part};
use crate::segment::footer::{self, Trailer};
use crate::segment::{HEADER_BYTES, Header};

/// The stages in the life of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The committer writes to it.
    Active,
    /// Full; its footer is not durable yet.
    Full,
    /// It has a durable footer, so the index needs only one run per group for it.
    Sealed(Trailer),
}

/// A truncation or removal in a segment that hides entries of older segments. It must stay on disk
/// as long as those entries do, or recovery would bring them back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shadow {
    pub(crate) group: GroupId,
    /// The first hidden index, or `None` if the whole group was removed.
    pub(crate) from: Option<u64>,
}

/// What the log keeps in memory about a segment.
pub(crate) struct Segment {
    pub(crate) header: Header,
    pub(crate) stage: Stage,
    /// End of the last block.
    pub(crate) len: u64,
    pub(crate) last_batch: u64,
    /// A summary of its frames, which is kept in memory until the footer is durable.
    pub(crate) directory: Directory,
    /// The number of its frames.
    pub(crate) frames: u64,
    pub(crate) shadows: Vec<Shadow>,
    pub(crate) live_bytes: u64,
    pub(crate) live_entries: u64,
    /// The size of its entries that belong to removed or cleared groups.
    pub(crate) removed_bytes: u64,
    /// The number of queued writes that remove entries of this segment.
    pub(crate) dying: u64,
    /// Bytes of its entries when it was sealed.
    pub(crate) entry_bytes: u64,
    /// How many runs it had when it was sealed, and their average length in bytes.
    pub(crate) runs: u64,
    pub(crate) run_bytes: u64,
    /// Whether compaction found permanent damage while rewriting it, and therefore skips it.
    pub(crate) stuck: bool,
    /// Whether compaction could not read it, and skips it for a while.
    pub(crate) is_postponed: bool,
    /// Whether this process has replaced its footer.
    pub(crate) is_footer_rebuilt: bool,
    /// The file that got its name, if this process created it and the disk can tell.
    pub(crate) file: Option<FileId>,
}

impl Segment {
    pub(crate) fn new(header: Header) -> Segment {
        Segment {
            header,
            stage: Stage::Active,
            len: HEADER_BYTES,
            last_batch: header.follows,
            directory: Directory::default(),
            frames: 0,
            shadows: Vec::new(),
            live_bytes: 0,
            live_entries: 0,
            removed_bytes: 0,
            dying: 0,
            entry_bytes: 0,
            runs: 0,
            run_bytes: 0,
            stuck: false,
            is_postponed: false,
            is_footer_rebuilt: false,
            file: None,
        }
    }

    /// Records that its footer is durable.
    pub(crate) fn sealed(&mut self, directory: &Directory, trailer: Trailer) {
        self.stage = Stage::Sealed(trailer);
        self.directory = Directory::default();
        self.shadows = shadows(directory);
        let runs = directory.parts.values().filter(|part| part.count > 0);
        let (count, bytes) = runs.fold((0, 0), |sum, part| (sum.0 + 1, sum.1 + part.bytes));
        self.entry_bytes = bytes;
        self.runs = count;
        self.run_bytes = bytes / u64::max(count, 1);
    }

    /// The footer's place, when it has one.
    pub(crate) fn trailer(&self) -> Option<Trailer> {
        match self.stage {
            Stage::Sealed(trailer) => Some(trailer),
            Stage::Active | Stage::Full => None,
        }
    }

    /// About how long its footer will be, with `more` entries.
    pub(crate) fn footer_bytes_about(&self, more: usize) -> u64 {
        let groups = self.directory.parts.len() as u64 * footer::GROUP_BYTES_ABOUT;
        (self.frames + more as u64) * footer::ENTRY_BYTES + groups + footer::TRAILER_BYTES
    }
}

/// The truncations and removals in a directory that hide entries of older segments.
pub(crate) fn shadows(directory: &Directory) -> Vec<Shadow> {
    let of = |(&group, part): (&GroupId, &Part)| {
        let removed = part.removed.then_some(Shadow { group, from: None });
        let cut = (part.cut_from < u64::MAX).then_some(Shadow { group, from: Some(part.cut_from) });
        [removed, cut]
    };
    directory.parts.iter().flat_map(of).flatten().collect()
}

impl State {
    /// Lists the segments in batch order. A rewritten segment has a new number, but is listed where
    /// the segments that it replaced were.
    pub(crate) fn in_order(&self) -> Vec<u64> {
        let mut order: Vec<_> = self
            .segments
            .values()
            .map(|known| (known.header.follows, known.header.sequence))
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, sequence)| sequence).collect()
    }

    /// Whether the committer has begun a later segment. Only then may this one get its footer.
    pub(crate) fn has_successor(&self, sequence: u64) -> bool {
        self.segments.range(sequence + 1..).any(|(_, later)| !later.header.rewritten)
    }

    /// Whether one of the segments holds a live frame, or an entry whose removal is not durable
    /// yet.
    pub(crate) fn lives_in(&self, sequences: &BTreeSet<u64>) -> bool {
        let mut known = sequences.iter().filter_map(|sequence| self.segments.get(sequence));
        known.any(|segment| segment.dying > 0)
            || self.groups.values().any(|group| group.lives_in(sequences))
    }

    /// Bytes of live marks, by segment.
    pub(crate) fn mark_bytes(&self) -> BTreeMap<u64, u64> {
        let mut bytes = BTreeMap::<u64, u64>::new();
        for (place, len) in self.groups.values().flat_map(Group::mark_bytes) {
            *bytes.entry(place.segment).or_default() += len;
        }
        bytes
    }

    /// Records that a segment has a durable footer. `Directory::number` must have been called on
    /// `directory`.
    pub(crate) fn sealed(&mut self, sequence: u64, directory: &Directory, trailer: Trailer) {
        let Some(segment) = self.segments.get_mut(&sequence) else { return };
        segment.sealed(directory, trailer);
        for (id, part) in &directory.parts {
            if let Some(group) = self.groups.get_mut(id) {
                group.seal(sequence, part);
            }
        }
    }

    /// Number of segments, and their bytes.
    pub(crate) fn size(&self) -> (usize, u64) {
        (self.segments.len(), self.segments.values().map(|segment| segment.len).sum())
    }
}
