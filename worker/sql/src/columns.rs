//! Derives the columns of the table `records` from the fields of JSON records. Pure.
//!
//! Invariant: no value can make the table fail, and none changes or vanishes. A column has the type
//! of most of its values; a record with a value that fits no column is whole in `_data`. Earlier
//! windows supply only what the query cannot run without. Must not know where the records are.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tristream_jobs::json::{Json, Kind, quote};
use tristream_jobs::value::{Misfit, Reading, Type};

use crate::types;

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
/// The types for strings, nested values, booleans and numbers. Of two with as many values, the
/// later one wins.
const KINDS: [&str; 4] = ["VARCHAR", "JSON", "BOOLEAN", "BIGINT"];
const NUMBER: usize = 3;
/// The names for which DuckDB has values of its own, so that a query does not fail without their
/// columns.
const KEYWORDS: &str = "user session_user current_user current_role current_catalog current_schema \
                        current_date current_time current_timestamp localtime localtimestamp";

/// A field of the records as a column.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Column {
    field: String,
    /// Differs from the field if that name is taken. SQL ignores the case of names.
    name: String,
    /// The DuckDB type as declared or in the previous window. `None` while all values were null.
    sql_type: Option<String>,
    /// How many values of each of `KINDS` the field has.
    #[serde(skip)]
    seen: [u64; 4],
    /// How many of its values each of `KINDS` can hold.
    #[serde(skip)]
    fitting: [u64; 4],
    /// The index in `NUMBERS` of the type for its numbers.
    #[serde(skip)]
    width: usize,
    #[serde(skip)]
    is_declared: bool,
    /// The index in `KINDS` of the type to use, if the query has failed with that of most values.
    #[serde(skip)]
    chosen: Option<usize>,
    #[serde(skip)]
    misfits: BTreeSet<(Misfit, &'static str)>,
    #[serde(skip)]
    pub(crate) truncates_times: bool,
}

impl Column {
    /// Parses `NAME TYPE`.
    pub(crate) fn declared(text: &str) -> Result<Column, String> {
        let (field, sql) = types::declaration(text)
            .ok_or("expected a name and a type, such as 'amount DOUBLE'")?;
        Ok(Column { sql_type: Some(sql.to_owned()), is_declared: true, ..Column::of(field) })
    }

    fn of(field: &str) -> Column {
        Column { field: field.to_owned(), name: field.to_owned(), ..Column::default() }
    }

    fn observe(&mut self, value: Json<'_>) {
        self.seen[match value.kind() {
            Kind::Null => return,
            Kind::String => 0,
            Kind::Boolean => 2,
            Kind::Number => NUMBER,
            _ => 1,
        }] += 1;
        let number = number(value);
        let is_boolean = matches!(value.raw().trim_matches('"'), "true" | "false");
        let fits = [true, true, is_boolean, number.is_some()];
        self.fitting.iter_mut().zip(fits).for_each(|(count, fits)| *count += u64::from(fits));
        self.width = self.width.max(match number {
            Some(it) if !it.is_integer() => 2,
            Some(it) => it.raw().parse::<i128>().is_ok_and(|it| i64::try_from(it).is_err()).into(),
            None => 0,
        });
    }

    fn most(&self) -> Option<usize> {
        (0..4).filter(|at| self.seen[*at] > 0).max_by_key(|at| self.seen[*at])
    }

    /// The type of most values, unless there are none, or another type is declared or needed.
    fn current_type(&self) -> Option<&str> {
        let kind = if self.is_declared { None } else { self.chosen.or(self.most()) };
        match kind {
            Some(NUMBER) => Some(NUMBERS[self.width]),
            Some(kind) => Some(KINDS[kind]),
            None => self.sql_type.as_deref(),
        }
    }

    fn rule(&self) -> Type {
        match self.current_type().unwrap_or_default() {
            "BOOLEAN" if !self.is_declared => Type::Boolean,
            sql => types::rule(sql),
        }
    }

    /// The JSON string that DuckDB casts to the value.
    fn convert(&self, rule: &Type, value: Json<'_>) -> Result<String, Misfit> {
        let reading = Reading { truncates_times: self.truncates_times, ..Reading::default() };
        match rule {
            // Nobody has said that text such as "007" is a number.
            Type::Integer(_) | Type::Double if !self.is_declared => {
                rule.for_database(number(value).ok_or(Misfit::Form)?)
            }
            Type::Other => Type::Text.for_database(value),
            Type::JsonOfDoubles => rule.for_database(value).and_then(|json| match value.kind() {
                Kind::String => Ok(quote(&json)),
                _ => Type::Text.for_database(value),
            }),
            _ if is_nested(rule) => rule.for_database_with(value, reading).map(|json| quote(&json)),
            _ => rule.for_database_with(value, reading),
        }
    }
}

/// The index of an inferred type in `KINDS`.
fn kind(sql: &str) -> usize {
    KINDS.iter().position(|it| *it == sql).unwrap_or(NUMBER)
}

