//! The input formats of `tristream put`: how lines become records, and where their keys come from.
//!
//! Pure. Invariant: a line that is not blank becomes a record, is refused, or is named in a note;
//! none is dropped silently. Must not know where lines come from or how records are sent.

mod csv_header;
mod csv_rows;
mod csv_table;
mod json_lines;
mod plain;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use tristream_proto::domain::limits::RECORD_DATA_BYTES_CEILING;

use super::lines::Line;
use csv_table::Table;
use json_lines::JsonLines;
use plain::Plain;

/// The value of `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Rows of comma-separated values, below a header.
    Csv,
    /// One JSON object per line.
    Jsonl,
}

/// The value of `--key-field`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyField {
    /// The first field is 1.
    Position(usize),
    Name(String),
}

impl FromStr for KeyField {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyField, Self::Err> {
        match text.parse() {
            Ok(0) => Err("fields are numbered from 1"),
            Ok(position) => Ok(KeyField::Position(position)),
            Err(_) if text.trim().is_empty() => Err("expected a number or a name"),
            Err(_) => Ok(KeyField::Name(text.to_owned())),
        }
    }
}

impl fmt::Display for KeyField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyField::Position(position) => write!(f, "{position}"),
            KeyField::Name(name) => f.write_str(name),
        }
    }
}

/// What the parser makes of the input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// A record, or the reason why it is refused. It begins at `line` and takes `bytes` of the
    /// input.
    Record { line: u64, bytes: usize, content: Result<Content, String> },
    /// A message for the user.
    Note(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Content {
    /// `None` without `--key-field`.
    pub(super) key: Option<String>,
    pub(super) data: Vec<u8>,
}

/// Why the input as a whole cannot be read in its format. No record precedes this error.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unreadable(String);

/// Takes lines and yields items.
pub(super) struct Parser {
    kind: Kind,
    lines: u64,
    output: Output,
}

enum Kind {
    Plain(Plain),
    Csv(Box<Table>),
    Json(JsonLines),
}

/// The items that have not been taken yet.
#[derive(Default)]
struct Output {
    items: VecDeque<Item>,
    warned: Vec<&'static str>,
}

impl Output {
    fn record(&mut self, line: u64, bytes: usize, content: Result<Content, String>) {
        self.items.push_back(Item::Record { line, bytes, content });
    }

    fn note(&mut self, text: String) {
        self.items.push_back(Item::Note(text));
    }

    /// Notes each warning only for the first line to which it applies.
    fn warn(&mut self, line: u64, warning: &'static str) {
        if !self.warned.contains(&warning) {
            self.warned.push(warning);
            self.note(format!("warning: line {line} {warning}"));
        }
    }
}

impl Parser {
    /// Fails if the flags do not go together.
    pub(super) fn new(
        format: Option<Format>,
        key: Option<KeyField>,
        delimiter: Option<&str>,
        has_header: bool,
    ) -> Result<Parser, String> {
        if !has_header && format != Some(Format::Csv) {
            return Err("--no-header needs --format csv".to_owned());
        }
        let kind = match format {
            None => Kind::Plain(Plain::new(key, delimiter)?),
            Some(Format::Csv) => Kind::Csv(Box::new(Table::new(key, delimiter, has_header)?)),
            Some(Format::Jsonl) if delimiter.is_some() => {
                return Err("--delimiter does not apply to --format jsonl".to_owned());
            }
            Some(Format::Jsonl) => Kind::Json(JsonLines::new(key)),
        };
        Ok(Parser { kind, lines: 0, output: Output::default() })
    }

    pub(super) fn push(&mut self, line: Line) -> Result<(), Unreadable> {
        self.lines += 1;
        match &mut self.kind {
            Kind::Plain(plain) => plain.push(self.lines, line, &mut self.output),
            Kind::Csv(table) => table.push(self.lines, line, &mut self.output)?,
            Kind::Json(json) => json.push(self.lines, line, &mut self.output)?,
        }
        Ok(())
    }

    /// Must be called at the end of the input.
    pub(super) fn finish(&mut self) -> Result<(), Unreadable> {
        match &mut self.kind {
            Kind::Csv(table) => table.finish(&mut self.output),
            Kind::Plain(_) | Kind::Json(_) => Ok(()),
        }
    }

    pub(super) fn pop(&mut self) -> Option<Item> {
        self.output.items.pop_front()
    }
}

const NOT_UTF8: &str = "its key is not UTF-8; convert the input, for example with \
                        `iconv -f WINDOWS-1252 -t UTF-8`";

fn too_long() -> String {
    format!("longer than {RECORD_DATA_BYTES_CEILING} bytes")
}
