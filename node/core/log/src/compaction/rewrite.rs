//! Rewrites adjacent sealed segments into one file that holds only what is live, group by group.
//!
//! This frees the space of dead frames, and stores the entries of a group next to each other, so
//! that reading one group is fast and its space comes back in one piece.
//!
//! ```text
//!  list      under the lock: which entries and marks are live               (copy_list)
//!  copy      a portion of some groups at a time, read in the order of the
//!            old files, written in the order of groups, into NNN.seg.tmp    (copy)
//!  finish    write the footer, sync, rename; then point the index to the
//!            new file, then remove the old ones
//! ```
//!
//! A rewrite is crash-safe without a manifest. The new file's header says which batches it covers,
//! and once the file has its final name, it replaces all older segments that hold any of these
//! batches. Invariants:
//! - The new file holds, bit for bit, everything that was live when the list was made.
//! - When the list is made, no queued write removes an entry of the source segments. If the list
//!   leaves out a mark that has been replaced, the replacement is durable before the new file gets
//!   its name; otherwise a crash could lose both.
//! - Changes made after the list are stored in newer segments.
//!
//! If the copy fails, the old segments stay as they are.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use tokio::sync::oneshot;
use tristream_base::disk::Open;
use tristream_proto::domain::GroupId;

use super::copy::{Copied, Copier};
use super::copy_list::Plan;
use super::pick;
use crate::committer::salt;
use crate::group::{Dying, Place};
use crate::segment::directory::Directory;
use crate::segment::footer::{self, Trailer};
use crate::segment::{self, Header};
use crate::segment_writer::{GROWS_BY, write_footer};
use crate::state::{Done, Segment, State, Write};
use crate::{Faulty, Shared};

/// A rewrite that frees little must leave room for this many segments: the active one and the next.
/// On a full disk, the node could not even save a vote.
const SEGMENTS_SPARED: u64 = 2;
/// A rewrite that is needed to free space must leave a smaller margin free: at most
/// `segment_bytes / SPARED_PART`.
const SPARED_PART: u64 = 16;

/// Rewrites these adjacent segments, given oldest first, unless the disk is too full for a copy.
///
/// # Errors
/// Fails only during or after the rename, when it is unknown which files exist. The log must then
/// stop.
pub(crate) async fn rewrite(shared: &Arc<Shared>, sources: &[u64]) -> io::Result<()> {
    match has_room(shared, sources).await {
        Ok(true) => {}
        Ok(false) => {
            tracing::debug!(
                ?sources,
                "log segments not rewritten: the disk has no space for a copy"
            );
            return Ok(());
        }
        Err(error) => return trouble(shared, sources, &error),
    }
    rewrite_now(shared, sources).await
}

/// Like [`rewrite`], for a caller that has found room for the copy.
pub(super) async fn rewrite_now(shared: &Arc<Shared>, sources: &[u64]) -> io::Result<()> {
    let shadows = pick::needed_shadows(shared, sources, &BTreeSet::new()).await;
    let Some(plan) = Plan::make(&mut shared.state.lock(), sources, shadows) else { return Ok(()) };

    let header = Header {
        salt: salt(&*shared.entropy),
        sequence: plan.sequence,
        log: shared.log,
        follows: plan.follows,
        whole_upto: plan.upto,
        rewritten: true,
    };
    let temporary = segment::temporary(&shared.config.dir, header.sequence);
    let written = match write(shared, &plan, header).await {
        Ok(written) => written,
        Err(error) => {
            // If this fails, the next open removes the file.
            let _ = shared.disk.remove(&temporary);
            return trouble(shared, sources, &error);
        }
    };

    // The copy lacks marks whose replacement was still queued. These replacements must be durable
    // before the copy gets its name: otherwise a crash could lose the old mark and the new one.
    if let Err(error) = all_queued_is_durable(shared).await {
        let _ = shared.disk.remove(&temporary);
        return trouble(shared, sources, &error);
    }

    // Once this rename is done, recovery may use the new file in place of the old ones.
    shared.disk.rename(&temporary, &segment::path(&shared.config.dir, header.sequence))?;
    // This sync is needed although no test fails without it: unlike a real disk, the simulated one
    // makes renames and removals durable in order.
    shared.disk.sync_dir(&shared.config.dir).await?;

    swap(&mut shared.state.lock(), sources, header, &written);
    shared.metrics.observe_rewritten(written.bytes);
    let after = written.len;
    tracing::debug!(?sources, into = header.sequence, after, "log segments rewritten");

    for &sequence in sources {
        pick::remove(shared, sequence).await?;
    }
    Ok(())
}

/// Whether the copy fits on the disk. If it frees more than it copies, the pool's spare files may
/// be deleted for it.
async fn has_room(shared: &Shared, sources: &[u64]) -> io::Result<bool> {
    let mut kept = 0;
    let mut used = 0;
    {
        let state = shared.state.lock();
        let marks = state.mark_bytes();
        for known in sources.iter().filter_map(|sequence| state.segments.get(sequence)) {
            kept += pick::compact_bytes(known, *marks.get(&known.header.sequence).unwrap_or(&0));
            used += pick::used_bytes(known);
        }
    }
    if kept * 2 >= used {
        return has_free(shared, kept + SEGMENTS_SPARED * shared.config.segment_bytes).await;
    }
    if !has_free(shared, bytes_needed(shared, kept)).await? {
        shared.pool.shed();
    }
    has_free(shared, bytes_needed(shared, kept)).await
}

async fn has_free(shared: &Shared, bytes: u64) -> io::Result<bool> {
    Ok(shared.disk.space(&shared.config.dir).await?.free_bytes >= bytes)
}