/// A number, which may be in quotes.
fn number(value: Json<'_>) -> Option<Json<'_>> {
    if value.kind() == Kind::Number {
        return Some(value);
    }
    let text = value.raw().trim_matches('"');
    text.starts_with(|it: char| it == '-' || it.is_ascii_digit()).then(|| Json::parse(text).ok())?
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

/// Whether DuckDB may refuse a value that the rule accepts.
fn is_uncertain(rule: &Type) -> bool {
    !matches!(
        rule,
        Type::Text | Type::Boolean | Type::Integer(_) | Type::Double | Type::JsonOfDoubles
    )
}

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
            if !column.is_declared && !is_keyword {
                // A name does not stay with the field that had it.
                columns.earlier.push(Column { field: column.name.clone(), ..column.clone() });
            } else if !columns.by_field.contains_key(&column.field) {
                columns.add(column.clone());
            }
        }
        columns
    }

    /// Counts the values of an object. Returns whether each of its fields has a column.
    pub(crate) fn observe(&mut self, object: Json<'_>) -> bool {
        let mut is_whole = true;
        for (field, value) in BTreeMap::from_iter(object.members()) {
            let index = match self.by_field.get(&*field) {
                Some(index) => *index,
                None if self.has_room_for(&field) => self.add(Column::of(&field)),
                None => {
                    is_whole = false;
                    continue;
                }
            };
            self.columns[index].observe(value);
        }
        is_whole
    }

    /// Gives a name in the query to the field that is spelled like it, or else to the spelling with
    /// most values.
    pub(crate) fn assign_names(&mut self) {
        for at in 0..self.columns.len() {
            let Column { field, name, .. } = self.columns[at].clone();
            let merit = |it: &Column| {
                let count: u64 = it.seen.iter().sum();
                (count > 0, self.words.contains(&it.field), count)
            };
            let is_holder =
                |it: &Column| it.name == it.field && it.name.eq_ignore_ascii_case(&field);
            if self.is_mentioned(&field)
                && !self.is_mentioned(&name)
                && let Some(other) = self.columns.iter().position(is_holder)
                && !self.columns[other].is_declared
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

    /// Returns to the types of the previous window. For each column that this changes, lists the
    /// kinds that suit its values better: that of most values, and then by how many they can hold.
    pub(crate) fn keep_types(&mut self) -> Vec<(usize, Vec<usize>)> {
        let changed = self.columns.iter_mut().enumerate().filter_map(|(at, column)| {
            if column.is_declared {
                return None;
            }
            let most = column.most()?;
            let earlier = column.sql_type.as_deref().map(kind).filter(|it| *it != most)?;
            // Of two kinds that hold as many values, the narrower one comes first.
            let mut kinds = [NUMBER, 2, 0, 1];
            kinds.sort_by_key(|it| (*it != most, Reverse(column.fitting[*it])));
            column.chosen = Some(earlier);
            Some((at, kinds.into_iter().take_while(|it| *it != earlier).collect()))
        });
        changed.collect()
    }

    /// Gives a column a kind, and returns the one that it was given before.
    pub(crate) fn choose(&mut self, at: usize, kind: Option<usize>) -> Option<usize> {
        std::mem::replace(&mut self.columns[at].chosen, kind)
    }

    /// Begins a conversion, once all objects are observed. Returns the rule of each column.
    pub(crate) fn rules(&mut self) -> Vec<Type> {
        self.columns.iter_mut().for_each(|it| it.misfits.clear());
        self.columns.iter().map(Column::rule).collect()
    }

    /// The members that an observed object adds to its line: `cN` for the column N, and the object
    /// itself as `data` if a value does not fit, or as `spare` if only DuckDB can tell.
    pub(crate) fn convert(&mut self, rules: &[Type], object: Json<'_>) -> String {
        let mut members = String::new();
        let mut copy = None;
        for (field, value) in BTreeMap::from_iter(object.members()) {
            match self.by_field.get(&*field) {
                None => copy = Some("data"),
                Some(_) if value.kind() == Kind::Null => {}
                Some(&at) => match self.columns[at].convert(&rules[at], value) {
                    Ok(text) => {
                        members += &format!(r#","c{at}":{text}"#);
                        if loses_keys(&rules[at], value) {
                            copy = Some("data");
                        }
                        copy = copy.or(is_uncertain(&rules[at]).then_some("spare"));
                    }
                    Err(misfit) => {
                        let cut = Reading { truncates_times: true, ..Reading::default() };
                        let advice = match (misfit, rules[at].for_database_with(value, cut)) {
                            (Misfit::Rounded, Ok(_)) => "--truncate-times cuts the digits",
                            _ => "--column chooses another type",
                        };
                        self.columns[at].misfits.insert((misfit, advice));
                        copy = Some("data");
                    }
                },
            }
        }
        members.extend(copy.map(|name| format!(r#","{name}":{}"#, quote(object.raw()))));
        members
    }

    /// The select list over the columns of the spool file.
    pub(crate) fn select_list(&self) -> String {
        let mut list = String::new();
        let mut misfits = String::new();
        for (at, column) in self.columns.iter().enumerate() {
            let value = match column.current_type() {
                None => "NULL".to_owned(),
                // The cast turns an item that it cannot read into one more null.
                Some(sql) if is_nested(&column.rule()) => {
                    let cast = format!("TRY_CAST(file.c{at}::JSON AS {sql})");
                    format!(
                        "CASE WHEN len(string_split(to_json({cast})::VARCHAR, 'null')) \
                         <= len(string_split(file.c{at}, 'null')) THEN {cast} END"
                    )
                }
                Some(sql) => format!("TRY_CAST(file.c{at} AS {sql})"),
            };
            list += &format!("{value} AS \"{}\",\n", column.name.replace('"', "\"\""));
            if column.is_declared {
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
        let mut notices = vec![];
        for column @ Column { field, name, .. } in &self.columns {
            if field != name {
                notices
                    .push(format!("the field {field:?} is the column {name:?}: its name is taken"));
            }
            let sql = column.current_type().unwrap_or_default();
            notices.extend(column.misfits.iter().map(|(misfit, advice)| {
                format!(
                    "a value of the {sql} column {name:?} is NULL because {misfit}: its record is \
                     in _data, and {advice}"
                )
            }));
            if !column.is_declared && kind(sql) < 2 && column.seen[NUMBER] > 0 {
                notices.push(format!(
                    "the {sql} column {name:?} also has numbers, which are compared as text: \
                     --column chooses another type"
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
        self.columns.push(column);
        self.columns.len() - 1
    }
}
