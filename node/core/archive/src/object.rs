//! An object of records: a stored format, little endian.
//!
//! ```text
//!  "TSAO" | format u8 | length u32 | CRC-32C u32 | ObjectHeader | blocks
//! ```
//!
//! Invariants: it holds only the entries that stored records, so their indexes have gaps. A
//! retained record that follows one of its entries is its next entry, or else the first one of the
//! next object.

use std::ops::Range;

use bytes::{Buf, Bytes};
use prost::Message;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;
use tristream_proto::wire::{ArchivedSpan, GroupEntries, LogEntry, ObjectBlock, ObjectHeader};

use crate::{Archive, Error, Result, blocking};

const MAGIC: &[u8; 4] = b"TSAO";
const FORMAT: u8 = 1;
const ENVELOPE_BYTES: usize = 13;
const HEADER_BYTES_MAX: u64 = 4 << 10;
/// A replay fetches such objects with one request each.
const SMALL_BYTES_MAX: u64 = 128 << 10;
/// The blocks of a full object.
const BLOCKS: usize = 16;
/// Above any block: one that was nearly full, and then took the largest entry.
const BLOCK_BYTES_MAX: u32 = 64 << 20;
pub(crate) const OBJECTS_PER_DIRECTORY: u64 = 4096;

/// The key of an object.
pub fn key(prefix: &str, group: GroupId, number: u64) -> String {
    format!("{prefix}/{}/{}/{number}", group.0, number / OBJECTS_PER_DIRECTORY)
}

/// The index of an entry.
pub fn index(entry: &LogEntry) -> u64 {
    entry.id.map_or(0, |id| id.index)
}

pub(crate) fn damaged(key: &str, why: impl ToString) -> Error {
    Error::Damaged(key.to_owned(), why.to_string())
}

pub(crate) fn wrap(magic: &[u8; 4], content: &[u8]) -> Vec<u8> {
    let fields = [content.len() as u32, crc32c::crc32c(content)].map(u32::to_le_bytes);
    [&magic[..], &[FORMAT], fields.as_flattened(), content].concat()
}

/// The inverse of [`wrap`]. More bytes may follow.
pub(crate) fn unwrap<'a>(magic: &[u8; 4], key: &str, bytes: &'a [u8]) -> Result<&'a [u8]> {
    let rest = if bytes.len() >= ENVELOPE_BYTES { bytes.strip_prefix(magic) } else { None };
    let mut rest = rest.ok_or_else(|| damaged(key, "it has no header"))?;
    let format = rest.get_u8();
    let length = rest.get_u32_le();
    let sum = rest.get_u32_le();
    if format != FORMAT {
        return Err(damaged(key, format!("this release does not know format {format}")));
    }
    let content = rest.get(..length as usize).filter(|content| crc32c::crc32c(content) == sum);
    content.ok_or_else(|| damaged(key, "it does not match its checksum"))
}

/// What the request for a header keeps of the blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Head {
    Nothing,
    /// All of them, if they arrive with the header anyway.
    IfWhole,
    /// As much as a small object has.
    Small,
}

/// The checked header of an object. It has at least one block.
#[derive(Clone, Debug)]
pub struct Header {
    pub(crate) fields: ObjectHeader,
    bytes: u64,
    /// The first bytes of the object, if they were kept. Their blocks are not checked yet.
    pub(crate) start: Bytes,
}

impl Header {
    pub(crate) fn decode(key: &str, bytes: &[u8]) -> Result<Header> {
        let content = unwrap(MAGIC, key, bytes)?;
        let fields = ObjectHeader::decode(content).map_err(|error| damaged(key, error))?;
        if fields.key != key {
            return Err(damaged(key, format!("it was written as {:?}", fields.key)));
        }
        let is_large = |block: &ObjectBlock| block.bytes.max(block.raw_bytes) > BLOCK_BYTES_MAX;
        if fields.blocks.is_empty() || fields.blocks.iter().any(is_large) {
            return Err(damaged(key, "its list of blocks is invalid"));
        }
        Ok(Header { fields, bytes: (ENVELOPE_BYTES + content.len()) as u64, start: Bytes::new() })
    }

