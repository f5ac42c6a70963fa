//! Splits the bytes of a file into records: recognizes the encoding, finds lines, and groups them.
//!
//! Invariant: the records do not depend on how many bytes are offered at a time, and a [`Place`] is
//! all that is needed to resume. A few times `record_bytes_max` bytes always suffice to advance.

use regex_lite::Regex;
use serde::{Deserialize, Serialize};

/// The first bytes of gzip, compress, bzip2, xz, zstd, lz4, zip and 7z files.
const COMPRESSED: [&[u8]; 8] = [
    b"\x1f\x8b",
    b"\x1f\x9d",
    b"BZh91AY&SY",
    b"\xfd7zXZ\0",
    b"\x28\xb5\x2f\xfd",
    b"\x04\x22\x4d\x18",
    b"PK\x03\x04",
    b"7z\xbc\xaf\x27\x1c",
];

/// How text is stored. Without a byte-order mark, bytes are passed on unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Bytes,
    Utf16Le,
    Utf16Be,
}

/// The encoding of a file and the length of its byte-order mark, or why it has no lines.
pub(crate) type Detected = Result<(Encoding, u64), &'static str>;

/// Whether the bytes end with a whole line of text, or with one and the beginning of another.
pub(crate) fn ends_in_text(bytes: &[u8]) -> bool {
    let mut runs = bytes.rsplit(|it| *it < b' ' && !b"\t\n\r\x1b".contains(it));
    let mut lines = runs.next().unwrap_or_default().split(|it| *it == b'\n');
    lines.next_back();
    lines.skip(1).any(|line| !line.is_empty())
}

/// Judges a file that begins with `head`. With `is_text`, its first line may look like anything.
pub(crate) fn detect(head: &[u8], is_text: bool) -> Detected {
    let line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    // A hole at the start is not part of the line.
    let line = &line[line.iter().take_while(|byte| **byte == 0).count()..];
    match head {
        _ if COMPRESSED.iter().any(|magic| head.starts_with(magic)) => Err("it is compressed"),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err("it is UTF-32"),
        [0xff, 0xfe, ..] => Ok((Encoding::Utf16Le, 2)),
        [0xfe, 0xff, ..] => Ok((Encoding::Utf16Be, 2)),
        _ if !is_text && line.iter().filter(|byte| **byte == 0).count() * 4 > line.len() => {
            Err("it is binary data, or UTF-16 without a byte-order mark")
        }
        _ if !is_text && !head.contains(&b'\n') && line.trim_ascii_end().contains(&b'\r') => {
            Err("its lines end with carriage returns alone")
        }
        [0xef, 0xbb, 0xbf, ..] => Ok((Encoding::Bytes, 3)),
        _ => Ok((Encoding::Bytes, 0)),
    }
}

impl Encoding {
    pub(crate) fn newline(self) -> &'static [u8] {
        match self {
            Encoding::Bytes => b"\n",
            Encoding::Utf16Le => b"\n\0",
            Encoding::Utf16Be => b"\0\n",
        }
    }

    /// Whether bytes that should be UTF-16 contain the end of a line of ASCII, as another Windows
    /// program may append.
    pub(crate) fn is_mixed(self, bytes: &[u8]) -> bool {
        let is_end = |it: &[u8]| matches!(it, [b' '..=b'~', b' '..=b'~', b'\r', b'\n']);
        self != Encoding::Bytes && bytes.windows(4).any(is_end)
    }

    fn decode(self, bytes: &[u8]) -> Vec<u8> {
        let unit = match self {
            Encoding::Bytes => return bytes.to_vec(),
            Encoding::Utf16Le => u16::from_le_bytes,
            Encoding::Utf16Be => u16::from_be_bytes,
        };
        let units: Vec<u16> = bytes.chunks_exact(2).map(|it| unit([it[0], it[1]])).collect();
        String::from_utf16_lossy(&units).into_bytes()
    }
}

/// How far a file has been split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) offset: u64,
    /// Header lines that are still to be skipped; `None` before the first line.
    headers: Option<usize>,
    within: Within,
}

/// Where in a line a place is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Within {
    #[default]
    Start,
    /// After text that was taken without a line ending. The ending, if it follows, is not an empty
    /// line.
    Taken,
    /// In a line whose rest is not wanted.
    Discarded,
}

impl Place {
    pub(crate) fn is_unended(self) -> bool {
        self.within == Within::Taken
    }

    /// Makes the first line a record. Returns `false` if that has been decided already.
    pub(crate) fn skip_no_header(&mut self) -> bool {
        let is_open = self.headers.is_none();
        self.headers.get_or_insert(0);
        is_open
    }

    /// The place from which only the lines that begin after `length` are read.
    pub(crate) fn end(length: u64, encoding: Encoding, mark: u64) -> Place {
        let unit = encoding.newline().len() as u64;
        if length < mark + unit {
            return Place::default();
        }
        Place { offset: length - length % unit - unit, headers: Some(0), within: Within::Discarded }
    }
}

/// The bytes of a file from a place on.
#[derive(Clone, Copy)]
pub(crate) struct Window<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) encoding: Encoding,
    /// No more bytes are expected, so the last record is complete.
    pub(crate) is_final: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Splitter {
    /// Matches the first line of each record, with its ending. Without it, each line is a record.
    pub(crate) start: Option<Regex>,
    pub(crate) header_lines: usize,
    pub(crate) record_bytes_max: usize,
}