/// The free space that a copy of `kept` bytes needs, including its footer and concurrent writes.
pub(super) fn bytes_needed(shared: &Shared, kept: u64) -> u64 {
    let spared = (kept + 2 * GROWS_BY).min(shared.config.segment_bytes / SPARED_PART);
    kept + 4 * segment::ALIGN_BYTES + spared
}

/// Waits until all queued writes are durable, by queuing an empty write after them.
async fn all_queued_is_durable(shared: &Shared) -> io::Result<()> {
    let (durable, answer) = oneshot::channel();
    {
        let mut state = shared.state.lock();
        if let Some(stop) = &state.stop {
            return Err(stop.error());
        }
        let done = Done::new(Box::new(move |result| {
            // The compaction task may have ended and dropped the receiver.
            let _ = durable.send(result);
        }));
        let frames = Vec::new();
        let dying = Dying::default();
        state.enqueue(Write { frames, dying, done: Some(done), room: None });
    }
    shared.work.notify_one();
    answer.await.unwrap_or_else(|_| Err(shared.stopped()))
}

/// Logs why these segments are not rewritten, and leaves them as they are.
fn trouble(shared: &Shared, sources: &[u64], error: &io::Error) -> io::Result<()> {
    let mut state = shared.state.lock();
    // An interrupted copy needs no warning: the removals that interrupted it have requested another
    // pass.
    if state.stop.is_some() || error.kind() == io::ErrorKind::Interrupted {
        return Ok(());
    }

    // A faulty entry will be repaired, but other damage is permanent, so do not try these segments
    // again. On a full disk, each measurement starts another attempt.
    let is_permanent = error.kind() == io::ErrorKind::InvalidData && Faulty::of(error).is_none();
    let is_disk_full = error.kind() == io::ErrorKind::StorageFull;
    for sequence in sources {
        if let Some(known) = state.segments.get_mut(sequence) {
            known.stuck |= is_permanent;
            known.is_postponed |= !is_permanent && !is_disk_full;
        }
    }
    tracing::warn!(?sources, %error, "log segments not rewritten");
    Ok(())
}

/// A new segment: complete and synced, still under its temporary name.
struct Written {
    directory: Directory,
    trailer: Trailer,
    /// End of its blocks.
    len: u64,
    /// All bytes written.
    bytes: u64,
    /// Maps the old place of each mark to its new one.
    moved: BTreeMap<Place, Place>,
    /// The repairs that were copied as plain entries, each as group, index and old place.
    repaired: Vec<(GroupId, u64, Place)>,
}

async fn write(shared: &Arc<Shared>, plan: &Plan, header: Header) -> io::Result<Written> {
    let dir = &shared.config.dir;
    let temporary = segment::temporary(dir, header.sequence);
    // An earlier attempt that failed may have left this file behind.
    match shared.disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = shared.disk.open(&temporary, Open::New)?;
    let mut copier = Copier::begin(shared, file, header).await?;
    copier.copy(plan).await?;
    let Copied { writer, mut directory, moved, repaired } = copier.finish().await?;
    directory.number();
    let encoded = footer::encode(&header, &directory, writer.len, header.whole_upto);
    let footer_bytes = write_footer(&*writer.file, &encoded).await?;
    writer.file.sync().await?;
    let len = writer.len;
    let trailer = encoded.trailer;
    Ok(Written { directory, trailer, len, bytes: len + footer_bytes, moved, repaired })
}

/// Points the index to the new file, and forgets the sources.
fn swap(state: &mut State, sources: &[u64], header: Header, written: &Written) {
    let set: BTreeSet<u64> = sources.iter().copied().collect();
    let sequence = header.sequence;
    let mut account = Segment::new(header);
    account.len = written.len;
    account.last_batch = header.whole_upto;
    account.sealed(&written.directory, written.trailer);

    for (id, part) in &written.directory.parts {
        let Some(group) = state.groups.get_mut(id) else { continue };
        if group.removed {
            account.removed_bytes += part.bytes;
        }
        account.live_bytes += group.rewrite(&set, sequence, part);
        let run = group.runs().find(|run| run.segment == sequence);
        account.live_entries += run.map_or(0, |run| run.count);
        group.move_marks(&written.moved);
        let tombstone = group.tombstone.as_mut().filter(|at| set.contains(&at.segment));
        if part.removed
            && let Some(tombstone) = tombstone
        {
            tombstone.segment = sequence;
        }
    }

    for (id, index, place) in &written.repaired {
        if let Some(group) = state.groups.get_mut(id)
            && group.repairs.get(index) == Some(place)
        {
            group.repairs.remove(index);
        }
    }
    if let Some(dropped_batches) = &mut state.dropped_batches
        && let Some(to) = dropped_batches.place.and_then(|place| written.moved.get(&place))
    {
        dropped_batches.place = Some(*to);
    }

    for source in sources {
        let Some(old) = state.segments.remove(source) else { continue };
        account.dying += old.dying;
        state.rewritten.values_mut().filter(|by| *by == source).for_each(|by| *by = sequence);
        if old.dying > 0 {
            state.rewritten.insert(*source, sequence);
        }
    }

    // Forget the removed groups whose tombstone was not copied, because no older segment has frames
    // of them.
    let gone = |group: &crate::group::Group| {
        group.tombstone.is_some_and(|place| set.contains(&place.segment))
    };
    state.groups.retain(|_, group| !gone(group));

    let spent = i64::try_from(written.bytes).unwrap_or(i64::MAX);
    state.rewrite_budget = state.rewrite_budget.saturating_sub(spent);
    state.segments.insert(sequence, account);
}
