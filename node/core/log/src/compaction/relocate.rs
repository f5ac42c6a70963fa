//! Copies marks that must outlive their segment to the end of the log. These are the newest vote,
//! purge point, committed id and checkpoints of every group, including idle groups, as well as
//! repairs and tombstones.
//!
//! Invariant: when `relocate` returns, the new copies are durable and the index points to them. A
//! mark that cannot be read stays where it is. Must not remove anything.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use tokio::sync::oneshot;
use tristream_proto::domain::GroupId;

use crate::frame::{Frame, What};
use crate::group::{Dying, Group, Place};
use crate::state::{Done, State, Write};
use crate::{EntryId, Shared};

/// Copies the live marks in `sources` to the end of the log, and writes new tombstones for
/// `tombstones`. Returns the segments that still have live marks, which could not be read.
pub(crate) async fn relocate(
    shared: &Arc<Shared>,
    sources: &BTreeSet<u64>,
    tombstones: &BTreeSet<GroupId>,
) -> io::Result<BTreeSet<u64>> {
    let concerned: Vec<GroupId> = {
        let state = shared.state.lock();
        let groups = state
            .groups
            .iter()
            .filter(|(id, group)| group.lives_in(sources) || tombstones.contains(id));
        groups.map(|(id, _)| *id).collect()
    };
    let mut answers = Vec::new();
    let mut unreadable = BTreeSet::new();
    for group in concerned {
        relocate_large(shared, group, sources, &mut answers, &mut unreadable).await?;
        let room = shared.room_for(small_bytes(shared, group, sources)).await?;
        let mut state = shared.state.lock();
        let mut frames = small(&state, group, sources);
        if tombstones.contains(&group) {
            frames.push(Frame::bare(group, What::Remove));
        }
        if !frames.is_empty() {
            answers.push(enqueue(&mut state, frames, room)?);
            shared.work.notify_one();
        }
    }
    relocate_dropped_batches(shared, sources, &mut answers).await?;
    for answer in answers {
        answer.await.unwrap_or_else(|_| Err(shared.stopped()))?;
    }
    Ok(unreadable)
}

type Answer = oneshot::Receiver<io::Result<()>>;

fn enqueue(
    state: &mut State,
    frames: Vec<Frame>,
    room: tokio::sync::OwnedSemaphorePermit,
) -> io::Result<Answer> {
    if let Some(stop) = &state.stop {
        return Err(stop.error());
    }
    let (durable, answer) = oneshot::channel();
    let done = Done::new(Box::new(move |result| {
        // The caller may have stopped waiting.
        let _ = durable.send(result);
    }));
    let frames = frames.into_iter().map(|frame| (state.ticket(), frame)).collect();
    let done = Some(done);
    let room = Some(room);
    state.enqueue(Write { frames, dying: Dying::default(), done, room });
    Ok(answer)
}

fn small_bytes(shared: &Shared, group: GroupId, sources: &BTreeSet<u64>) -> usize {
    small(&shared.state.lock(), group, sources).iter().map(Frame::bytes).sum()
}

/// Builds new frames for the group's purge point, vote and committed id, if they are stored in
/// `sources`. The values come from memory, and may be newer than the stored ones.
fn small(state: &State, id: GroupId, sources: &BTreeSet<u64>) -> Vec<Frame> {
    let Some(group) = state.groups.get(&id) else { return Vec::new() };
    let here = |place: Option<Place>| place.is_some_and(|place| sources.contains(&place.segment));
    let mut frames = Vec::new();
    if let Some(kept) = group.purged.as_ref().filter(|kept| here(kept.place)) {
        frames.push(Frame::bare(id, What::Purge { upto: kept.value }));
    }
    if let Some(kept) = group.vote.as_ref().filter(|kept| here(kept.place)) {
        frames.push(Frame::new(id, What::Vote, kept.value.clone()));
    }
    if let Some(kept) = group.committed.as_ref().filter(|kept| here(kept.place)) {
        frames.push(Frame::bare(id, What::Committed { committed: kept.value }));
    }
    frames
}

