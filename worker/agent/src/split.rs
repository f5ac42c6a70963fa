//! Splits the bytes of a file into records: recognizes the encoding, finds lines, and groups them.
//!
//! Invariant: the records do not depend on how many bytes are offered at a time, and a [`Place`] is
//! all that is needed to resume. A few times `record_bytes_max` bytes always suffice to advance.

mod rows;

use std::borrow::Cow;

use encoding_rs::{UTF_16BE, UTF_16LE};
use regex_lite::Regex;
use serde::{Deserialize, Serialize};
use tristream_cli::binary::{self, Binary};

use crate::csv::Table;

/// How text is stored. Without a byte-order mark, bytes are passed on unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Bytes,
    Utf16Le,
    Utf16Be,
}

/// The encoding of a file and the length of its byte-order mark, or why it has no lines.
pub(crate) type Detected = Result<(Encoding, u64), Binary>;

/// Judges a file that begins with `head`. One that `was_text` before stays text.
pub(crate) fn detect(head: &[u8], was_text: bool) -> Detected {
    let (encoding, mark) = match encoding_rs::Encoding::for_bom(head) {
        Some((marked, mark)) if marked == UTF_16LE => (Encoding::Utf16Le, mark),
        Some((marked, mark)) if marked == UTF_16BE => (Encoding::Utf16Be, mark),
        Some((_, mark)) => (Encoding::Bytes, mark),
        None => (Encoding::Bytes, 0),
    };
    if !was_text {
        binary::check(&encoding.decode(&head[mark..]).0)?;
    }
    Ok((encoding, mark as u64))
}

impl Encoding {
    pub(crate) fn newline(self) -> &'static [u8] {
        match self {
            Encoding::Bytes => b"\n",
            Encoding::Utf16Le => b"\n\0",
            Encoding::Utf16Be => b"\0\n",
        }
    }

    fn carriage_return(self) -> &'static [u8] {
        match self {
            Encoding::Bytes => b"\r",
            Encoding::Utf16Le => b"\r\0",
            Encoding::Utf16Be => b"\0\r",
        }
    }

    /// The text, and whether it is garbled.
    fn decode(self, bytes: &[u8]) -> (Cow<'_, [u8]>, bool) {
        let encoding = match self {
            Encoding::Bytes => return (bytes.into(), false),
            Encoding::Utf16Le => UTF_16LE,
            Encoding::Utf16Be => UTF_16BE,
        };
        let (text, is_damaged) = encoding.decode_without_bom_handling(bytes);

        // Another program of Windows may append a line of ASCII, which would read as Chinese.
        let is_ascii_end = |it: &[u8]| matches!(it, [b' '..=b'~', b' '..=b'~', b'\r', b'\n']);
        let is_mixed = bytes.windows(4).any(is_ascii_end);
        (text.into_owned().into_bytes().into(), is_damaged || is_mixed)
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
    /// In a line that is too long to be held at once.
    Long,
    /// In a quoted field of CSV, whose beginning was taken as [`Form::Unclosed`].
    Quoted,
}

impl Place {
    /// The beginning of a line after the header.
    pub(crate) fn at(offset: u64) -> Place {
        Place { offset, headers: Some(0), within: Within::Start }
    }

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

/// A line, or the lines that belong together, without the last line ending.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) bytes: Vec<u8>,
    pub(crate) form: Form,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Whole,
    /// The first part of a line that exceeds `record_bytes_max`, and each further part.
    Beginning,
    Continuation,
    /// Lines of CSV that lie within a quote which is not closed, or was closed too late.
    Unclosed,
    /// The bytes are those of the file, because they are not valid UTF-16.
    Garbled,
}

#[derive(Clone, Debug)]
pub(crate) struct Splitter {
    /// Matches the first line of each record, with its ending. Without it, each line is a record.
    pub(crate) start: Option<Regex>,
    /// Present if the file is CSV. A carriage return then ends a line too, and quotes join lines.
    pub(crate) csv: Option<Table>,
    pub(crate) header_lines: usize,
    /// The most text that is held at once.
    pub(crate) record_bytes_max: usize,
}

/// One or more lines of a window.
#[derive(Clone)]
struct Lines {
    text: Vec<u8>,
    is_garbled: bool,
    is_unclosed: bool,
    count: usize,
    /// The offsets in the window at which the last line ending begins and ends.
    text_end: usize,
    end: usize,
    /// Where in a line `end` is.
    within: Within,
}

