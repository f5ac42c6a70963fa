//! Converts JSON records to a Parquet file with flat columns. A nested value becomes JSON in a string column.
//!
//! Invariant: a value that its column cannot hold rejects its record. The rule is in `tristream_jobs::value`.

use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use parquet::basic::{Compression, ConvertedType, Repetition, Type as Physical};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use tristream_client::UserRecord;
use tristream_jobs::delivery::Parquet;
use tristream_jobs::json::Json;
use tristream_jobs::value::{Cell, Type as Rule};

use super::rows::{Keys, refusal};
use super::{Rejected, compute};
use crate::progress::Trouble;

/// Glue's types, Parquet's, and the rule for their values.
const TYPES: [(&str, Physical, ConvertedType, Rule); 8] = [
    ("string", Physical::BYTE_ARRAY, ConvertedType::UTF8, Rule::Text),
    ("boolean", Physical::BOOLEAN, ConvertedType::NONE, Rule::Boolean),
    ("int", Physical::INT32, ConvertedType::NONE, Rule::Integer(32)),
    ("bigint", Physical::INT64, ConvertedType::NONE, Rule::Integer(64)),
    ("float", Physical::FLOAT, ConvertedType::NONE, Rule::Float),
    ("double", Physical::DOUBLE, ConvertedType::NONE, Rule::Double),
    ("date", Physical::INT32, ConvertedType::DATE, Rule::Date),
    ("timestamp", Physical::INT64, ConvertedType::TIMESTAMP_MICROS, Rule::Timestamp(6)),
];
/// A row group ends when it has this many cells, which bounds the memory of sparse rows.
const GROUP_CELLS_MAX: usize = 1 << 20;

/// A column.
pub(crate) struct Column {
    name: String,
    kind: (&'static str, Physical, ConvertedType, Rule),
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

    fn cell(&self, value: Option<Json<'_>>) -> Result<Cell, String> {
        let ((kind, .., rule), value) = (&self.kind, value.unwrap_or(Json::NULL));
        rule.cell(value).map_err(|misfit| refusal(&self.name, kind, value, misfit))
    }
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
    let field = |Column { name, kind: (_, physical, converted, _) }: &Column| {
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
    let keys = columns.iter().map(|column| {
        form.keys.iter().find(|it| it.0 == column.name).map_or(&column.name, |it| &it.1).as_str()
    });
    let keys = Keys::new(keys, form.ignores_case, form.converts_dots);
    let cells = |row: Json<'_>| -> Result<Vec<Cell>, String> {
        columns.iter().zip(keys.pick(row)?).map(|(column, value)| column.cell(value)).collect()
    };
    let (mut group, mut rejected) = (Vec::new(), Vec::new());
    for (at, record) in records.iter().enumerate() {
        match Json::objects(&record.data)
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
            ColumnWriter::Int64ColumnWriter(it) => put!(it, wholes.map(|whole| whole as i64)),
            ColumnWriter::FloatColumnWriter(it) => put!(it, reals.map(|real| real as f32)),
            ColumnWriter::DoubleColumnWriter(it) => put!(it, reals),
            _ => unreachable!("no column has another type"),
        };
        column.close()?;
    }
    group.close().map(drop)
}
