//! Finds the value for each column in a record: in JSON objects, CSV, or delimited lines. Pure.
//!
//! Invariant: each record is read by itself, so a malformed one cannot affect its neighbors.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;

use tristream_jobs::json::Json;
use tristream_jobs::value::{Misfit, Reading};

/// Matches the keys of objects with columns.
pub(super) struct Keys {
    /// The positions of the columns by their keys, as written and in normal form.
    exact: BTreeMap<String, Vec<usize>>,
    similar: BTreeMap<String, Vec<usize>>,
    count: usize,
    ignores_case: bool,
    converts_dots: bool,
}

impl Keys {
    pub(super) fn new<'a>(
        names: impl Iterator<Item = &'a str>,
        ignores_case: bool,
        converts_dots: bool,
    ) -> Keys {
        let mut keys = Keys {
            exact: Default::default(),
            similar: Default::default(),
            count: 0,
            ignores_case,
            converts_dots,
        };
        for name in names {
            let normal = keys.normal(name);
            keys.exact.entry(name.to_owned()).or_default().push(keys.count);
            keys.similar.entry(normal).or_default().push(keys.count);
            keys.count += 1;
        }
        keys
    }

    /// The value of each column. The column's own spelling wins, and of a repeated key the last
    /// value counts.
    pub(super) fn pick<'a>(&self, object: Json<'a>) -> Result<Vec<Option<Json<'a>>>, String> {
        let mut exact = vec![None; self.count];
        let mut others = BTreeMap::new();
        for (key, value) in object.members() {
            if let Some(columns) = self.exact.get(&*key) {
                columns.iter().for_each(|at| exact[*at] = Some(value));
            } else if let Some(columns) = self.similar.get(&self.normal(&key)) {
                others.insert(key, (columns, value));
            }
        }
        let mut values = exact.clone();
        for (key, (columns, value)) in others {
            for at in columns.iter().filter(|at| exact[**at].is_none()) {
                if values[*at].replace(value).is_some_and(|other| other != value) {
                    return Err(format!(
                        "the key {key:?} and a similar key give one column two values"
                    ));
                }
            }
        }
        Ok(values)
    }

    fn normal(&self, key: &str) -> String {
        let key = if self.converts_dots { key.replace('.', "_") } else { key.to_owned() };
        if self.ignores_case { key.to_lowercase() } else { key }
    }
}

/// Converts a value. The error names the setting with which it would fit.
pub(super) fn fit<T>(
    reading: Reading,
    convert: impl Fn(Reading) -> Result<T, Misfit>,
) -> Result<T, String> {
    convert(reading).map_err(|misfit| match convert(Reading { truncates_times: true, ..reading }) {
        Ok(_) => format!("{misfit}; set truncate_times = true in worker.toml to cut the digits"),
        Err(_) => misfit.to_string(),
    })
}

/// Says why a record is set aside.
pub(super) fn refusal(column: &str, kind: &str, value: Json<'_>, misfit: impl Display) -> String {
    format!("the column {column} is of type {kind}, and cannot hold {value}: {misfit}")
}

/// A field of a line.
pub(super) struct Field<'a> {
    pub(super) text: Cow<'a, str>,
    pub(super) is_quoted: bool,
}

impl<'a> Field<'a> {
    fn plain(text: &'a str) -> Field<'a> {
        Field { text: text.into(), is_quoted: false }
    }
}

/// The lines of text in which quotes have no meaning.
pub(super) fn delimited(text: &str, delimiter: char) -> Vec<Vec<Field<'_>>> {
    text.lines().map(|line| line.split(delimiter).map(Field::plain).collect()).collect()
}

/// The lines of CSV. The crate `csv` would drop misplaced quotes, and does not tell `\N` from
/// `"\N"`.
pub(super) fn csv(text: &str, delimiter: char) -> Result<Vec<Vec<Field<'_>>>, &'static str> {
    const BREAKS: [char; 2] = ['\r', '\n'];
    let mut lines = Vec::new();
    let mut line = Vec::new();
    let mut rest = text.trim_start_matches(BREAKS);
    while !rest.is_empty() || !line.is_empty() {
        let mut end = 0;
        while rest[end..].starts_with('"') {
            end += 2 + rest[end + 1..].find('"').ok_or("a quote is not closed")?;
        }
        if end > 0 {
            line.push(Field {
                text: rest[1..end - 1].replace("\"\"", "\"").into(),
                is_quoted: true,
            });
        } else {
            end = rest.find([delimiter, '\r', '\n']).unwrap_or(rest.len());
            line.push(Field::plain(&rest[..end]));
        }
        rest = &rest[end..];
        if let Some(after) = rest.strip_prefix(delimiter) {
            rest = after;
        } else if rest.is_empty() || rest.starts_with(BREAKS) {
            lines.push(std::mem::take(&mut line));
            rest = rest.trim_start_matches(BREAKS);
        } else {
            return Err("a field has text after its closing quote");
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn csv_is_read_as_a_library_reads_it_or_refused(text in r#"(([aé ]{0,2}|"([é,\n]|""){0,3}")(,|\n|\r\n)){0,6}"#, end in r#"[a",]{0,4}"#) {
            prop_assert!(csv(&text, ',').is_ok());
            let text = text + &end;
            let mut reader = ::csv::ReaderBuilder::new();
            let reader = reader.has_headers(false).flexible(true).from_reader(text.as_bytes());
            let expected: Vec<_> = reader.into_records().map(Result::unwrap).collect();
            if let Ok(lines) = csv(&text, ',') {
                let lines = lines.iter().map(|line| ::csv::StringRecord::from_iter(line.iter().map(|it| &it.text)));
                prop_assert_eq!(Vec::from_iter(lines), expected);
            }
        }
    }
}
