//! Reading entries: from the hot cache, else from their segments.
//!
//! Invariant: a returned entry has the group and id that the caller asked for, and matches its
//! checksums. Otherwise the read fails, and the index marks the entry as faulty or as unreadable.
//! Must not change which entries there are.

mod again;
pub(super) mod ahead;
mod checkpoint;
pub(super) mod failed;
mod flip;
pub(super) mod watched;

use std::io;
use std::ops::Range;

use tokio::time::Instant;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;

use self::ahead::Share;
use super::fetch::{Fetched, Wanted, fetch};
use super::frame::{HEAD_BYTES, Head};
use super::group::{Group, Place};
use super::segment::directory::Position;
use super::segment::footer::{Trailer, offset_of};
use super::state::{State, Stop, removed};
use super::{Entry, EntryId, Faulty, Shared};

/// Most entries that one step reads from a segment.
const ENTRIES_MAX: u64 = 4096;
/// How many times a read is retried when an entry is not where the index said, which happens if
/// compaction has rewritten the segment meanwhile.
const TRIES_MAX: usize = 16;

/// What to read next.
enum Chunk {
    /// There is nothing more.
    End,
    Memory(Vec<Entry>),
    /// Entries of one segment whose places are known.
    Places {
        segment: u64,
        salt: u32,
        wanted: Vec<(EntryId, Wanted)>,
    },
    /// Entries of one segment whose places are in its footer.
    Run {
        segment: u64,
        salt: u32,
        trailer: Trailer,
        table_at: u64,
        /// How many entries the whole run has.
        entries: u64,
        ids: Vec<EntryId>,
    },
    Faulty(Faulty),
}

/// How far a read has come.
struct Progress {
    entries: Vec<Entry>,
    next: u64,
    end: u64,
    bytes_left: usize,
}

impl Progress {
    /// How many of the next entries, with payloads of these lengths, still fit. The first entry of
    /// a read always fits.
    fn admits(&self, lens: impl Iterator<Item = usize>) -> usize {
        let mut count = 0;
        let mut left = self.bytes_left;
        for len in lens {
            let bytes = len + HEAD_BYTES;
            if bytes > left && (count > 0 || !self.entries.is_empty()) {
                break;
            }
            left = left.saturating_sub(bytes);
            count += 1;
        }
        count
    }

    fn push(&mut self, entry: Entry) {
        self.next = entry.id.index + 1;
        self.bytes_left = self.bytes_left.saturating_sub(entry.payload.len() + HEAD_BYTES);
        self.entries.push(entry);
    }

    fn is_done(&self) -> bool {
        self.next >= self.end || (self.bytes_left == 0 && !self.entries.is_empty())
    }
}

impl Shared {
    pub(super) fn read_from_memory(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        let count = range.end.checked_sub(range.start)?;
        let Ok(Chunk::Memory(entries)) = plan(&self.state.lock(), group, range, bytes_max) else {
            return None;
        };
        let bytes: usize = entries.iter().map(|entry| entry.payload.len() + HEAD_BYTES).sum();
        (entries.len() as u64 == count && (count == 1 || bytes <= bytes_max)).then_some(entries)
    }

