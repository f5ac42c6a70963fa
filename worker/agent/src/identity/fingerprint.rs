//! Recognizes content by a few of its bytes. This is the only comparison of files in the agent.
//!
//! A fingerprint has the first 256 bytes, and hashes of the 1,024 bytes before two places: the end
//! of an early line, and its own end. An edit anywhere else is not noticed.

use std::io;

use serde::{Deserialize, Serialize};

use crate::short_hash;
use crate::source::Source;

const HEAD_BYTES: u64 = 256;
pub(crate) const MARK_BYTES: u64 = 1024;
/// The opening ends here at the latest.
pub(crate) const OPENING_BYTES_MAX: u64 = 4096;
const CHECKSUM_CHUNK_BYTES: usize = 64 << 10;

/// The beginning of some content, up to a certain length.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    #[serde(with = "crate::state::base64_text")]
    pub(crate) head: Vec<u8>,
    /// At the second line ending after the head. It tells files with a long header apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) opening: Option<Mark>,
    pub(crate) end: Mark,
}

/// How a source compares with a fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// It has that content, and no more.
    Same,
    /// It has that content, and more after it.
    Continued,
    /// It ends earlier, and agrees as far as the fingerprint can tell.
    Shorter,
    Unrelated,
}

/// A place in some content, and what precedes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) offset: u64,
    pub(crate) before: Digest,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Digest {
    /// Of the last [`MARK_BYTES`].
    Hash(String),
    /// The CRC-32 of all bytes. A gzip file ends with it, so nothing has to be decompressed.
    Checksum(u32),
    /// The checkpoint of an earlier release had none.
    Unknown,
}

impl Fingerprint {
    /// That of a whole source.
    pub(crate) fn of(source: &mut dyn Source) -> io::Result<Fingerprint> {
        let length = source.length();
        let start = source.read(0..length.min(OPENING_BYTES_MAX))?;
        Ok(Fingerprint::from_ends(&start, Mark::at(source, length)?))
    }

    /// That of content with these first bytes, up to [`OPENING_BYTES_MAX`], and with this end.
    pub(crate) fn from_ends(start: &[u8], end: Mark) -> Fingerprint {
        let (head, rest) = start.split_at(start.len().min(HEAD_BYTES as usize));
        let line_end = memchr::memchr_iter(b'\n', rest).nth(1).map(|at| head.len() + at + 1);
        let is_full = start.len() as u64 == OPENING_BYTES_MAX;

        let opening = line_end.or(is_full.then_some(start.len()));
        let opening = opening.map(|end| Mark::after(end as u64, &start[..end]));
        Fingerprint { head: head.to_vec(), opening, end: end.clone() }.up_to(&end)
    }

    pub(crate) fn empty() -> Fingerprint {
        Fingerprint { head: Vec::new(), opening: None, end: Mark::start() }
    }

    /// That of the same content, up to an earlier place.
    pub(crate) fn up_to(&self, end: &Mark) -> Fingerprint {
        let head = self.head[..self.head.len().min(end.offset as usize)].to_vec();
        let opening = self.opening.clone().filter(|opening| opening.offset <= end.offset);
        Fingerprint { head, opening, end: end.clone() }
    }

    pub(crate) fn length(&self) -> u64 {
        self.end.offset
    }

    pub(crate) fn relate(&self, source: &mut dyn Source) -> io::Result<Relation> {
        let length = source.length();
        let head = &self.head[..self.head.len().min(length as usize)];
        if source.read(0..head.len() as u64)? != head {
            return Ok(Relation::Unrelated);
        }

        for mark in self.opening.iter().chain([&self.end]) {
            if length < mark.offset {
                return Ok(Relation::Shorter);
            } else if !mark.is_in(source)? {
                return Ok(Relation::Unrelated);
            }
        }
        Ok(if length == self.length() { Relation::Same } else { Relation::Continued })
    }
}

impl Relation {
    /// Whether the source has all of the fingerprint's content.
    pub(crate) fn has_all(self) -> bool {
        matches!(self, Relation::Same | Relation::Continued)
    }
}

impl Mark {
    pub(crate) fn start() -> Mark {
        Mark::after(0, &[])
    }

    pub(crate) fn at(source: &mut dyn Source, offset: u64) -> io::Result<Mark> {
        Ok(Mark::after(offset, &source.read(offset.saturating_sub(MARK_BYTES)..offset)?))
    }

    /// `bytes` end at the offset.
    pub(crate) fn after(offset: u64, bytes: &[u8]) -> Mark {
        let last = &bytes[bytes.len().saturating_sub(MARK_BYTES as usize)..];
        Mark { offset, before: Digest::Hash(short_hash(last)) }
    }

    fn is_in(&self, source: &mut dyn Source) -> io::Result<bool> {
        match self.before {
            Digest::Hash(_) => Ok(Mark::at(source, self.offset)? == *self),
            Digest::Checksum(expected) => Ok(checksum(source, self.offset)? == expected),
            Digest::Unknown => {
                let last = self.offset.saturating_sub(1)..self.offset;
                Ok(source.read(last.clone())?.len() == last.count())
            }
        }
    }
}

fn checksum(source: &mut dyn Source, length: u64) -> io::Result<u32> {
    let mut checksum = flate2::Crc::new();
    for start in (0..length).step_by(CHECKSUM_CHUNK_BYTES) {
        checksum.update(&source.read(start..length.min(start + CHECKSUM_CHUNK_BYTES as u64))?);
    }
    Ok(checksum.sum())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded(256))]
        #[test]
        fn a_fingerprint_relates_every_beginning_of_its_content(
            text in "([ab]{0,300}\n){0,40}",
            cuts in [any::<prop::sample::Index>(), any::<prop::sample::Index>()],
        ) {
            let [known, other] = cuts.map(|cut| &text.as_bytes()[..cut.index(text.len() + 1)]);
            let expected = match other.len().cmp(&known.len()) {
                std::cmp::Ordering::Less => Relation::Shorter,
                std::cmp::Ordering::Equal => Relation::Same,
                std::cmp::Ordering::Greater => Relation::Continued,
            };
            let fingerprint = Fingerprint::of(&mut &*known).unwrap();
            prop_assert_eq!(fingerprint.relate(&mut &*other).unwrap(), expected);
        }

        #[test]
        fn an_edit_at_either_end_is_noticed(text in "([ab]{0,300}\n){1,40}", at in 0..256_usize) {
            let fingerprint = Fingerprint::of(&mut text.as_bytes()).unwrap();
            let at = at % text.len();
            for at in [at, text.len() - 1 - at] {
                let mut edited = text.clone().into_bytes();
                edited[at] = b'x';
                prop_assert_eq!(fingerprint.relate(&mut &edited[..]).unwrap(), Relation::Unrelated);
            }
        }
    }
}
