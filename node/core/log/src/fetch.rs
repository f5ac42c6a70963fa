//! Reads frames at known offsets from one segment, and combines nearby frames into a single disk
//! read.
//!
//! Invariants: a frame that it returns as intact matches both its checksums. One that it returns as
//! damaged was read and fails them, or lies beyond the end of the file. Callers check that it is
//! the frame they want. Must not know the index.

use std::io;

use bytes::Bytes;
use tristream_base::disk::File;
use tristream_base::planted;

use super::frame::{Frame, HEAD_BYTES, Head};

/// Two byte ranges are read in one call only if the gap between them is at most this large.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// The gap must also be at most this many times the size of the range after it. Gaps stay in memory
/// as long as the frames do, so a reader of small, scattered frames would otherwise keep a whole
/// segment in memory.
const GAP_TIMES_MAX: u64 = 16;
/// Byte ranges are joined into reads of at most this size.
const READ_BYTES_MAX: u64 = 4 << 20;
/// Payloads up to this size are read together with their heads.
const NEAR_BYTES_MAX: u64 = 16 << 10;

/// A frame to be read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    /// Where its head begins in the file.
    pub(super) offset: u64,
    /// Length of its payload, or 0 when it is not known.
    pub(super) len: u32,
}

/// A frame that was read.
#[derive(Debug)]
pub(super) enum Fetched {
    /// The head and the payload are intact.
    Frame(Head, Bytes),
    /// The head is intact, and the payload is damaged.
    Payload(Head),
    /// The head is damaged.
    Nothing,
    /// The disk has failed, so nothing is known about the frame.
    Failed(io::Error),
}

/// Reads frames from a segment whose checksums start from `salt`. The results have the order of
/// `wanted`, and end with the first one that has `Failed`, because a failing read can be slow.
pub(super) async fn fetch(file: &dyn File, salt: u32, wanted: &[Wanted]) -> Vec<Fetched> {
    let head_of = |want: &Wanted| {
        let near = u64::from(want.len).min(NEAR_BYTES_MAX);
        (want.offset, want.offset + HEAD_BYTES as u64 + near)
    };
    let ahead = Buffers::read(file, wanted.iter().map(head_of).collect()).await;

    // What a combined read lacks is read alone, so that one bad sector does not fail its neighbors.
    let mut heads = Vec::with_capacity(wanted.len());
    let mut missing = Vec::new();
    let mut failure = None;
    for want in wanted {
        let head = match ahead.get(want.offset, HEAD_BYTES as u64) {
            Some(bytes) => Head::decode(&bytes, salt).ok(),
            None => match fetch_head(file, salt, want.offset).await {
                Ok(head) => head,
                Err(error) => {
                    failure = Some(Fetched::Failed(error));
                    break;
                }
            },
        };
        if let Some(head) = &head {
            let (from, to) = payload_of(want, head);
            if ahead.get(from, to - from).is_none() {
                missing.push((from, to));
            }
        }
        heads.push(head);
    }

    let more = Buffers::read(file, missing).await;
    let mut fetched = Vec::with_capacity(wanted.len());
    for (want, head) in wanted.iter().zip(heads) {
        let Some(head) = head else {
            fetched.push(Fetched::Nothing);
            continue;
        };

        let (from, to) = payload_of(want, &head);
        let payload = match ahead.get(from, to - from).or_else(|| more.get(from, to - from)) {
            Some(payload) => Ok(head.fits(&payload).then_some(payload)),
            None => fetch_payload(file, want.offset, &head).await,
        };
        match payload {
            Ok(Some(payload)) => fetched.push(Fetched::Frame(head, payload)),
            Ok(None) => fetched.push(Fetched::Payload(head)),
            Err(error) => {
                failure = Some(Fetched::Failed(error));
                break;
            }
        }
    }

    fetched.extend(failure);
    fetched
}

/// Reads one frame; `None` when it is damaged.
pub(super) async fn fetch_one(
    file: &dyn File,
    salt: u32,
    offset: u64,
) -> io::Result<Option<Frame>> {
    let Some(head) = fetch_head(file, salt, offset).await? else { return Ok(None) };
    let payload = fetch_payload(file, offset, &head).await?;
    Ok(payload.map(|payload| Frame { head, payload }))
}

/// Reads the head of one frame; `None` when it is damaged.
pub(super) async fn fetch_head(
    file: &dyn File,
    salt: u32,
    offset: u64,
) -> io::Result<Option<Head>> {
    let bytes = unless_cut_off(file.read_at(offset, HEAD_BYTES).await)?;
    Ok(bytes.and_then(|bytes| Head::decode(&bytes, salt).ok()))
}

/// Reads the payload of a frame whose head is known; `None` when it is damaged.
pub(super) async fn fetch_payload(
    file: &dyn File,
    offset: u64,
    head: &Head,
) -> io::Result<Option<Bytes>> {
    let read = file.read_at(offset + u64::from(head.payload_at), head.len as usize).await;
    Ok(unless_cut_off(read)?.filter(|bytes| head.fits(bytes)))
}

/// The result of a read, or `None` if the file is too short for it. That is the only error that
/// shows damage.
pub(super) fn unless_cut_off<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(_) if planted!(FailedReadIsDamage) => Ok(None),
        Err(error) => Err(error),
    }
}

