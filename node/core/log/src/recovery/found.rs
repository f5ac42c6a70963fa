//! Finds the segments on disk, and refuses to open a log that lacks one.
//!
//! Invariant: a segment may be missing only if a rewritten one covers its batches, or if the list
//! of dropped batches names them. A segment whose file the pool has reused is treated as missing.
//! Changes nothing on disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use tristream_base::disk::File;
use tristream_proto::domain::GroupId;

use crate::dropped_batches::DroppedBatches;
use crate::frame::{Head, What};
use crate::open_files::Files;
use crate::pool;
use crate::scan::{self, Next, Scanner};
use crate::segment::footer::{self, Trailer};
use crate::segment::{self, Directory, Header, damaged, name};

/// Which batches a segment holds.
pub(super) struct Extent {
    pub(super) sequence: u64,
    pub(super) follows: u64,
    /// The segment's last valid batch.
    pub(super) upto: u64,
    /// The offset at which damage stopped the scan, if any.
    pub(super) damaged_at: Option<u64>,
    /// Why the footer could not be read, if the disk has failed.
    pub(super) failed_read: Option<String>,
}

/// A full segment as it was read.
pub(super) struct Loaded {
    pub(super) directory: Directory,
    pub(super) trailer: Trailer,
    pub(super) extent: Extent,
    /// The footer that must be written, if the segment has no intact one.
    pub(super) lost: Option<footer::Encoded>,
    pub(super) faulty: Faulty,
}

/// Entries whose payloads are damaged, by group and index, each with its head and the head's offset
/// in the file.
pub(super) type Faulty = BTreeMap<(GroupId, u64), (Head, u64)>;

/// Reads the headers of all segments, in the order of their names. Also returns the numbers of
/// segments whose files the pool used again.
pub(super) async fn headers(
    files: &Files,
    names: &[String],
) -> io::Result<(Vec<Header>, Vec<u64>)> {
    let mut sequences: Vec<u64> =
        names.iter().filter_map(|name| segment::sequence_of(name)).collect();
    sequences.sort_unstable();
    let mut headers = Vec::with_capacity(sequences.len());
    let mut odd = Vec::new();
    for sequence in sequences {
        match Header::read(&*files.get(sequence)?, sequence).await {
            Ok(header) => headers.push(header),
            Err(error) => odd.push((sequence, error)),
        }
    }
    let mut used_again = Vec::new();
    for (sequence, error) in odd {
        if !is_used_again(&*files.get(sequence)?, sequence, &headers).await? {
            return Err(error);
        }
        used_again.push(sequence);
        // Close the file: recovery is going to remove it.
        drop(files.take(sequence)?);
        files.left(sequence);
    }
    Ok((headers, used_again))
}

/// Whether `sequence` names a dropped segment whose file the pool has reused, as a ready file or as
/// a later segment. The old name reappears if a failed directory sync has lost its removal.
///
/// Returns `true` only if the committer has begun a later segment. That makes a wrong result safe:
/// `check_extents` then notices any missing batches, both of the old segment and of the segment
/// that now occupies the file.
async fn is_used_again(file: &dyn File, sequence: u64, headers: &[Header]) -> io::Result<bool> {
    let written = headers.iter().filter(|header| !header.rewritten);
    let Some(newest) = written.max_by_key(|header| header.sequence) else { return Ok(false) };
    if sequence < newest.sequence && pool::is_marked(file).await? {
        return Ok(true);
    }
    Ok(Header::read_any(file).await?.is_some_and(|header| {
        // Only the committer takes files from the pool.
        let ours = header.log == newest.log && !header.rewritten;
        ours && sequence < header.sequence && header.sequence <= newest.sequence
    }))
}

/// Returns the log's id, and fails if the segments do not all have the same one.
pub(super) fn same_log(all: &[Header]) -> io::Result<Option<u64>> {
    let Some(first) = all.first() else { return Ok(None) };
    match all.iter().find(|header| header.log != first.log) {
        Some(foreign) => Err(damaged(format!(
            "segments {} and {} belong to different logs",
            name(first.sequence),
            name(foreign.sequence)
        ))),
        None => Ok(Some(first.log)),
    }
}