    /// The index after its last entry.
    pub fn end(&self) -> u64 {
        self.fields.blocks.last().map_or(0, |block| block.end)
    }

    /// The number of its blocks.
    pub fn blocks(&self) -> usize {
        self.fields.blocks.len()
    }

    /// The size of the object.
    pub fn object_bytes(&self) -> u64 {
        self.range(self.blocks() - 1).end
    }

    /// Adds this object to its span.
    pub fn extend(&self, span: &mut ArchivedSpan) {
        span.next += 1;
        span.end = self.end();
        span.bytes += self.object_bytes();
    }

    pub(crate) fn raw_bytes(&self, block: usize) -> usize {
        self.fields.blocks[block].raw_bytes as usize
    }

    /// How a replay asks for the next object, which is probably of a similar size.
    pub(crate) fn next_head(&self) -> Head {
        if self.object_bytes() <= SMALL_BYTES_MAX { Head::Small } else { Head::IfWhole }
    }

    fn range(&self, block: usize) -> Range<u64> {
        let sizes = self.fields.blocks[..=block].iter().map(|it| u64::from(it.bytes));
        sizes.fold(0..self.bytes, |before, bytes| before.end..before.end + bytes)
    }
}

fn decode_block(key: &str, block: &ObjectBlock, bytes: &[u8]) -> Result<Vec<LogEntry>> {
    if crc32c::crc32c(bytes) != block.crc32c {
        return Err(damaged(key, "a block does not match its checksum"));
    }
    let raw =
        zstd::bulk::decompress(bytes, block.raw_bytes as usize).map_err(|it| damaged(key, it))?;
    let entries = GroupEntries::decode(Bytes::from(raw)).map_err(|it| damaged(key, it))?.entries;
    if entries.last().and_then(|last| index(last).checked_add(1)) == Some(block.end) {
        Ok(entries)
    } else {
        Err(damaged(key, "a block does not match the header"))
    }
}

/// The entries of a whole object.
pub fn decode(key: &str, bytes: &[u8]) -> Result<Vec<LogEntry>> {
    let header = Header::decode(key, bytes)?;
    let mut entries = Vec::new();
    for (at, block) in header.fields.blocks.iter().enumerate() {
        let Range { start, end } = header.range(at);
        let bytes = bytes.get(start as usize..end as usize).unwrap_or_default();
        entries.extend(decode_block(key, block, bytes)?);
    }
    Ok(entries)
}

/// An object that is being made.
pub struct Builder {
    header: ObjectHeader,
    blocks: Vec<Vec<u8>>,
    pending: Vec<LogEntry>,
    pending_bytes: usize,
    raw_bytes: usize,
    object_bytes: usize,
}

impl Builder {
    /// Begins the next object of a span.
    pub fn new(span: &ArchivedSpan, group: GroupId, object_bytes: usize) -> Builder {
        let key = key(&span.prefix, group, span.next);
        let header = ObjectHeader { key, bytes_before: span.bytes, ..Default::default() };
        Builder {
            header,
            blocks: vec![],
            pending: vec![],
            pending_bytes: 0,
            raw_bytes: 0,
            object_bytes,
        }
    }