fn payload_of(want: &Wanted, head: &Head) -> (u64, u64) {
    let from = want.offset + u64::from(head.payload_at);
    (from, from + u64::from(head.len))
}

/// Pieces of a file by rising offset, without overlaps.
struct Buffers(Vec<(u64, Bytes)>);

impl Buffers {
    /// Reads pieces, joined where they are near, and leaves out those that cannot be read.
    async fn read(file: &dyn File, pieces: Vec<(u64, u64)>) -> Buffers {
        let pieces = join(pieces);
        let ranges = pieces.iter().map(|(from, to)| *from..*to).collect();
        let read = file.read_ranges(ranges).await;
        let read = pieces.iter().zip(read);
        Buffers(read.filter_map(|((from, _), bytes)| Some((*from, bytes.ok()?))).collect())
    }

    fn get(&self, at: u64, len: u64) -> Option<Bytes> {
        let after = self.0.partition_point(|(from, _)| *from <= at);
        let (from, bytes) = self.0.get(after.checked_sub(1)?)?;
        let begins = at - from;
        let inside = begins + len <= bytes.len() as u64;
        inside.then(|| bytes.slice(begins as usize..(begins + len) as usize))
    }
}

/// Joins byte ranges (from, to) that are near each other. The result is sorted and has no overlaps.
fn join(mut pieces: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    pieces.sort_unstable();
    let mut joined: Vec<(u64, u64)> = Vec::new();
    for (from, to) in pieces {
        let gap_max = GAP_BYTES_MAX.min((to - from) * GAP_TIMES_MAX);
        match joined.last_mut() {
            Some(last) if from < last.1 => last.1 = last.1.max(to),
            Some(last) if from - last.1 <= gap_max && to - last.0 <= READ_BYTES_MAX => {
                last.1 = to;
            }
            _ => joined.push((from, to)),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tristream_proto::domain::GroupId;

    use super::*;
    use crate::frame::What;
    use crate::segment::block::{self, Position};
    use tristream_base::disk::{Disk, Lasting, Open, SimulatedDisk};

    #[test]
    fn near_pieces_are_joined() {
        let far = GAP_BYTES_MAX + 1;
        let joined = join(vec![(0, 10), (50, 60), (60 + far, 70 + far), (5, 12)]);
        assert_eq!(joined, [(0, 60), (60 + far, 70 + far)]);
        assert_eq!(join(vec![(0, 100), (8_000, 8_100)]).len(), 2, "the gap would be most of it");
        assert_eq!(join(vec![(0, 4_096), (60_000, 64_096)]).len(), 1);
        let long = READ_BYTES_MAX;
        assert_eq!(join(vec![(0, long), (long, long + 1)]).len(), 2);
        assert_eq!(join(vec![(0, 2 * long), (5, 9)]), [(0, 2 * long)]);
    }

    #[tokio::test]
    async fn damage_costs_only_what_is_damaged() {
        let payload = |at: u8| Bytes::from(vec![at; 30_000]);
        let frames: Vec<Frame> =
            (0..5).map(|at| Frame::new(GroupId(1), What::Vote, payload(at))).collect();
        let position = Position { salt: 3, sequence: 1, prev_crc: 0, batch: 1, durable_upto: 0 };
        let encoded = block::encode(position, &frames.iter().collect::<Vec<_>>());
        let disk = SimulatedDisk::new();
        let dir = Path::new("/log");
        disk.create_dir_all(dir).unwrap();
        let path = dir.join("file");
        let file = disk.open(&path, Open::New).unwrap();
        file.write_at(0, encoded.parts).await.unwrap();
        let wanted: Vec<Wanted> = encoded
            .heads
            .iter()
            .rev()
            .map(|(offset, head)| Wanted { offset: *offset, len: head.len })
            .collect();
        disk.flip_bit(&path, wanted[1].offset + 9, 1).unwrap();
        let (begins, head) = encoded.heads[1];
        disk.flip_bit(&path, begins + u64::from(head.payload_at), 1).unwrap();
        let fetched = fetch(&*file, 3, &wanted).await;
        for (at, fetched) in fetched.iter().rev().enumerate() {
            match fetched {
                Fetched::Frame(_, found) => assert_eq!(*found, payload(at as u8)),
                Fetched::Payload(_) => assert_eq!(at, 1),
                Fetched::Nothing => assert_eq!(at, 3),
                Fetched::Failed(error) => panic!("{error}"),
            }
        }
        // A place beyond the end of the file does not fail the others.
        let beyond = Wanted { offset: encoded.len + 64, len: 10 };
        let fetched = fetch(&*file, 3, &[wanted[4], beyond]).await;
        assert!(matches!(fetched[..], [Fetched::Frame(..), Fetched::Nothing]));

        // A failed read is no damage, and ends the results.
        let (begins, _) = encoded.heads[2];
        disk.fail_reads_of(&path, begins..begins + 1, Lasting::ForEver).unwrap();
        let fetched = fetch(&*file, 3, &[wanted[4], wanted[2], wanted[0]]).await;
        assert!(matches!(fetched[..], [Fetched::Frame(..), Fetched::Failed(_)]));
    }
}