impl Splitter {
    /// The place after the next piece of the window, and the record that the piece holds, if any.
    /// `None` if more bytes are needed.
    pub(crate) fn next(&self, window: Window, place: Place) -> Option<(Place, Option<Vec<u8>>)> {
        let after = |bytes: usize| place.offset + bytes as u64;
        // A writer that does not append leaves a hole when its file is truncated.
        let hole = window.bytes.iter().take_while(|byte| **byte == 0).count();
        if hole > 0 && window.encoding == Encoding::Bytes {
            return Some((Place { offset: after(hole), ..place }, None));
        }

        let (mut text, mut used, mut within) = self.line(window, 0)?;
        let mut headers = place.headers.unwrap_or(self.header_lines);
        let is_record = match place.within {
            Within::Discarded => {
                within = if within == Within::Start { within } else { Within::Discarded };
                false
            }
            Within::Taken if text.is_empty() => false,
            _ if headers > 0 => {
                headers -= 1;
                false
            }
            _ => true,
        };

        if let Some(start) = self.start.as_ref()
            && is_record
        {
            while within == Within::Start {
                let (line, bytes, next) = match self.line(window, used) {
                    None if window.is_final => break,
                    line => line?,
                };
                let is_full = text.len() + line.len() + 2 > self.record_bytes_max;
                let ended = window.encoding.decode(&window.bytes[used..used + bytes]);
                let first = start.find(&String::from_utf8_lossy(&ended)).map(|it| it.start());
                if is_full || first == Some(0) {
                    break;
                }
                text.push(b'\n');
                text.extend(line);
                used += bytes;
                within = next;
            }
        }

        let place = Place { offset: after(used), headers: Some(headers), within };
        Some((place, is_record.then_some(text)))
    }

    /// The text of the line at `from`, the number of its bytes in the file, and where in a line
    /// these end.
    fn line(&self, window: Window, from: usize) -> Option<(Vec<u8>, usize, Within)> {
        let newline = window.encoding.newline();
        let unit = newline.len();
        // Too long for a record, even without a carriage return.
        let units_max = self.record_bytes_max + 2;
        let bytes = &window.bytes[from..];
        let units = (bytes.len() / unit).min(units_max);
        let found = bytes.chunks_exact(unit).take(units).position(|it| it == newline);
        let (text_units, used_units, within) = match found {
            Some(at) => (at, at + 1, Within::Start),
            None if units == units_max => (units, units, Within::Discarded),
            None if window.is_final && units > 0 => (units, units, Within::Taken),
            None => return None,
        };
        let mut text = window.encoding.decode(&bytes[..text_units * unit]);
        text.pop_if(|last| *last == b'\r');
        Some((text, used_units * unit, within))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn splitter(start: Option<&str>, header_lines: usize) -> Splitter {
        Splitter {
            start: start.map(|it| Regex::new(it).unwrap()),
            header_lines,
            record_bytes_max: 20,
        }
    }

    /// The records of a file that grows by `step` bytes at a time.
    fn records(splitter: &Splitter, file: &[u8], step: usize) -> Vec<String> {
        let (encoding, offset) = detect(file, false).unwrap();
        let mut place = Place { offset, ..Place::default() };
        let mut records = vec![];
        for length in (offset as usize..file.len()).step_by(step).chain([file.len()]) {
            let is_final = length == file.len();
            let at = |place: Place| Window {
                bytes: &file[place.offset as usize..length],
                encoding,
                is_final,
            };
            while let Some((next, record)) = splitter.next(at(place), place) {
                records.extend(record.map(|it| String::from_utf8_lossy(&it).into_owned()));
                place = next;
            }
        }
        records
    }

    #[test]
    fn headers_holes_and_the_rest_of_a_long_line_are_passed_over() {
        let file = format!("head\n\0\0a\n\n{}\nb", "x".repeat(70));
        assert_eq!(
            records(&splitter(None, 1), file.as_bytes(), 3),
            ["a", "", &"x".repeat(22), "b"]
        );
    }

    #[test]
    fn a_record_of_many_lines_ends_at_a_start_or_at_the_limit() {
        let file = b" lead\n1 a\r\n at 2\n2 b\n 123456789\n 123456789\n3";
        let expected = [" lead", "1 a\n at 2", "2 b\n 123456789", " 123456789", "3"];
        assert_eq!(records(&splitter(Some(r"\d"), 0), file, 1), expected);
    }

    #[test]
    fn files_without_lines_are_recognized() {
        for head in
            [&b"\x1f\x8b\x08\n"[..], b"a\0b\0\n\0", b"\0a\0b\0\n", b"a\rb\r", b"\xff\xfe\0\0"]
        {
            assert!(detect(head, ends_in_text(head)).is_err(), "{head:?}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded(256))]
        #[test]
        fn lines_survive_any_encoding_and_any_pieces(
            lines in prop::collection::vec("[a é\u{a0a}\u{100}\u{a00}😀]{1,4}", 1..8),
            (ending, last) in ("\r?\n", any::<bool>()),
            (encoding, step) in (0..4, 1..9usize),
        ) {
            let text = format!("\u{feff}{}{}", lines.join(&ending), if last { &ending } else { "" });
            let file: Vec<u8> = match encoding {
                0 => text[3..].into(),
                1 => text.into(),
                2 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                _ => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            };
            prop_assert_eq!(records(&splitter(None, 0), &file, step), lines);
        }

        #[test]
        fn groups_do_not_depend_on_the_pieces(text in "\n([ab\r\n]|b{25}){0,40}", step in 1..9usize) {
            let splitter = splitter(Some("a"), 1);
            let file = text.as_bytes();
            prop_assert_eq!(records(&splitter, file, step), records(&splitter, file, 10_000));
        }
    }
}
