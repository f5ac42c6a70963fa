//! Finds the end of a row of CSV, which may span any number of lines.
//!
//! Invariant: a line within quotes is never a row of its own, unless the quote is a stray one. It
//! is, if it is not closed properly, and every line that it would take has all fields of a row.

use super::{Lines, Splitter, Window, Within};
use crate::csv::{Row, Table};

/// The lines that a quote reaches over.
struct Span {
    last: Lines,
    count: usize,
    is_closed: bool,
    /// How many of them have all fields of a row, and how many others are not blank.
    rows: usize,
    others: usize,
}

impl Splitter {
    /// The row that begins with a line. With `begins_quoted`, that line may continue an earlier
    /// row.
    pub(super) fn row(
        &self,
        table: &Table,
        window: Window,
        mut first: Lines,
        begins_quoted: bool,
    ) -> Option<Lines> {
        if !begins_quoted {
            first = self.join_across_returns(table, window, first)?;
            let is_open = first.text.contains(&b'"') && table.ends_quoted(&first.as_text(), false);
            if !is_open || first.within == Within::Long {
                return Some(first);
            }
        }

        let span = self.span(table, window, &first, begins_quoted)?;
        let (text, is_garbled) = window.encoding.decode(&window.bytes[..span.last.text_end]);
        let all = Lines { text: text.into(), is_garbled, count: span.count, ..span.last };

        let opening = if begins_quoted { "\"" } else { "" };
        let row = Row::parse(&format!("{opening}{}", all.as_text()), &table.delimiter, false);
        let is_proper = span.is_closed && row.is_some_and(|row| !row.has_bare_break);
        let is_stray = !is_proper && span.others == 0 && (span.rows > 1 || begins_quoted);

        if is_stray && begins_quoted {
            self.row(table, window, first, false)
        } else if is_stray {
            Some(first)
        } else if span.is_closed {
            Some(Lines { is_unclosed: begins_quoted || !is_proper, ..all })
        } else {
            Some(Lines { is_unclosed: true, within: Within::Quoted, ..all })
        }
    }

    /// The lines up to the one that ends outside quotes, the end of the file or the limit.
    fn span(
        &self,
        table: &Table,
        window: Window,
        first: &Lines,
        begins_quoted: bool,
    ) -> Option<Span> {
        let mut span = Span { last: first.clone(), count: 1, is_closed: false, rows: 0, others: 0 };
        loop {
            let text = span.last.as_text();
            if table.fills_row(&text) {
                span.rows += 1;
            } else if !text.trim().is_empty() {
                span.others += 1;
            }

            span.is_closed = !table.ends_quoted(&text, begins_quoted || span.count > 1);
            if span.is_closed || span.last.within != Within::Start {
                return Some(span);
            }

            match self.line(window, span.last.end) {
                None if window.is_final => return Some(span),
                Some(line) if line.end > self.record_bytes_max => return Some(span),
                line => span.last = line?,
            }
            span.count += 1;
        }
    }

    /// Adds the rest of a line up to its line feed, if all of it has no more fields than one row.
    /// Its carriage returns then end no row, as when `paste` has joined files of Windows.
    fn join_across_returns(&self, table: &Table, window: Window, first: Lines) -> Option<Lines> {
        let has_line_feed = |end: usize| window.bytes[..end].ends_with(window.encoding.newline());
        if first.within != Within::Start || has_line_feed(first.end) || table.columns < 2 {
            return Some(first);
        }

        let mut end = first.end;
        for _ in 0..table.columns {
            let line = match self.line(window, end) {
                None if window.is_final => break,
                line => line?,
            };
            end = line.end;

            let (text, is_garbled) = window.encoding.decode(&window.bytes[..line.text_end]);
            let row = Row::parse(&String::from_utf8_lossy(&text), &table.delimiter, false);
            let fits = row.is_some_and(|row| row.values.len() <= table.columns);
            if !fits || line.within != Within::Start || end > self.record_bytes_max {
                break;
            } else if has_line_feed(end) {
                return Some(Lines { text: text.into(), is_garbled, ..line });
            }
        }
        Some(first)
    }
}
