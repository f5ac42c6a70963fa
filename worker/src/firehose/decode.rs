//! The processors that precede the function: decompression, the extraction of log messages, and
//! de-aggregation. Pure.
//!
//! Invariant: a batch is decoded in parts of bounded size, whose bounds depend only on its records.

use std::io::Read;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use tristream_client::UserRecord;
use tristream_jobs::json::{Json, Kind};
use tristream_jobs::processing::{Processing, Split};

use super::Rejected;
use crate::progress::Trouble;

const RECORD_BYTES_MAX: usize = 16 << 20;
/// A record is split into at most this many.
const PIECES_MAX: usize = 10_000;
/// A part ends when it takes this much memory.
const PART_BYTES: usize = 64 << 20;
/// What a record counts as beside its data. It is fixed, because all workers must form the same
/// parts.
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
pub(super) fn next_part(
    processing: &Processing,
    rest: &mut impl Iterator<Item = UserRecord>,
) -> Part {
    if !processing.decompresses && processing.split.is_none() {
        return Part { records: rest.collect(), ..Part::default() };
    }

    let mut part = Part::default();
    let mut bytes = 0;
    while bytes < PART_BYTES
        && let Some(record) = rest.next()
    {
        let reject = |code, why: String| Rejected::new(&record, Trouble::new(code, why));
        let texts = match decompress(processing, &record.data) {
            Ok(texts) => texts,
            Err(why) => {
                part.not_decompressed.push(reject("Decompression.Failed", why));
                continue;
            }
        };

        match split(processing.split.as_ref(), &texts) {
            Err(why) => part.not_split.push(reject("DeAggregation.Failed", why)),
            Ok(pieces) => {
                part.filtered += usize::from(pieces.is_empty());
                bytes +=
                    texts.iter().map(Bytes::len).sum::<usize>() + pieces.len() * OVERHEAD_BYTES;
                for (at, piece) in (0..).zip(pieces) {
                    let mut record = record.clone();
                    record.data = piece;
                    // Functions and search indexes identify a record by this number.
                    record.subsequence_number = record.subsequence_number * PIECES_MAX as u64 + at;
                    part.records.push(record);
                }
            }
        }
    }
    part
}

/// The content of a record. Log messages stay separate if a query partitions them.
fn decompress(processing: &Processing, data: &Bytes) -> Result<Vec<Bytes>, String> {
    if !processing.decompresses {
        return Ok(vec![data.clone()]);
    }
    let mut plain = Vec::new();
    let read =
        MultiGzDecoder::new(&data[..]).take(RECORD_BYTES_MAX as u64 + 1).read_to_end(&mut plain);
    if read.map_err(|error| format!("the record is not GZIP: {error}"))? > RECORD_BYTES_MAX {
        return Err(format!("the record expands to more than {} MiB", RECORD_BYTES_MAX >> 20));
    }
    if !processing.extracts_messages {
        return Ok(vec![plain.into()]);
    }
    let lines = messages(&plain).ok_or("the record is not from CloudWatch Logs")?;
    Ok(if processing.query.is_some() { lines } else { vec![lines.concat().into()] })
}

/// The messages in a record from CloudWatch Logs, each followed by a newline.
fn messages(data: &[u8]) -> Option<Vec<Bytes>> {
    fn member<'a>(object: Json<'a>, name: &str, kind: Kind) -> Option<Json<'a>> {
        object.members().iter().find(|it| it.0 == name && it.1.kind() == kind).map(|it| it.1)
    }
    let mut lines = Vec::new();
    for object in Json::objects(data).ok()? {
        if member(object, "messageType", Kind::String)?.text()? == "CONTROL_MESSAGE" {
            continue;
        }
        for event in member(object, "logEvents", Kind::Array)?.items() {
            lines
                .push(format!("{}\n", member(event, "message", Kind::String)?.lossy_text()).into());
        }
    }
    Some(lines)
}

/// The pieces that are not empty.
fn split(how: Option<&Split>, texts: &[Bytes]) -> Result<Vec<Bytes>, String> {
    let mut pieces = Vec::new();
    for text in texts.iter().filter(|text| !text.is_empty()) {
        match how {
            None => pieces.push(text.clone()),
            Some(Split::Delimited(mark)) => {
                let mut rest = &text[..];
                while !rest.is_empty() && pieces.len() <= PIECES_MAX {
                    let end =
                        rest.windows(mark.len()).position(|it| it == mark).unwrap_or(rest.len());
                    pieces.extend((end > 0).then(|| text.slice_ref(&rest[..end])));
                    rest = rest.get(end + mark.len()..).unwrap_or_default();
                }
            }
            Some(_) => {
                let objects = Json::objects(text)?.into_iter().take(PIECES_MAX + 1);
                pieces.extend(objects.map(|it| text.slice_ref(it.raw().as_bytes())));
            }
        }
        if pieces.len() > PIECES_MAX {
            return Err(format!("the record consists of more than {PIECES_MAX} records"));
        }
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
            let expected = Vec::from_iter(text.split(&mark).filter(|it| !it.is_empty()));
            let how = Split::Delimited(mark.clone().into());
            prop_assert_eq!(split(Some(&how), &[text.clone().into()]).unwrap(), expected);
        }
    }
}
