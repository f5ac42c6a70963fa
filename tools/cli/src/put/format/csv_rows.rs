//! Joins lines into CSV rows and splits those into fields, for one separator.
//!
//! The `csv` crate splits the fields. It accepts any input, so this file follows the quotes as
//! well, to find the end of a row and to notice a stray quote that would merge rows. Invariant: at
//! most one record's worth of bytes is kept. Must not know headers or keys.

use std::io::{Cursor, SeekFrom};

use csv::{ByteRecord, Position, Reader, ReaderBuilder, Terminator};
use tristream_proto::domain::limits::RECORD_DATA_BYTES_CEILING;

use super::{Line, too_long};

#[derive(Default)]
pub(super) struct Row {
    /// The number of its first line.
    pub(super) line: u64,
    /// Its length in the input.
    pub(super) bytes: usize,
    /// Its bytes as they are in the input, without the last line end.
    pub(super) data: Vec<u8>,
    pub(super) fields: ByteRecord,
    /// Whether CR alone has ended the row before it.
    pub(super) follows_return: bool,
    /// Why it is not a valid row.
    pub(super) flaw: Option<String>,
}

impl Row {
    /// The fields without the white space around them. Many people write a space between separator
    /// and quote.
    pub(super) fn values(&self) -> impl Iterator<Item = &[u8]> {
        self.fields.iter().map(|field| match field.trim_ascii() {
            [b'"', inner @ .., b'"'] if field.starts_with(b" ") => inner.trim_ascii(),
            value => value,
        })
    }

    /// The number of fields, not counting empty ones at the end.
    pub(super) fn width(&self) -> usize {
        self.values().zip(1..).filter(|(value, _)| !value.is_empty()).last().map_or(0, |it| it.1)
    }

    pub(super) fn is_blank(&self) -> bool {
        self.flaw.is_none() && self.width() == 0
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    FieldStart,
    Unquoted,
    Quoted,
    /// After a quote that either closes the field or is the first of two.
    AfterQuote,
    /// After a closing quote and a space.
    Closed,
}

pub(super) struct Splitter {
    separator: u8,
    /// Reused, because it is expensive to build.
    reader: Reader<Cursor<Vec<u8>>>,
    /// The row whose last line ended within quotes.
    open: Option<Row>,
}

impl Splitter {
    pub(super) fn new(separator: u8) -> Splitter {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(separator).terminator(Terminator::Any(b'\n'));
        let mut reader = builder.has_headers(false).flexible(true).from_reader(Cursor::default());
        // Otherwise the first seek would read a row in search of headers.
        reader.set_byte_headers(ByteRecord::new());
        Splitter { separator, reader, open: None }
    }

    /// Returns the row that this line completes.
    pub(super) fn push(&mut self, number: u64, line: &Line) -> Option<Row> {
        let (state, line_break) = match self.open {
            Some(_) => (State::Quoted, line.previous_ending),
            None => (State::FieldStart, &[][..]),
        };
        let follows_return = line.previous_ending == b"\r";
        let new_row = || Row { line: number, follows_return, ..Row::default() };
        let mut row = self.open.take().unwrap_or_else(new_row);
        let (state, is_valid) = self.follow_quotes(state, line.kept());
        row.bytes += line_break.len() + line.len();
        if row.bytes > RECORD_DATA_BYTES_CEILING {
            row.flaw = Some(too_long());
        } else {
            row.data.extend_from_slice(line_break);
            row.data.extend_from_slice(line.kept());
        }
        if !is_valid {
            row.flaw =
                Some("text follows a closing quote; a quote within a field must be doubled".into());
        }
        if state == State::Quoted {
            self.open = Some(row);
            return None;
        }
        if let Some(flaw) = row.flaw.as_mut()
            && number > row.line
        {
            *flaw += &format!(" (the row continues to line {number})");
        }
        self.split(&mut row);
        Some(row)
    }

    /// Returns the row that is still open at the end of the input.
    pub(super) fn finish(&mut self) -> Option<Row> {
        let flaw = "a quote is never closed, so the rest of the input is not stored either";
        self.open.take().map(|row| Row { flaw: Some(flaw.to_owned()), ..row })
    }

    /// Returns the state at the end of the line, and whether its quotes are valid.
    fn follow_quotes(&self, mut state: State, line: &[u8]) -> (State, bool) {
        let mut is_valid = true;
        for &byte in line {
            state = match (state, byte) {
                (State::Quoted, b'"') => State::AfterQuote,
                (State::Quoted, _) | (State::FieldStart | State::AfterQuote, b'"') => State::Quoted,
                _ if byte == self.separator => State::FieldStart,
                (State::FieldStart | State::Unquoted, _) => State::Unquoted,
                (State::AfterQuote | State::Closed, b' ' | b'\t') => State::Closed,
                (State::AfterQuote | State::Closed, _) => {
                    is_valid = false;
                    State::Unquoted
                }
            };
        }
        (state, is_valid)
    }

    fn split(&mut self, row: &mut Row) {
        std::mem::swap(self.reader.get_mut().get_mut(), &mut row.data);
        let rewound = self.reader.seek_raw(SeekFrom::Start(0), Position::new());
        if let Err(error) = rewound.and_then(|()| self.reader.read_byte_record(&mut row.fields)) {
            row.flaw = Some(error.to_string());
        }
        std::mem::swap(self.reader.get_mut().get_mut(), &mut row.data);
    }
}
