//! Derives the columns of the table `records` from the fields of JSON records. Pure.
//!
//! Invariant: no value can make the table fail, and none vanishes. A column has the type of most of its values; a
//! record with a value that fits no column is whole in `_data`. Must not know where the records are.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::duckdb::literal;

/// The columns that every record has.
const METADATA: [&str; 7] = [
    "_arrival",
    "_partition_key",
    "_shard",
    "_sequence_number",
    "_subsequence_number",
    "_data",
    "_data_base64",
];
/// Beyond this number, only fields that the query mentions become columns.
const COLUMNS_MAX: usize = 500;
const FIELD_BYTES_MAX: usize = 256;
/// The numeric types, from narrow to wide.
const NUMBERS: [&str; 3] = ["BIGINT", "HUGEINT", "DOUBLE"];

/// A field of the records as a column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Column {
    field: String,
    /// Differs from the field if that name is taken. SQL ignores the case of names.
    name: String,
    /// The DuckDB type. `None` while all values were null.
    sql_type: Option<String>,
    #[serde(skip)]
    is_declared: bool,
    #[serde(skip)]
    seen: Seen,
}

/// How many values of each kind a field had.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Seen {
    numbers: u64,
    booleans: u64,
    strings: u64,
    nested: u64,
    /// The index in `NUMBERS` of the type that holds all numbers.
    width: usize,
}

impl Column {
    /// Parses `NAME TYPE`. A name with spaces is in double quotes.
    pub(crate) fn declared(text: &str) -> Result<Column, String> {
        let parts = match text.trim().strip_prefix('"') {
            Some(rest) => rest.split_once('"'),
            None => text.trim().split_once(char::is_whitespace),
        };
        let parts = parts.filter(|(field, rest)| !field.is_empty() && !rest.trim().is_empty());
        let (field, rest) = parts.ok_or("expected a name and a type, such as 'amount DOUBLE'")?;
        Ok(Column {
            sql_type: Some(rest.trim().to_owned()),
            is_declared: true,
            ..Column::of(field)
        })
    }

    fn of(field: &str) -> Column {
        let (field, name) = (field.to_owned(), field.to_owned());
        Column { field, name, sql_type: None, is_declared: false, seen: Seen::default() }
    }

    /// The type, which only ever changes to a wider number once it is known.
    fn current_type(&self) -> Option<&str> {
        let Seen { numbers, booleans, strings, nested, width } = self.seen;
        let counts =
            [(strings, "VARCHAR"), (nested, "JSON"), (booleans, "BOOLEAN"), (numbers, "BIGINT")];
        let most = counts.into_iter().filter(|(count, _)| *count > 0).max_by_key(|it| it.0);
        let known = self.sql_type.as_deref().or(most.map(|it| it.1))?;
        match NUMBERS.iter().position(|it| *it == known) {
            Some(index) if !self.is_declared => Some(NUMBERS[index.max(width)]),
            _ => Some(known),
        }
    }

    /// Whether it has values of a kind that its inferred type may not hold.
    fn is_mixed(&self) -> bool {
        let Seen { numbers, booleans, strings, nested, .. } = self.seen;
        match self.current_type() {
            _ if self.is_declared => false,
            Some("BOOLEAN") => numbers + strings + nested > 0,
            Some(known) if NUMBERS.contains(&known) => booleans + strings + nested > 0,
            _ => false,
        }
    }

    /// The expressions for the field as text and as the column's value.
    fn expressions(&self) -> (String, String) {
        let pointer = literal(&format!("/{}", self.field.replace('~', "~0").replace('/', "~1")));
        let text = format!("json_extract_string(fields, {pointer})");
        let Some(known) = self.current_type() else { return (text, "NULL".to_owned()) };
        let upper = known.to_ascii_uppercase();
        let value = if ["JSON", "STRUCT", "MAP", "["].iter().any(|it| upper.contains(it)) {
            let json = format!("json_extract(fields, {pointer})");
            format!("CASE WHEN {text} IS NOT NULL THEN TRY_CAST({json} AS {known}) END")
        } else {
            format!("TRY_CAST({text} AS {known})")
        };
        (text, value)
    }
}

/// The columns of one run of a query.
pub(crate) struct Columns {
    columns: Vec<Column>,
    by_field: BTreeMap<String, usize>,
    /// The names that are taken, and the query, in lower case.
    names: BTreeSet<String>,
    query: String,
}

