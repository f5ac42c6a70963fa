//! Compaction on a nearly full disk, where freeing space is worth more copying than usual.
//!
//! The segment that frees the most for each copied byte goes first, and makes room for the next
//! copy. The newest segment is a candidate too, because it would never fill up while no records
//! arrive. Invariant: no segment is chosen whose copy does not fit. Must not know why the disk is
//! full.

use std::collections::BTreeSet;

use tristream_base::disk::Storage;

use super::pick::{DROPPED_BYTES_MIN, compact_bytes, used_bytes};
use super::rewrite::bytes_needed;
use crate::frame::HEAD_BYTES;
use crate::segment_writer::GROWS_BY;
use crate::state::{Segment, Stage};
use crate::{Log, Shared};

/// The most bytes that may be copied for each byte that is freed.
const COPIED_PER_FREED_MAX: u64 = 64;
/// The newest segment is ended early only if that frees at least
/// `min(segment_bytes, reserve_bytes) / NEWEST_PART` bytes. Otherwise, the padding of small writes
/// would be reason enough to end one tiny segment after another.
const NEWEST_PART: u64 = 16;

impl Log {
    /// Reports a measurement of the disk. While the disk is nearly full, each call starts a
    /// compaction.
    pub fn set_storage(&self, storage: Storage) {
        if self.shared.pool.set_storage(storage) {
            self.shared.compaction.notify_one();
        }
    }
}

struct Candidate {
    sequence: u64,
    is_newest: bool,
    /// Whether its file may be much longer than its blocks, because it came from the pool and ended
    /// early.
    is_short: bool,
    used: u64,
    kept: u64,
}

/// Picks the segment to rewrite next, among those below `end` that were not `tried`. If the newest
/// segment is worth rewriting, this asks the committer to end it, so that a later pass finds it
/// sealed.
pub(super) async fn next(shared: &Shared, tried: &BTreeSet<u64>, end: u64) -> Option<u64> {
    let storage = shared.pool.low()?;
    if shared.config.rewrite_bytes_per_second == 0 {
        return None;
    }

    let free = shared.disk.space(&shared.config.dir).await.ok()?.free_bytes;
    let newest_min = storage.reserve_bytes.min(shared.config.segment_bytes) / NEWEST_PART;
    let mut best = None;
    for Candidate { sequence, is_newest, is_short, used, kept } in candidates(shared) {
        if sequence >= end || tried.contains(&sequence) || bytes_needed(shared, kept) > free {
            continue;
        }
        let len = is_short.then(|| shared.files.get(sequence).ok()?.len().ok()).flatten();
        let freed = used.max(len.unwrap_or(0).saturating_sub(2 * GROWS_BY)).saturating_sub(kept);
        if freed < DROPPED_BYTES_MIN.max(kept / COPIED_PER_FREED_MAX) {
            continue;
        }
        if !is_newest {
            best = best.max(Some((freed * COPIED_PER_FREED_MAX / kept, sequence)));
        } else if freed >= newest_min {
            shared.state.lock().seal = true;
            shared.work.notify_one();
        }
    }
    best.map(|(_, sequence)| sequence)
}

fn candidates(shared: &Shared) -> Vec<Candidate> {
    let state = shared.state.lock();
    let marks = state.mark_bytes();
    let candidate = |(&sequence, known): (&u64, &Segment)| {
        let is_newest = !matches!(known.stage, Stage::Sealed(_));
        let awaits_footer = is_newest && state.has_successor(sequence);
        let is_skipped = known.stuck || known.is_postponed;
        let is_ready = known.dying == 0 && !is_skipped && !awaits_footer && state.stop.is_none();
        let shadows = (known.shadows.len() * HEAD_BYTES) as u64;
        is_ready.then(|| Candidate {
            sequence,
            is_newest,
            is_short: !known.header.rewritten && known.len < shared.config.segment_bytes / 8 * 7,
            used: used_bytes(known),
            kept: compact_bytes(known, marks.get(&sequence).unwrap_or(&0) + shadows),
        })
    };
    state.segments.iter().filter_map(candidate).collect()
}
