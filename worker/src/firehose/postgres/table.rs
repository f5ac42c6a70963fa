//! Reads a table's columns from PostgreSQL's catalog, and turns records into its rows.
//!
//! Invariant: a column that a record lacks gets its default, and no value reaches a type that would
//! round or cut it.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_postgres::types::{Kind as Shape, Oid, Type};
use tokio_postgres::{Client, Error};
use tristream_client::UserRecord;
use tristream_jobs::Job;
use tristream_jobs::copy::{Command, Format};
use tristream_jobs::json::{Json, Kind, quote};
use tristream_jobs::value::{Reading, Type as Rule};

use crate::firehose::rows::{self, Field, Keys, refusal};

/// Any column of a view may have a default in the table behind it.
const COLUMNS: &str = "
    SELECT attname::text, format_type(atttypid, atttypmod), atttypid, atttypmod,
        atthasdef OR attidentity <> '' OR typdefault IS NOT NULL OR relkind = 'v',
        attidentity <> '' OR coalesce(pg_get_expr(adbin, adrelid) LIKE 'nextval(%', false)
    FROM pg_attribute a JOIN pg_class c ON c.oid = attrelid JOIN pg_type t ON t.oid = atttypid
        LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
    WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped
        AND coalesce(to_jsonb(a) ->> 'attgenerated', '') = ''
    ORDER BY attnum";
const TYPE: &str = "
    SELECT typcategory::text, typbasetype, typtypmod, coalesce(rngsubtype, typelem),
        typrelid::regclass::text
    FROM pg_type t LEFT JOIN pg_range ON rngtypid = t.oid WHERE t.oid = $1";
const IS_DAY_FIRST: &str = "SELECT nullif(right(current_setting('DateStyle'), 3), 'YMD') = 'DMY'";
const FIND: &str = "SELECT FROM tristream_batches WHERE id = $1";

/// The columns that a command loads.
pub(super) struct Table<'a> {
    command: &'a Command,
    pub(super) name: String,
    columns: Vec<Column>,
    keys: Keys,
    reading: Reading,
    /// Whether lines of text leave out the serial and identity columns.
    omits_counters: bool,
}

#[derive(Clone)]
struct Column {
    name: String,
    /// The type as the server spells it in SQL.
    kind: String,
    rule: Rule,
    has_default: bool,
    /// Whether it is a serial or identity column.
    is_counter: bool,
}

/// A row that is ready to be inserted.
pub(super) struct Row {
    /// An object whose keys are the positions of columns.
    pub(super) json: String,
    /// The positions of the columns that get their defaults.
    pub(super) omitted: Vec<usize>,
}

