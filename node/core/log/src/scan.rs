//! Reads all blocks of a segment in order: at open, for the scrubber, and to repair a footer.
//!
//! Invariant: every block that it returns was written for this segment, not for an earlier use of
//! the file, and in this order. If a frame's payload is damaged, only its head is returned. Must
//! not know what frames mean.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tristream_base::disk::File;

use super::frame::Head;
use super::segment::block::{self, HEADER_BYTES};
use super::segment::{ALIGN_BYTES, Header, name};

/// Bytes that are read ahead.
const WINDOW_BYTES: u64 = 1 << 20;

/// A frame of a block.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) head: Head,
    /// Where its head begins in the file.
    pub(super) offset: u64,
    /// The payload, or `None` if it is damaged.
    pub(super) payload: Option<Bytes>,
}

/// A block and its frames, some of which may lack their payload.
#[derive(Clone, Debug)]
pub(super) struct Block {
    pub(super) batch: u64,
    pub(super) durable_upto: u64,
    /// Where it begins and ends in the file.
    pub(super) begins: u64,
    pub(super) end: u64,
    pub(super) frames: Vec<Found>,
}

impl Block {
    /// Whether all its payloads are intact.
    pub(super) fn is_whole(&self) -> bool {
        self.frames.iter().all(|found| found.payload.is_some())
    }
}

/// What comes next in a segment.
pub(super) enum Next {
    /// A block whose header and frame heads are all intact. Its payloads may still be damaged.
    Block(Block),
    /// No block, or one with a damaged header.
    Nothing,
    /// A block whose header is intact, but whose frame heads are damaged or which is cut off by the
    /// end of the file.
    Torn,
}

/// Reads a segment's blocks from the first on.
pub(super) struct Scanner {
    file: Arc<dyn File>,
    header: Header,
    prev_crc: Option<u32>,
    end: u64,
    /// Position in bytes: where the next block begins.
    pub(super) at: u64,
    window: Bytes,
    window_at: u64,
    /// The bytes to read at a time. After a failed read, only those that are needed are read.
    window_bytes: u64,
}

impl Scanner {
    /// A reader of the blocks before `end`.
    pub(super) fn new(file: Arc<dyn File>, header: Header, end: u64) -> Scanner {
        let at = super::segment::HEADER_BYTES;
        let prev_crc = Some(header.crc());
        let window = Bytes::new();
        Scanner {
            file,
            header,
            prev_crc,
            end,
            at,
            window,
            window_at: 0,
            window_bytes: WINDOW_BYTES,
        }
    }

    /// The next block.
    ///
    /// # Errors
    /// Fails with `Unsupported` for a frame of an unknown kind, or with the disk's error.
    pub(super) async fn next(&mut self) -> io::Result<Next> {
        let Some((header, crc)) = self.header_at(self.at).await? else { return Ok(Next::Nothing) };
        if self.prev_crc.is_some_and(|prev| prev != header.prev_crc) {
            return Ok(Next::Nothing);
        }
        if header.block_bytes() > self.end - self.at {
            return Ok(Next::Torn);
        }
        let heads_at = self.at + HEADER_BYTES as u64;
        let heads = self.get(heads_at, header.heads_bytes()).await?;
        let decoded = header.decode_heads(&heads, self.header.salt).map_err(|unknown| {
            let name = name(self.header.sequence);
            io::Error::new(io::ErrorKind::Unsupported, format!("segment {name}: {unknown}"))
        })?;
        let Some(heads) = decoded else { return Ok(Next::Torn) };
        let body = self.get(self.at, header.block_bytes()).await?;
        let found = |(begins, head): (u64, Head)| {
            let from = (begins + u64::from(head.payload_at)) as usize;
            let payload = body.slice(from..from + head.len as usize);
            let payload = head.fits(&payload).then_some(payload);
            Found { head, offset: self.at + begins, payload }
        };
        let frames = heads.into_iter().map(found).collect();
        let begins = self.at;
        self.at += header.block_bytes();
        self.prev_crc = Some(crc);
        let batch = header.batch;
        let durable_upto = header.durable_upto;
        Ok(Next::Block(Block { batch, durable_upto, begins, end: self.at, frames }))
    }

    /// Skips damage, up to the next intact header of a block; `false` when there is none.
    pub(super) async fn skip_damage(&mut self) -> io::Result<bool> {
        self.at += ALIGN_BYTES;
        self.prev_crc = None;
        while self.at < self.end {
            if self.header_at(self.at).await?.is_some() {
                return Ok(true);
            }
            self.at += ALIGN_BYTES;
        }
        Ok(false)
    }

    /// Searches the rest of the file for blocks newer than `batch`, and returns their highest
    /// `durable_upto`. A header proves that earlier blocks were synced, even if its own block is
    /// damaged.
    pub(super) async fn proof_behind(&mut self, batch: u64) -> io::Result<Option<u64>> {
        let mut newest = None;
        let mut at = self.at + ALIGN_BYTES;
        while at < self.end {
            if let Some((header, _)) = self.header_at(at).await?
                && header.batch > batch
            {
                newest = newest.max(Some(header.durable_upto));
            }
            at += ALIGN_BYTES;
        }
        Ok(newest)
    }

    async fn header_at(&mut self, at: u64) -> io::Result<Option<(block::Header, u32)>> {
        if self.end.saturating_sub(at) < HEADER_BYTES as u64 {
            return Ok(None);
        }
        let bytes = self.get(at, HEADER_BYTES as u64).await?;
        Ok(block::Header::decode(&bytes, self.header.salt, self.header.sequence))
    }

    /// Reads a range that must lie before `end`, through the read-ahead buffer.
    async fn get(&mut self, at: u64, len: u64) -> io::Result<Bytes> {
        let inside = at >= self.window_at && at + len <= self.window_at + self.window.len() as u64;
        if !inside {
            self.window = self.read_window(at, len).await?;
            self.window_at = at;
        }
        let from = (at - self.window_at) as usize;
        Ok(self.window.slice(from..from + len as usize))
    }

    /// Reads at least `len` bytes. A bad sector after those must not fail the scan, because it may
    /// lie beyond the last block.
    async fn read_window(&mut self, at: u64, len: u64) -> io::Result<Bytes> {
        let ahead = (self.end - at).min(self.window_bytes);
        if ahead > len {
            match self.file.read_at(at, ahead as usize).await {
                Ok(window) => return Ok(window),
                Err(_) => self.window_bytes = 0,
            }
        }
        self.file.read_at(at, len as usize).await
    }
}
