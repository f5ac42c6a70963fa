//! `--format csv`: every row below the header is a record, and is stored as it is in the input.
//!
//! Holds back the first lines until the separator and the header are known. Invariant: a row whose
//! key might come from the wrong column is refused.

use super::csv_header::{self, Found, SEPARATORS, Wanted};
use super::csv_rows::{Row, Splitter};
use super::{Content, KeyField, Line, NOT_UTF8, Output, Unreadable};

/// The header must be found within so many lines and bytes.
const HEAD_LINES_MAX: usize = 100;
const HEAD_BYTES_MAX: usize = 1 << 20;

const SPLIT_ROW: &str = "it is short and follows a carriage return, which may have cut the row \
                         before it; remove stray ones with `tr -d '\\r'`, or quote their fields";
const SHORT_ROW: &str =
    "has fewer fields than the header; such rows are stored if they have the key";
const REPEATED_HEADER: &str = "repeats the header; such rows are not stored";

pub(super) struct Table {
    key: Option<KeyField>,
    wanted: Wanted,
    /// The lines that are held back, with their numbers.
    head: Vec<(u64, Line)>,
    body: Option<Body>,
}

/// The state after the header is known.
struct Body {
    splitter: Splitter,
    header: Option<Row>,
    /// The index of the key column.
    key: Option<usize>,
}

impl Table {
    pub(super) fn new(
        key: Option<KeyField>,
        delimiter: Option<&str>,
        has_header: bool,
    ) -> Result<Table, String> {
        let separators = match delimiter.map(str::as_bytes) {
            None => SEPARATORS.to_vec(),
            Some(br"\t" | b"tab") => vec![b'\t'],
            Some(&[byte]) if csv_header::is_separator(byte) => vec![byte],
            Some(_) => {
                return Err("with --format csv, --delimiter is one ASCII character or `tab`".into());
            }
        };
        let column = match &key {
            Some(KeyField::Name(name)) if !has_header => {
                return Err(format!("with --no-header, --key-field is a number, not {name:?}"));
            }
            Some(KeyField::Name(name)) => Some(name.clone()),
            _ => None,
        };
        Ok(Table {
            key,
            wanted: Wanted { separators, column, has_header },
            head: vec![],
            body: None,
        })
    }

    pub(super) fn push(
        &mut self,
        number: u64,
        line: Line,
        output: &mut Output,
    ) -> Result<(), Unreadable> {
        if let Some(body) = &mut self.body {
            body.push(number, &line, output);
            return Ok(());
        }
        if self.head.is_empty() {
            if let Some(separator) = csv_header::declared_separator(line.kept()) {
                // --delimiter takes precedence.
                if self.wanted.separators.len() > 1 {
                    self.wanted.separators = vec![separator];
                }
                return Ok(());
            }
            if line.kept().iter().all(|byte| *byte == b' ' || SEPARATORS.contains(byte)) {
                return Ok(());
            }
        }
        self.head.push((number, line));
        let bytes: usize = self.head.iter().map(|(_, line)| line.len()).sum();
        self.begin(self.head.len() >= HEAD_LINES_MAX || bytes >= HEAD_BYTES_MAX, output)
    }

    pub(super) fn finish(&mut self, output: &mut Output) -> Result<(), Unreadable> {
        if self.body.is_none() {
            self.begin(true, output)?;
        }
        if let Some(body) = &mut self.body
            && let Some(row) = body.splitter.finish()
        {
            body.row(row, output);
        }
        Ok(())
    }

    /// Looks for the header, and releases the lines below it once it is found.
    fn begin(&mut self, is_last: bool, output: &mut Output) -> Result<(), Unreadable> {
        let Some(Found { separator, first }) = self.wanted.find(&self.head, is_last)? else {
            if is_last {
                self.head.clear();
            }
            return Ok(());
        };
        let mut splitter = Splitter::new(separator);
        let from = first.line;
        let head = std::mem::take(&mut self.head);
        let mut lines = head.iter().skip_while(|(number, _)| *number < from);
        let header = self.wanted.has_header.then_some(first);
        if let Some(header) = &header {
            if let Some(flaw) = &header.flaw {
                return Err(Unreadable(format!(
                    "the header in line {from} is not valid CSV: {flaw}"
                )));
            }
            self.tell_what_is_skipped(header, head[0].0 < from, output);
            // Skips the lines of the header.
            lines.find_map(|(number, line)| splitter.push(*number, line));
        }
        let key = self.key_column(header.as_ref())?;
        let body = self.body.insert(Body { splitter, header, key });
        lines.for_each(|(number, line)| body.push(*number, line, output));
        Ok(())
    }

    fn key_column(&self, header: Option<&Row>) -> Result<Option<usize>, Unreadable> {
        match (&self.key, header) {
            (Some(KeyField::Position(position)), Some(header))
                if *position > header.fields.len() =>
            {
                Err(Unreadable(format!(
                    "there is no column {position}; line {} has {}. Correct --key-field or --delimiter",
                    header.line,
                    csv_header::listed(header)
                )))
            }
            (Some(KeyField::Position(position)), _) => Ok(Some(position - 1)),
            (Some(KeyField::Name(name)), Some(header)) => {
                match csv_header::positions(header, name)[..] {
                    [one, other, ..] => Err(Unreadable(format!(
                        "columns {} and {} are both named {name:?}; give --key-field one of these numbers",
                        one + 1,
                        other + 1
                    ))),
                    ref found => Ok(found.first().copied()),
                }
            }
            _ => Ok(None),
        }
    }

    fn tell_what_is_skipped(&self, header: &Row, has_titles: bool, output: &mut Output) {
        let line = header.line;
        if self.wanted.column.is_none() {
            output.note(format!(
                "line {line} is taken as the header and is not stored: {}; add --no-header if it is data",
                csv_header::listed(header)
            ));
        }
        if has_titles {
            output.note(format!("the lines above the header in line {line} are not stored"));
        }
    }
}

impl Body {
    fn push(&mut self, number: u64, line: &Line, output: &mut Output) {
        if let Some(row) = self.splitter.push(number, line) {
            self.row(row, output);
        }
    }

    fn row(&self, mut row: Row, output: &mut Output) {
        if row.is_blank() {
            return;
        }
        if let Some(header) = self.header.as_ref()
            && row.flaw.is_none()
        {
            let columns = header.fields.len();
            let width = row.width();
            let is_short = row.fields.len() < columns && row.fields.len() < header.width();
            // In a table of one column, a value may well equal the name of the column.
            if columns > 1 && row.values().eq(header.values()) {
                return output.warn(row.line, REPEATED_HEADER);
            } else if width > columns {
                row.flaw = Some(format!(
                    "it has {width} fields, but the header has {columns}; \
                     a field that contains the separator needs quotes"
                ));
            } else if is_short && row.follows_return {
                row.flaw = Some(SPLIT_ROW.to_owned());
            } else if is_short {
                output.warn(row.line, SHORT_ROW);
            }
        }
        let key = match row.flaw.take() {
            Some(flaw) => Err(flaw),
            None => self.key.map(|column| key(&row, column)).transpose(),
        };
        output.record(row.line, row.bytes, key.map(|key| Content { key, data: row.data }));
    }
}

fn key(row: &Row, column: usize) -> Result<String, String> {
    let value =
        row.values().nth(column).ok_or_else(|| format!("it has no field {}", column + 1))?;
    // `trim` also removes the non-breaking spaces that spreadsheets leave behind.
    str::from_utf8(value).map(|key| key.trim().to_owned()).map_err(|_| NOT_UTF8.to_owned())
}
