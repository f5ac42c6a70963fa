//! Reads gzip files. Their content is that of their intact members, one after the other.
//!
//! Invariant: memory depends on the number of members, and not on their size. Must not decide what
//! is sent.

mod survey;

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use flate2::bufread::GzDecoder;

pub(crate) use self::survey::{Member, Survey};
use crate::identity::{Digest, Fingerprint, Mark, OPENING_BYTES_MAX};
use crate::source::{self, Source};

pub(crate) const MAGIC: &[u8] = b"\x1f\x8b";
const CHUNK_BYTES: usize = 32 << 10;

/// The content of a gzip file from one of its members on. Reading is quick if each range begins no
/// earlier than the one before it, or lies within the first 4 KiB.
pub(crate) struct Unpacked {
    file: Arc<File>,
    /// Where that member begins in the file, and the parts of the file that are left out.
    from: u64,
    damaged: Vec<Range<u64>>,
    length: u64,
    first_bytes: Option<Vec<u8>>,
    decoder: Option<GzDecoder<Packed>>,
    /// What was decompressed last, and its offset in the content.
    bytes: Vec<u8>,
    offset: u64,
}

impl Unpacked {
    /// `length` is that of the whole content.
    pub(crate) fn new(
        file: Arc<File>,
        member: Member,
        length: u64,
        damaged: Vec<Range<u64>>,
    ) -> Unpacked {
        Unpacked {
            file,
            from: member.packed_offset,
            damaged,
            length: length - member.offset,
            first_bytes: None,
            decoder: None,
            bytes: Vec::new(),
            offset: 0,
        }
    }

    fn decompress(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        if self.decoder.is_none() || range.start < self.offset {
            self.decoder = Some(self.member_at(self.from)?);
            self.bytes.clear();
            self.offset = 0;
        }

        loop {
            let unwanted = self.bytes.len().min((range.start - self.offset) as usize);
            self.bytes.drain(..unwanted);
            self.offset += unwanted as u64;

            let missing = range.end.saturating_sub(self.offset + self.bytes.len() as u64);
            if missing == 0 {
                return Ok(self.bytes[..(range.end - range.start) as usize].to_vec());
            }
            self.add(missing.min(CHUNK_BYTES as u64))?;
        }
    }

    /// Decompresses up to so many further bytes. After an error, the next read starts over.
    fn add(&mut self, count: u64) -> io::Result<()> {
        let mut decoder = self.decoder.take().ok_or(ErrorKind::UnexpectedEof)?;
        if decoder.by_ref().take(count).read_to_end(&mut self.bytes)? == 0 {
            decoder = self.member_at(decoder.get_ref().offset)?;
        }
        self.decoder = Some(decoder);
        Ok(())
    }

    /// The first intact member at or after an offset of the file.
    fn member_at(&self, offset: u64) -> io::Result<GzDecoder<Packed>> {
        let mut packed = Packed::new(self.file.clone(), offset);
        packed.skip_zeros()?;
        if let Some(damaged) = self.damaged.iter().find(|range| range.contains(&packed.offset)) {
            packed = Packed::new(self.file.clone(), damaged.end);
        }
        Ok(GzDecoder::new(packed))
    }
}

impl Source for Unpacked {
    fn length(&self) -> u64 {
        self.length
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let end = range.end.min(self.length);
        if end > OPENING_BYTES_MAX {
            return self.decompress(range.start.min(end)..end);
        }

        if self.first_bytes.is_none() {
            self.first_bytes = Some(self.decompress(0..self.length.min(OPENING_BYTES_MAX))?);
        }
        Source::read(&mut self.first_bytes.as_deref().unwrap_or_default(), range)
    }
}

/// The fingerprint that the first 4 KiB and the trailer of a file give. It fits the content if the
/// file is intact, and has one member of less than 4 GiB. Otherwise it fits nothing.
pub(crate) fn glance(file: Arc<File>) -> io::Result<Fingerprint> {
    let length = file.metadata()?.len();
    let trailer = source::read(&file, length.saturating_sub(8)..length)?;
    let ([checksum, size], []) = trailer.as_chunks::<4>() else { return Ok(Fingerprint::empty()) };

    let mut start = Vec::new();
    let mut decoder = GzDecoder::new(Packed::new(file, 0)).take(OPENING_BYTES_MAX);
    match decoder.read_to_end(&mut start) {
        Err(error) if !is_damage(&error) => Err(error),
        _ if start.is_empty() => Ok(Fingerprint::empty()),
        _ => {
            let offset = u32::from_le_bytes(*size).into();
            let before = Digest::Checksum(u32::from_le_bytes(*checksum));
            Ok(Fingerprint::from_ends(&start, Mark { offset, before }))
        }
    }
}

/// Whether an error comes from the decoder, and not from the disk.
fn is_damage(error: &io::Error) -> bool {
    error.raw_os_error().is_none()
}

/// Reads a file from an offset, without moving the position that its other readers share.
struct Packed {
    file: Arc<File>,
    /// That of the next byte.
    offset: u64,
    buffer: Vec<u8>,
    consumed: usize,
}

impl Packed {
    fn new(file: Arc<File>, offset: u64) -> Packed {
        Packed { file, offset, buffer: Vec::new(), consumed: 0 }
    }

    /// Passes over the padding that may follow a member. Returns `false` at the end of the file.
    fn skip_zeros(&mut self) -> io::Result<bool> {
        self.skip_until(|byte| byte != 0)
    }

    fn skip_until(&mut self, is_wanted: impl Fn(u8) -> bool) -> io::Result<bool> {
        loop {
            let bytes = self.fill_buf()?;
            let count = bytes.len();
            match bytes.iter().position(|byte| is_wanted(*byte)) {
                Some(at) => {
                    self.consume(at);
                    return Ok(true);
                }
                None if count == 0 => return Ok(false),
                None => self.consume(count),
            }
        }
    }
}

impl BufRead for Packed {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.buffer.len() {
            // Most members of a file that has many are small.
            self.buffer.resize((2 * self.buffer.len()).clamp(1024, CHUNK_BYTES), 0);
            let read = self.file.read_at(&mut self.buffer, self.offset);
            self.buffer.truncate(*read.as_ref().unwrap_or(&0));
            self.consumed = 0;
            read?;
        }
        Ok(&self.buffer[self.consumed..])
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
        self.offset += count as u64;
    }
}

impl Read for Packed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = Read::read(&mut self.fill_buf()?, bytes)?;
        self.consume(count);
        Ok(count)
    }
}