    pub(super) async fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        let mut progress = Progress {
            entries: Vec::new(),
            next: range.start,
            end: range.end,
            bytes_left: bytes_max,
        };
        let mut tries = 0;
        while !progress.is_done() {
            let before = progress.next;
            let more = match self.step(group, &mut progress).await {
                Ok(more) => more,
                // Return the entries read so far. If the error persists, the next call reports it.
                Err(_) if !progress.entries.is_empty() => false,
                Err(error) => return Err(error),
            };
            if !more {
                break;
            }
            tries = if progress.next > before { 0 } else { tries + 1 };
            if tries > TRIES_MAX {
                let index = progress.next;
                return Err(io::Error::other(format!(
                    "group {group}: entry {index} is being moved faster than it can be read: try \
                     again"
                )));
            }
        }
        Ok(progress.entries)
    }

    /// Reads some more entries; `false` when the read is complete.
    async fn step(&self, group: GroupId, progress: &mut Progress) -> io::Result<bool> {
        let range = progress.next..progress.end;
        let chunk = plan(&self.state.lock(), group, range, progress.bytes_left)?;
        let read = self.read_chunk(group, chunk, progress).await;
        read.map_err(|error| self.blame(group, progress.next, error))
    }

    async fn read_chunk(
        &self,
        group: GroupId,
        chunk: Chunk,
        progress: &mut Progress,
    ) -> io::Result<bool> {
        match chunk {
            Chunk::End => Ok(false),
            Chunk::Memory(entries) => {
                let all = entries.len();
                let admitted = progress.admits(entries.iter().map(|entry| entry.payload.len()));
                entries.into_iter().take(admitted).for_each(|entry| progress.push(entry));
                Ok(admitted == all)
            }
            Chunk::Places { segment, salt, wanted } => {
                self.read_places(group, segment, salt, &wanted, progress).await
            }
            Chunk::Run { segment, salt, trailer, table_at, entries, ids } => {
                let Some(file) = self.file(segment)? else { return Ok(true) };
                let count = ids.len() as u64;
                let found = self.positions(&*file, segment, &trailer, table_at, count).await?;
                let Some(positions) = found else { return Ok(true) };

                let place = |(id, position): (EntryId, Position)| {
                    (id, Wanted { offset: offset_of(position), len: position.len })
                };
                let wanted: Vec<_> = ids.into_iter().zip(positions).map(place).collect();

                let count = progress.admits(wanted.iter().map(|(_, it)| it.len as usize));
                let next = Vec::from_iter(wanted[..count].iter().map(|(_, it)| *it));
                let share = Share { group, entries, segment, segment_bytes: trailer.blocks_end };
                let ahead = self.read_ahead.lock().plan(share, &next, Instant::now());
                for range in ahead {
                    file.read_ahead(range).await;
                }
                drop(file);

                self.read_places(group, segment, salt, &wanted, progress).await
            }
            Chunk::Faulty(faulty) => Err(faulty.error()),
        }
    }

    #[boxed]
    async fn read_places(
        &self,
        group: GroupId,
        segment: u64,
        salt: u32,
        all: &[(EntryId, Wanted)],
        progress: &mut Progress,
    ) -> io::Result<bool> {
        let admitted_count = progress.admits(all.iter().map(|(_, wanted)| wanted.len as usize));
        let admitted = &all[..admitted_count];
        let more = admitted_count == all.len();
        let Some(file) = self.file(segment)? else { return Ok(true) };
        let wanted: Vec<Wanted> = admitted.iter().map(|(_, wanted)| *wanted).collect();
        let fetched = fetch(&*file, salt, &wanted).await;
        drop(file);
        for ((id, wanted), fetched) in admitted.iter().zip(fetched) {
            match fetched {
                Fetched::Frame(head, payload) if is_entry(&head, group, *id) => {
                    let Some((id, kind)) = head.entry() else { continue };
                    progress.push(Entry { id, kind, stamp_ms: head.stamp_ms, payload });
                }
                Fetched::Failed(error) => return Err(error),
                fetched => {
                    let place = Place { segment, offset: wanted.offset };
                    let head = match fetched {
                        Fetched::Payload(head) if is_entry(&head, group, *id) => Some(head),
                        _ => None,
                    };
                    self.suspect(group, *id, place, head).await?;
                    return Ok(true);
                }
            }
        }
        Ok(more)
    }

    /// The file of a segment; `None` when compaction removed the segment meanwhile.
    pub(super) fn file(
        &self,
        segment: u64,
    ) -> io::Result<Option<std::sync::Arc<dyn tristream_base::disk::File>>> {
        match self.files.get(segment) {
            Ok(file) => {
                let health = self.read_health.clone();
                let metrics = self.metrics.clone();
                let footer = self.files.footer(segment);
                let watched = watched::Watched { file, segment, footer, health, metrics };
                Ok(Some(std::sync::Arc::new(watched)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if self.state.lock().segments.contains_key(&segment) {
                    Err(error)
                } else {
                    Ok(None)
                }
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether a head is that of this entry, or of its repair.
pub(super) fn is_entry(head: &Head, group: GroupId, id: EntryId) -> bool {
    head.group == group && head.entry().is_some_and(|(found, _)| found == id)
}

/// What to read next, and from where.
fn plan(state: &State, group: GroupId, range: Range<u64>, bytes_max: usize) -> io::Result<Chunk> {
    if let Some(stop @ Stop::Failed(_)) = &state.stop {
        return Err(stop.error());
    }
    let Some(known) = state.groups.get(&group) else { return Ok(Chunk::End) };
    if known.removed {
        return Err(removed(group));
    }

    let index = range.start;
    let first = known.first();
    if index < first {
        let why = format!("group {group}: entry {index} was purged, the first is {first}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    let end = range.end.min(known.next());
    if index >= end {
        return Ok(Chunk::End);
    }

    let memory = in_memory(known, index..end, bytes_max);
    if !memory.is_empty() {
        return Ok(Chunk::Memory(memory));
    }
    if known.faulty.contains_key(&index) {
        return Ok(Chunk::Faulty(Faulty { group, index }));
    }

    // Stop before the next repaired entry, which is stored elsewhere, or the next faulty one, which
    // cannot be read.
    let odd = known.repairs.keys().chain(known.faulty.keys()).copied();
    let end = odd.filter(|odd| *odd > index).min().map_or(end, |odd| end.min(odd));
    let end = end.min(index + ENTRIES_MAX);
    if known.repairs.contains_key(&index) {
        return places(state, group, known, index..index + 1);
    }

    let run = known.run(index);
    if run.is_some_and(|run| run.end() == index + 1) && planted!(LostAtBorder) {
        return plan(state, group, index + 1..range.end, bytes_max);
    }
    match run {
        Some(run) => {
            let Some(account) = state.segments.get(&run.segment) else {
                return Err(nowhere(group, index));
            };
            let Some(trailer) = account.trailer() else { return Err(nowhere(group, index)) };
            let ids = (index..end.min(run.end())).filter_map(|index| known.id(index));
            Ok(Chunk::Run {
                segment: run.segment,
                salt: account.header.salt,
                trailer,
                table_at: run.table_at + (index - run.first),
                entries: run.count,
                ids: ids.collect(),
            })
        }
        None => places(state, group, known, index..end),
    }
}

/// The entries at the beginning of `range` whose payloads are in memory.
fn in_memory(known: &Group, range: Range<u64>, bytes_max: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for index in range {
        let Some(slot) = known.slot(index) else { break };
        let (Some((kind, payload)), Some(id)) = (&slot.payload, known.id(index)) else { break };
        bytes += payload.len();
        if bytes > bytes_max && !entries.is_empty() {
            break;
        }
        entries.push(Entry { id, kind: *kind, stamp_ms: slot.stamp_ms, payload: payload.clone() });
    }
    entries
}

/// The entries at the beginning of `range` whose places the index knows and that lie in one
/// segment.
fn places(state: &State, group: GroupId, known: &Group, range: Range<u64>) -> io::Result<Chunk> {
    let first = range.start;
    let place = known.place(first).ok_or_else(|| nowhere(group, first))?;
    let segment = place.segment;
    let account = state.segments.get(&segment).ok_or_else(|| nowhere(group, first))?;
    let mut wanted = Vec::new();
    for index in range {
        let place = known.place(index).filter(|place| place.segment == segment);
        let (Some(place), Some(id)) = (place, known.id(index)) else { break };
        let slot = known.slot(index);
        if slot.is_some_and(|slot| slot.payload.is_some()) {
            break;
        }
        let len = slot.map_or(0, |slot| slot.len);
        wanted.push((id, Wanted { offset: place.offset, len }));
    }
    if wanted.is_empty() {
        return Err(nowhere(group, first));
    }
    Ok(Chunk::Places { segment, salt: account.header.salt, wanted })
}

/// The error for an inconsistent index, which would be a bug.
fn nowhere(group: GroupId, index: u64) -> io::Error {
    super::segment::damaged(format!("group {group}: entry {index} cannot be found"))
}
