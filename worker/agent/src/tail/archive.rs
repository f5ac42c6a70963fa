//! Reads the lines of a gzip file.
//!
//! Invariant: its place counts decompressed bytes, so it continues the place of the file that was
//! compressed. Must not know which file that was.

use std::collections::BTreeSet;
use std::io::{self, Read as _};

use serde::{Deserialize, Serialize};

use super::offer::{Take, offer_all};
use super::{HEAD_BYTES, Read, Tail, WINDOW_BYTES_MIN};
use crate::gzip::{self, Survey};
use crate::split::{self, Encoding, Place, Splitter, Window};

/// What is known of the content of a gzip file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Archive {
    /// It may be incomplete, and has not been compared with the known files.
    Unexamined,
    Examined {
        place: Place,
        length: u64,
    },
}

pub(super) struct Unpacker {
    decoder: gzip::Decoder,
    encoding: Encoding,
    /// The length of the byte-order mark.
    mark: u64,
    /// The content that follows the place, as far as it is decompressed.
    bytes: Vec<u8>,
}

impl Tail {
    /// Lets the content of an examined gzip file be read from a place on.
    pub(crate) fn read_archive_from(&mut self, mut from: Place) {
        if let Some(Archive::Examined { place, length }) = &mut self.cursor.archive {
            from.offset = from.offset.min(*length);
            *place = from;
            self.unpacker = None;
        }
    }

    /// Takes in what was appended to a gzip file, as by `gzip -c log >>log.gz`. Fails until that is
    /// complete.
    pub(super) fn extend_archive(&mut self) -> io::Result<()> {
        let Some(Archive::Examined { place, .. }) = self.cursor.archive else {
            self.cursor.archive = Some(Archive::Unexamined);
            return Ok(());
        };

        let length = Survey::of(self.file()?, BTreeSet::new())?.length;
        self.cursor.archive = Some(Archive::Examined { place, length });
        self.unpacker = None;
        Ok(())
    }

    /// Offers the records of one window of a gzip file to `take`.
    pub(crate) fn read_archive(&mut self, splitter: &Splitter, take: Take) -> io::Result<Read> {
        let Some(Archive::Examined { mut place, length }) = self.cursor.archive else {
            return Ok(Read::Drained);
        };
        if place.offset >= length {
            return Ok(Read::Drained);
        }

        let file = self.file()?;
        let mut unpacker = match self.unpacker.take() {
            Some(unpacker) => unpacker,
            None => {
                let head = gzip::head(file.clone())?;
                let (encoding, mark) = match split::detect(&head, place.offset > 0) {
                    Ok(detected) => detected,
                    Err(binary) => {
                        self.cursor.archive = None;
                        return Ok(Read::Skipped(binary));
                    }
                };
                if self.cursor.lacks_header(&head[..head.len().min(HEAD_BYTES as usize)]) {
                    place.skip_no_header();
                }
                place.offset = place.offset.max(mark);
                let decoder = gzip::open_at(file.clone(), place.offset)?;
                Box::new(Unpacker { decoder, encoding, mark, bytes: Vec::new() })
            }
        };

        let Unpacker { decoder, encoding, mark, bytes } = &mut *unpacker;
        let mut size = WINDOW_BYTES_MIN;
        let (taken, is_final) = loop {
            let missing = size.saturating_sub(bytes.len() as u64);
            let is_final = (decoder.take(missing).read_to_end(bytes)? as u64) < missing;

            let window = Window { bytes, encoding: *encoding, is_final };
            let read_first =
                || splitter.first_record(gzip::open_at(file.clone(), *mark).ok()?, *encoding);
            let taken = offer_all(splitter, window, place, &self.path, read_first, take);
            if is_final || taken.is_refused || taken.place.offset > place.offset {
                break (taken, is_final);
            }
            size *= 2;
        };

        bytes.drain(..(taken.place.offset - place.offset) as usize);
        self.nuls += taken.nuls;
        if is_final && !taken.is_refused {
            self.cursor.archive = Some(Archive::read_whole(length));
            return Ok(if taken.place.is_unended() { Read::Unended } else { Read::Drained });
        }
        self.cursor.archive = Some(Archive::Examined { place: taken.place, length });
        self.unpacker = Some(unpacker);
        Ok(if taken.is_refused { Read::Refused } else { Read::Advanced })
    }
}

impl Archive {
    /// Content of this length, of which nothing is left to read.
    pub(crate) fn read_whole(length: u64) -> Archive {
        let mut place = Place::default();
        place.offset = length;
        Archive::Examined { place, length }
    }
}