impl Splitter {
    /// The place after the next piece of the window, and the record that the piece holds, if any.
    /// `None` if more bytes are needed.
    pub(crate) fn next(&self, window: Window, place: Place) -> Option<(Place, Option<Record>)> {
        let after = |bytes: usize| place.offset + bytes as u64;
        // A writer that does not append leaves a hole when its file is truncated.
        let hole = window.bytes.iter().take_while(|byte| **byte == 0).count();
        if hole > 0 && window.encoding == Encoding::Bytes {
            return Some((Place { offset: after(hole), ..place }, None));
        }

        let mut lines = self.line(window, 0)?;
        let mut headers = place.headers.unwrap_or(self.header_lines);
        let is_new_line = match place.within {
            Within::Start | Within::Quoted => true,
            Within::Taken => !lines.text.is_empty(),
            Within::Discarded | Within::Long => false,
        };
        let is_header = is_new_line && headers > 0;
        let is_wanted = (is_new_line && !is_header) || place.within == Within::Long;

        match (&self.start, &self.csv) {
            (Some(start), _) if is_new_line && !is_header => {
                lines = self.join_until(start, window, lines)?;
            }
            (None, Some(table)) if is_new_line => {
                lines = self.row(table, window, lines, place.within == Within::Quoted)?;
            }
            _ => {}
        }
        if is_header {
            headers = headers.saturating_sub(lines.count);
        }

        let discards_rest = match lines.within {
            Within::Long => !is_wanted,
            Within::Taken => place.within == Within::Discarded,
            _ => false,
        };
        let within = if discards_rest { Within::Discarded } else { lines.within };
        let next = Place { offset: after(lines.end), headers: Some(headers), within };
        // A quote in the header may reach over rows.
        let is_wanted = is_wanted || (lines.is_unclosed && lines.count > 1);
        Some((next, is_wanted.then(|| lines.into_record(window, place))))
    }

    /// Whether a line ending within quotes is a part of its record.
    pub(crate) fn joins_quotes(&self) -> bool {
        self.csv.is_some() && self.start.is_none()
    }

    /// The rows of the header. The window follows the byte-order mark.
    pub(crate) fn header(&self, window: Window) -> Vec<String> {
        let rows = Splitter { start: None, header_lines: 0, ..self.clone() };
        let mut header = Vec::new();
        let mut place = Place::default();

        while place.headers != Some(0) && self.header_lines > 0 {
            let rest = Window { bytes: &window.bytes[place.offset as usize..], ..window };
            let Some((next, _)) = self.next(rest, place) else { break };
            let row = rows.next(rest, Place::default()).and_then(|(_, row)| row);
            header.extend(row.map(|row| String::from_utf8_lossy(&row.bytes).into_owned()));
            place = next;
        }
        header
    }

    /// Adds the lines before the next one that `start` matches.
    fn join_until(&self, start: &Regex, window: Window, mut lines: Lines) -> Option<Lines> {
        while lines.within == Within::Start {
            let line = match self.line(window, lines.end) {
                None if window.is_final => break,
                line => line?,
            };
            let is_full = lines.text.len() + line.text.len() + 2 > self.record_bytes_max;
            let (ended, _) = window.encoding.decode(&window.bytes[lines.end..line.end]);
            let first = start.find(&String::from_utf8_lossy(&ended)).map(|it| it.start());
            if is_full || first == Some(0) {
                break;
            }

            lines.text.push(b'\n');
            lines.text.extend(line.text);
            lines.is_garbled |= line.is_garbled;
            lines = Lines { text_end: line.text_end, end: line.end, within: line.within, ..lines };
        }
        Some(lines)
    }

    /// The line that begins at `from`.
    fn line(&self, window: Window, from: usize) -> Option<Lines> {
        let encoding = window.encoding;
        let unit = encoding.newline().len();
        // Too long for a record, even without a carriage return.
        let bytes_max = (self.record_bytes_max + 2) * unit;
        let rest = &window.bytes[from..];
        let searched = &rest[..bytes_max.min(rest.len() - rest.len() % unit)];

        let (mut text_end, end, within) = match self.find_ending(searched, encoding) {
            Some(at) if rest[at..].starts_with(encoding.newline()) => {
                (at, at + unit, Within::Start)
            }
            // A line feed may follow this carriage return.
            Some(at) => match rest.get(at + unit..at + 2 * unit) {
                Some(next) if next == encoding.newline() => (at, at + 2 * unit, Within::Start),
                None if !window.is_final => return None,
                _ => (at, at + unit, Within::Start),
            },
            None if searched.len() == bytes_max => (bytes_max, bytes_max, Within::Long),
            None if window.is_final && !searched.is_empty() => {
                (searched.len(), searched.len(), Within::Taken)
            }
            None => return None,
        };
        if within != Within::Long && rest[..text_end].ends_with(encoding.carriage_return()) {
            text_end -= unit;
        }

        let (text, is_garbled) = encoding.decode(&rest[..text_end]);
        let text = text.into_owned();
        Some(Lines {
            text,
            is_garbled,
            is_unclosed: false,
            count: 1,
            text_end: from + text_end,
            end: from + end,
            within,
        })
    }