impl<'a> Table<'a> {
    pub(super) async fn read(
        client: &Client,
        command: &'a Command,
        truncates_times: bool,
    ) -> anyhow::Result<Table<'a>> {
        let name = Vec::from_iter(command.table.split('.').map(identifier)).join(".");
        let all = columns(client, &name).await?;
        let find = |listed: &String| {
            let similar = || all.iter().find(|it| it.name.eq_ignore_ascii_case(listed));
            let found = all.iter().find(|it| it.name == *listed).or_else(similar).cloned();
            found.ok_or_else(|| {
                anyhow::anyhow!(
                    "{name} has no writable column {listed}: add it, or correct DataTableColumns"
                )
            })
        };
        let listed: Vec<Column> = command.columns.iter().map(find).collect::<Result<_, _>>()?;
        let columns = if listed.is_empty() { all } else { listed };
        let ignores_case = command.format == Format::Json { ignores_case: true };
        let keys = Keys::new(columns.iter().map(|it| it.name.as_str()), ignores_case, false);
        let is_day_first = client.query_typed_one(IS_DAY_FIRST, &[]).await?.try_get(0)?;
        let reading = Reading { is_day_first, truncates_times };
        Ok(Table { command, name, columns, keys, reading, omits_counters: false })
    }

    /// Lines have all columns, unless the delivery lists its own. Releases up to 0.9.2 noted in the
    /// ledger whether the first lines of a delivery left out the counters, and such a delivery
    /// keeps that layout. A batch that contradicts it waits for the user's list.
    pub(super) async fn follow_noted_layout(
        &mut self,
        client: &Client,
        job: &Job,
        records: &[UserRecord],
    ) -> anyhow::Result<()> {
        let is_text = !matches!(self.command.format, Format::Json { .. });
        if !is_text
            || !self.command.columns.is_empty()
            || !self.columns.iter().any(|it| it.is_counter)
        {
            return Ok(());
        }

        let has = |id: String| async move {
            client.execute_typed(FIND, &[(&id, Type::TEXT)]).await.map(|rows| rows == 1)
        };
        // Only release 0.9.0 wrote notes that outlive their delivery.
        let mut note = format!("layout of {} for {}", job.name, self.name);
        if !has(note.clone()).await? {
            note += &format!(" since {}", job.created.0);
        }
        if !has(note.clone()).await? {
            return Ok(());
        }

        let mut counts = [0, 0];
        for record in records {
            for (count, omits_counters) in counts.iter_mut().zip([false, true]) {
                self.omits_counters = omits_counters;
                *count += usize::from(self.rows(&record.data).is_ok());
            }
            tokio::task::consume_budget().await;
        }
        let [with, without] = counts;
        self.omits_counters = has(format!("{note} omits counters")).await?;

        anyhow::ensure!(
            with + without == 0 || self.omits_counters == (without > with),
            "the delivery has had lines both with and without the serial or identity columns of \
             {}, so its records wait: list the columns of the lines in DataTableColumns, and check \
             the rows that are already loaded",
            self.name
        );
        if with + without > 0 {
            self.report_layout(job);
        }
        Ok(())
    }

    /// Logs which columns the lines fill, once for each delivery and layout.
    fn report_layout(&self, job: &Job) {
        static REPORTED: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());
        let filled = self.columns.iter().filter(|it| !(self.omits_counters && it.is_counter));
        let filled = Vec::from_iter(filled.map(|it| it.name.as_str())).join(", ");
        let text = format!("the fields of each line fill the columns ({filled}) of {}", self.name);
        if REPORTED.lock().insert(job.arn.clone(), text.clone()).as_ref() != Some(&text) {
            tracing::warn!(job = job.name, "{text}; to choose the columns, set DataTableColumns");
        }
    }

    /// The query that converts a JSON array of rows, its parameter, to the columns' types.
    pub(super) fn select(&self, omitted: &[usize]) -> String {
        match self.list(omitted, |at, column| format!("\"{at}\" {}", column.kind)).as_str() {
            "" => "SELECT FROM json_array_elements($1::json)".to_owned(),
            kinds => format!("SELECT * FROM json_to_recordset($1::json) AS given ({kinds})"),
        }
    }

    /// The statement that inserts them. Like `COPY`, it stores a given value even in an identity
    /// column.
    pub(super) fn insert(&self, omitted: &[usize]) -> String {
        let table = &self.name;
        let select = self.select(omitted);
        match self.list(omitted, |_, column| identifier(&column.name)).as_str() {
            "" => format!("INSERT INTO {table} {select}"),
            names => format!("INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE {select}"),
        }
    }

    /// The rows of a record. There is at least one.
    pub(super) fn rows(&self, data: &[u8]) -> Result<Vec<Row>, String> {
        let text = str::from_utf8(data).map_err(|_| "the record is not UTF-8")?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let lines = match self.command.format {
            Format::Json { .. } => {
                return Json::objects(data)?
                    .into_iter()
                    .map(|it| self.row(self.keys.pick(it)?))
                    .collect();
            }
            Format::Csv(delimiter) => rows::csv(text, delimiter.into())?,
            Format::Delimited(delimiter) => rows::delimited(text, delimiter.into()),
        };
        if lines.is_empty() {
            return Err("the record is empty".to_owned());
        }
        lines.iter().map(|line| self.row_of_line(line)).collect()
    }

    fn row_of_line(&self, line: &[Field<'_>]) -> Result<Row, String> {
        let given = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, it)| !(self.omits_counters && it.is_counter));
        let count = line.len();
        let all = given.clone().count();
        if count != all {
            return Err(format!(
                "the row has {count} fields for {all} columns: if the rows have other columns, \
                 list those in DataTableColumns"
            ));
        }
        let strings = Vec::from_iter(line.iter().map(|field| quote(&field.text)));
        let mut values = vec![None; self.columns.len()];
        for (((at, column), Field { text, is_quoted }), string) in given.zip(line).zip(&strings) {
            let is_empty = text.is_empty() && (self.command.is_empty_null || !column.is_text());
            let json: &str = match column.rule {
                _ if is_empty || !is_quoted && *text == self.command.null => "null",
                Rule::Json => text,
                _ => string,
            };
            let invalid =
                |error| format!("the field for the column {} is not JSON: {error}", column.name);
            values[at] = Some(Json::parse(json).map_err(invalid)?);
        }
        self.row(values)
    }

    fn row(&self, values: Vec<Option<Json<'_>>>) -> Result<Row, String> {
        let mut members = Vec::new();
        let mut omitted = Vec::new();
        for (at, (column, value)) in self.columns.iter().zip(values).enumerate() {
            match value.filter(|it| !column.is_counter || it.kind() != Kind::Null) {
                Some(value) => {
                    members.push(format!("\"{at}\":{}", column.convert(value, self.reading)?))
                }
                None if column.has_default => omitted.push(at),
                None => {}
            }
        }
        Ok(Row { json: format!("{{{}}}", members.join(",")), omitted })
    }

    fn list(&self, omitted: &[usize], show: impl Fn(usize, &Column) -> String) -> String {
        let given =
            self.columns.iter().enumerate().filter(|it| omitted.binary_search(&it.0).is_err());
        Vec::from_iter(given.map(|(at, column)| show(at, column))).join(", ")
    }
}

