//! Decompresses a whole gzip file once, to find its intact members and the end of their content.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use flate2::bufread::GzDecoder;

use super::{CHUNK_BYTES, MAGIC, Packed, is_damage};
use crate::identity::{Fingerprint, MARK_BYTES, Mark, OPENING_BYTES_MAX};
use crate::source;

/// A member begins with the magic number, and then says that it is compressed with deflate.
const DEFLATE: u8 = 8;

pub(crate) struct Survey {
    pub(crate) content: Fingerprint,
    pub(crate) members: Vec<Member>,
    /// The parts of the file that are neither an intact member nor zeros.
    pub(crate) damaged: Vec<Range<u64>>,
}

/// Where a member begins, in the file and in its content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) packed_offset: u64,
    pub(crate) offset: u64,
}

/// What a fingerprint needs of the content so far.
#[derive(Clone, Default)]
struct Ends {
    length: u64,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Survey {
    pub(crate) fn of(file: Arc<File>) -> io::Result<Survey> {
        let mut members = Vec::new();
        let mut damaged: Vec<Range<u64>> = Vec::new();
        let mut ends = Ends::default();
        let mut packed = Packed::new(file.clone(), 0);

        while packed.skip_zeros()? {
            let start = packed.offset;
            match ends.with_member(&mut packed) {
                Ok(longer) => {
                    members.push(Member { packed_offset: start, offset: ends.length });
                    ends = longer;
                }
                Err(error) if is_damage(&error) => {
                    packed = next_member(&file, start + 1)?;
                    let adjoining = damaged.pop_if(|earlier| earlier.end == start);
                    damaged.push(adjoining.map_or(start, |earlier| earlier.start)..packed.offset);
                }
                Err(error) => return Err(error),
            }
        }

        let content = Fingerprint::from_ends(&ends.first, Mark::after(ends.length, &ends.last));
        Ok(Survey { content, members, damaged })
    }
}

impl Ends {
    /// Fails unless the next member is intact.
    fn with_member(&self, packed: &mut Packed) -> io::Result<Ends> {
        let mut ends = self.clone();
        let mut decoder = GzDecoder::new(packed);
        loop {
            let count = decoder.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut ends.last)?;
            if count == 0 {
                return Ok(ends);
            }

            let added = &ends.last[ends.last.len() - count..];
            let room = OPENING_BYTES_MAX as usize - ends.first.len();
            ends.first.extend(&added[..count.min(room)]);
            ends.length += count as u64;
            ends.last.drain(..ends.last.len().saturating_sub(MARK_BYTES as usize));
        }
    }
}

/// A reader at the next bytes that look like the beginning of a member, or at the end of the file.
fn next_member(file: &Arc<File>, from: u64) -> io::Result<Packed> {
    let mut packed = Packed::new(file.clone(), from);
    while packed.skip_until(|byte| byte == MAGIC[0])? {
        if source::read(file, packed.offset..packed.offset + 3)? == [MAGIC[0], MAGIC[1], DEFLATE] {
            break;
        }
        io::BufRead::consume(&mut packed, 1);
    }
    Ok(packed)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;
    use proptest::prelude::*;

    use super::*;
    use crate::gzip::Unpacked;
    use crate::source::Source;

    proptest! {
        #![proptest_config(crate::seeded(128))]
        #[test]
        fn the_content_is_that_of_the_intact_members(
            members in prop::collection::vec(("[a-z\n]{0,3000}", 0..5_u8, 1..2_000_usize), 1..6),
            ranges in prop::collection::vec((0..9_000_u64, 0..6_000_u64), 4),
        ) {
            let mut file = tempfile::tempfile().unwrap();
            let mut content = Vec::new();
            for (text, flaw, number) in &members {
                let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
                encoder.write_all(text.as_bytes()).unwrap();
                let mut packed = encoder.finish().unwrap();
                let checksum = packed.len() - 8;
                match flaw {
                    0 => packed.truncate(1 + number % (checksum - 1)),
                    1 => packed[checksum] ^= 1,
                    2 => packed.resize(packed.len() + number, 0),
                    _ => {}
                }
                file.write_all(&packed).unwrap();
                content.extend(if *flaw < 2 { b"" } else { text.as_bytes() });
            }

            let file = Arc::new(file);
            let survey = Survey::of(file.clone()).unwrap();
            prop_assert_eq!(&survey.content, &Fingerprint::of(&mut &content[..]).unwrap());
            prop_assert_eq!(survey.damaged.is_empty(), members.iter().all(|it| it.1 >= 2));

            let length = content.len() as u64;
            let mut unpacked = Unpacked::new(file, Member::default(), length, survey.damaged);
            for (start, count) in ranges {
                let expected = Source::read(&mut &content[..], start..start + count).unwrap();
                prop_assert_eq!(unpacked.read(start..start + count).unwrap(), expected);
            }
        }
    }
}
