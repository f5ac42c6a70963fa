//! Handles corruption that is found while the log runs: marks entries as faulty, and stores the
//! repairs of faulty and of unreadable entries.
//!
//! Invariants: an entry is marked as faulty only if the index still points to the damaged place. A
//! repair never changes an entry; it restores bytes that match the entry's checksum. A damaged
//! footer is rebuilt from its segment's blocks. Must not fetch from peers, which is the job of
//! `raft/src/repair.rs`.

use std::io;

use tokio::sync::oneshot;
use tristream_base::disk::File;
use tristream_base::tasks::Kind;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;

use super::fetch::unless_cut_off;
use super::frame::{Frame, Head};
use super::group::{Dying, Place};
use super::scan::{Next, Scanner};
use super::segment::directory::Position;
use super::segment::footer::{Trailer, offset_of};
use super::segment::{Directory, Header, footer, name};
use super::state::{Done, Stage, State, Write, removed};
use super::{Entry, EntryId, EntryKind, Faulty, Shared, segment_writer};

impl Shared {
    /// Handles an entry that a reader found damaged at `place`, with its `head` if that is intact.
    /// Marks the entry as faulty and returns that error. Returns `Ok` if the entry has moved
    /// meanwhile, so that the caller reads it again.
    #[boxed]
    pub(super) async fn suspect(
        &self,
        group: GroupId,
        id: EntryId,
        place: Place,
        head: Option<Head>,
    ) -> io::Result<()> {
        let is_lost = head.is_none();
        if is_lost
            && (self.repair_footer(place.segment).await?
                || self.is_elsewhere(group, id, place).await?)
        {
            return Ok(());
        }
        let mut state = self.state.lock();
        if !lies_at(&state, group, id, place) {
            return Ok(());
        }
        let index = id.index;
        if self.mark_faulty(&mut state, group, index, head) {
            drop(state);
            let segment = name(place.segment);
            tracing::warn!(%group, index, segment, at = place.offset, "log entry is damaged on disk");
        }
        Err(Faulty { group, index }.error())
    }

    /// Marks an entry as faulty, if the log still has it. Returns whether the mark is new.
    pub(super) fn mark_faulty(
        &self,
        state: &mut State,
        group: GroupId,
        index: u64,
        head: Option<Head>,
    ) -> bool {
        let known = state.groups.get_mut(&group).filter(|known| known.id(index).is_some());
        let is_new = known.is_some_and(|known| known.faulty.insert(index, head).is_none());
        if is_new {
            self.metrics.observe_faulty();
        }
        is_new
    }

    /// Whether the footer now gives the entry an offset other than `place`. That happens if another
    /// task rebuilt the footer after the reader had looked up the place.
    async fn is_elsewhere(&self, group: GroupId, id: EntryId, place: Place) -> io::Result<bool> {
        let known = {
            let state = self.state.lock();
            let group = state.groups.get(&group);
            // The place of a repair is in memory, not in the footer.
            let group = group.filter(|known| known.place(id.index).is_none());
            let run = group.and_then(|known| known.run(id.index)).copied();
            let run = run.filter(|run| run.segment == place.segment);
            let segment = state.segments.get(&place.segment);
            run.zip(segment.and_then(|known| known.trailer()))
        };
        let (Some((run, trailer)), Some(file)) = (known, self.file(place.segment)?) else {
            return Ok(false);
        };
        let at = run.table_at + (id.index - run.first);
        let positions = trailer.read_positions(&*file, at, 1).await?;
        Ok(positions.first().is_some_and(|found| offset_of(*found) != place.offset))
    }

    pub(super) async fn repair(&self, group: GroupId, entry: Entry) -> io::Result<()> {
        let room = self.room_for(entry.payload.len()).await?;
        let (durable, answer) = oneshot::channel();
        let index = entry.id.index;
        let frame = Frame::repair(group, entry);
        {
            let mut state = self.state.lock();
            if !check_repair(&mut state, group, &frame)? {
                return Ok(());
            }

            // The committer ends a bad segment before it writes this repair.
            let bad_segment = segment_to_replace(&state, group, index);
            state.bad_segments.extend(bad_segment);

            let frames = vec![(state.ticket(), frame)];
            let done = Done::new(Box::new(move |result| {
                // The caller may have stopped waiting.
                let _ = durable.send(result);
            }));
            let done = Some(done);
            let room = Some(room);
            state.enqueue(Write { frames, dying: Dying::default(), done, room });
        }
        self.work.notify_one();
        answer.await.unwrap_or_else(|_| Err(self.stopped()))?;
        self.metrics.observe_repaired();

        // The entry may have kept its segment from being rewritten.
        self.compaction.notify_one();
        Ok(())
    }

