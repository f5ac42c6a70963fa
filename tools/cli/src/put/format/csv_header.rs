//! Finds the separator and the header in the first lines of a CSV input.
//!
//! The header is the first row that has the key column, has several columns of which most have a
//! name, and is followed by a row of the same width. The rows above it are titles. Invariant: if
//! two separators fit equally well, the user must choose. Must not know what happens to the rows.

use std::cmp::Reverse;

use super::csv_rows::{Row, Splitter};
use super::{Line, Unreadable};

pub(super) const SEPARATORS: [u8; 4] = *b",;\t|";
/// Rows that may stand above a header which is not identified by the name of a column.
const TITLES_MAX: usize = 10;

/// What is known of the header beforehand.
pub(super) struct Wanted {
    pub(super) separators: Vec<u8>,
    pub(super) column: Option<String>,
    pub(super) has_header: bool,
}

/// A separator, and the header (or the first row, if there is no header) that results from it.
pub(super) struct Found {
    pub(super) separator: u8,
    pub(super) first: Row,
}

/// How well a row fits as the header, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// The next row confirms it.
    Confirmed,
    SeveralColumns,
    Possible,
}

impl Wanted {
    /// Returns `None` if more lines are needed or, when `is_last` says that none will come, if all
    /// lines are blank.
    pub(super) fn find(
        &self,
        lines: &[(u64, Line)],
        is_last: bool,
    ) -> Result<Option<Found>, Unreadable> {
        let mut candidates = Vec::new();
        for &separator in &self.separators {
            let mut splitter = Splitter::new(separator);
            let rows = lines.iter().filter_map(|(number, line)| splitter.push(*number, line));
            let mut rows: Vec<Row> = rows.filter(|row| !row.is_blank()).collect();
            if is_last {
                rows.extend(splitter.finish());
            }
            if let Some((fit, at)) =
                (0..rows.len()).filter_map(|at| Some((self.fit(&rows, at)?, at))).min()
            {
                let first = rows.swap_remove(at);
                let rank = (fit, first.line, first.flaw.is_some(), Reverse(first.fields.len()));
                candidates.push((rank, Found { separator, first }));
            }
        }

        candidates.sort_by_key(|(rank, _)| *rank);
        let mut candidates = candidates.into_iter();
        let Some((rank, found)) = candidates.next() else {
            if !is_last {
                return Ok(None);
            }
            let Some(column) = &self.column else { return Ok(None) };

            // The message lists the columns of the row that is most likely the header.
            let any =
                Wanted { separators: self.separators.clone(), column: None, has_header: true };
            return any.find(lines, true)?.map_or(Ok(None), |it| Err(no_column(column, &it.first)));
        };

        if rank.0 != Fit::Confirmed && !is_last {
            return Ok(None);
        }
        match candidates.next() {
            Some((same, other)) if same == rank && found.first.fields.len() > 1 => {
                Err(Unreadable(format!(
                    "both {:?} and {:?} could be the separator of line {}; choose one with --delimiter",
                    char::from(found.separator),
                    char::from(other.separator),
                    found.first.line
                )))
            }
            _ => Ok(Some(found)),
        }
    }

    /// `None` if the row cannot be the header.
    fn fit(&self, rows: &[Row], at: usize) -> Option<Fit> {
        let row = &rows[at];
        let width = row.width();
        let named = row.values().filter(|it| !it.is_empty()).count();
        let is_wide =
            row.flaw.is_none() && named > 1 && (2 * named > row.fields.len() || !self.has_header);
        let is_confirmed = rows.get(at + 1).is_some_and(|next| {
            let is_as_long = next.fields.len() == row.fields.len();
            let is_as_wide = next.width() == width || (is_as_long && next.width() < width);
            is_wide && next.flaw.is_none() && is_as_wide
        });
        let is_possible = match &self.column {
            Some(column) => row.flaw.is_none() && !positions(row, column).is_empty(),
            // Without a name to go by, only rows that are clearly titles are skipped.
            None => {
                let follows_titles =
                    at <= TITLES_MAX && rows[..at].iter().all(|title| title.width() < width);
                let is_header =
                    self.has_header && is_confirmed && !row.values().any(begins_with_digit);
                at == 0 || (follows_titles && is_header)
            }
        };
        is_possible.then_some(match (is_confirmed, is_wide) {
            (true, _) => Fit::Confirmed,
            (false, true) => Fit::SeveralColumns,
            (false, false) => Fit::Possible,
        })
    }
}

/// The indexes of the columns with this name. Case matters only if that makes a difference.
pub(super) fn positions(header: &Row, name: &str) -> Vec<usize> {
    let by = |normal: fn(&str) -> String| -> Vec<usize> {
        let name = normal(name.trim());
        let columns = header.values().map(String::from_utf8_lossy);
        columns.enumerate().filter(|(_, column)| normal(column) == name).map(|it| it.0).collect()
    };
    Some(by(str::to_owned))
        .filter(|exact| !exact.is_empty())
        .unwrap_or_else(|| by(str::to_lowercase))
}

/// The first values of a row, for a message.
pub(super) fn listed(row: &Row) -> String {
    const SHOWN_MAX: usize = 20;
    let show =
        |value: &[u8]| format!("{:?}", String::from_utf8_lossy(&value[..value.len().min(40)]));
    let shown: Vec<String> = row.values().take(row.width().min(SHOWN_MAX)).map(show).collect();
    shown.join(", ") + if row.width() > SHOWN_MAX { ", ..." } else { "" }
}

fn begins_with_digit(value: &[u8]) -> bool {
    value.first().is_some_and(u8::is_ascii_digit)
}

fn no_column(column: &str, header: &Row) -> Unreadable {
    Unreadable(format!(
        "no header has a column {column:?}; line {} has {}. Correct --key-field or --delimiter, \
         or add --no-header and give the number of the column",
        header.line,
        listed(header)
    ))
}

/// The separator that a line such as `sep=;` declares, as Excel reads it.
pub(super) fn declared_separator(line: &[u8]) -> Option<u8> {
    match line.strip_prefix(b"\"").unwrap_or(line) {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator, rest @ ..] => {
            let is_padding = |byte: &u8| byte == separator || b"\" ".contains(byte);
            (rest.iter().all(is_padding) && is_separator(*separator)).then_some(*separator)
        }
        _ => None,
    }
}

pub(super) fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !b"\"\r\n".contains(&byte)
}
