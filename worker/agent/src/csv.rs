//! Splits a row into its fields, for `CSVTOJSON`. Pure.
//!
//! A delimiter may be several characters or a regular expression, which the `csv` crate does not
//! allow. Invariant: quotes around a part of a field are text.

use regex_lite::Regex;

use crate::dialect;

/// The delimiters with which spreadsheets save a table.
const USUAL_DELIMITERS: [&str; 4] = [",", ";", "\t", "|"];

#[derive(Clone, Debug)]
pub(crate) enum Delimiter {
    Text(String),
    Pattern(Regex),
}

impl Delimiter {
    pub(crate) fn new(text: String, warnings: &mut Vec<String>) -> Delimiter {
        match text.contains(['\\', '[']).then(|| dialect::compile(&text, false, warnings)) {
            Some(Ok(pattern)) => return Delimiter::Pattern(pattern),
            Some(Err(error)) => warnings.push(format!("the delimiter is taken literally: {error}")),
            None => {}
        }
        Delimiter::Text(text)
    }

    /// The text before and after the first delimiter.
    fn split<'a>(&self, text: &'a str) -> Option<(&'a str, &'a str)> {
        match self {
            Delimiter::Text(delimiter) => text.split_once(delimiter.as_str()),
            Delimiter::Pattern(pattern) => {
                let found = pattern.find_iter(text).find(|it| !it.is_empty())?;
                Some((&text[..found.start()], &text[found.end()..]))
            }
        }
    }
}

/// What the end of a row depends on.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) delimiter: Delimiter,
    pub(crate) columns: usize,
}

impl Table {
    /// Whether a line ends within quotes. It may also begin within them.
    pub(crate) fn ends_quoted(&self, line: &str, begins_quoted: bool) -> bool {
        if !line.contains('"') {
            return begins_quoted;
        }
        let opening = if begins_quoted { "\"" } else { "" };
        Row::parse(&format!("{opening}{line}"), &self.delimiter, false).is_none()
    }

    /// Whether a line has a field for every column, if its quotes are left out.
    pub(crate) fn fills_row(&self, line: &str) -> bool {
        let row = Row::parse(&line.replace('"', ""), &self.delimiter, false);
        self.columns > 1 && row.is_some_and(|row| row.values.len() >= self.columns)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Row {
    /// The fields, without their quotes.
    pub(crate) values: Vec<String>,
    /// An unquoted field has lost the spaces around it.
    pub(crate) is_trimmed: bool,
    /// A field has a line break, although it is not quoted as a whole.
    pub(crate) has_bare_break: bool,
}

impl Row {
    /// `None` if the text ends within quotes.
    pub(crate) fn parse(mut rest: &str, delimiter: &Delimiter, trims: bool) -> Option<Row> {
        let mut row = Row::default();
        loop {
            let field = rest;
            let trimmed = rest.trim_start_matches(' ');
            if trimmed.starts_with('"') && delimiter.split(rest).is_none_or(|it| !it.0.is_empty()) {
                rest = trimmed;
            }

            // A doubled quote ends one quoted part and begins the next.
            let mut quoted: Option<String> = None;
            while let Some(inside) = rest.strip_prefix('"') {
                let (part, after) = inside.split_once('"')?;
                quoted.iter_mut().for_each(|earlier| earlier.push('"'));
                quoted.get_or_insert_default().push_str(part);
                rest = after;
            }

            let (plain, after) = delimiter.split(rest).unzip();
            let plain = plain.unwrap_or(rest);
            match quoted {
                Some(value) if plain.trim().is_empty() => row.values.push(value),
                _ => row.push_unquoted(&field[..field.len() - rest.len() + plain.len()], trims),
            }

            let Some(after) = after else { return Some(row) };
            rest = after;
        }
    }

    /// The number of fields, without the empty ones at the end.
    pub(crate) fn width(&self) -> usize {
        self.values.iter().rposition(|value| !value.trim().is_empty()).map_or(0, |last| last + 1)
    }

    fn push_unquoted(&mut self, field: &str, trims: bool) {
        let value = if trims { field.trim() } else { field };
        self.is_trimmed |= value != field;
        self.has_bare_break |= field.contains(['\n', '\r']);
        self.values.push(value.to_owned());
    }
}

/// The usual delimiter with which a text has exactly this many fields.
pub(crate) fn fitting_delimiter(text: &str, fields: usize) -> Option<&'static str> {
    USUAL_DELIMITERS.into_iter().filter(|usual| text.contains(usual)).find(|usual| {
        let row = Row::parse(text, &Delimiter::Text((*usual).to_owned()), false);
        row.is_some_and(|row| row.values.len() == fields)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row_of(values: &[String]) -> Row {
        Row { values: values.to_vec(), ..Row::default() }
    }

    proptest! {
        #![proptest_config(crate::seeded(128))]
        #[test]
        fn quoted_fields_survive(
            values in prop::collection::vec("[aé\", |\t\n]{0,5}", 1..5),
            delimiter in ",|\t| |\\|\\|",
        ) {
            let row: Vec<_> = values.iter().map(|it| format!("\"{}\"", it.replace('"', "\"\""))).collect();
            let pattern = Delimiter::Pattern(Regex::new(&regex_lite::escape(&delimiter)).unwrap());
            for form in [pattern, Delimiter::Text(delimiter.clone())] {
                prop_assert_eq!(Row::parse(&row.join(&delimiter), &form, true), Some(row_of(&values)));
            }
        }

        #[test]
        fn partly_quoted_fields_survive(
            values in prop::collection::vec(r#"("[a, ]{0,3}" ?)?é([a" ]{0,3}a)?"#, 1..5),
        ) {
            prop_assert_eq!(Row::parse(&values.join(","), &Delimiter::Text(",".into()), true), Some(row_of(&values)));
        }
    }
}