    /// Forgets a repair that is itself damaged, and marks its entry as faulty again.
    pub(super) fn forget_repair(&self, group: GroupId, index: u64, place: Place) {
        let mut state = self.state.lock();
        if let Some(known) = state.groups.get_mut(&group)
            && known.repairs.get(&index) == Some(&place)
        {
            known.repairs.remove(&index);
            known.faulty.insert(index, None);
        }
    }

    /// Checks the footer of a sealed segment, and rebuilds it from the blocks if it is damaged or
    /// unreadable. Returns `true` if the caller must repeat its lookup, because the footer was
    /// rebuilt or the segment was removed. A failed write or sync stops the node.
    #[boxed]
    pub(super) async fn repair_footer(&self, sequence: u64) -> io::Result<bool> {
        let Ok(_alone) = self.footer_repair.acquire().await else { return Err(self.stopped()) };
        let known = {
            let state = self.state.lock();
            state.segments.get(&sequence).and_then(|segment| {
                Some((segment.header, segment.trailer()?, segment.len, segment.last_batch))
            })
        };
        let Some((header, trailer, len, last_batch)) = known else { return Ok(false) };
        let Some(file) = self.file(sequence)? else { return Ok(true) };

        let intact = unless_cut_off(is_intact(&*file, &header, trailer).await);
        if let Ok(Some(true)) = intact {
            return Ok(false);
        }

        let Some(directory) = unless_cut_off(self.scan_again(&header, len).await)?.flatten() else {
            // If the footer could not be read, report the disk's error.
            return Err(intact.err().unwrap_or_else(|| footer::lost(&header)));
        };
        let encoded = footer::encode(&header, &directory, len, last_batch);
        let written = async {
            segment_writer::write_footer(&*file, &encoded).await?;
            file.sync().await
        };
        written.await.inspect_err(|error| self.tasks.failed(Kind::LogMaintenance, error))?;

        // The new footer may list different checkpoints than the old one, because recovery leaves
        // out damaged ones. Its sections may therefore have moved, so store the new trailer. Each
        // entry keeps its row in the table.
        let mut state = self.state.lock();
        if let Some(segment) = state.segments.get_mut(&sequence) {
            segment.stage = Stage::Sealed(encoded.trailer);
            segment.is_footer_rebuilt = true;

            // A write does not mend every bad sector.
            if intact.is_err() {
                self.files.keep_footer(sequence, &encoded);
                state.bad_segments.insert(sequence);
                self.compaction.notify_one();
            }
        }
        drop(state);

        self.metrics.observe_footer_repaired();
        tracing::warn!(segment = name(sequence), "rewrote the damaged footer of a log segment");
        Ok(true)
    }

    /// Reads `count` positions from a footer's table, from row `at` on. Returns `None` if the
    /// footer was damaged and has been rebuilt, in which case the caller must look up the entry
    /// again.
    pub(super) async fn positions(
        &self,
        file: &dyn File,
        segment: u64,
        trailer: &Trailer,
        at: u64,
        count: u64,
    ) -> io::Result<Option<Vec<Position>>> {
        let positions = unless_cut_off(trailer.read_positions(file, at, count).await)?;
        if positions.is_none() {
            self.repair_footer(segment).await?;
        }
        Ok(positions)
    }

    /// Rebuilds a segment's directory from its blocks. Returns `None` if a block is damaged.
    async fn scan_again(&self, header: &Header, len: u64) -> io::Result<Option<Directory>> {
        let Some(file) = self.file(header.sequence)? else { return Ok(None) };
        let mut scanner = Scanner::new(file, *header, len);
        let mut directory = Directory::default();
        while scanner.at < len {
            let Next::Block(block) = scanner.next().await? else { return Ok(None) };
            for found in block.frames {
                directory.note(&found.head, found.offset);
            }
        }
        Ok(Some(directory))
    }

