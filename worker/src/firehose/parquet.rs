//! Converts JSON records to a Parquet file with flat columns. A nested value becomes JSON in a string column.
//!
//! Invariant: a value that its column cannot hold rejects its record; it is never rounded to a whole number or left out.

use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use chrono::{DateTime, NaiveDate, NaiveDateTime};
use parquet::basic::{Compression, ConvertedType, Repetition, Type as Physical};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use serde_json::Value;
use tristream_client::UserRecord;
use tristream_jobs::delivery::Parquet;

use super::rows::{self, Row};
use super::{Rejected, compute};
use crate::progress::Trouble;

/// Glue's types, and Parquet's.
const TYPES: [(&str, Physical, ConvertedType); 8] = [
    ("string", Physical::BYTE_ARRAY, ConvertedType::UTF8),
    ("boolean", Physical::BOOLEAN, ConvertedType::NONE),
    ("int", Physical::INT32, ConvertedType::NONE),
    ("bigint", Physical::INT64, ConvertedType::NONE),
    ("float", Physical::FLOAT, ConvertedType::NONE),
    ("double", Physical::DOUBLE, ConvertedType::NONE),
    ("date", Physical::INT32, ConvertedType::DATE),
    ("timestamp", Physical::INT64, ConvertedType::TIMESTAMP_MICROS),
];
/// A row group ends when it has this many cells, which bounds the memory of sparse rows.
const GROUP_CELLS_MAX: usize = 1 << 20;

/// A column.
pub(crate) struct Column {
    name: String,
    kind: (&'static str, Physical, ConvertedType),
}

#[derive(Clone, Debug, PartialEq)]
enum Cell {
    Null,
    Text(String),
    Whole(i64),
    Real(f64),
}

impl Column {
    /// Reads columns of the form `NAME TYPE`.
    pub(crate) fn parse_all(texts: &[String]) -> anyhow::Result<Arc<[Column]>> {
        let mut columns: Vec<Column> = Vec::new();
        for text in texts {
            let (name, kind) = text.trim().rsplit_once(' ').unwrap_or_default();
            let kind = TYPES.into_iter().find(|it| it.0.eq_ignore_ascii_case(kind));
            let types = TYPES.map(|it| it.0).join(", ");
            let kind = kind.with_context(|| {
                format!("the column {text:?} must be a name and one of {types}")
            })?;
            let name = name.trim().to_owned();
            ensure!(
                columns.iter().all(|other| other.name != name),
                "the column {name} occurs twice"
            );
            columns.push(Column { name, kind });
        }
        ensure!(!columns.is_empty(), "columns is empty");
        Ok(columns.into())
    }

