//! Reads the rows in a record: JSON objects, CSV, or delimited lines. Pure.
//!
//! Invariant: each record is read by itself, so a malformed one cannot affect its neighbors.

use serde_json::{Map, Value};
use tristream_jobs::copy::{Command, Format};

/// A row, by the names of its columns.
pub(super) type Row = Map<String, Value>;

/// The JSON objects that follow each other in a record.
pub(super) fn objects(data: &[u8]) -> Result<Vec<Row>, String> {
    let rows = serde_json::Deserializer::from_slice(without_mark(data)).into_iter();
    let rows: Vec<Row> =
        rows.collect::<Result<_, _>>().map_err(|error| format!("not a JSON object: {error}"))?;
    if rows.is_empty() { Err("the record is empty".to_owned()) } else { Ok(rows) }
}

/// The rows of a record as JSON, with commas between them. `columns` has the name of each, and whether it holds text.
pub(super) fn for_table(
    command: &Command,
    columns: &[(String, bool)],
    data: &[u8],
) -> Result<String, String> {
    let text = std::str::from_utf8(without_mark(data)).map_err(|_| "the record is not UTF-8")?;
    let row = |fields: Vec<&str>| {
        if fields.len() != columns.len() {
            return Err(format!(
                "the row has {} fields for {} columns",
                fields.len(),
                columns.len()
            ));
        }
        let cell = |(field, (name, is_text)): (&str, &(String, bool))| {
            let is_null =
                field == command.null || field.is_empty() && (command.is_empty_null || !is_text);
            (name.clone(), if is_null { Value::Null } else { field.into() })
        };
        Ok(Value::from_iter(fields.into_iter().zip(columns).map(cell)).to_string())
    };
    let rows: Result<Vec<String>, String> = match command.format {
        Format::Json { ignores_case: false } => {
            // The database reads the original text, in which numbers keep all of their digits.
            let mut objects = serde_json::Deserializer::from_str(text).into_iter::<Row>();
            let mut start = 0;
            let next = || {
                let parsed = objects.next()?.map_err(|error| format!("not a JSON object: {error}"));
                let from = std::mem::replace(&mut start, objects.byte_offset());
                Some(parsed.map(|_| text[from..start].trim().to_owned()))
            };
            std::iter::from_fn(next).collect()
        }
        Format::Json { ignores_case: true } => {
            let lower = |row: Row| {
                Value::from_iter(row.into_iter().map(|(key, it)| (key.to_lowercase(), it)))
            };
            Ok(objects(data)?.into_iter().map(|row| lower(row).to_string()).collect())
        }
        Format::Delimited(delimiter) => {
            text.lines().map(|line| row(line.split(char::from(delimiter)).collect())).collect()
        }
        Format::Csv(delimiter) => {
            let mut reader = csv::ReaderBuilder::new();
            let reader = reader
                .has_headers(false)
                .flexible(true)
                .delimiter(delimiter)
                .from_reader(text.as_bytes());
            reader
                .into_records()
                .map(|line| row(line.map_err(|error| error.to_string())?.iter().collect()))
                .collect()
        }
    };
    Some(rows?.join(","))
        .filter(|rows| !rows.is_empty())
        .ok_or_else(|| "the record is empty".to_owned())
}

fn without_mark(data: &[u8]) -> &[u8] {
    data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(format: Format, data: &str) -> Result<String, String> {
        let command = Command {
            table: String::new(),
            columns: vec![],
            format,
            null: "\\N".into(),
            is_empty_null: false,
        };
        for_table(&command, &[("a".into(), true), ("n".into(), false)], data.as_bytes())
    }

    #[test]
    fn records_become_rows() {
        let (exact, any_case) =
            (Format::Json { ignores_case: false }, Format::Json { ignores_case: true });
        for (format, data, rows) in [
            (exact, "{\"n\":0.10000000000000000001}\n{}", r#"{"n":0.10000000000000000001},{}"#),
            (any_case, "\u{feff}{\"A\":\"x\"}", r#"{"a":"x"}"#),
            (Format::Delimited(b'|'), "|\r\n\\N|2\n", r#"{"a":"","n":null},{"a":null,"n":"2"}"#),
            (Format::Csv(b','), "\"x,\"\"\n\",1\r\n", r#"{"a":"x,\"\n","n":"1"}"#),
        ] {
            assert_eq!(read(format, data).as_deref(), Ok(rows));
        }
        for (format, data) in
            [(exact, "{}],[{}"), (exact, "[]"), (exact, " "), (Format::Csv(b','), "a,1,2")]
        {
            assert!(read(format, data).is_err(), "{data}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn rows_are_always_a_list_of_objects(data in "(\\{\\}|\\{\"a\":1\\}|[\\[\\],|\"\\\\é\n ]|a){0,8}") {
            for format in [Format::Json { ignores_case: false }, Format::Csv(b','), Format::Delimited(b'|')] {
                if let Ok(rows) = read(format, &data) {
                    let list = format!("[{rows}]");
                    prop_assert!(serde_json::from_str::<Vec<Row>>(&list).is_ok(), "{}", list);
                }
            }
        }
    }
}