    /// Reads the entries of a sealed segment whose heads lie in `from..to`, one by one, so that
    /// damaged and unreadable ones are marked.
    pub(super) async fn check_entries(&self, sequence: u64, from: u64, to: u64) -> io::Result<()> {
        let runs: Vec<_> = {
            let state = self.state.lock();
            let here = |(&id, group): (&GroupId, &super::group::Group)| {
                let runs = group.runs().filter(|run| run.segment == sequence);
                runs.map(|run| (id, *run)).collect::<Vec<_>>()
            };
            state.groups.iter().flat_map(here).collect()
        };
        let trailer = self.state.lock().segments.get(&sequence).and_then(|known| known.trailer());
        let (Some(trailer), Some(file)) = (trailer, self.file(sequence)?) else { return Ok(()) };
        for (group, run) in runs {
            let positions = trailer.read_positions(&*file, run.table_at, run.count).await?;
            for (index, position) in (run.first..).zip(positions) {
                if (from..to).contains(&offset_of(position)) {
                    // The read marks the entry, so its error says nothing more.
                    let _ = self.read(group, index..index + 1, 1).await;
                }
            }
        }
        Ok(())
    }
}

/// Whether a footer is as it was written.
async fn is_intact(file: &dyn File, header: &Header, trailer: Trailer) -> io::Result<bool> {
    let same = Trailer::read(file, header).await? == Some(trailer);
    let directory = trailer.read_directory(file, header).await?.is_some();
    Ok(same && directory && trailer.table_is_intact(file, header).await?)
}

/// Whether the index says that this entry lies at `place`.
pub(super) fn lies_at(state: &State, group: GroupId, id: EntryId, place: Place) -> bool {
    let Some(known) = state.groups.get(&group) else { return false };
    if known.id(id.index) != Some(id) {
        return false;
    }
    match known.place(id.index) {
        Some(at) => at == place,
        None => known.run(id.index).is_some_and(|run| {
            run.segment == place.segment
                && state
                    .segments
                    .get(&run.segment)
                    .is_some_and(|segment| matches!(segment.stage, Stage::Sealed(_)))
        }),
    }
}

/// The segment of an entry whose bytes would stop a scan: they are unreadable, or lack their head.
/// A scan passes over a damaged payload.
fn segment_to_replace(state: &State, group: GroupId, index: u64) -> Option<u64> {
    let known = state.groups.get(&group)?;
    let has_intact_head = known.faulty.get(&index).is_some_and(Option::is_some);
    if has_intact_head {
        return None;
    }

    let place = known.place(index).map(|place| place.segment);
    place.or_else(|| Some(known.run(index)?.segment))
}

/// Whether the entry in this frame is faulty or unreadable here; an error when the frame holds
/// another entry.
fn check_repair(state: &mut State, group: GroupId, frame: &Frame) -> io::Result<bool> {
    if let Some(stop) = &state.stop {
        return Err(stop.error());
    }
    let Some((id, kind)) = frame.head.entry() else { return Ok(false) };
    let Some(known) = state.groups.get(&group) else { return Ok(false) };
    if known.removed {
        return Err(removed(group));
    }
    let faulty = known.faulty.get(&id.index);
    if faulty.is_none() && !known.unreadable.contains(&id.index) {
        return Ok(false);
    }

    let damaged_head = faulty.copied().flatten();
    let same = known.id(id.index) == Some(id)
        && damaged_head.is_none_or(|head| is_same(&head, id, kind, &frame.head));
    if same {
        Ok(true)
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "group {group}: the replacement does not match the damaged entry at {}",
                id.index
            ),
        ))
    }
}

fn is_same(damaged: &Head, id: EntryId, kind: EntryKind, given: &Head) -> bool {
    damaged.entry() == Some((id, kind))
        && (damaged.len, damaged.payload_crc) == (given.len, given.payload_crc)
        && damaged.stamp_ms == given.stamp_ms
}
