//! The columns of the table `records`: which fields of the JSON records have one, and under which
//! names. Pure.
//!
//! Invariant: no value changes or vanishes. A record with a value that is in no column is whole in
//! `_data`. Earlier windows supply only what the query cannot run without. Must not know where the
//! records are.

use std::collections::{BTreeMap, BTreeSet};

use tristream_jobs::json::{Json, Kind, quote};
use tristream_proto::domain::SequenceNumber;

use crate::column::{Column, Fit};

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
/// The names for which DuckDB has values of its own, so that a query does not fail without their
/// columns.
const KEYWORDS: &str = "user session_user current_user current_role current_catalog current_schema \
                        current_date current_time current_timestamp localtime localtimestamp";

/// The columns of one run of a query.
pub(crate) struct Columns {
    columns: Vec<Column>,
    by_field: BTreeMap<String, usize>,
    /// The names that are taken, and the query, in lower case.
    names: BTreeSet<String>,
    query: String,
    /// The words of the query as it spells them.
    words: BTreeSet<String>,
    /// The columns of the previous window.
    earlier: Vec<Column>,
}

impl Columns {
    /// Begins with the declared columns among the known ones. Of two for the same field, the first
    /// counts.
    pub(crate) fn new<'a>(query: &str, known: impl IntoIterator<Item = &'a Column>) -> Columns {
        let words = query.split(|it: char| !it.is_alphanumeric() && it != '_');
        let words = words.chain(query.split('"')).map(str::to_owned).collect();
        let names = METADATA.map(str::to_owned).into();
        let query = query.to_ascii_lowercase();
        let mut columns = Columns {
            columns: Default::default(),
            by_field: Default::default(),
            names,
            query,
            words,
            earlier: Default::default(),
        };
        for column in known {
            let is_keyword = KEYWORDS.split(' ').any(|it| column.name.eq_ignore_ascii_case(it));
            if !column.is_declared() && !is_keyword {
                // A name does not stay with the field that had it.
                let mut earlier = column.clone();
                earlier.field = column.name.clone();
                columns.earlier.push(earlier);
            } else if !columns.by_field.contains_key(&column.field) {
                columns.add(column.clone());
            }
        }
        columns
    }

    /// Appends the members for an object to its line: `cN` for the column N, and the object itself
    /// as `data` if a value does not fit, or as `spare` if only DuckDB can tell. `missing` lists
    /// the columns whose values are left out. Returns whether each of its fields has a column.
    pub(crate) fn write(
        &mut self,
        object: Json<'_>,
        record: SequenceNumber,
        line: &mut String,
    ) -> bool {
        // Of a repeated key, the last value counts.
        let mut members = object.members();
        members.reverse();
        members.sort_by(|one, other| one.0.cmp(&other.0));
        members.dedup_by(|one, other| one.0 == other.0);

        let mut has_all_columns = true;
        let mut fit = Fit::Exact;
        let mut missing = Vec::new();
        for (field, value) in members {
            let number = match self.by_field.get(&*field) {
                Some(number) => *number,
                None if self.has_room_for(&field) => self.add(Column::of(&field)),
                None => {
                    has_all_columns = false;
                    fit = fit.max(Fit::Incomplete);
                    continue;
                }
            };
            if value.kind() != Kind::Null {
                let own = self.columns[number].write(value, record, line);
                missing.extend((own == Fit::Missing).then_some(number));
                fit = fit.max(own);
            }
        }

        match fit {
            Fit::Exact => {}
            Fit::Uncertain => line.extend([r#","spare":"#, &quote(object.raw())]),
            Fit::Incomplete | Fit::Missing => line.extend([r#","data":"#, &quote(object.raw())]),
        }
        if !missing.is_empty() {
            line.push_str(&format!(r#","missing":{missing:?}"#));
        }
        has_all_columns
    }

    /// Gives a name in the query to the field that is spelled like it, or else to the spelling with
    /// most values.
    pub(crate) fn assign_names(&mut self) {
        for at in 0..self.columns.len() {
            let field = self.columns[at].field.clone();
            let name = self.columns[at].name.clone();
            let merit = |it: &Column| {
                let count = it.inference.count();
                (count > 0, self.words.contains(&it.field), count)
            };
            let is_holder =
                |it: &Column| it.name == it.field && it.name.eq_ignore_ascii_case(&field);
            if self.is_mentioned(&field)
                && !self.is_mentioned(&name)
                && let Some(other) = self.columns.iter().position(is_holder)
                && !self.columns[other].is_declared()
                && merit(&self.columns[at]) > merit(&self.columns[other])
            {
                self.columns[other].name += &name[field.len()..];
                self.columns[at].name = field;
            }
        }
    }

    /// Adds the columns of the previous window that this one lacks. Returns whether there are any.
    pub(crate) fn add_absent(&mut self) -> bool {
        let count = self.columns.len();
        for column in std::mem::take(&mut self.earlier) {
            if !self.names.contains(&column.name.to_ascii_lowercase()) {
                self.add(column);
            }
        }
        self.columns.len() > count
    }

    /// The members `cN` of the spool file with their types, each after a comma.
    pub(crate) fn member_types(&self) -> String {
        let members = self.columns.iter().enumerate();
        members.map(|(number, column)| format!(", c{number}: '{}'", column.member_type())).collect()
    }

    /// The select list over the columns of the spool file.
    pub(crate) fn select_list(&self) -> String {
        let mut list = String::new();
        let mut misfits = String::new();
        for (at, column) in self.columns.iter().enumerate() {
            let value = column.expression(at);
            list += &format!("{value} AS \"{}\",\n", column.name.replace('"', "\"\""));
            if column.is_declared() {
                misfits += &format!(" OR (file.c{at} IS NOT NULL AND {value} IS NULL)");
            }
        }
        format!(
            "{list}epoch_ms(arrival) AS _arrival, key AS _partition_key, shard AS _shard,\n\
             sequence AS _sequence_number, subsequence AS _subsequence_number,\n\
             CASE WHEN data IS NOT NULL THEN data WHEN false{misfits} THEN spare END\n\
             AS _data, base64 AS _data_base64"
        )
    }

    /// What the user should know about the columns.
    pub(crate) fn notices(&self) -> Vec<String> {
        self.columns.iter().flat_map(Column::notices).collect()
    }

    /// The columns that the query may use, by their numbers. Only DuckDB can tell which it does.
    pub(crate) fn possibly_used(&self) -> impl Iterator<Item = (usize, &Column)> {
        let has_pattern = self.is_word("columns");
        let all = self.columns.iter().enumerate();
        all.filter(move |(_, column)| has_pattern || self.is_mentioned(&column.name))
    }

    pub(crate) fn count(&self) -> usize {
        self.columns.len()
    }

    /// Whether a column has this name, which is in lower case.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// The names of all columns, in lower case.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.names.iter()
    }

    /// Whether a name is one of the query's words, in any case.
    pub(crate) fn is_word(&self, name: &str) -> bool {
        self.words.iter().any(|word| word.eq_ignore_ascii_case(name))
    }

    /// The columns that the query mentions, with their present types.
    pub(crate) fn mentioned(&self) -> Vec<Column> {
        let settle = |column: &Column| {
            let mut settled = Column::of(&column.field);
            settled.name = column.name.clone();
            settled.sql_type = column.current_type().map(str::to_owned);
            settled
        };
        let inferred = self.columns.iter().filter(|it| !it.is_declared());
        inferred.filter(|it| self.is_mentioned(&it.name)).map(settle).collect()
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
        let named = |name: &str| self.earlier.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        let earlier = named(&column.name).or_else(|| named(&column.field));
        column.sql_type = column.sql_type.or_else(|| earlier?.sql_type.clone());
        self.by_field.insert(column.field.clone(), self.columns.len());
        column.member = format!(r#","c{}":"#, self.columns.len());
        self.columns.push(column);
        self.columns.len() - 1
    }
}
