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
/// The entries of a shorter read may lie close together by chance.
const SPAN_MIN_BYTES: u64 = 1 << 20;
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
    /// How many entries the group has in a part, judging by its last read.
    entries_per_part: f64,
}

/// What one group has in a sealed segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) group: GroupId,
    pub(super) entries: u64,
    pub(super) segment: u64,
    pub(super) segment_bytes: u64,
}

impl Share {
    /// How many entries the group has in a part, judging by a read of `count` over `span` bytes.
    fn entries_per_part(&self, count: u64, span: u64) -> f64 {
        let per_part = |entries: u64, bytes: u64| (entries * PART_BYTES) as f64 / bytes as f64;
        let in_read = per_part(count - 1, span);

        // A short read is believed only as far as the rest of the segment confirms it.
        let at_least = per_part(count - 1, span.max(SPAN_MIN_BYTES));
        let in_segment = per_part(self.entries, self.segment_bytes);
        in_read.min(in_segment).max(at_least)
    }
}

impl ReadAhead {
    /// The ranges of a segment to read ahead, before a group fetches these entries of its share.
    pub(super) fn plan(
        &mut self,
        share: Share,
        wanted: &[Wanted],
        now: Instant,
    ) -> Vec<Range<u64>> {
        let Share { group, segment, .. } = share;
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

        // Of two reads, the sparser one counts. A single dense read may be chance, and the burst
        // that the others are in says nothing about the parts that this read passes through.
        let entries_per_part = share.entries_per_part(wanted.len() as u64, span);
        let wanted_by_others: f64 =
            others.map(|other| other.entries_per_part.min(entries_per_part)).sum();
        let is_cheaper = wanted_by_others * ENTRY_COST_BYTES as f64 >= PART_BYTES as f64;

        let here = self.segments.entry(segment).or_default();
        here.readers.insert(group, Reader { at: now, entries_per_part });
        if !is_cheaper {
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
        let apart =
            Vec::from_iter((0..12).map(|at| Wanted { offset: at * (5 << 20), len: 40 << 10 }));
        let close = [0, 200 << 10].map(|offset| Wanted { offset, len: 40 << 10 });

        for number in 0..43 {
            let wanted = if number % 8 == 7 { &close[..] } else { &apart[..] };
            let group = GroupId(number);
            let share = Share { group, entries: 12, segment: 7, segment_bytes: 64 << 20 };
            assert_eq!(ahead.plan(share, wanted, Instant::now()), [], "{number}");
        }
    }

    /// The MiB that are read ahead when a group fetches all of its 14 entries in a segment.
    fn fetch_14(ahead: &mut ReadAhead, group: u64, stride: u64) -> u64 {
        let wanted = Vec::from_iter((0..14).map(|at| Wanted { offset: at * stride, len: 4 << 10 }));
        let share =
            Share { group: GroupId(group), entries: 14, segment: 7, segment_bytes: 64 << 20 };
        let plan = ahead.plan(share, &wanted, Instant::now());
        plan.iter().map(|it| it.end - it.start).sum::<u64>() >> 20
    }

    #[test]
    fn a_burst_that_many_want_is_read_ahead_but_not_the_rest_of_its_segment() {
        let mut ahead = ReadAhead::default();

        let for_the_burst: u64 = (0..43).map(|group| fetch_14(&mut ahead, group, 512 << 10)).sum();
        let for_the_rest = fetch_14(&mut ahead, 43, 4 << 20);

        assert_eq!((for_the_burst, for_the_rest), (8, 0));
    }

    #[test]
    fn a_burst_that_few_want_is_not_read_ahead() {
        let mut ahead = ReadAhead::default();
        let stride = |group| if group < 20 { 4 << 20 } else { 512 << 10 };

        for group in 0..23 {
            assert_eq!(fetch_14(&mut ahead, group, stride(group)), 0, "{group}");
        }
    }

    #[test]
    fn short_reads_of_a_segment_full_of_small_entries_are_read_ahead() {
        let mut ahead = ReadAhead::default();
        let wanted = [0, 64 << 10].map(|offset| Wanted { offset, len: 500 });
        let share = |group| Share { group, entries: 1000, segment: 7, segment_bytes: 64 << 20 };

        let parts = [1, 2].map(|id| ahead.plan(share(GroupId(id)), &wanted, Instant::now()).len());

        assert_eq!(parts, [0, 1]);
    }

    #[test]
    fn the_parts_between_two_bursts_are_not_read_ahead() {
        let in_burst = Vec::from_iter((0..50).map(|at| Wanted { offset: at << 13, len: 500 }));
        let across = [0, 60 << 20].map(|offset| Wanted { offset, len: 500 });
        let share = |id, entries| Share {
            group: GroupId(id),
            entries,
            segment: 7,
            segment_bytes: 64 << 20,
        };

        // The last reader is one of a quiet group, and then one that goes on to the next burst.
        for entries in [2, 1000] {
            let mut ahead = ReadAhead::default();
            for id in 0..3 {
                ahead.plan(share(id, 1000), &in_burst, Instant::now());
            }
            assert_eq!(ahead.plan(share(3, entries), &across, Instant::now()), [], "{entries}");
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
