//! Chooses which sealed segments to compact, and drops those that hold no live entry.
//!
//! - No entry is live: `relocate` writes the live marks again at the log's end, the list of dropped
//!   batches says that the segment may be missing, and the file goes back to the pool.
//! - More than half is dead (an eighth, if groups were removed), or the entries of each group lie
//!   scattered: `rewrite` copies what is live into another file, group by group.
//!
//! Invariants: a segment is dropped only after the writes that made its entries dead are durable.
//! A *shadow*, which is a truncation or removal that hides entries of older segments, stays on disk
//! as long as the hidden entries do. Must not delay a commit.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tokio::sync::oneshot;
use tristream_base::invariant;
use tristream_proto::domain::GroupId;

use super::rewrite::rewrite_now;
use super::{bad_segments, pressure, relocate, rewrite};
use crate::frame::{Frame, What};
use crate::group::{Dying, keep};
use crate::segment::footer::Trailer;
use crate::segment::{ALIGN_BYTES, Directory, HEADER_BYTES, Header, directory::Part};
use crate::state::{Done, Segment, Shadow, Stage, State, Write};
use crate::{Shared, segment};

/// A group's entries can be read at full disk speed if this many bytes of them are adjacent.
const RUN_BYTES_WANTED: u64 = 1 << 20;
/// Entries of this size are read quickly even if they are scattered.
const ENTRY_BYTES_LONG: u64 = 256 << 10;
/// Most segments that are rewritten into one.
const SOURCES_MAX: usize = 8;

/// Dead segments are dropped only once they hold this many bytes together.
pub(super) const DROPPED_BYTES_MIN: u64 = 8 * ALIGN_BYTES;

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Drop these segments: none of their entries is live.
    Drop(Vec<u64>),
    /// Rewrite these adjacent segments into one.
    Rewrite(Vec<u64>),
    /// Replace this bad segment.
    Replace(u64),
}

/// Compacts until no step is left.
pub(super) async fn compact(shared: &Arc<Shared>) -> io::Result<()> {
    // A pass remembers the segments that it has handled, so that it does not pick them again and
    // again.
    let mut done = BTreeSet::new();
    let mut pressed = BTreeSet::new();
    let end = shared.state.lock().next_segment;

    loop {
        shared.pool.adapt().await;
        let step = plan(&shared.state.lock(), &done, &shared.config);
        match step {
            Some(Step::Drop(segments)) => {
                let unreadable = drop_segments(shared, &segments).await?;
                if unreadable.is_empty() {
                    done.extend(segments);
                } else {
                    // The next step drops the others without them.
                    postpone(&mut shared.state.lock(), &unreadable);
                }
            }
            Some(Step::Replace(sequence)) => {
                done.insert(sequence);
                bad_segments::replace(shared, sequence).await?;
            }
            Some(Step::Rewrite(segments)) if shared.pool.low().is_none() => {
                done.extend(segments.iter().copied());
                rewrite(shared, &segments).await?;
            }
            Some(Step::Rewrite(_)) | None => {
                let Some(sequence) = pressure::next(shared, &pressed, end).await else { break };
                pressed.insert(sequence);
                rewrite_now(shared, &[sequence]).await?;
            }
        }
    }

    let mut state = shared.state.lock();
    let State { rewritten, segments, .. } = &mut *state;
    rewritten.retain(|_, by| segments.get(by).is_some_and(|segment| segment.dying > 0));
    let (count, bytes) = state.size();
    let kinds = kinds(&state);
    drop(state);

    shared.metrics.set_log_size(count, bytes);
    for (kind, count) in kinds {
        shared.metrics.set_log_segments(kind, count);
    }
    Ok(())
}

pub(super) fn postpone(state: &mut State, segments: &BTreeSet<u64>) {
    for sequence in segments {
        if let Some(known) = state.segments.get_mut(sequence) {
            known.is_postponed = true;
        }
    }
}