    /// Adds entries until the object is full. Returns whether it has room for more.
    #[boxed]
    pub async fn add(&mut self, entries: Vec<LogEntry>) -> Result<bool> {
        for entry in entries {
            if self.blocks.is_empty() && self.pending.is_empty() {
                self.header.begin = index(&entry);
                self.header.oldest_ms = entry.stamp_ms;
            }
            self.pending_bytes += entry.encoded_len();
            self.pending.push(entry);
            if self.pending_bytes * BLOCKS >= self.object_bytes {
                self.compress().await?;
            }
            if self.raw_bytes >= self.object_bytes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn compress(&mut self) -> Result<()> {
        let Some(last) = self.pending.last() else { return Ok(()) };
        let end = index(last) + 1;
        let newest_ms = last.stamp_ms;
        let key = self.header.key.clone();
        let all = GroupEntries { entries: std::mem::take(&mut self.pending), ..Default::default() };
        self.raw_bytes += std::mem::take(&mut self.pending_bytes);
        let (block, compressed) = blocking(move || {
            let raw = all.encode_to_vec();
            let compressed = zstd::bulk::compress(&raw, 1).map_err(|it| damaged(&key, it))?;
            let bytes = compressed.len() as u32;
            let raw_bytes = raw.len() as u32;
            let block = ObjectBlock {
                bytes,
                raw_bytes,
                crc32c: crc32c::crc32c(&compressed),
                end,
                newest_ms,
            };
            drop(raw);
            if decode_block(&key, &block, &compressed)? == all.entries {
                Ok((block, compressed))
            } else {
                Err(damaged(&key, "it changed during compression, and was not uploaded"))
            }
        })
        .await?;
        self.header.blocks.push(block);
        self.blocks.push(compressed);
        Ok(())
    }

    /// The object and its header. Fails if it has no entry.
    #[boxed]
    pub async fn finish(mut self) -> Result<(Header, Bytes)> {
        self.compress().await?;
        self.blocks.insert(0, wrap(MAGIC, &self.header.encode_to_vec()));
        let body = self.blocks.concat();
        let head = &body[..body.len().min(HEADER_BYTES_MAX as usize)];
        Ok((Header::decode(&self.header.key, head)?, body.into()))
    }
}

impl Archive {
    /// Reads a header from the store.
    #[boxed]
    pub async fn header(&self, key: &str) -> Result<Header> {
        self.head(key, Head::Nothing).await
    }

    pub(crate) async fn head(&self, key: &str, head: Head) -> Result<Header> {
        let end = if head == Head::Small { SMALL_BYTES_MAX } else { HEADER_BYTES_MAX };
        let bytes = self.read(key, Some(0..end)).await?;
        let mut header = Header::decode(key, &bytes)?;
        if head == Head::Small || head == Head::IfWhole && header.object_bytes() <= end {
            header.start = Bytes::copy_from_slice(&bytes);
        }
        Ok(header)
    }

    /// Reads one of an object's blocks from the store.
    #[boxed]
    pub async fn block(&self, header: &Header, at: usize) -> Result<Vec<LogEntry>> {
        let key = header.fields.key.clone();
        let block = header.fields.blocks[at];
        let range = header.range(at);
        let known = header.start.len() as u64;
        let mut bytes =
            header.start.slice(range.start.min(known) as usize..range.end.min(known) as usize);
        if !bytes.is_empty() && known < range.end {
            bytes = [bytes, self.read(&key, Some(known..range.end)).await?].concat().into();
        }
        // Damage that came with the header may have been repaired since.
        if bytes.is_empty() || crc32c::crc32c(&bytes) != block.crc32c {
            bytes = self.read(&key, Some(range)).await?;
        }
        blocking(move || decode_block(&key, &block, &bytes)).await
    }

    /// Extends a span by the objects that follow it in the store, until it reaches the entry `end`.
    #[boxed]
    pub async fn follow(&self, group: GroupId, span: &mut ArchivedSpan, end: u64) -> Result<()> {
        self.find_marker(&span.prefix).await?;
        while span.end < end {
            match self.header(&key(&span.prefix, group, span.next)).await {
                Err(Error::Missing(_)) if !self.has_later(group, span).await? => break,
                header => header?.extend(span),
            }
        }
        span.end = span.end.min(end);
        Ok(())
    }

    /// Whether the span's next object leaves a gap if it is missing.
    async fn has_later(&self, group: GroupId, span: &ArchivedSpan) -> Result<bool> {
        let later = key(&span.prefix, group, span.next + 1);
        let names = self.list(later.rsplit_once('/').map_or("", |(dir, _)| dir)).await?;
        Ok(names.iter().any(|name| name.parse().is_ok_and(|number: u64| number > span.next)))
    }
}
