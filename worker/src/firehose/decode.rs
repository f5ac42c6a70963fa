//! The processors that precede the function: decompression, the extraction of log messages, and de-aggregation. Pure.
//!
//! Invariant: a batch is decoded in parts of bounded size, whose bounds depend only on its records.

use std::io::Read;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use tristream_client::UserRecord;
use tristream_jobs::extras::{Extras, Split};
use tristream_jobs::json::{Json, Kind};

use super::Rejected;
use crate::progress::Trouble;

const RECORD_BYTES_MAX: usize = 16 << 20;
/// A record is split into at most this many.
const PIECES_MAX: usize = 10_000;
/// A part ends when it takes this much memory.
const PART_BYTES: usize = 64 << 20;
/// What a record counts as beside its data. It is fixed, because all workers must form the same parts.
const OVERHEAD_BYTES: usize = 200;

/// What has become of some consecutive records.
#[derive(Default)]
pub(super) struct Part {
    pub(super) records: Vec<UserRecord>,
    pub(super) not_decompressed: Vec<Rejected>,
    pub(super) not_split: Vec<Rejected>,
    /// The records without content, such as the control messages of CloudWatch Logs.
    pub(super) filtered: usize,
}

/// Takes the records of the next part from `rest`.
pub(super) fn next_part(extras: &Extras, rest: &mut impl Iterator<Item = UserRecord>) -> Part {
    if !extras.decompresses && extras.split.is_none() {
        return Part { records: rest.collect(), ..Part::default() };
    }
    let (mut part, mut bytes) = (Part::default(), 0);
    while bytes < PART_BYTES
        && let Some(record) = rest.next()
    {
        let reject = |code, why: String| Rejected::new(&record, Trouble::new(code, why));
        let data = match decompress(extras, &record.data) {
            Ok(data) => data,
            Err(why) => {
                part.not_decompressed.push(reject("Decompression.Failed", why));
                continue;
            }
        };
        match split(extras.split.as_ref(), &data) {
            Err(why) => part.not_split.push(reject("DeAggregation.Failed", why)),
            Ok(pieces) => {
                part.filtered += usize::from(pieces.is_empty());
                bytes += data.len() + pieces.len() * OVERHEAD_BYTES;
                for (at, piece) in (0..).zip(pieces) {
                    let mut record = record.clone();
                    record.data = data.slice_ref(piece);
                    if extras.split.is_some() {
                        // Functions and search indexes identify a record by this number.
                        record.subsequence_number =
                            record.subsequence_number * PIECES_MAX as u64 + at;
                    }
                    part.records.push(record);
                }
            }
        }
    }
    part
}

fn decompress(extras: &Extras, data: &Bytes) -> Result<Bytes, String> {
    if !extras.decompresses {
        return Ok(data.clone());
    }
    let mut plain = Vec::new();
    let read =
        MultiGzDecoder::new(&data[..]).take(RECORD_BYTES_MAX as u64 + 1).read_to_end(&mut plain);
    if read.map_err(|error| format!("the record is not GZIP: {error}"))? > RECORD_BYTES_MAX {
        return Err(format!("the record expands to more than {} MiB", RECORD_BYTES_MAX >> 20));
    }
    if !extras.extracts_messages {
        return Ok(plain.into());
    }
    messages(&plain)
        .map(Bytes::from)
        .ok_or_else(|| "the record is not from CloudWatch Logs".to_owned())
}

/// The messages in a record from CloudWatch Logs, each followed by a newline.
fn messages(data: &[u8]) -> Option<String> {
    fn member<'a>(object: Json<'a>, name: &str, kind: Kind) -> Option<Json<'a>> {
        object.members().iter().find(|it| it.0 == name && it.1.kind() == kind).map(|it| it.1)
    }
    let mut lines = String::new();
    for object in Json::objects(data).ok()? {
        if member(object, "messageType", Kind::String)?.text()? == "CONTROL_MESSAGE" {
            continue;
        }
        for event in member(object, "logEvents", Kind::Array)?.items() {
            lines += &member(event, "message", Kind::String)?.lossy_text();
            lines.push('\n');
        }
    }
    Some(lines)
}

/// The pieces that are not empty.
fn split<'a>(how: Option<&Split>, mut data: &'a [u8]) -> Result<Vec<&'a [u8]>, String> {
    let mut pieces = Vec::new();
    match how {
        _ if data.is_empty() => {}
        None => pieces.push(data),
        Some(Split::Delimited(mark)) => {
            while !data.is_empty() && pieces.len() <= PIECES_MAX {
                let end = data.windows(mark.len()).position(|it| it == mark).unwrap_or(data.len());
                pieces.extend((end > 0).then_some(&data[..end]));
                data = data.get(end + mark.len()..).unwrap_or_default();
            }
        }
        Some(_) => pieces
            .extend(Json::objects(data)?.iter().take(PIECES_MAX + 1).map(|it| it.raw().as_bytes())),
    }
    if pieces.len() > PIECES_MAX {
        return Err(format!("the record consists of more than {PIECES_MAX} records"));
    }
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn bytes_are_split_like_text(text in "[ab#]{0,12}", mark in "[a#]{1,3}") {
            let expected = text.split(&mark).filter(|it| !it.is_empty()).map(str::as_bytes).collect();
            prop_assert_eq!(split(Some(&Split::Delimited(mark.clone().into())), text.as_bytes()), Ok(expected));
        }
    }
}
