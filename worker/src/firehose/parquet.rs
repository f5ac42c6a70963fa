//! Converts JSON records to a Parquet file.
//!
//! Invariant: a value that its column cannot hold rejects its record. The rule is in
//! `tristream_jobs::value`.

mod schema;
mod shred;

use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, Repetition};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use tristream_client::UserRecord;
use tristream_jobs::delivery::Parquet;
use tristream_jobs::value::Cell;

pub(crate) use self::schema::Column;
use self::shred::{Levels, Shredder};
use super::{Rejected, compute};
use crate::progress::Trouble;

/// A row group ends when it has this many cells, which bounds the memory of sparse rows.
const GROUP_CELLS_MAX: usize = 1 << 20;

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
    let field = |it: &Column| schema::field(&it.name, &it.rule, Repetition::OPTIONAL);
    let fields = columns.iter().map(field).collect::<Result<_, _>>()?;
    let schema = Type::group_type_builder("schema").with_fields(fields).build()?;
    let properties = WriterProperties::builder().set_compression(match form.compression {
        "GZIP" => Compression::GZIP(Default::default()),
        "SNAPPY" => Compression::SNAPPY,
        _ => Compression::UNCOMPRESSED,
    });
    let mut file = SerializedFileWriter::new(Vec::new(), schema.into(), properties.build().into())?;
    let mut group = Shredder::new(form, columns);
    let mut cells = 0;
    let mut rejected = Vec::new();
    for (at, record) in records.iter().enumerate() {
        match group.add(&record.data) {
            Ok(count) => cells += count,
            Err(why) => rejected.push(Rejected::new(
                record,
                Trouble::new("DataFormatConversion.MalformedData", why),
            )),
        }
        if cells > 0 && (at + 1 == records.len() || cells >= GROUP_CELLS_MAX) {
            write_group(&mut file, &mut group.leaves)?;
            cells = 0;
        }
    }
    Ok((file.into_inner()?.into(), rejected))
}

fn write_group(
    file: &mut SerializedFileWriter<Vec<u8>>,
    leaves: &mut [Vec<(Levels, Cell)>],
) -> Result<(), ParquetError> {
    let mut group = file.next_row_group()?;
    for leaf in leaves.iter_mut().map(std::mem::take) {
        let Some(mut column) = group.next_column()? else { break };
        let cells = || leaf.iter().map(|it| &it.1);
        let (definitions, repetitions): (Vec<_>, Vec<_>) =
            leaf.iter().map(|(it, _)| (it.definition, it.repetition)).unzip();
        let texts =
            cells().filter_map(|it| if let Cell::Text(it) = it { Some(it.as_str()) } else { None });
        let wholes =
            cells().filter_map(|it| if let Cell::Whole(it) = it { Some(*it) } else { None });
        let reals = cells().filter_map(|it| if let Cell::Real(it) = it { Some(*it) } else { None });

        macro_rules! put {
            ($writer:expr, $values:expr) => {
                $writer.write_batch(
                    &Vec::from_iter($values),
                    Some(&definitions),
                    Some(&repetitions),
                )?
            };
        }

        match column.untyped() {
            ColumnWriter::ByteArrayColumnWriter(it) => put!(it, texts.map(ByteArray::from)),
            ColumnWriter::BoolColumnWriter(it) => put!(it, wholes.map(|whole| whole != 0)),
            ColumnWriter::Int32ColumnWriter(it) => put!(it, wholes.map(|whole| whole as i32)),
            ColumnWriter::Int64ColumnWriter(it) => put!(it, wholes.map(|whole| whole as i64)),
            ColumnWriter::FloatColumnWriter(it) => put!(it, reals.map(|real| real as f32)),
            ColumnWriter::DoubleColumnWriter(it) => put!(it, reals),
            ColumnWriter::FixedLenByteArrayColumnWriter(it) => {
                let unused = size_of::<i128>() - it.get_descriptor().type_length() as usize;
                put!(it, wholes.map(|whole| whole.to_be_bytes()[unused..].to_vec().into()))
            }
            _ => unreachable!("no column has another type"),
        };
        column.close()?;
    }
    group.close().map(drop)
}
