//! Copies live frames into a new segment.
//!
//! It works on one portion of entries at a time, which it reads in file order and writes sorted by
//! group and index. Invariants: it keeps to the configured rate, pauses while commits wait, and
//! syncs each block, so that a commit never waits for more than one block of the copy. Must not
//! change the index, except to mark what it cannot read.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tristream_base::disk::File;
use tristream_proto::domain::GroupId;

use super::copy_list::{Part, Piece, Plan};
use super::pick::frame_of;
use super::relocate::read_mark;
use crate::fetch::{Fetched, Wanted, fetch};
use crate::frame::{Frame, What};
use crate::group::Place;
use crate::pace::Pace;
use crate::read::is_entry;
use crate::segment::directory::Directory;
use crate::segment::footer::offset_of;
use crate::segment::{Header, damaged};
use crate::segment_writer::{Way, Writer};
use crate::{EntryId, Shared};

/// About how many bytes of entries the copy holds in memory at a time.
const PORTION_BYTES: u64 = 16 << 20;
/// Blocks are gathered up to this size.
const BLOCK_BYTES: usize = 1 << 20;
/// Pause between two writes of the copy while commits wait for the disk.
const PAUSE: Duration = Duration::from_millis(2);

/// Writes the new segment.
pub(super) struct Copier<'a> {
    shared: &'a Arc<Shared>,
    pace: Pace,
    writer: Writer,
    directory: Directory,
    gathered: Vec<(Frame, Option<Place>)>,
    bytes: usize,
    moved: BTreeMap<Place, Place>,
    repaired: Vec<(GroupId, u64, Place)>,
}

/// A finished copy, without its footer.
pub(super) struct Copied {
    pub(super) writer: Writer,
    pub(super) directory: Directory,
    pub(super) moved: BTreeMap<Place, Place>,
    pub(super) repaired: Vec<(GroupId, u64, Place)>,
}

/// Consecutive entries of one group that fit into memory together.
struct Portion {
    group: GroupId,
    piece: Piece,
}

