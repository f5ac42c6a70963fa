//! The log's state in memory: the index of every group, all segments, the committer's queue.
//!
//! Invariants: writes are queued in the order in which they changed the index, because one lock
//! protects both; an entry is counted as dead only when the frame that removed it is durable. The
//! lock is never held across an await. Must not do I/O.

mod publish;
mod segments;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use tokio::sync::OwnedSemaphorePermit;
use tristream_proto::domain::GroupId;

use super::Flushed;
use super::dropped_batches::DroppedBatches;
use super::frame::{Frame, What};
use super::group::{Dying, Group, Kept, Slot};
use super::hot_cache::HotCache;

pub(super) use publish::rewritable;
pub(super) use segments::{Segment, Shadow, Stage};

/// A callback that is called exactly once, with an error if it is dropped.
pub(super) struct Done(Option<Flushed>);

impl Done {
    pub(super) fn new(flushed: Flushed) -> Done {
        Done(Some(flushed))
    }

    pub(super) fn call(mut self, result: io::Result<()>) {
        if let Some(flushed) = self.0.take() {
            flushed(result);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(flushed) = self.0.take() {
            flushed(Err(Stop::Closed.error()));
        }
    }
}

/// Why the log refuses writes.
#[derive(Clone, Debug)]
pub(super) enum Stop {
    /// It was closed.
    Closed,
    /// A write or sync failed: unacknowledged writes may be on disk or not.
    Failed(String),
}

impl Stop {
    /// The error for callers. After `Failed`, the outcome of their write is unknown.
    pub(super) fn error(&self) -> io::Error {
        match self {
            Stop::Closed => io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed"),
            Stop::Failed(reason) => io::Error::other(format!("the log failed: {reason}")),
        }
    }
}

/// Frames that wait for the committer.
pub(super) struct Write {
    /// The frames, each with its unique number from `State::ticket`.
    pub(super) frames: Vec<(u64, Frame)>,
    pub(super) dying: Dying,
    pub(super) done: Option<Done>,
    /// Room in the queue, given back when the write is dropped.
    pub(super) room: Option<OwnedSemaphorePermit>,
}

impl Write {
    /// How many bytes it takes in the queue.
    pub(super) fn bytes(&self) -> usize {
        self.frames.iter().map(|(_, frame)| frame.bytes()).sum()
    }
}

/// Everything under the log's one lock.
#[derive(Default)]
pub(super) struct State {
    pub(super) groups: BTreeMap<GroupId, Group>,
    pub(super) segments: BTreeMap<u64, Segment>,
    /// The segments that compaction has begun to drop, so that their files may be gone.
    pub(super) dropping: BTreeSet<u64>,
    /// The segments with bytes that could not be read, and have been replaced.
    pub(super) bad_segments: BTreeSet<u64>,
    /// Maps a segment that compaction has replaced to its replacement, while queued writes that
    /// remove entries still refer to the old segment.
    pub(super) rewritten: BTreeMap<u64, u64>,
    pub(super) queue: VecDeque<Write>,
    pub(super) queued_bytes: usize,
    /// Groups whose committed id has changed and will be written with the next batch.
    pub(super) noted: BTreeSet<GroupId>,
    pub(super) hot_cache: HotCache,
    /// Batches whose segments may be missing.
    pub(super) dropped_batches: Option<Kept<DroppedBatches>>,
    /// Set once the log refuses writes.
    pub(super) stop: Option<Stop>,
    /// Asks the committer to begin a new segment.
    pub(super) seal: bool,
    /// Sequence number of the next segment.
    pub(super) next_segment: u64,
    /// How many bytes compaction may rewrite just to make each group's entries adjacent. Appends
    /// add to this budget, and rewrites use it up. A rewrite that frees space ignores the limit,
    /// and may make it negative.
    pub(super) rewrite_budget: i64,
    tickets: u64,
}

impl State {
    /// The group, created if it is new; an error when it was removed or the log stopped.
    pub(super) fn writable(&mut self, group: GroupId) -> io::Result<&mut Group> {
        if let Some(stop) = &self.stop {
            return Err(stop.error());
        }
        let known = self.groups.entry(group).or_default();
        if known.removed {
            return Err(removed(group));
        }
        Ok(known)
    }

    /// A number that no other frame of this process has.
    pub(super) fn ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// A sequence number for a segment.
    pub(super) fn take_sequence(&mut self) -> u64 {
        self.next_segment += 1;
        self.next_segment - 1
    }

    /// Queues frames whose change is already in the index.
    pub(super) fn enqueue(&mut self, write: Write) {
        for segment in write.dying.0.keys() {
            if let Some(segment) = self.segments.get_mut(segment) {
                segment.dying += 1;
            }
        }
        self.queued_bytes += write.bytes();
        self.queue.push_back(write);
    }

    /// Takes the next batch from the queue: writes up to `bytes_max` (or one larger write), and the
    /// committed ids of the groups in `noted`.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<Write> {
        let mut writes = Vec::new();
        let mut bytes = 0;
        while let Some(write) = self.queue.front() {
            bytes += write.bytes();
            if !writes.is_empty() && bytes > bytes_max {
                break;
            }
            writes.extend(self.queue.pop_front());
        }
        if writes.is_empty() {
            return writes;
        }
        self.queued_bytes -= writes.iter().map(Write::bytes).sum::<usize>();
        writes.extend(self.take_noted());
        writes
    }

    /// Empties `noted`, and returns a write with the committed ids of those groups.
    pub(super) fn take_noted(&mut self) -> Option<Write> {
        let mut frames = Vec::new();
        for group in std::mem::take(&mut self.noted) {
            let kept = self.groups.get(&group).and_then(|known| known.committed.as_ref());
            if let Some(committed) = kept.map(|kept| kept.value) {
                let ticket = self.ticket();
                frames.push((ticket, Frame::bare(group, What::Committed { committed })));
            }
        }
        let write = Write { frames, dying: Dying::default(), done: None, room: None };
        (!write.frames.is_empty()).then_some(write)
    }

    /// Takes removed entries out of the hot cache.
    pub(super) fn forget(&mut self, slots: &[Slot]) {
        for slot in slots {
            self.hot_cache.forget(slot);
        }
    }

    /// Drops the oldest payloads from memory until the hot cache is within its budget and holds no
    /// expired payload.
    pub(super) fn trim_hot_cache(&mut self, budget_bytes: usize) {
        while let Some((id, index, ticket)) = self.hot_cache.pop_over(budget_bytes) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            if let Some(slot) = group.slot_mut(index).filter(|slot| slot.ticket == ticket) {
                assert!(slot.place.is_some(), "a payload stays in memory until it is durable");
                self.hot_cache.forget(slot);
                slot.payload = None;
                group.drop_cold();
            }
        }
    }

    /// Entries known to be damaged.
    pub(super) fn faulty(&self) -> Vec<(GroupId, u64)> {
        let of = |(&id, group): (&GroupId, &Group)| {
            group.faulty.keys().map(|&index| (id, index)).collect::<Vec<_>>()
        };
        self.groups.iter().flat_map(of).collect()
    }
}

/// The error for a group that was removed.
pub(super) fn removed(group: GroupId) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("group {group} was removed"))
}