    fn cell(&self, value: Value) -> Result<Cell, String> {
        let text = value.as_str();
        let whole = || value.as_i64().or_else(|| text?.parse().ok());
        let cell = match self.kind.0 {
            _ if value.is_null() => Some(Cell::Null),
            "string" => Some(Cell::Text(text.map_or_else(|| value.to_string(), str::to_owned))),
            "boolean" => {
                value.as_bool().or_else(|| text?.parse().ok()).map(|it| Cell::Whole(it.into()))
            }
            "int" => whole().filter(|it| i32::try_from(*it).is_ok()).map(Cell::Whole),
            "bigint" => whole().map(Cell::Whole),
            "date" => micros(&value).map(|it| Cell::Whole(it.div_euclid(86_400_000_000))),
            "timestamp" => micros(&value).map(Cell::Whole),
            _ => value.as_f64().or_else(|| text?.parse().ok()).map(Cell::Real),
        };
        cell.ok_or_else(|| {
            format!("the column {} is of type {}, and cannot hold {value}", self.name, self.kind.0)
        })
    }
}

/// Microseconds since 1970, from ISO 8601 or from a number of seconds or milliseconds.
fn micros(value: &Value) -> Option<i64> {
    if let Some(number) = value.as_f64().or_else(|| value.as_str()?.parse().ok()) {
        // 10^11 seconds are in the year 5138, and 10^11 milliseconds in 1973.
        let micros = number * if number.abs() < 1e11 { 1e6 } else { 1e3 };
        return (micros.abs() < 1e17).then_some(micros.round() as i64);
    }
    let text = value.as_str()?.replacen(' ', "T", 1);
    let zoned = DateTime::parse_from_rfc3339(&text)
        .or_else(|_| DateTime::parse_from_str(&text, "%FT%T%.f%#z"));
    let time = zoned.map(|time| time.naive_utc()).or_else(|_| text.parse::<NaiveDateTime>());
    let time = time.ok().or_else(|| text.parse::<NaiveDate>().ok()?.and_hms_opt(0, 0, 0))?;
    Some(time.and_utc().timestamp_micros())
}

/// The file, and the records that are not in it.
pub(super) async fn convert(
    form: Parquet,
    columns: Arc<[Column]>,
    records: Vec<UserRecord>,
) -> Result<(Bytes, Vec<Rejected>), Trouble> {
    let file = compute(move || write(&form, &columns, &records)).await;
    file.map_err(|error| Trouble::new("DataFormatConversion.InternalError", error))
}

fn write(
    form: &Parquet,
    columns: &[Column],
    records: &[UserRecord],
) -> Result<(Bytes, Vec<Rejected>), ParquetError> {
    let field = |Column { name, kind: (_, physical, converted) }: &Column| {
        let field = Type::primitive_type_builder(name, *physical).with_converted_type(*converted);
        field.with_repetition(Repetition::OPTIONAL).build().map(Arc::new)
    };
    let fields = columns.iter().map(field).collect::<Result<_, _>>()?;
    let schema = Type::group_type_builder("schema").with_fields(fields).build()?;
    let properties = WriterProperties::builder().set_compression(match form.compression {
        "GZIP" => Compression::GZIP(Default::default()),
        "SNAPPY" => Compression::SNAPPY,
        _ => Compression::UNCOMPRESSED,
    });
    let mut file = SerializedFileWriter::new(Vec::new(), schema.into(), properties.build().into())?;
    let normal = |key: &str| {
        let key = if form.converts_dots { key.replace('.', "_") } else { key.to_owned() };
        if form.ignores_case { key.to_lowercase() } else { key }
    };
    let key = |column: &Column| {
        normal(
            form.keys
                .iter()
                .find(|(name, _)| *name == column.name)
                .map_or(&column.name, |(_, key)| key),
        )
    };
    let keys: Vec<String> = columns.iter().map(key).collect();
    let cells = |row: Row| {
        let row: Row = row.into_iter().map(|(key, value)| (normal(&key), value)).collect();
        let cell = |(column, key): (&Column, &String)| {
            column.cell(row.get(key).cloned().unwrap_or_default())
        };
        columns.iter().zip(&keys).map(cell).collect::<Result<Vec<_>, _>>()
    };
    let (mut group, mut rejected) = (Vec::new(), Vec::new());
    for (at, record) in records.iter().enumerate() {
        match rows::objects(&record.data)
            .and_then(|rows| rows.into_iter().map(cells).collect::<Result<Vec<_>, _>>())
        {
            Ok(rows) => group.extend(rows),
            Err(why) => rejected.push(Rejected::new(
                record,
                Trouble::new("DataFormatConversion.MalformedData", why),
            )),
        }
        if !group.is_empty()
            && (at + 1 == records.len() || group.len() * columns.len() >= GROUP_CELLS_MAX)
        {
            write_group(&mut file, &std::mem::take(&mut group))?;
        }
    }
    Ok((file.into_inner()?.into(), rejected))
}

fn write_group(
    file: &mut SerializedFileWriter<Vec<u8>>,
    rows: &[Vec<Cell>],
) -> Result<(), ParquetError> {
    let mut group = file.next_row_group()?;
    for at in 0.. {
        let Some(mut column) = group.next_column()? else { break };
        let cells = || rows.iter().map(|row| &row[at]);
        let levels: Vec<i16> = cells().map(|cell| (*cell != Cell::Null).into()).collect();
        let texts =
            cells().filter_map(|it| if let Cell::Text(it) = it { Some(it.as_str()) } else { None });
        let wholes =
            cells().filter_map(|it| if let Cell::Whole(it) = it { Some(*it) } else { None });
        let reals = cells().filter_map(|it| if let Cell::Real(it) = it { Some(*it) } else { None });
        macro_rules! put {
            ($writer:expr, $values:expr) => {
                $writer.write_batch(&Vec::from_iter($values), Some(&levels), None)?
            };
        }
        match column.untyped() {
            ColumnWriter::ByteArrayColumnWriter(it) => put!(it, texts.map(ByteArray::from)),
            ColumnWriter::BoolColumnWriter(it) => put!(it, wholes.map(|whole| whole != 0)),
            ColumnWriter::Int32ColumnWriter(it) => put!(it, wholes.map(|whole| whole as i32)),
            ColumnWriter::Int64ColumnWriter(it) => put!(it, wholes),
            ColumnWriter::FloatColumnWriter(it) => put!(it, reals.map(|real| real as f32)),
            ColumnWriter::DoubleColumnWriter(it) => put!(it, reals),
            _ => unreachable!("no column has another type"),
        };
        column.close()?;
    }
    group.close().map(drop)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn cell(kind: &str, value: Value) -> Option<Cell> {
        Column::parse_all(&[format!("c {kind}")]).unwrap()[0].cell(value).ok()
    }

    #[test]
    fn a_value_is_converted_exactly_or_refused() {
        assert_eq!(cell("int", json!("200")), Some(Cell::Whole(200)));
        assert_eq!(cell("string", json!({"a": [1]})), Some(Cell::Text(r#"{"a":[1]}"#.into())));
        assert_eq!(cell("date", json!("1970-01-03")), Some(Cell::Whole(2)));
        for (kind, value) in [
            ("int", json!(1.5)),
            ("int", json!(1_u64 << 31)),
            ("boolean", json!(2)),
            ("timestamp", json!("x")),
        ] {
            assert_eq!(cell(kind, value), None);
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn every_form_of_a_time_gives_the_same_value(seconds in 100_000_000..4_000_000_000_i64) {
            let time = DateTime::from_timestamp(seconds, 0).unwrap();
            let texts = [time.to_rfc3339(), time.format("%F %T").to_string(), time.format("%F %T+00").to_string()];
            for value in texts.map(Value::from).into_iter().chain([json!(seconds), json!(seconds * 1000)]) {
                prop_assert_eq!(micros(&value), Some(seconds * 1_000_000), "{}", value);
            }
        }
    }
}
