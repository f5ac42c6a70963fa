//! Decides when a part of a segment is read as a whole, because many groups are about to fetch
//! their entries from it.
//!
//! The entries of different groups are interleaved, so each costs a disk operation or two. One
//! sequential read leaves them all in the page cache. Pure. Invariant: a part is read ahead at most
//! once in [`MEMORY`], so a cache that is too small costs at most one more pass. Must not know who
//! reads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::GroupId;

use crate::fetch::Wanted;
use crate::frame::HEAD_BYTES;

const PART_BYTES: u64 = 8 << 20;
/// A cloud disk reads this many bytes in the time that it needs to fetch one scattered entry.
const ENTRY_COST_BYTES: u64 = 80 << 10;
/// For how long a reader is expected to go on, and a part to stay in the cache.
const MEMORY: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    segments: BTreeMap<u64, Segment>,
}

/// The recent scattered reads of one segment.
#[derive(Debug, Default)]
struct Segment {
    /// The groups that last read here.
    readers: BTreeMap<GroupId, Reader>,
    parts: BTreeMap<u64, Instant>,
}

#[derive(Debug)]
struct Reader {
    at: Instant,
    entries: u64,
}

/// What one group has in a sealed segment.
///
/// The decision rests on these totals. The few entries of one read may lie close together by
/// chance, and among many reads, some would then cause every part to be read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) group: GroupId,
    pub(super) entries: u64,
    pub(super) segment: u64,
    pub(super) segment_bytes: u64,
}

impl ReadAhead {
    /// The ranges of a segment to read ahead, before a group fetches these entries of its share.
    pub(super) fn plan(
        &mut self,
        share: Share,
        wanted: &[Wanted],
        now: Instant,
    ) -> Vec<Range<u64>> {
        let Share { group, entries, segment, segment_bytes } = share;
        let [first, .., last] = wanted else { return Vec::new() };
        let span = last.offset.saturating_sub(first.offset);
        if span <= 2 * wanted.iter().map(|it| u64::from(it.len) + HEAD_BYTES as u64).sum::<u64>() {
            return Vec::new();
        }

        self.segments.retain(|_, it| {
            it.readers.retain(|id, reader| *id != group && now - reader.at < MEMORY);
            it.parts.retain(|_, at| now - *at < MEMORY);
            !it.readers.is_empty() || !it.parts.is_empty()
        });

        // Those in the previous segment arrive here next.
        let near = self.segments.range(segment.saturating_sub(1)..=segment);
        let others = near.flat_map(|(_, it)| it.readers.values());
        let wanted_by_others: u64 = others.map(|reader| reader.entries).sum();
        let here = self.segments.entry(segment).or_default();
        here.readers.insert(group, Reader { at: now, entries });
        if wanted_by_others * ENTRY_COST_BYTES < segment_bytes {
            return Vec::new();
        }

        let parts = first.offset / PART_BYTES..=last.offset / PART_BYTES;
        let new = parts.filter(|part| {
            !here.parts.contains_key(part) && here.parts.insert(*part, now).is_none()
        });
        new.map(|part| part * PART_BYTES..(part + 1) * PART_BYTES).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The MiB that are read ahead while so many groups each fetch 64 entries of 8 KiB, which are
    /// `stride` apart.
    fn read_ahead(groups: u64, stride: u64, segment_of: impl Fn(u64) -> u64) -> u64 {
        let mut ahead = ReadAhead::default();
        let now = Instant::now();
        let wanted = Vec::from_iter((0..64).map(|at| Wanted { offset: at * stride, len: 8 << 10 }));
        let share = |group| Share {
            group: GroupId(group),
            entries: 64,
            segment: segment_of(group),
            segment_bytes: 64 << 20,
        };
        let plans = (0..3 * groups).flat_map(|at| ahead.plan(share(at % groups), &wanted, now));
        plans.map(|it| it.end - it.start).sum::<u64>() >> 20
    }

    #[test]
    fn large_entries_are_not_read_ahead_because_two_of_them_lie_close_together() {
        let mut ahead = ReadAhead::default();
        let wanted = [0, 1 << 20].map(|offset| Wanted { offset, len: 40 << 10 });

        for group in (0..43).map(GroupId) {
            let share = Share { group, entries: 12, segment: 7, segment_bytes: 64 << 20 };
            assert_eq!(ahead.plan(share, &wanted, Instant::now()), []);
        }
    }

    #[test]
    fn only_scattered_entries_that_many_want_together_are_read_ahead_and_only_once() {
        for groups in 1..60 {
            assert_eq!(
                read_ahead(groups, 1 << 20, |_| 7),
                if groups > 13 { 64 } else { 0 },
                "{groups}"
            );
            assert_eq!(read_ahead(groups, 1 << 20, |group| group), 0, "they are far apart");
            assert_eq!(read_ahead(groups, 9 << 10, |_| 7), 0, "the entries are adjacent");
        }
    }
}