fn kinds(state: &State) -> [(&'static str, usize); 4] {
    let count =
        |is: fn(&Segment) -> bool| state.segments.values().filter(|known| is(known)).count();
    let sealed = |known: &Segment| known.trailer().is_some() && !known.header.rewritten;
    [
        ("active", count(|known| known.stage == Stage::Active)),
        ("full", count(|known| known.stage == Stage::Full)),
        ("sealed", count(sealed)),
        ("rewritten", count(|known| known.header.rewritten)),
    ]
}

/// Chooses the next step, ignoring the segments in `done`.
pub(crate) fn plan(state: &State, done: &BTreeSet<u64>, config: &crate::Config) -> Option<Step> {
    if state.stop.is_some() {
        return None;
    }

    let ready = |known: &&Segment| {
        matches!(known.stage, Stage::Sealed(_))
            && known.dying == 0
            && !known.stuck
            && !known.is_postponed
            && !done.contains(&known.header.sequence)
    };
    let order = state.in_order();

    // The sizes of the marks are computed lazily, because that visits every group.
    let marks = OnceCell::new();
    let marks = |known: &Segment| {
        let marks = marks.get_or_init(|| state.mark_bytes());
        marks.get(&known.header.sequence).copied().unwrap_or_default()
    };

    let dead: Vec<&Segment> = order
        .iter()
        .filter_map(|sequence| state.segments.get(sequence).filter(ready))
        .filter(|known| known.live_entries == 0 && marks(known) * 4 <= used_bytes(known))
        .collect();
    // Dropping must free more than it writes, namely the list of dropped batches and the relocated
    // marks.
    if dead.iter().map(|known| used_bytes(known)).sum::<u64>() >= DROPPED_BYTES_MIN {
        return Some(Step::Drop(dead.iter().map(|known| known.header.sequence).collect()));
    }

    if config.rewrite_bytes_per_second == 0 {
        return None;
    }

    let mut bad = state.bad_segments.iter().filter_map(|sequence| state.segments.get(sequence));
    if let Some(known) = bad.find(ready) {
        return Some(Step::Replace(known.header.sequence));
    }

    let adjacent: Vec<Option<&Segment>> =
        order.iter().map(|sequence| state.segments.get(sequence).filter(ready)).collect();
    let mostly_dead = adjacent
        .iter()
        .flatten()
        .find(|known| is_mostly_dead(known, 0) && is_mostly_dead(known, marks(known)));
    if let Some(known) = mostly_dead {
        return Some(Step::Rewrite(vec![known.header.sequence]));
    }
    (0..adjacent.len()).find_map(|at| gather(state, &adjacent[at..], &marks)).map(Step::Rewrite)
}

/// Whether a rewrite is worthwhile because over half of the segment's entry bytes are dead. An
/// eighth suffices if the dead entries belong to removed groups, so that the space of a deleted
/// stream is freed soon.
fn is_mostly_dead(known: &Segment, marks: u64) -> bool {
    let dead = known.entry_bytes.saturating_sub(known.live_bytes);
    let half = dead * 2 > known.entry_bytes || known.live_entries == 0;
    let removed = known.removed_bytes * 8 > known.entry_bytes;
    (half && is_sparse(known, marks))
        || (removed && compact_bytes(known, marks) + ALIGN_BYTES < used_bytes(known))
}

/// Whether a rewrite would free more than half of the segment, by omitting dead frames and padding.
fn is_sparse(known: &Segment, marks: u64) -> bool {
    compact_bytes(known, marks) * 2 < used_bytes(known)
}

/// The size of a segment's blocks.
pub(super) fn used_bytes(known: &Segment) -> u64 {
    known.len - HEADER_BYTES
}

/// The estimated size of a segment's blocks after a rewrite. `marks` is the size of its live marks.
pub(super) fn compact_bytes(known: &Segment, marks: u64) -> u64 {
    (known.live_bytes + marks + ALIGN_BYTES).next_multiple_of(ALIGN_BYTES)
}

/// Chooses enough adjacent segments that rewriting them together gives each group a long run.
fn gather(
    state: &State,
    adjacent: &[Option<&Segment>],
    marks: &impl Fn(&Segment) -> u64,
) -> Option<Vec<u64>> {
    let first = adjacent.first().copied().flatten()?;
    let is_short = |known: &Segment| {
        let has_long_entries = known.live_bytes / known.live_entries.max(1) >= ENTRY_BYTES_LONG;
        known.runs > 1 && known.run_bytes < RUN_BYTES_WANTED && !has_long_entries
    };
    let is_worth = |known: &&Segment| {
        !known.header.rewritten
            && (is_short(known) || (is_sparse(known, 0) && is_sparse(known, marks(known))))
    };
    if !is_worth(&first) {
        return None;
    }
    let wanted =
        if is_short(first) { RUN_BYTES_WANTED.div_ceil(first.run_bytes.max(1)) } else { 1 };
    let wanted = usize::try_from(wanted).unwrap_or(SOURCES_MAX).min(SOURCES_MAX);
    let sources = adjacent.iter().map_while(|known| known.filter(|known| is_worth(known)));
    let sources: Vec<&Segment> = sources.take(wanted).collect();
    let bytes: u64 = sources.iter().map(|known| known.live_bytes).sum();
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    let affordable = sources.len() == wanted && bytes <= state.rewrite_budget;
    affordable.then(|| sources.iter().map(|known| known.header.sequence).collect())
}

/// Drops segments in which no entry is live. If some have marks that cannot be read, it returns
/// these and drops none, because the others may hide entries of them.
async fn drop_segments(shared: &Arc<Shared>, segments: &[u64]) -> io::Result<BTreeSet<u64>> {
    let mut leaving = BTreeSet::new();
    let mut tombstones = BTreeSet::new();
    for &sequence in segments {
        let shadows = needed_shadows(shared, &[sequence], &leaving).await;
        if shadows.iter().any(|shadow| shadow.from.is_some()) {
            // A truncation that hides older entries cannot be moved to the end of the log, where it
            // would also remove entries appended since. So the segment is not dropped, and at most
            // rewritten.
            let may = shared.config.rewrite_bytes_per_second > 0;
            if may && worth_shrinking(&shared.state.lock(), sequence) {
                rewrite(shared, &[sequence]).await?;
            }
            continue;
        }
        tombstones.extend(shadows.iter().map(|shadow| shadow.group));
        leaving.insert(sequence);
    }

    let unreadable = relocate(shared, &leaving, &tombstones).await?;
    if !unreadable.is_empty() {
        return Ok(unreadable);
    }

    let leaving = record_dropped(shared, &leaving, &tombstones).await?;
    for sequence in leaving {
        invariant!(
            costly: !shared.state.lock().lives_in(&[sequence].into()),
            "segment {sequence} is removed while it has live frames"
        );
        shared.state.lock().dropping.insert(sequence);
        remove(shared, sequence).await?;

        let mut state = shared.state.lock();
        state.segments.remove(&sequence);
        state.dropping.remove(&sequence);
    }
    Ok(BTreeSet::new())
}

fn worth_shrinking(state: &State, sequence: u64) -> bool {
    let Some(known) = state.segments.get(&sequence) else { return false };
    let marks = state.mark_bytes().get(&sequence).copied().unwrap_or_default();
    !known.header.rewritten || is_sparse(known, marks)
}

/// Adds the batches of these segments to the durable list of dropped batches. Returns the segments
/// whose files may now be removed.
async fn record_dropped(
    shared: &Arc<Shared>,
    leaving: &BTreeSet<u64>,
    tombstones: &BTreeSet<GroupId>,
) -> io::Result<Vec<u64>> {
    let (durable, answer) = oneshot::channel();
    let room = shared.room_for(leaving.len() * 16).await?;

    let leaving: Vec<u64> = {
        let mut state = shared.state.lock();
        if let Some(stop) = &state.stop {
            return Err(stop.error());
        }
        // `relocate` has moved all live frames out of these segments. As a precaution, keep them if
        // any is left.
        if leaving.is_empty() || state.lives_in(leaving) {
            return Ok(Vec::new());
        }

        // Remove the oldest first, so that a power loss cannot leave old entries on disk without
        // the later truncation or removal that hides them.
        let order = state.in_order().into_iter();
        let leaving: Vec<u64> = order.filter(|sequence| leaving.contains(sequence)).collect();

        let mut dropped_batches =
            state.dropped_batches.as_ref().map(|kept| kept.value.clone()).unwrap_or_default();
        for sequence in &leaving {
            if let Some(known) = state.segments.get(sequence) {
                dropped_batches.add(known.header.follows, known.last_batch);
            }
        }
        let frame = Frame::dropped_batches(dropped_batches.encode());
        keep(&mut state.dropped_batches, dropped_batches);

        let buried = |group: &crate::group::Group| {
            group.tombstone.is_some_and(|place| leaving.contains(&place.segment))
        };
        // Forget the removed groups whose tombstone is dropped, because no segment has their
        // entries any more.
        state.groups.retain(|id, group| !buried(group) || tombstones.contains(id));

        let frames = vec![(state.ticket(), frame)];
        let done = Done::new(Box::new(move |result| {
            // The caller may have stopped waiting.
            let _ = durable.send(result);
        }));
        let done = Some(done);
        let room = Some(room);
        state.enqueue(Write { frames, dying: Dying::default(), done, room });
        leaving
    };

    shared.work.notify_one();
    answer.await.unwrap_or_else(|_| Err(shared.stopped()))?;
    Ok(leaving)
}

/// Removes a segment's file, durably.
pub(super) async fn remove(shared: &Shared, sequence: u64) -> io::Result<()> {
    let path = segment::path(&shared.config.dir, sequence);
    let file = shared.files.take(sequence)?;
    let is_bad = shared.state.lock().bad_segments.remove(&sequence);
    let given = if is_bad {
        shared.pool.discard(&path, file).await
    } else {
        shared.pool.give(&path, file).await
    };
    shared.files.left(sequence);
    given?;
    tracing::debug!(segment = sequence, "log segment dropped");
    Ok(())
}

/// The truncations and removals in these adjacent segments that still hide entries of older
/// segments, not counting older segments that are `leaving`.
pub(super) async fn needed_shadows(
    shared: &Shared,
    sources: &[u64],
    leaving: &BTreeSet<u64>,
) -> Vec<Shadow> {
    let (mut shadows, older) = {
        let state = shared.state.lock();
        let known = sources.iter().filter_map(|sequence| state.segments.get(sequence));
        let shadows: Vec<Shadow> = known.flat_map(|known| known.shadows.clone()).collect();
        let order = state.in_order();
        let older = order.into_iter().take_while(|sequence| !sources.contains(sequence));
        (shadows, older.filter(|sequence| !leaving.contains(sequence)).collect::<Vec<_>>())
    };
    let mut needed = Vec::new();
    for sequence in older {
        if shadows.is_empty() {
            break;
        }
        let directory = directory_of(shared, sequence).await.unwrap_or_else(|error| {
            tracing::debug!(segment = sequence, %error, "cannot read the footer of a log segment");
            postpone(&mut shared.state.lock(), &sources.iter().copied().collect());
            None
        });
        let (here, rest) = shadows.into_iter().partition(|shadow| match &directory {
            Some(directory) => {
                directory.parts.get(&shadow.group).is_some_and(|part| falls_on(shadow, part))
            }
            // The directory in the segment's footer is damaged or unreadable, so assume that the
            // segment has entries that the shadow hides.
            None => true,
        });
        needed.extend::<Vec<Shadow>>(here);
        shadows = rest;
    }
    needed
}

/// Whether `part`, a group's share of an older segment, has a frame that the shadow hides.
fn falls_on(shadow: &Shadow, part: &Part) -> bool {
    match shadow.from {
        Some(from) => part.reaches(from),
        None => part.count > 0 || part.marks().next().is_some(),
    }
}

/// The directory of a segment; `None` when it is damaged.
async fn directory_of(shared: &Shared, sequence: u64) -> io::Result<Option<Directory>> {
    let known: Option<(Header, Option<Trailer>, Directory)> = {
        let state = shared.state.lock();
        state
            .segments
            .get(&sequence)
            .map(|known| (known.header, known.trailer(), known.directory.clone()))
    };
    let Some((header, trailer, directory)) = known else { return Ok(Some(Directory::default())) };
    match (trailer, shared.file(sequence)?) {
        (None, _) => Ok(Some(directory)),
        (Some(trailer), Some(file)) => trailer.read_directory(&*file, &header).await,
        (Some(_), None) => Ok(Some(Directory::default())),
    }
}

/// Builds the frame for a shadow: a truncation or a tombstone.
pub(super) fn frame_of(shadow: &Shadow) -> Frame {
    let what = match shadow.from {
        Some(from) => What::Truncate { from },
        None => What::Remove,
    };
    Frame::bare(shadow.group, what)
}
