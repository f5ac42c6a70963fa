//! The encodings in which AWS clients speak: which content types there are, how each reads an input, and what both
//! write of an output.
//!
//! Invariant: an answer has the encoding of its request, errors too. Must not know what an operation means.

use std::fmt::Write as _;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use tristream_proto::domain::{SequenceNumber, StoredRecord, Timestamp};

use super::{aws_error, cbor, json};
use crate::services::kinesis::{Error, Members, Value};

/// Values in one body. The largest request of the model, PutRecords, has about 2,000.
pub(super) const VALUES_MAX: usize = 65_536;

/// How inputs and outputs are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Most clients.
    Json,
    /// The AWS SDKs for Java.
    Cbor,
}

impl Encoding {
    /// The encoding of a request, if its content type is one of Kinesis.
    pub(super) fn of(headers: &HeaderMap) -> Option<Encoding> {
        let all = [Encoding::Json, Encoding::Cbor];
        all.into_iter().find(|encoding| encoding.content_type() == content_type(headers))
    }

    /// Its name in headers.
    pub(super) const fn content_type(self) -> &'static str {
        match self {
            Encoding::Json => "application/x-amz-json-1.1",
            Encoding::Cbor => "application/x-amz-cbor-1.1",
        }
    }

    /// Reads an object; `None` when the body is anything else.
    pub fn decode(self, body: &[u8]) -> Option<Members> {
        match self {
            Encoding::Json => json::decode(body),
            Encoding::Cbor => cbor::decode(body),
        }
    }

    /// Writes an object.
    pub fn encode(self, members: &Members) -> Vec<u8> {
        match self {
            Encoding::Json => written(json::Writer::default(), members).into_bytes(),
            Encoding::Cbor => written(cbor::Writer::default(), members).into_bytes(),
        }
    }
}

/// The content type up to `;`, without blanks around it.
pub(super) fn content_type(headers: &HeaderMap) -> &str {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    value.split(';').next().unwrap_or("").trim()
}

/// Writes values one after another, in one encoding.
pub(super) trait Write {
    fn null(&mut self);
    fn boolean(&mut self, yes: bool);
    fn integer(&mut self, number: i64);
    fn float(&mut self, number: f64);
    fn text(&mut self, text: &str);
    fn blob(&mut self, bytes: &[u8]);
    fn time(&mut self, time: Timestamp);
    /// Begins a list; each item follows a call of `item`.
    fn begin_list(&mut self, length: usize);
    /// Begins the item at this place.
    fn item(&mut self, at: usize);
    fn end_list(&mut self);
    /// Begins a structure or map; each value follows a call of `name`.
    fn begin_members(&mut self, length: usize);
    /// Begins the member at this place.
    fn name(&mut self, at: usize, name: &str);
    fn end_members(&mut self);
}

fn written<W: Write>(mut out: W, members: &Members) -> W {
    write_members(&mut out, members);
    out
}

fn write_members(out: &mut impl Write, members: &Members) {
    out.begin_members(members.iter().len());
    for (at, (name, value)) in members.iter().enumerate() {
        out.name(at, name);
        write(out, value);
    }
    out.end_members();
}

fn write(out: &mut impl Write, value: &Value) {
    match value {
        Value::Null => out.null(),
        Value::Bool(yes) => out.boolean(*yes),
        Value::Integer(number) => out.integer(*number),
        Value::Float(number) => out.float(*number),
        Value::Text(text) => out.text(text),
        Value::Blob(bytes) => out.blob(bytes),
        Value::Time(time) => out.time(*time),
        Value::List(items) => write_list(out, items, write),
        Value::Members(members) => write_members(out, members),
        Value::Records(records) => {
            let mut number = String::new();
            write_list(out, records, |out, record| write_record(out, record, &mut number));
        }
        Value::Outcomes(outcomes) => {
            let mut text = String::new();
            write_list(out, outcomes, |out, outcome| write_outcome(out, outcome, &mut text));
        }
    }
}

fn write_list<W: Write, T>(out: &mut W, items: &[T], mut write: impl FnMut(&mut W, &T)) {
    out.begin_list(items.len());
    for (at, item) in items.iter().enumerate() {
        out.item(at);
        write(out, item);
    }
    out.end_list();
}

/// A record that is read. `text` is room for its number.
fn write_record(out: &mut impl Write, record: &StoredRecord, text: &mut String) {
    let key = record.partition_key.as_str();
    out.begin_members(if key.is_empty() { 3 } else { 4 });
    out.name(0, "SequenceNumber");
    write_shown(out, record.sequence_number, text);
    out.name(1, "ApproximateArrivalTimestamp");
    out.time(record.arrival);
    out.name(2, "Data");
    out.blob(&record.data);
    // Absent where its producer gave none.
    if !key.is_empty() {
        out.name(3, "PartitionKey");
        out.text(key);
    }
    out.end_members();
}

/// What became of a record that was put. `text` is room for its number.
fn write_outcome(out: &mut impl Write, outcome: &Result<SequenceNumber, Error>, text: &mut String) {
    match outcome {
        Ok(number) => {
            out.begin_members(2);
            out.name(0, "SequenceNumber");
            write_shown(out, number, text);
            out.name(1, "ShardId");
            write_shown(out, number.shard, text);
            out.end_members();
        }
        Err(error) => write_members(out, &aws_error::entry(error)),
    }
}

fn write_shown(out: &mut impl Write, shown: impl std::fmt::Display, text: &mut String) {
    text.clear();
    // Writing to memory cannot fail.
    let _ = write!(text, "{shown}");
    out.text(text);
}
