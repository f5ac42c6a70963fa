//! Writes one segment: its header, its blocks in order, and finally its footer.
//!
//! Invariants: a `.seg` file has a whole header, because it gets its name only after its header was
//! synced; blocks follow each other without gaps. Must not know what frames mean, nor when to sync.
//!
//! An fsync of a file that grows also commits the file system's journal: measured on ext4 with
//! blocks of 4 KiB, it takes 3 to 4 writes and twice the time. So a file that the pool did not fill
//! grows in steps, by writing zeros after a block.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tristream_base::disk::{Disk, File, FileId, Note};
use tristream_base::planted;

use super::frame::Frame;
use super::segment::block::{self, Encoded, Position};
use super::segment::footer::{self, TRAILER_BYTES};
use super::segment::{self, HEADER_BYTES, Header};

/// A file grows in steps of this size. With blocks of 4 KiB, only one sync in 64 then grows the
/// file.
pub(super) const GROWS_BY: u64 = 256 << 10;

/// How a block is written.
pub(super) enum Way {
    /// It is durable after a later sync of the file.
    Unsynced,
    /// The block is durable when the write returns. `note`, an update of the watermark, is written
    /// after the sync. If `is_direct`, the block may bypass the page cache.
    Synced { is_direct: bool, note: Option<Note> },
}

/// Appends blocks to one segment.
pub(super) struct Writer {
    pub(super) file: Arc<dyn File>,
    pub(super) header: Header,
    /// The file's link count when it got its name, if that is known.
    pub(super) links: Option<u64>,
    /// End of the blocks: where the next one begins.
    pub(super) len: u64,
    prev_crc: u32,
    /// All bytes before this offset were written at least once, so syncing them changes no
    /// metadata.
    filled: u64,
}

impl Writer {
    /// Begins a segment by writing its header over the file's old content. Does not sync.
    pub(super) async fn begin(file: Arc<dyn File>, header: Header) -> io::Result<Writer> {
        let (bytes, prev_crc) = header.encode();

        // Write all 4 KiB, so that none of the file's old content can be mistaken for part of the
        // header.
        let mut room = BytesMut::zeroed(HEADER_BYTES as usize);
        room[..bytes.len()].copy_from_slice(&bytes);
        file.write_at(0, vec![room.freeze()]).await?;

        let filled = file.len()?;
        Ok(Writer { file, header, links: None, len: HEADER_BYTES, prev_crc, filled })
    }

    /// Gives the file, which must be synced, its segment name, durably. From then on, a sync fails
    /// if the file has lost its name, unless the file system counts no links. Returns the file that
    /// the name leads to, if the disk can tell.
    pub(super) async fn name(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        from: &Path,
    ) -> io::Result<Option<FileId>> {
        let path = segment::path(dir, self.header.sequence);
        disk.rename(from, &path)?;
        disk.sync_dir(dir).await?;

        self.links = self.file.links().await;
        if self.counts_links() {
            self.file.expect_name(&path);
        }

        // A failed look must not stop the log.
        Ok(disk.file_id(&path).await.unwrap_or(None))
    }

    /// Whether the file system has shown that it counts the names of a file.
    pub(super) fn counts_links(&self) -> bool {
        self.links > Some(0)
    }

    /// Encodes `frames` as the segment's next block.
    pub(super) fn encode(&self, batch: u64, durable_upto: u64, frames: &[&Frame]) -> Encoded {
        let Header { salt, sequence, .. } = self.header;
        let prev_crc = self.prev_crc;
        block::encode(Position { salt, sequence, prev_crc, batch, durable_upto }, frames)
    }

    /// How many zeros to write after a block of `len` bytes, so that the file grows in steps up to
    /// `upto`.
    pub(super) fn zeros_behind(&self, len: u64, upto: u64) -> u64 {
        let end = self.len + len;
        if end <= self.filled {
            return 0;
        }
        end.next_multiple_of(GROWS_BY).min(upto).saturating_sub(end)
    }

    /// Writes `parts`: a block of `len` bytes and the zeros after it.
    pub(super) async fn write(
        &mut self,
        parts: Vec<Bytes>,
        len: u64,
        crc: u32,
        way: Way,
    ) -> io::Result<()> {
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        self.filled = self.filled.max(self.len + bytes as u64);

        let written = match way {
            Way::Unsynced => self.file.write_at(self.len, parts).await,
            Way::Synced { is_direct, note } => {
                self.file.write_noted(self.len, parts, is_direct, note).await
            }
        };

        // After a failed write or sync it is unknown what the disk holds, so the block must not
        // count as written. The planted bug carries on, and so acknowledges a lost block.
        if let Err(error) = written
            && !planted!(IgnoredFsyncError)
        {
            return Err(error);
        }

        self.len += len;
        self.prev_crc = crc;
        Ok(())
    }
}

/// Writes a footer without a sync, and returns how many bytes it wrote.
pub(super) async fn write_footer(file: &dyn File, encoded: &footer::Encoded) -> io::Result<u64> {
    let end = file.len()?.max(encoded.file_bytes());
    file.write_at(encoded.trailer.blocks_end, vec![encoded.footer.clone()]).await?;

    // The trailer is at the very end of the file, where recovery looks for it.
    let mut trailer = BytesMut::zeroed(TRAILER_BYTES as usize);
    trailer[..encoded.trailer_bytes.len()].copy_from_slice(&encoded.trailer_bytes);
    file.write_at(end - TRAILER_BYTES, vec![trailer.freeze()]).await?;
    Ok(encoded.footer.len() as u64 + TRAILER_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_base::disk::{Open, SimulatedDisk};

    const UPTO: u64 = 3 * GROWS_BY + 5;

    async fn writer(filled: u64) -> Writer {
        let disk = SimulatedDisk::new();
        disk.create_dir_all(Path::new("/log")).unwrap();
        let file = disk.open(Path::new("/log/a"), Open::New).unwrap();
        file.write_at(0, vec![vec![7; filled as usize].into()]).await.unwrap();
        let header =
            Header { salt: 1, sequence: 1, log: 1, follows: 0, whole_upto: 0, rewritten: false };
        Writer::begin(file, header).await.unwrap()
    }

    /// Fills the file with blocks of 4 KiB, and returns its length after each time that it grew.
    async fn grows(mut writer: Writer) -> Vec<u64> {
        let mut grew = Vec::new();
        while writer.len < UPTO {
            let zeros = writer.zeros_behind(4096, UPTO);
            let parts = vec![vec![1; 4096].into(), vec![0; zeros as usize].into()];
            let before = writer.file.len().unwrap();
            writer.write(parts, 4096, 0, Way::Unsynced).await.unwrap();
            if writer.file.len().unwrap() != before {
                grew.push(writer.file.len().unwrap());
            }
        }
        grew
    }

    #[tokio::test]
    async fn a_file_grows_in_steps_and_no_further_than_it_should() {
        let last = UPTO.next_multiple_of(4096);
        let steps = vec![GROWS_BY, 2 * GROWS_BY, 3 * GROWS_BY, last];
        assert_eq!(grows(writer(0).await).await, steps);
    }

    #[tokio::test]
    async fn what_was_filled_before_does_not_grow() {
        assert_eq!(grows(writer(UPTO.next_multiple_of(4096)).await).await, Vec::<u64>::new());
    }
}