impl<'a> Copier<'a> {
    pub(super) async fn begin(
        shared: &'a Arc<Shared>,
        file: Arc<dyn File>,
        header: Header,
    ) -> io::Result<Copier<'a>> {
        Ok(Copier {
            shared,
            pace: Pace::new(shared.config.rewrite_bytes_per_second),
            writer: Writer::begin(file, header).await?,
            directory: Directory::default(),
            gathered: Vec::new(),
            bytes: 0,
            moved: BTreeMap::new(),
            repaired: Vec::new(),
        })
    }

    /// Copies everything in `plan`. Fails with `Interrupted` if most of its entries are removed
    /// meanwhile.
    pub(super) async fn copy(&mut self, plan: &Plan) -> io::Result<()> {
        for shadow in &plan.shadows {
            self.add(frame_of(shadow), None).await?;
        }
        for (&group, part) in &plan.groups {
            self.marks(group, part).await?;
        }
        if let Some(place) = plan.dropped_batches {
            self.dropped_batches(place).await?;
        }
        let mut waiting: Vec<Portion> = Vec::new();
        let mut bytes = 0;
        for (&group, part) in &plan.groups {
            for &piece in &part.pieces {
                for piece in split(piece) {
                    bytes += piece.bytes;
                    waiting.push(Portion { group, piece });
                    if bytes >= PORTION_BYTES {
                        self.portion(plan, &std::mem::take(&mut waiting)).await?;
                        bytes = 0;
                    }
                }
            }
        }
        self.portion(plan, &waiting).await
    }

    async fn marks(&mut self, group: GroupId, part: &Part) -> io::Result<()> {
        for &(what, place) in &part.marks {
            // Leave out the checkpoints and repairs that the log has forgotten. Any other damaged
            // mark makes the copy fail; the scrubber later rewrites that mark from memory.
            match read_mark(self.shared, group, what, place).await? {
                Some(frame) => self.add(frame, Some(place)).await?,
                None if matches!(what, What::Checkpoint { .. } | What::Repair { .. }) => {}
                None => return Err(damaged(format!("group {group}: a mark at {place:?}"))),
            }
        }
        Ok(())
    }

    async fn dropped_batches(&mut self, place: Place) -> io::Result<()> {
        let frame = {
            let state = self.shared.state.lock();
            state.dropped_batches.as_ref().map(|kept| Frame::dropped_batches(kept.value.encode()))
        };
        match frame {
            Some(frame) => self.add(frame, Some(place)).await,
            None => Ok(()),
        }
    }

    /// Reads these entries from the old segments, and adds them to the copy.
    async fn portion(&mut self, plan: &Plan, portion: &[Portion]) -> io::Result<()> {
        if plan.is_mostly_dead(&self.shared.state.lock()) {
            return Err(io::Error::new(
                io::ErrorKind::Interrupted,
                "most of the entries have died",
            ));
        }

        let mut wanted: BTreeMap<u64, Vec<(GroupId, u64, Wanted, u32)>> = BTreeMap::new();
        for Portion { group, piece } in portion {
            let file = self.file(piece.segment)?;
            let positions =
                piece.trailer.read_positions(&*file, piece.table_at, piece.count).await?;
            let repairs = plan.groups.get(group).map(|part| &part.repairs);
            for (index, position) in (piece.first..).zip(positions) {
                let mut segment = piece.segment;
                let mut salt = piece.salt;
                let mut want = Wanted { offset: offset_of(position), len: position.len };
                if let Some(place) = repairs.and_then(|repairs| repairs.get(&index)) {
                    segment = place.segment;
                    want.offset = place.offset;
                    salt = self.salt(segment)?;
                    self.repaired.push((*group, index, *place));
                }
                wanted.entry(segment).or_default().push((*group, index, want, salt));
            }
        }

        let mut frames = BTreeMap::new();
        for (segment, mut wanted) in wanted {
            wanted.sort_unstable_by_key(|(_, _, want, _)| want.offset);
            self.read(segment, &wanted, &mut frames).await?;
        }

        for frame in frames.into_values() {
            self.add(frame, None).await?;
        }
        Ok(())
    }

    async fn read(
        &mut self,
        segment: u64,
        wanted: &[(GroupId, u64, Wanted, u32)],
        frames: &mut BTreeMap<(GroupId, u64), Frame>,
    ) -> io::Result<()> {
        let Some((_, _, _, salt)) = wanted.first().copied() else { return Ok(()) };
        let places: Vec<Wanted> = wanted.iter().map(|(_, _, want, _)| *want).collect();
        let fetched = fetch(&*self.file(segment)?, salt, &places).await;

        for ((group, index, want, _), fetched) in wanted.iter().zip(fetched) {
            let place = Place { segment, offset: want.offset };
            let id = self.id(*group, *index);
            match fetched {
                Fetched::Frame(head, payload)
                    if id.is_none_or(|id| is_entry(&head, *group, id))
                        && head.entry().is_some_and(|(id, _)| id.index == *index) =>
                {
                    let frame = Frame { head, payload };
                    if let Some(entry) = frame.into_entry() {
                        frames.insert((*group, *index), Frame::entry(*group, entry));
                    }
                }
                Fetched::Failed(error) => return Err(self.shared.blame(*group, *index, error)),
                fetched => {
                    let head = match fetched {
                        Fetched::Payload(head) => Some(head),
                        _ => None,
                    };
                    // An entry that was removed meanwhile has no id and is not marked as faulty.
                    // The next attempt at the rewrite leaves it out.
                    if let Some(id) = id {
                        self.shared.suspect(*group, id, place, head).await?;
                    }
                    return Err(io::Error::other(format!(
                        "group {group}: entry {index} moved while it was copied"
                    )));
                }
            }
        }
        Ok(())
    }

    /// The id of an entry, if it is still live.
    fn id(&self, group: GroupId, index: u64) -> Option<EntryId> {
        self.shared.state.lock().groups.get(&group)?.id(index)
    }

    fn file(&self, segment: u64) -> io::Result<Arc<dyn File>> {
        self.shared.file(segment)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn salt(&self, segment: u64) -> io::Result<u32> {
        let state = self.shared.state.lock();
        let known = state.segments.get(&segment).map(|known| known.header.salt);
        known.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Adds a frame; `from` is the old place of a mark.
    async fn add(&mut self, frame: Frame, from: Option<Place>) -> io::Result<()> {
        self.bytes += frame.bytes();
        self.gathered.push((frame, from));
        if self.bytes >= BLOCK_BYTES {
            let follows = self.writer.header.follows;
            self.write(follows).await?;
        }
        Ok(())
    }

    async fn write(&mut self, batch: u64) -> io::Result<()> {
        let gathered = std::mem::take(&mut self.gathered);
        self.bytes = 0;
        let frames: Vec<&Frame> = gathered.iter().map(|(frame, _)| frame).collect();
        let header = self.writer.header;
        let begins = self.writer.len;
        let block = self.writer.encode(batch, header.follows, &frames);
        for ((at, head), (_, from)) in block.heads.iter().zip(&gathered) {
            self.directory.note(head, begins + at);
            if let Some(from) = from {
                let to = Place { segment: header.sequence, offset: begins + at };
                self.moved.insert(*from, to);
            }
        }
        let way = Way::Synced { is_direct: self.shared.config.direct_writes, note: None };
        self.writer.write(block.parts, block.len, block.crc, way).await?;
        self.pace.spend(block.len).await;
        let busy = self.shared.state.lock().queued_bytes > 0;
        if busy {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Writes the last block. It gets the number of the last batch that the copy covers, so that a
    /// scan can tell that the copy is complete.
    pub(super) async fn finish(mut self) -> io::Result<Copied> {
        self.write(self.writer.header.whole_upto).await?;
        let Copier { writer, directory, moved, repaired, .. } = self;
        Ok(Copied { writer, directory, moved, repaired })
    }
}

/// Splits a piece into pieces of at most about `PORTION_BYTES`.
fn split(piece: Piece) -> impl Iterator<Item = Piece> {
    let parts = piece.bytes.div_ceil(PORTION_BYTES).clamp(1, piece.count.max(1));
    let each = piece.count.div_ceil(parts).max(1);
    let starts = (0..piece.count).step_by(usize::try_from(each).unwrap_or(usize::MAX));
    starts.map(move |at| {
        let count = each.min(piece.count - at);
        let bytes = piece.bytes / piece.count.max(1) * count;
        let table_at = piece.table_at + at;
        let first = piece.first + at;
        Piece { table_at, first, count, bytes, ..piece }
    })
}