/// Relocates a group's checkpoints and repairs, which must first be read from the disk. Adds the
/// segments where that fails to `unreadable`.
async fn relocate_large(
    shared: &Arc<Shared>,
    id: GroupId,
    sources: &BTreeSet<u64>,
    answers: &mut Vec<Answer>,
    unreadable: &mut BTreeSet<u64>,
) -> io::Result<()> {
    let places: Vec<(What, Place)> = {
        let state = shared.state.lock();
        let Some(group) = state.groups.get(&id) else { return Ok(()) };
        large(group, sources)
    };
    for (what, place) in places {
        // A failing read can be slow, and the segment has to stay anyway.
        if unreadable.contains(&place.segment) {
            continue;
        }

        let frame = match read_mark(shared, id, what, place).await {
            Ok(Some(frame)) => frame,
            Ok(None) => continue,
            Err(error) => {
                tracing::debug!(segment = place.segment, %error, "cannot relocate a mark");
                unreadable.insert(place.segment);
                continue;
            }
        };

        let room = shared.room_for(frame.payload.len()).await?;
        let mut state = shared.state.lock();
        // Skip the mark if a newer one has replaced it, or a purge has removed it, while it was
        // being read.
        if state.groups.get(&id).and_then(|group| place_of(group, what)) == Some(place) {
            answers.push(enqueue(&mut state, vec![frame], room)?);
            shared.work.notify_one();
        }
    }
    Ok(())
}

/// Where a checkpoint or a repair lies now.
fn place_of(group: &Group, what: What) -> Option<Place> {
    match what {
        What::Checkpoint { applied } => group.checkpoint(applied)?.place,
        What::Repair { id, .. } => group.repairs.get(&id.index).copied(),
        _ => None,
    }
}

/// Lists the group's checkpoints and repairs that are stored in `sources`.
fn large(group: &Group, sources: &BTreeSet<u64>) -> Vec<(What, Place)> {
    let here = |place: &Place| sources.contains(&place.segment);
    let checkpoints = group
        .checkpoints
        .iter()
        .filter_map(|kept| Some((What::Checkpoint { applied: kept.id }, kept.place.filter(here)?)));
    let repairs = group.repairs.iter().filter(|(_, place)| here(place));
    let repairs = repairs.map(|(&index, place)| {
        let id = group.id(index).unwrap_or(EntryId { index, ..EntryId::default() });
        (What::Repair { id, kind: crate::EntryKind::Blank }, *place)
    });
    checkpoints.chain(repairs).collect()
}

/// Reads a mark from its segment, or returns `None` if it is damaged. A damaged repair makes its
/// entry faulty again.
///
/// # Errors
/// The disk has failed, or the mark is a damaged checkpoint that the log has to keep.
pub(super) async fn read_mark(
    shared: &Shared,
    id: GroupId,
    what: What,
    place: Place,
) -> io::Result<Option<Frame>> {
    if let What::Checkpoint { applied } = what {
        return read_checkpoint(shared, id, applied, place).await;
    }

    let read = shared.frame_at(place).await;
    let read = read.map(|frame| frame.filter(|frame| frame.head.group == id));
    if let What::Repair { id: entry, .. } = what {
        match read {
            Ok(Some(_)) => {}
            Ok(None) => shared.forget_repair(id, entry.index, place),
            Err(_) => shared.mark_unreadable(id, entry.index),
        }
    }
    read
}

async fn read_checkpoint(
    shared: &Shared,
    id: GroupId,
    applied: EntryId,
    place: Place,
) -> io::Result<Option<Frame>> {
    let error = match shared.checkpoint_at(id, applied, place).await {
        Ok(frame) => return Ok(frame),
        Err(error) => error,
    };

    let state = shared.state.lock();
    let is_kept = state.groups.get(&id).is_some_and(|group| group.checkpoint(applied).is_some());
    if is_kept {
        // The kind `InvalidData` would make compaction give up the segment for good.
        return Err(io::Error::other(error.to_string()));
    }
    tracing::warn!(%error, "a checkpoint is left out");
    Ok(None)
}

/// Copies the list of dropped batches to the end of the log, if it is stored in `sources`.
async fn relocate_dropped_batches(
    shared: &Arc<Shared>,
    sources: &BTreeSet<u64>,
    answers: &mut Vec<Answer>,
) -> io::Result<()> {
    let dropped_batches = |state: &State| {
        let kept = state.dropped_batches.as_ref()?;
        let here = kept.place.is_some_and(|place| sources.contains(&place.segment));
        here.then(|| Frame::dropped_batches(kept.value.encode()))
    };
    let bytes = dropped_batches(&shared.state.lock()).map_or(0, |frame| frame.payload.len());
    if bytes == 0 {
        return Ok(());
    }
    let room = shared.room_for(bytes).await?;
    let mut state = shared.state.lock();
    if let Some(frame) = dropped_batches(&state) {
        answers.push(enqueue(&mut state, vec![frame], room)?);
        shared.work.notify_one();
    }
    Ok(())
}
