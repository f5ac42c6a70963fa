//! The file in the data directory that stores the ages of entries.
//!
//! Invariant: a reader gets a complete state, possibly an outdated one, or detects damage. An
//! outdated or damaged file only makes entries seem younger, so records are kept longer. Must not
//! know what marks mean.
//!
//! ```text
//! magic "TRISAGES" | format u8 | lived i64
//! then per group:  group u64 | marks u32, then per mark:  index u64 | at i64
//! crc32c u32 of everything before
//! ```
//!
//! Little endian.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tristream_base::disk::{Disk, Open};
use tristream_proto::domain::GroupId;

use super::marks::{Lived, MARKS_MAX, Mark, Marks};

const FILE: &str = "ages";
const FRESH: &str = "ages.tmp";
const MAGIC: &[u8; 8] = b"TRISAGES";
const FORMAT: u8 = 1;
const HEAD_BYTES: usize = 8 + 1 + 8;
const CRC_BYTES: usize = 4;
const GROUP_BYTES: usize = 8 + 4;
const MARK_BYTES: usize = 8 + 8;
/// A longer file is damaged.
const FILE_BYTES_MAX: usize = 384 << 20;
/// The most groups in the file. After a restart, the entries of any further groups count as new.
const GROUPS_MAX: usize = 40_000;
const _: () = assert!(
    HEAD_BYTES + GROUPS_MAX * (GROUP_BYTES + MARKS_MAX * MARK_BYTES) + CRC_BYTES <= FILE_BYTES_MAX
);

/// What the file holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    /// The node's total running time when the file was written.
    pub(super) lived: Lived,
    pub(super) groups: BTreeMap<GroupId, Marks>,
}

/// Reads the file; `None` when there is none, `InvalidData` when it is damaged.
pub(super) async fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Content>> {
    let file = match disk.open(&dir.join(FILE), Open::Existing) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let len = usize::try_from(file.len()?).unwrap_or(usize::MAX);
    if len > FILE_BYTES_MAX {
        return Err(damaged("it is too long"));
    }
    decode(&file.read_at(0, len).await?).map(Some)
}

/// Replaces the file atomically. After a power loss, the previous version may reappear.
pub(super) async fn write(disk: &dyn Disk, dir: &Path, content: &Content) -> io::Result<()> {
    let fresh = dir.join(FRESH);
    match disk.remove(&fresh) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.open(&fresh, Open::New)?;
    file.write_synced(0, vec![encode(content)]).await?;
    disk.rename(&fresh, &dir.join(FILE))
}

fn encode(content: &Content) -> Bytes {
    let mut to = BytesMut::new();
    to.put_slice(MAGIC);
    to.put_u8(FORMAT);
    to.put_i64_le(content.lived.0);
    for (group, marks) in content.groups.iter().take(GROUPS_MAX) {
        to.put_u64_le(group.0);
        to.put_u32_le(marks.iter().len() as u32);
        for mark in marks.iter() {
            to.put_u64_le(mark.index);
            to.put_i64_le(mark.at.0);
        }
    }
    let crc = crc32c::crc32c(&to);
    to.put_u32_le(crc);
    to.freeze()
}

fn decode(bytes: &[u8]) -> io::Result<Content> {
    let (mut from, crc) =
        bytes.split_last_chunk::<CRC_BYTES>().ok_or_else(|| damaged("it is too short"))?;
    if crc32c::crc32c(from) != u32::from_le_bytes(*crc) {
        return Err(damaged("its checksum is wrong"));
    }
    let from = &mut from;
    let mut head = take(from, HEAD_BYTES)?;
    if head.copy_to_bytes(MAGIC.len()) != MAGIC[..] || head.get_u8() != FORMAT {
        return Err(damaged("its format is unknown"));
    }
    let lived = Lived(head.get_i64_le());
    let mut groups = BTreeMap::new();
    while from.has_remaining() {
        let mut fields = take(from, GROUP_BYTES)?;
        let group = GroupId(fields.get_u64_le());
        let count = fields.get_u32_le();
        let mut marks = Marks::default();
        for _ in 0..count {
            let mut mark = take(from, MARK_BYTES)?;
            marks.add(Mark { index: mark.get_u64_le(), at: Lived(mark.get_i64_le()) });
        }
        groups.insert(group, marks);
    }
    Ok(Content { lived, groups })
}

fn take<'a>(from: &mut &'a [u8], bytes: usize) -> io::Result<&'a [u8]> {
    let (taken, rest) = from.split_at_checked(bytes).ok_or_else(|| damaged("it ends early"))?;
    *from = rest;
    Ok(taken)
}

fn damaged(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content() -> Content {
        let mut marks = Marks::default();
        marks.add(Mark { index: 3, at: Lived(-5) });
        marks.add(Mark { index: 7, at: Lived(1 << 40) });
        let groups = BTreeMap::from([(GroupId(4), marks), (GroupId(9), Marks::default())]);
        Content { lived: Lived(1 << 41), groups }
    }

    #[test]
    fn what_is_written_is_read() {
        assert_eq!(decode(&encode(&content())).expect("whole"), content());
    }

    #[test]
    fn every_damage_is_noticed() {
        let whole = encode(&content());
        for len in 0..whole.len() {
            assert!(decode(&whole[..len]).is_err(), "cut to {len}");
        }
        for at in 0..whole.len() {
            let mut flipped = whole.to_vec();
            flipped[at] ^= 16;
            assert!(decode(&flipped).is_err(), "a bit of byte {at}");
        }
    }

    #[test]
    fn another_format_and_counts_beyond_the_end_are_refused() {
        let sealed = |mut bytes: Vec<u8>| {
            bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
            decode(&bytes).map_err(|error| error.to_string())
        };
        let mut bytes = encode(&content()).to_vec();
        bytes.truncate(bytes.len() - CRC_BYTES);
        let mut newer = bytes.clone();
        newer[MAGIC.len()] = FORMAT + 1;
        assert_eq!(sealed(newer), Err("its format is unknown".to_owned()));
        bytes[HEAD_BYTES + 8] = 200;
        assert_eq!(sealed(bytes), Err("it ends early".to_owned()));
    }
}