/// Returns the current segments in batch order, and the numbers of those that a rewritten segment
/// has replaced.
pub(super) fn split_replaced(all: Vec<Header>) -> (Vec<Header>, Vec<u64>) {
    let rewritten: Vec<Header> = all.iter().filter(|header| header.rewritten).copied().collect();
    let replaces = |new: &Header, old: &Header| {
        let inside = if old.rewritten {
            old.whole_upto <= new.whole_upto
        } else {
            old.follows < new.whole_upto
        };
        old.sequence < new.sequence && new.follows <= old.follows && inside
    };
    let is_replaced = |old: &Header| rewritten.iter().any(|new| replaces(new, old));
    let (replaced, mut left): (Vec<Header>, Vec<Header>) = all.into_iter().partition(is_replaced);
    left.sort_by_key(|header| (header.follows, header.sequence));
    (left, replaced.iter().map(|header| header.sequence).collect())
}

/// Finds segments that still exist although they were dropped. Their live frames have copies
/// elsewhere.
pub(super) fn dropped_segments(extents: &[Extent], dropped_batches: &DroppedBatches) -> Vec<u64> {
    let gone = |extent: &&Extent| {
        extent.follows < extent.upto && dropped_batches.covers(extent.follows, extent.upto)
    };
    extents.iter().filter(gone).map(|extent| extent.sequence).collect()
}

/// Whether a scan ran past a segment's end into dropped batches. That happens if an earlier
/// recovery copied the segment's unproven blocks to a new segment, compaction later dropped the new
/// segment, and the footer that overwrote the original blocks was lost.
pub(super) fn reaches_dropped_batches(
    headers: &[Header],
    extents: &[Extent],
    dropped_batches: &DroppedBatches,
) -> bool {
    // A rewritten segment may cover batches that were dropped between its sources.
    let written = headers.iter().zip(extents).filter(|(header, _)| !header.rewritten);
    let begins = |extent: &Extent| dropped_batches.begins(extent.follows);
    let mut extents = written.map(|(_, extent)| extent);
    extents.any(|extent| begins(extent).is_some_and(|batch| batch < extent.upto))
}

/// Refuses a log that lacks batches, unless they were dropped.
pub(super) fn check_extents(
    extents: &[Extent],
    dropped_batches: &DroppedBatches,
) -> io::Result<()> {
    let mut reached = 0;
    let mut before = None::<&Extent>;
    for extent in extents {
        if !dropped_batches.covers(reached, extent.follows) {
            // The footer might have had these batches, so nothing proves damage.
            if let Some(why) = before.and_then(|before| before.failed_read.clone()) {
                return Err(io::Error::other(why));
            }

            let batch = reached + 1;
            let why = match before.and_then(|before| before.damaged_at.map(|at| (before, at))) {
                Some((before, at)) => unreadable(before.sequence, at, batch),
                None => format!(
                    "a segment before {} is missing or damaged: batch {batch} was durable and is \
                     not there. Nothing was changed",
                    name(extent.sequence)
                ),
            };
            return Err(damaged(why));
        }
        reached = reached.max(extent.upto);
        before = Some(extent);
    }
    Ok(())
}

/// The error message for a durable batch that cannot be read.
pub(super) fn unreadable(sequence: u64, at: u64, batch: u64) -> String {
    let name = name(sequence);
    format!(
        "segment {name} is damaged at {at}: batch {batch} was durable and is not readable. This \
         is not a torn tail; nothing was changed"
    )
}

/// Reads a full segment from its footer. If the footer is missing, damaged or unreadable, scans the
/// blocks up to the batch `bound`.
pub(super) async fn load(
    file: &Arc<dyn File>,
    header: &Header,
    bound: Option<u64>,
) -> io::Result<Loaded> {
    let trailer = match Trailer::read(&**file, header).await {
        Ok(Some(trailer)) => trailer,
        Ok(None) => return scan(file, header, bound).await,
        Err(error) => return scan_instead(file, header, bound, error).await,
    };

    match trailer.read_directory(&**file, header).await {
        Ok(Some(directory)) => {
            let extent = extent(header, trailer.last_batch, None);
            Ok(Loaded { directory, trailer, extent, lost: None, faulty: Faulty::new() })
        }
        Ok(None) => scan(file, header, bound).await,
        // This bound keeps the scan from reading the footer as a further block.
        Err(error) => scan_instead(file, header, Some(trailer.last_batch), error).await,
    }
}