    fn find_ending(&self, bytes: &[u8], encoding: Encoding) -> Option<usize> {
        let newline = encoding.newline();
        let other = if self.csv.is_some() { encoding.carriage_return() } else { newline };
        if encoding == Encoding::Bytes {
            return memchr::memchr2(newline[0], other[0], bytes);
        }
        let (units, _) = bytes.as_chunks::<2>();
        let before = units.iter().position(|unit| unit == newline || unit == other)?;
        Some(2 * before)
    }
}

impl Lines {
    fn as_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.text)
    }

    /// The lines begin at `place`, as the window does.
    fn into_record(self, window: Window, place: Place) -> Record {
        let form = match (place.within, self.within) {
            (Within::Long, _) => Form::Continuation,
            _ if self.is_garbled => Form::Garbled,
            _ if self.is_unclosed => Form::Unclosed,
            (_, Within::Long) => Form::Beginning,
            _ => Form::Whole,
        };
        let bytes =
            if self.is_garbled { window.bytes[..self.text_end].to_vec() } else { self.text };
        Record { bytes, form }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::csv::Delimiter;

    fn splitter(start: Option<&str>, header_lines: usize) -> Splitter {
        Splitter {
            start: start.map(|it| Regex::new(it).unwrap()),
            csv: None,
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
                records.extend(record.map(|it| String::from_utf8_lossy(&it.bytes).into_owned()));
                place = next;
            }
        }
        records
    }

    #[test]
    fn headers_and_holes_are_passed_over_and_a_long_line_comes_in_parts() {
        let file = format!("{}\n\0\0a\n\n{}\nb", "h".repeat(30), "x".repeat(30));
        assert_eq!(
            records(&splitter(None, 1), file.as_bytes(), 3),
            ["a", "", &"x".repeat(22), &"x".repeat(8), "b"]
        );
    }

    fn csv(header_lines: usize) -> Splitter {
        let csv = Some(Table { delimiter: Delimiter::Text(",".into()), columns: 2 });
        Splitter { csv, record_bytes_max: 1_000, ..splitter(None, header_lines) }
    }

    #[test]
    fn a_stray_quote_joins_no_rows() {
        let rows = ["1,\"open", "2,b", "3,\"c\"", "4,\"last", "5,e"];
        assert_eq!(records(&csv(0), rows.join("\n").as_bytes(), 1), rows);
    }

    #[test]
    fn a_header_that_spans_lines_is_skipped_whole() {
        for header_lines in [1, 2] {
            assert_eq!(records(&csv(header_lines), b"a,\"b\nc\"\n1,2\n", 1), ["1,2"]);
        }
    }

    #[test]
    fn a_record_of_many_lines_ends_at_a_start_or_at_the_limit() {
        let file = b" lead\n1 a\r\n at 2\n2 b\n 123456789\n 123456789\n3";
        let expected = [" lead", "1 a\n at 2", "2 b\n 123456789", " 123456789", "3"];
        assert_eq!(records(&splitter(Some(r"\d"), 0), file, 1), expected);
    }

    #[test]
    fn files_without_lines_are_recognized() {
        for head in [&b"\x1f\x8b\x08\n"[..], b"a\0b\0\n\0", b"\xff\xfe\0\0a\0\0\0b\0\0\0"] {
            assert!(detect(head, false).is_err(), "{head:?}");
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
        fn rows_survive_any_ending_and_any_pieces(
            rows in prop::collection::vec("a(,(b|\"([b,\r\n]|\"\"){0,5}\")){0,3}", 1..6),
            ending in "\r|\n|\r\n",
            step in 1..9usize,
        ) {
            let text = format!("\u{feff}{}{ending}", rows.join(&ending));
            let wide = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
            prop_assert_eq!(&records(&csv(0), text.as_bytes(), step), &rows);
            prop_assert_eq!(&records(&csv(0), &wide, step), &rows);
        }

        #[test]
        fn groups_do_not_depend_on_the_pieces(text in "\n([ab\r\n]|b{25}){0,40}", step in 1..9usize) {
            let splitter = splitter(Some("a"), 1);
            let file = text.as_bytes();
            prop_assert_eq!(records(&splitter, file, step), records(&splitter, file, 10_000));
        }
    }
}