impl Columns {
    /// Begins with the known columns. Of two for the same field, the first counts.
    pub(crate) fn new<'a>(query: &str, known: impl IntoIterator<Item = &'a Column>) -> Columns {
        let (names, query) = (METADATA.map(str::to_owned).into(), query.to_ascii_lowercase());
        let mut columns = Columns { columns: vec![], by_field: BTreeMap::new(), names, query };
        for column in known {
            if !columns.by_field.contains_key(&column.field) {
                columns.add(column.clone());
            }
        }
        columns
    }

    /// Counts the values of a record. Returns whether each of its fields has a column.
    pub(crate) fn observe(&mut self, record: &Map<String, Value>) -> bool {
        let mut is_whole = true;
        for (field, value) in record {
            let index = match self.by_field.get(field) {
                Some(index) => *index,
                None if self.has_room_for(field) => self.add(Column::of(field)),
                None => {
                    is_whole = false;
                    continue;
                }
            };
            let seen = &mut self.columns[index].seen;
            match value {
                Value::Null => {}
                Value::Bool(_) => seen.booleans += 1,
                Value::String(_) => seen.strings += 1,
                Value::Array(_) | Value::Object(_) => seen.nested += 1,
                Value::Number(number) => {
                    let width = if number.is_i64() { 0 } else { 2 - usize::from(number.is_u64()) };
                    (seen.numbers, seen.width) = (seen.numbers + 1, seen.width.max(width));
                }
            }
        }
        is_whole
    }

    /// The select list over the columns of the spool file.
    pub(crate) fn select_list(&self) -> String {
        let (mut list, mut misfits) = (String::new(), String::new());
        for column in &self.columns {
            let (text, value) = column.expressions();
            list += &format!("{value} AS \"{}\",\n", column.name.replace('"', "\"\""));
            if column.is_declared || column.is_mixed() {
                misfits += &format!(" OR ({text} IS NOT NULL AND {value} IS NULL)");
            }
        }
        format!(
            "{list}epoch_ms(arrival) AS _arrival, key AS _partition_key, shard AS _shard,\n\
             sequence AS _sequence_number, subsequence AS _subsequence_number,\n\
             CASE WHEN data IS NOT NULL THEN data WHEN false{misfits} THEN fields::VARCHAR END\n\
             AS _data, base64 AS _data_base64"
        )
    }

    /// What the user should know about the columns.
    pub(crate) fn notices(&self) -> Vec<String> {
        let mut notices = vec![];
        for column @ Column { field, name, .. } in &self.columns {
            if field != name {
                notices
                    .push(format!("the field {field:?} is the column {name:?}: its name is taken"));
            }
            if let Some(known) = column.current_type().filter(|_| column.is_mixed()) {
                notices.push(format!(
                    "the field {field:?} has mixed types: a value that is no {known} is NULL, \
                     and its record is in _data"
                ));
            }
        }
        notices
    }

    /// The columns that the query mentions, with their present types.
    pub(crate) fn mentioned(&self) -> Vec<Column> {
        let settle = |column: &Column| Column {
            name: column.name.clone(),
            sql_type: column.current_type().map(str::to_owned),
            ..Column::of(&column.field)
        };
        let inferred = self.columns.iter().filter(|it| !it.is_declared);
        inferred.filter(|it| self.is_mentioned(&it.field)).map(settle).collect()
    }

    fn is_mentioned(&self, field: &str) -> bool {
        self.query.contains(&field.to_ascii_lowercase().replace('"', "\"\""))
    }

    fn has_room_for(&self, field: &str) -> bool {
        (1..=FIELD_BYTES_MAX).contains(&field.len())
            && !field.contains(char::is_control)
            && (self.columns.len() < COLUMNS_MAX
                || (self.columns.len() < 2 * COLUMNS_MAX && self.is_mentioned(field)))
    }

    fn add(&mut self, mut column: Column) -> usize {
        let mut suffix = 0;
        while !self.names.insert(column.name.to_ascii_lowercase()) {
            suffix += 1;
            column.name = format!("{}_{suffix}", column.field);
        }
        self.by_field.insert(column.field.clone(), self.columns.len());
        self.columns.push(column);
        self.columns.len() - 1
    }
}