/// Scans a segment because reading its footer has failed with `error`.
async fn scan_instead(
    file: &Arc<dyn File>,
    header: &Header,
    bound: Option<u64>,
    error: io::Error,
) -> io::Result<Loaded> {
    let mut loaded = match scan(file, header, bound).await {
        // With the footer, the damage might only have made some entries faulty.
        Err(damage) if damage.kind() == io::ErrorKind::InvalidData => return Err(error),
        loaded => loaded?,
    };

    loaded.extent.failed_read = Some(error.to_string());
    Ok(loaded)
}

async fn scan(file: &Arc<dyn File>, header: &Header, bound: Option<u64>) -> io::Result<Loaded> {
    let mut scanner = Scanner::new(Arc::clone(file), *header, file.len()?);
    let mut directory = Directory::default();
    let mut faulty = Faulty::new();
    let mut upto = header.follows;
    let mut end = scanner.at;
    // A rewritten segment ends with the block whose batch number is `whole_upto`.
    let bound = if header.rewritten { Some(header.whole_upto) } else { bound };
    let bound = bound.unwrap_or(u64::MAX);
    let mut damaged_at = None;
    while upto < bound {
        let block = match scanner.next().await? {
            Next::Block(block) if block.batch <= bound => block,
            Next::Block(_) => break,
            Next::Nothing | Next::Torn => {
                damaged_at = Some(scanner.at);
                break;
            }
        };
        block.frames.iter().for_each(|found| note(&mut directory, &mut faulty, found));
        upto = block.batch;
        end = block.end;
    }
    if header.rewritten && upto < header.whole_upto {
        return Err(damaged(unreadable(header.sequence, end, header.whole_upto)));
    }
    let encoded = footer::encode(header, &directory, end, upto);
    directory.number();
    let extent = extent(header, upto, damaged_at);
    Ok(Loaded { directory, trailer: encoded.trailer, extent, lost: Some(encoded), faulty })
}

fn extent(header: &Header, upto: u64, damaged_at: Option<u64>) -> Extent {
    Extent {
        sequence: header.sequence,
        follows: header.follows,
        upto,
        damaged_at,
        failed_read: None,
    }
}

/// Adds a frame to the directory, and also to `faulty` if it is an entry with a damaged payload.
/// Leaves out a checkpoint, repair or list of dropped batches whose payload is damaged.
pub(super) fn note(directory: &mut Directory, faulty: &mut Faulty, found: &scan::Found) {
    let head = &found.head;
    let intact = found.payload.is_some();
    match head.what {
        What::Checkpoint { .. } | What::Repair { .. } | What::DroppedBatches if !intact => return,
        What::Entry { id, .. } if intact => {
            faulty.remove(&(head.group, id.index));
        }
        What::Entry { id, .. } => {
            faulty.insert((head.group, id.index), (*head, found.offset));
        }
        _ => {}
    }
    directory.note(head, found.offset);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(sequence: u64, follows: u64, upto: u64) -> Extent {
        Extent { sequence, follows, upto, damaged_at: None, failed_read: None }
    }

    #[test]
    fn a_gap_is_refused_unless_it_was_announced() {
        let extents = [extent(1, 0, 10), extent(3, 20, 30)];
        let mut dropped_batches = DroppedBatches::default();
        let error = check_extents(&extents, &dropped_batches).unwrap_err();
        assert!(error.to_string().contains("0000000003.seg"), "{error}");
        dropped_batches.add(10, 19);
        assert!(check_extents(&extents, &dropped_batches).is_err());
        dropped_batches.add(19, 20);
        assert!(check_extents(&extents, &dropped_batches).is_ok());
        assert!(check_extents(&extents[1..], &dropped_batches).is_err());
    }

    #[test]
    fn given_up_is_what_was_announced_as_a_whole() {
        let extents = [extent(1, 0, 10), extent(2, 10, 20), extent(4, 20, 20), extent(3, 20, 30)];
        let mut dropped_batches = DroppedBatches::default();
        assert!(dropped_segments(&extents, &dropped_batches).is_empty());
        dropped_batches.add(10, 29);
        let dropped = dropped_segments(&extents, &dropped_batches);
        assert_eq!(dropped, [2], "an empty segment has no batch to drop");
    }

    #[test]
    fn damage_names_the_damaged_segment() {
        let hurt = Extent { damaged_at: Some(8192), ..extent(1, 0, 7) };
        let error =
            check_extents(&[hurt, extent(2, 10, 12)], &DroppedBatches::default()).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("0000000001.seg"), "{text}");
        assert!(text.contains("8192"), "{text}");
        assert!(text.contains("batch 8"), "{text}");
    }
}
