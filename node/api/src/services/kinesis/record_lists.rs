//! The long lists in responses, which are written without a tree of values: records that were read,
//! and the results of PutRecords.

use std::fmt::Write as _;

use tristream_aws::{Output, Write};
use tristream_proto::domain::{SequenceNumber, StoredRecord};

use super::{Error, exception};

/// The JSON of a record without its key and data, and that of the members that follow the records.
const RECORD_BYTES: usize = 180;
const END_BYTES: usize = 512;

/// Records that were read, and for the first of them whether they are encrypted. The others are
/// not.
#[derive(Debug)]
pub struct Records(pub Vec<StoredRecord>, pub Vec<bool>);

/// The result for each record of a put.
#[derive(Debug)]
pub(super) struct Outcomes(pub(super) Vec<Result<SequenceNumber, Error>>);

impl Output for Records {
    fn write(&self, out: &mut impl Write) {
        let mut text = String::new();
        let mut encrypted = self.1.iter();
        let bytes = |it: &StoredRecord| {
            it.data.len() * 4 / 3 + it.partition_key.as_str().len() + RECORD_BYTES
        };
        out.reserve(self.0.iter().map(bytes).sum::<usize>() + END_BYTES);
        out.list(&self.0, |out, record| {
            write_record(out, record, encrypted.next() == Some(&true), &mut text);
        });
    }
}

impl Output for Outcomes {
    fn write(&self, out: &mut impl Write) {
        let mut text = String::new();
        out.list(&self.0, |out, outcome| write_outcome(out, outcome, &mut text));
    }
}

/// Writes a record. `text` is a buffer for its sequence number.
fn write_record(
    out: &mut impl Write,
    record: &StoredRecord,
    is_encrypted: bool,
    text: &mut String,
) {
    let key = record.partition_key.as_str();
    let members = if key.is_empty() { 3 } else { 4 };
    out.begin_members(members + usize::from(is_encrypted));
    out.plain_name(0, "SequenceNumber");
    write_shown(out, record.sequence_number, text);
    out.plain_name(1, "ApproximateArrivalTimestamp");
    out.time(record.arrival);
    out.plain_name(2, "Data");
    out.blob(&record.data);
    // The key is absent if the producer sent none.
    if !key.is_empty() {
        out.plain_name(3, "PartitionKey");
        out.text(key);
    }
    if is_encrypted {
        out.plain_name(members, "EncryptionType");
        out.text("KMS");
    }
    out.end_members();
}

/// Writes the result for one record of a put. `text` is a buffer for its sequence number.
fn write_outcome(out: &mut impl Write, outcome: &Result<SequenceNumber, Error>, text: &mut String) {
    match outcome {
        Ok(number) => {
            out.begin_members(2);
            out.plain_name(0, "SequenceNumber");
            write_shown(out, number, text);
            out.plain_name(1, "ShardId");
            write_shown(out, number.shard, text);
            out.end_members();
        }
        Err(error) => {
            let (code, message) = exception::entry(error);
            out.begin_members(2);
            out.plain_name(0, "ErrorCode");
            out.text(code);
            out.plain_name(1, "ErrorMessage");
            out.text(&message);
            out.end_members();
        }
    }
}

/// Writes a sequence number or a shard id.
fn write_shown(out: &mut impl Write, shown: impl std::fmt::Display, text: &mut String) {
    text.clear();
    // Writing to memory cannot fail.
    let _ = write!(text, "{shown}");
    out.plain_text(text);
}

#[cfg(test)]
mod tests {
    use tristream_aws::{Members, Protocol, Value};

    use super::*;

    #[test]
    fn a_failed_record_has_a_code_and_a_message() {
        let outcomes = Outcomes(vec![Err(Error::Unavailable("no quorum".to_owned()))]);
        let members = Members::new().with("records", Value::direct(outcomes));
        assert_eq!(
            String::from_utf8(Protocol::Json11.encode(&members)).unwrap(),
            r#"{"records":[{"ErrorCode":"InternalFailure","ErrorMessage":"Internal service failure. no quorum"}]}"#
        );
    }
}
