//! Input without `--format`: every line is a record, and fields are split without regard to quotes.
//!
//! Invariant: a line that looks like CSV or JSON causes a warning, but its key is not changed.

use super::{Content, KeyField, Line, NOT_UTF8, Output, too_long};

const QUOTED: &str = "has quotes, which are taken literally and may end up in the key; \
                      if the input is CSV, add --format csv";
const OPEN_QUOTE: &str = "ends within quotes, but each line becomes a record of its own; \
                          if the input is CSV, add --format csv";
const RETURN: &str = "has a carriage return, which does not end a line; \
                      add --format csv for CSV, and convert other text with `tr '\\r' '\\n'`";
const JSON: &str = "looks like JSON; to take the key from a member, use --format jsonl \
                    --key-field NAME";
const NO_DELIMITER: &str = "does not contain the delimiter, so the whole line is its only field; \
                            check --delimiter, or use --format csv to have the separator detected";
const OTHER_DELIMITER: &str = "was split at white space, and its key contains a comma, semicolon \
                               or bar; if that is the separator, add --format csv";

pub(super) struct Plain {
    /// The position of the key, from 1.
    key: Option<usize>,
    /// `None` stands for white space.
    delimiter: Option<String>,
}

impl Plain {
    pub(super) fn new(key: Option<KeyField>, delimiter: Option<&str>) -> Result<Plain, String> {
        let key = match key {
            None => None,
            Some(KeyField::Position(position)) => Some(position),
            Some(KeyField::Name(name)) => {
                return Err(format!("--key-field {name} needs --format csv or --format jsonl"));
            }
        };
        Ok(Plain { key, delimiter: delimiter.filter(|it| !it.is_empty()).map(str::to_owned) })
    }

    pub(super) fn push(&self, number: u64, line: Line, output: &mut Output) {
        let bytes = line.len();
        let Some(data) = line.complete() else {
            return output.record(number, bytes, Err(too_long()));
        };
        if number == 1 && data.trim_ascii_end().contains(&b'\r') {
            output.warn(number, RETURN);
        }
        let key = match self.key {
            // A blank line has no key, and many files end with one.
            Some(_) if data.trim_ascii().is_empty() => return,
            Some(position) => self.key(&data, position, |it| output.warn(number, it)).map(Some),
            None => {
                if ends_within_quoted_field(&data) {
                    output.warn(number, OPEN_QUOTE);
                }
                Ok(None)
            }
        };
        output.record(number, bytes, key.map(|key| Content { key, data }));
    }

    fn key(
        &self,
        line: &[u8],
        position: usize,
        warn: impl FnOnce(&'static str),
    ) -> Result<String, String> {
        let text = String::from_utf8_lossy(line);
        let fields: Vec<&str> = match &self.delimiter {
            Some(delimiter) => text.split(delimiter).take(position).collect(),
            None => text.split_whitespace().take(position).collect(),
        };
        if let Some(warning) = self.warning(&text, &fields) {
            warn(warning);
        }
        let key = fields.get(position - 1).ok_or_else(|| format!("it has no field {position}"))?;
        if key.contains(char::REPLACEMENT_CHARACTER) && str::from_utf8(line).is_err() {
            return Err(NOT_UTF8.to_owned());
        }
        Ok((*key).to_owned())
    }

    /// `fields` are those up to the key.
    fn warning(&self, line: &str, fields: &[&str]) -> Option<&'static str> {
        let is_quoted = |field: &&str| field.trim_start().starts_with('"');
        let key = fields.last()?;
        match &self.delimiter {
            _ if line.starts_with("{\"") => Some(JSON),
            Some(delimiter) if !line.contains(delimiter) => Some(NO_DELIMITER),
            Some(_) => fields.iter().any(is_quoted).then_some(QUOTED),
            // Access logs have quoted fields, and their users count the words.
            None if is_quoted(key) => Some(QUOTED),
            None => key.contains([',', ';', '|']).then_some(OTHER_DELIMITER),
        }
    }
}

/// Whether the line looks like the beginning of a CSV row that has a line break in a field.
fn ends_within_quoted_field(line: &[u8]) -> bool {
    let Some(last) = line.iter().rposition(|byte| *byte == b'"') else { return false };
    let opens_field = last == 0 || b",;\t".contains(&line[last - 1]);
    opens_field && !line.starts_with(b"{") && line.iter().filter(|it| **it == b'"').count() % 2 == 1
}