impl Column {
    fn is_text(&self) -> bool {
        matches!(self.rule, Rule::Text | Rule::Chars(_) | Rule::Bytes(_))
    }

    fn convert(&self, value: Json<'_>, reading: Reading) -> Result<String, String> {
        if self.is_text() && matches!(value.kind(), Kind::Array | Kind::Object) {
            return Ok(quote(value.raw()));
        }
        rows::fit(reading, |reading| self.rule.for_database_with(value, reading))
            .map_err(|why| refusal(&self.name, &self.kind, value, why))
    }
}

/// The columns of a table or composite type, except those that the server computes.
async fn columns(client: &Client, relation: &str) -> Result<Vec<Column>, Error> {
    let mut columns = Vec::new();
    for row in client.query_typed(COLUMNS, &[(&relation, Type::TEXT)]).await? {
        columns.push(Column {
            name: row.try_get(0)?,
            kind: row.try_get(1)?,
            rule: rule(client, row.try_get(2)?, row.try_get(3)?).await?,
            has_default: row.try_get(4)?,
            is_counter: row.try_get(5)?,
        });
    }
    Ok(columns)
}

/// The rule for a type, which may be a domain, an array, a range or a composite type of the user's.
fn rule(client: &Client, oid: Oid, modifier: i32) -> BoxFuture<'_, Result<Rule, Error>> {
    Box::pin(async move {
        if let Some(kind) = Type::from_oid(oid) {
            return Ok(built_in(&kind, modifier));
        }
        let row = client.query_typed_one(TYPE, &[(&oid, Type::OID)]).await?;
        let category: &str = row.try_get(0)?;
        let base: Oid = row.try_get(1)?;
        let item: Oid = row.try_get(3)?;
        Ok(match category {
            _ if base != 0 => rule(client, base, row.try_get(2)?).await?,
            "A" | "R" if item != 0 => list(rule(client, item, modifier).await?),
            "C" => {
                let columns = columns(client, row.try_get(4)?).await?;
                Rule::Struct(columns.into_iter().map(|it| (it.name, it.rule)).collect())
            }
            "S" => Rule::Text,
            _ => Rule::Other,
        })
    })
}

/// `modifier` is `atttypmod`: a length, a precision, or -1 for none.
fn built_in(kind: &Type, modifier: i32) -> Rule {
    if let Shape::Array(item) | Shape::Range(item) | Shape::Multirange(item) = kind.kind() {
        return list(built_in(item, modifier));
    }

    let digits = (modifier & 0xffff).min(6) as u8;
    let size = modifier - 4;
    match kind.name() {
        "varchar" | "bpchar" if size >= 0 => Rule::Chars(size as usize),
        "text" | "varchar" | "bpchar" => Rule::Text,
        "name" => Rule::Bytes(63),
        "char" => Rule::Bytes(1),
        "int2" => Rule::Integer(16),
        "int4" => Rule::Integer(32),
        "int8" => Rule::Integer(64),
        // The scale is a signed number of 11 bits.
        "numeric" if size >= 0 => Rule::Decimal((size >> 16) as u16, ((size << 21) >> 21) as i16),
        "money" => Rule::Money,
        "oid" | "xid" | "cid" => Rule::Unsigned(32),
        "xid8" => Rule::Unsigned(64),
        "float4" => Rule::Float,
        "float8" => Rule::Double,
        "date" => Rule::Date,
        "timestamp" => Rule::Timestamp(digits),
        "timestamptz" => Rule::ZonedTimestamp(digits),
        "time" => Rule::Time(digits),
        "timetz" => Rule::Fraction(digits),
        "interval" => match modifier >> 16 {
            // The bits are MONTH (2), YEAR (4), DAY (8), HOUR (0x400), MINUTE (0x800) and SECOND
            // (0x1000).
            2 | 6 => Rule::RestrictedInterval("month", digits),
            4 => Rule::RestrictedInterval("year", digits),
            8 => Rule::RestrictedInterval("day", digits),
            0x400..0x800 => Rule::RestrictedInterval("hour", digits),
            0x800..0x1000 => Rule::RestrictedInterval("minute", digits),
            0x1800 => Rule::RestrictedInterval("minute to second", digits),
            _ => Rule::Interval(digits),
        },
        "json" | "jsonb" => Rule::Json,
        _ => Rule::Other,
    }
}

fn list(item: Rule) -> Rule {
    if item == Rule::Text { Rule::Other } else { Rule::List(item.into()) }
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
