//! One field of the records as a column: its type, and how its values are handed to DuckDB. Pure.
//!
//! Invariant: DuckDB gets a value only if it reads it exactly, or refuses it. Must not know the
//! other columns.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tristream_cli::shell;
use tristream_jobs::json::{Json, Kind, quote};
use tristream_jobs::value::{Misfit, Reading, Type};
use tristream_proto::domain::SequenceNumber;

use crate::inference::{Doubt, Inference};
use crate::types;

/// A field of the records as a column.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) field: String,
    /// Differs from the field if that name is taken. SQL ignores the case of names.
    pub(crate) name: String,
    /// The DuckDB type as declared or in the previous window. `None` while all values were null.
    pub(crate) sql_type: Option<String>,
    /// What precedes its value in a line of the spool file: `,"cN":` for the column number N.
    #[serde(skip)]
    pub(crate) member: String,
    /// The rule for the values, if the column is declared.
    #[serde(skip)]
    rule: Option<Type>,
    #[serde(skip)]
    pub(crate) inference: Inference,
    /// Why values are NULL, and the advice for that.
    #[serde(skip)]
    misfits: BTreeSet<(Misfit, &'static str)>,
    #[serde(skip)]
    pub(crate) truncates_times: bool,
    /// It is declared, and a value is NULL or may turn out so in DuckDB.
    #[serde(skip)]
    pub(crate) may_lack_values: bool,
}

/// Whether a row needs its record beside the values of its columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    Exact,
    /// DuckDB may refuse a value.
    Uncertain,
    /// A part of a value is missing, or a field has no column.
    Incomplete,
    /// A value is NULL.
    Missing,
}

impl Column {
    /// Parses `NAME TYPE`.
    pub(crate) fn declared(text: &str) -> Result<Column, String> {
        let (field, sql) = types::declaration(text)
            .ok_or("expected a name and a type, such as 'amount DOUBLE'")?;
        let rule = Some(types::rule(sql));
        Ok(Column { sql_type: Some(sql.to_owned()), rule, ..Column::of(field) })
    }

    pub(crate) fn of(field: &str) -> Column {
        Column { field: field.to_owned(), name: field.to_owned(), ..Column::default() }
    }

    pub(crate) fn is_declared(&self) -> bool {
        self.rule.is_some()
    }

    /// The type of its values, or else the one that is declared or remembered.
    pub(crate) fn current_type(&self) -> Option<&str> {
        self.inference.sql_type().or(self.sql_type.as_deref())
    }

    /// Appends a value other than null to a line, as its `member`.
    pub(crate) fn write(
        &mut self,
        value: Json<'_>,
        record: SequenceNumber,
        line: &mut String,
    ) -> Fit {
        let Some(rule) = &self.rule else {
            if let Err(misfit) = self.inference.observe(value, record) {
                self.misfits.insert((misfit, "--column chooses another type"));
                return Fit::Missing;
            }
            line.extend([&self.member, value.raw()]);
            return Fit::Exact;
        };

        let reading = Reading { truncates_times: self.truncates_times, ..Reading::default() };
        match convert(rule, value, reading) {
            Ok(text) => {
                line.extend([&self.member, text.as_str()]);
                let is_certain = matches!(
                    rule,
                    Type::Text | Type::Integer(_) | Type::Double | Type::JsonOfDoubles
                );
                self.may_lack_values |= !is_certain;

                if loses_keys(rule, value) {
                    Fit::Incomplete
                } else if is_certain {
                    Fit::Exact
                } else {
                    Fit::Uncertain
                }
            }
            Err(misfit) => {
                let cut = Reading { truncates_times: true, ..reading };
                let advice = match (misfit, rule.for_database_with(value, cut)) {
                    (Misfit::Rounded, Ok(_)) => "--truncate-times cuts the digits",
                    _ => "--column chooses another type",
                };
                self.misfits.insert((misfit, advice));
                self.may_lack_values = true;
                Fit::Missing
            }
        }
    }

    /// The type with which DuckDB reads the member `cN`.
    pub(crate) fn member_type(&self) -> &'static str {
        // DuckDB's reader has no 128-bit integers of its own.
        self.inference.sql_type().filter(|sql| *sql != "HUGEINT").unwrap_or("VARCHAR")
    }

    /// The expression that turns the member `cN` into the column's value.
    pub(crate) fn expression(&self, number: usize) -> String {
        let member = format!("file.c{number}");
        match self.current_type() {
            None => "NULL".to_owned(),
            // The cast turns an item that it cannot read into one more null.
            Some(sql) if self.rule.as_ref().is_some_and(is_nested) => {
                let cast = format!("TRY_CAST({member}::JSON AS {sql})");
                format!(
                    "CASE WHEN len(string_split(to_json({cast})::VARCHAR, 'null')) \
                     <= len(string_split({member}, 'null')) THEN {cast} END"
                )
            }
            Some(sql) => format!("TRY_CAST({member} AS {sql})"),
        }
    }

    /// Why a query must not name this column, if its values leave its type in doubt.
    pub(crate) fn refusal(&self) -> Option<String> {
        let Doubt { cause, advice } = self.inference.doubt()?;
        let Column { field, name, .. } = self;
        let field = if field.contains(' ') { format!("\"{field}\"") } else { field.clone() };
        let flag = |sql: &str| format!("--column {}", shell::quoted(format!("{field} {sql}")));
        let advice = match advice {
            Some(sql) => format!("Choose its type, as with {}", flag(&sql)),
            None => format!("No type holds it: add --null-unreadable and {}", flag("VARCHAR")),
        };
        Some(format!("the column {name:?} {cause}. {advice}"))
    }

    /// What the user should know about it.
    pub(crate) fn notices(&self) -> Vec<String> {
        let Column { field, name, .. } = self;
        let mut notices = vec![];
        if field != name {
            notices.push(format!("the field {field:?} is the column {name:?}: its name is taken"));
        }

        let sql = self.current_type().unwrap_or_default();
        notices.extend(self.misfits.iter().map(|(misfit, advice)| {
            format!(
                "a value of the {sql} column {name:?} is NULL because {misfit}: its record is in \
                 _data, and {advice}"
            )
        }));
        notices
    }
}

/// The JSON string that DuckDB casts to the value of a declared column.
fn convert(rule: &Type, value: Json<'_>, reading: Reading) -> Result<String, Misfit> {
    match rule {
        Type::Other => Type::Text.for_database(value),
        Type::JsonOfDoubles => rule.for_database(value).and_then(|json| match value.kind() {
            Kind::String => Ok(quote(&json)),
            _ => Type::Text.for_database(value),
        }),
        _ if is_nested(rule) => rule.for_database_with(value, reading).map(|json| quote(&json)),
        _ => rule.for_database_with(value, reading),
    }
}

fn is_nested(rule: &Type) -> bool {
    matches!(rule, Type::List(_) | Type::Struct(_) | Type::Map(_))
}

/// Whether an object in the value has a key that its struct lacks.
fn loses_keys(rule: &Type, value: Json<'_>) -> bool {
    match (rule, value.kind()) {
        (Type::Struct(fields), Kind::Object) => value.members().iter().any(|(key, member)| {
            fields.iter().find(|it| *key == it.0).is_none_or(|it| loses_keys(&it.1, *member))
        }),
        (Type::Map(kinds), Kind::Object) => {
            value.members().iter().any(|it| loses_keys(&kinds.1, it.1))
        }
        (Type::List(item), Kind::Array) => value.items().into_iter().any(|it| loses_keys(item, it)),
        _ => false,
    }
}
