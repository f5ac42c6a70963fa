//! Parses the lines of one file, including those that only applications write.
//!
//! Invariants: an error names its line and its cause. A line is left out only if it is blank, or if
//! it is the beginning of a JSON object after which the file ends or a program starts.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::BufRead;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use tristream_client::domain::HashKey;
use tristream_client::recording::{Data, Event, Line};

use super::LineNumber;
use crate::history::data::abridged;
use crate::history::{Map, Name, Position, SequenceNumber, Source};

/// The events that applications write, each with the fields that it requires.
const EVENTS: [(&str, &[&str]); 7] = [
    ("start", &["stream"]),
    ("invoke", &["record"]),
    ("ok", &["record", "shard", "sequence_number"]),
    ("refused", &["record"]),
    ("unknown", &["record"]),
    ("processed", &["shard", "sequence_number"]),
    ("checkpoint", &["shard", "sequence_number"]),
];

/// A parsed line.
pub(super) struct Entry {
    pub(super) line: LineNumber,
    pub(super) at_ms: u64,
    /// Each run of an application has a name of its own.
    pub(super) by: Name,
    pub(super) says: Says,
}

/// What a line says. The events have the names that programs write.
#[allow(missing_docs, reason = "docs/reference/lines.md describes the events and fields")]
pub enum Says {
    Invoke(Invoke),
    Again {
        record: u64,
    },
    Ok {
        record: u64,
        position: Position,
    },
    Refused {
        record: u64,
        why: String,
    },
    Unknown {
        record: u64,
        why: String,
    },
    Observed {
        position: Position,
        key: String,
        data: Vec<u8>,
    },
    Processed(Position),
    Checkpoint(Position),
    /// An application starts. `program` is its name without the number of the run.
    Start {
        stream: String,
        program: Name,
        group: Option<Name>,
    },
    /// A line that is not about one record.
    Other(Box<Event>),
}

/// The first call of a record.
#[allow(missing_docs, reason = "docs/reference/lines.md describes the fields")]
pub struct Invoke {
    pub record: u64,
    pub key: Option<String>,
    pub hash: Option<Box<HashKey>>,
    pub late_ms: u32,
    pub follows_in_call: bool,
    pub data: Vec<u8>,
}

/// A line about one record, as nearly all are. Unlike [`Line`], it is parsed in one pass.
#[derive(Deserialize)]
struct RecordLine<'a> {
    at_ms: u64,
    #[serde(borrow)]
    by: Cow<'a, str>,
    event: Kind,
    record: Option<u64>,
    key: Option<String>,
    hash_key: Option<String>,
    late_ms: Option<u32>,
    #[serde(default)]
    follows_in_call: bool,
    data: Option<String>,
    data_base64: Option<String>,
    #[serde(borrow, default)]
    shard: Cow<'a, str>,
    #[serde(borrow, default)]
    sequence_number: Cow<'a, str>,
    why: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Invoke,
    Again,
    Ok,
    Refused,
    Unknown,
    Observed,
    Processed,
    Checkpoint,
}

impl Kind {
    /// Its fields, besides those of all lines.
    fn fields(self) -> &'static [&'static str] {
        match self {
            Kind::Invoke => &["record", "key", "hash_key", "data", "data_base64"],
            Kind::Again => &["record"],
            Kind::Ok => &["record", "shard", "sequence_number"],
            Kind::Refused | Kind::Unknown => &["record", "why"],
            Kind::Observed => &["shard", "sequence_number", "key", "data", "data_base64"],
            Kind::Processed | Kind::Checkpoint => &["shard", "sequence_number"],
        }
    }
}

impl RecordLine<'_> {
    fn says(self) -> anyhow::Result<Says> {
        let RecordLine { key, hash_key, late_ms, data, data_base64, why, .. } = self;
        let record = || self.record.context("the field `record` is missing");
        let position = || position(&self.shard, &self.sequence_number);
        let data = || decoded(data, data_base64);
        let why = why.unwrap_or_default();

        Ok(match self.event {
            Kind::Invoke => Says::Invoke(Invoke {
                record: record()?,
                key,
                hash: hash_key.and_then(|hash| hash.parse().ok()).map(Box::new),
                late_ms: late_ms.unwrap_or_default(),
                follows_in_call: self.follows_in_call,
                data: data()?,
            }),
            Kind::Again => Says::Again { record: record()? },
            Kind::Ok if self.shard.is_empty() => bail!(
                "the field `shard` is missing or empty. If PutRecords has returned none, the \
                 record has failed: check its ErrorCode, write `refused`, and resend it"
            ),
            Kind::Ok => Says::Ok { record: record()?, position: position()? },
            Kind::Refused => Says::Refused { record: record()?, why },
            Kind::Unknown => Says::Unknown { record: record()?, why },
            Kind::Observed => {
                let key = key.context("the field `key` is missing")?;
                Says::Observed { position: position()?, key, data: data()? }
            }
            Kind::Processed => Says::Processed(position()?),
            Kind::Checkpoint => Says::Checkpoint(position()?),
        })
    }
}

/// Long data are abridged here, so that the entries that wait for the history stay small.
///
/// If a program writes both fields, only the Base64 is certain to be exact. An empty one is what
/// some languages write for a field that is not set.
fn decoded(text: Option<String>, base64: Option<String>) -> anyhow::Result<Vec<u8>> {
    let has_base64 = base64.as_ref().is_some_and(|base64| !base64.is_empty());
    let data = match (text, base64) {
        (Some(text), _) if !has_base64 => text.into_bytes(),
        (_, Some(base64)) => Data::Base64(base64).bytes().context("its data are no base64")?,
        (_, None) => bail!("the field `data` is missing"),
    };
    Ok(match abridged(&data) {
        Cow::Owned(short) => short,
        Cow::Borrowed(_) => data,
    })
}

fn position(shard: &str, number: &str) -> anyhow::Result<Position> {
    ensure!(!shard.is_empty(), "the field `shard` is missing or empty");
    let parsed = SequenceNumber::parse(number);
    let number = parsed.with_context(|| format!("{number:?} is no sequence number"))?;
    Ok(Position { shard: Name::of(shard), number })
}

/// Who has written a line, and what it says. `None` if the line is blank, torn or flawed; only the
/// whole file tells which of those are errors.
pub fn parse_alone(line: &[u8]) -> Option<(Name, Says)> {
    let mut parser = Parser::new(Source::default(), Path::new(""), Box::new(line));
    let entry = parser.next().ok()??;
    Some((entry.by, entry.says))
}

/// Reads the entries of one file.
pub(super) struct Parser<'a> {
    path: &'a Path,
    input: Box<dyn BufRead + 'a>,
    /// The line that was read last.
    line: LineNumber,
    text: Vec<u8>,
    /// Its entries. A line has two if a program has started after a torn one.
    parsed: VecDeque<Entry>,
    /// By the name of an application: how often it has started, and the name of that run.
    starts: Map<Name, (usize, Name)>,
    /// The number of the line before, if it was torn.
    unfinished: Option<u32>,
    pub(super) torn: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn new(file: Source, path: &'a Path, input: Box<dyn BufRead + 'a>) -> Parser<'a> {
        Parser {
            path,
            input,
            line: LineNumber { file, number: 0 },
            text: Vec::new(),
            parsed: VecDeque::new(),
            starts: Map::default(),
            unfinished: None,
            torn: 0,
        }
    }

    pub(super) fn next(&mut self) -> anyhow::Result<Option<Entry>> {
        while self.parsed.is_empty() {
            let mut text = std::mem::take(&mut self.text);
            text.clear();
            let read = self.input.read_until(b'\n', &mut text);
            if read.with_context(|| format!("cannot read {}", self.path.display()))? == 0 {
                break;
            }

            self.line.number += 1;
            self.parse_line(&text)?;
            self.text = text;
        }
        Ok(self.parsed.pop_front())
    }

    fn parse_line(&mut self, text: &[u8]) -> anyhow::Result<()> {
        if self.unfinished.is_none() && self.take_record_line(text).is_some() {
            return Ok(());
        }

        let path = self.path;
        let at = |number: u32| format!("{}:{number}", path.display());
        let number = self.line.number;
        let is_utf16 = number == 1 && matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        ensure!(!is_utf16, "{}: the file is in UTF-16: write it in UTF-8", at(1));

        for text in pieces(text).into_iter().map(trimmed).filter(|text| !text.is_empty()) {
            if let Some(number) = self.unfinished.take() {
                ensure!(
                    is_start(text),
                    "{}: the JSON object is incomplete: write each one on a single line",
                    at(number)
                );
            }
            self.take_piece(text).with_context(|| at(number))?;
        }
        Ok(())
    }

    /// `None` unless it is a flawless line about a record. [`Self::take_piece`] names any flaw.
    fn take_record_line(&mut self, text: &[u8]) -> Option<()> {
        let text = str::from_utf8(text).ok().filter(|text| text.starts_with('{'))?;
        self.take_record(serde_json::from_str(text).ok()?).ok()
    }

    fn take_record(&mut self, line: RecordLine<'_>) -> anyhow::Result<()> {
        let at_ms = line.at_ms;
        let by = Name::of(&line.by);
        self.push(at_ms, by, line.says()?);
        Ok(())
    }

    fn take_piece(&mut self, text: &[u8]) -> anyhow::Result<()> {
        ensure!(text.starts_with(b"{"), "the line is not a JSON object");
        match serde_json::from_slice(text) {
            Ok(object) => self.take_object(object),
            Err(error) if error.is_eof() => {
                self.unfinished = Some(self.line.number);
                self.torn += 1;
                Ok(())
            }
            Err(error) => bail!("invalid JSON: {}", error.to_string().replace("line 1 ", "")),
        }
    }

    fn take_object(&mut self, mut object: serde_json::Map<String, Value>) -> anyhow::Result<()> {
        let kind = object.get("event").and_then(|event| Kind::deserialize(event).ok());
        if let Some(kind) = kind {
            // An application may add fields of its own, under names that other events use.
            let known = [&["at_ms", "by", "event"], kind.fields()].concat();
            object.retain(|name, _| known.contains(&name.as_str()));
        }

        // Beside the Base64, a program may show the data in any form.
        let base64 = object.get("data_base64").and_then(Value::as_str);
        if base64.is_some_and(|base64| !base64.is_empty()) {
            object.remove("data");
        }

        let object = Value::Object(object);
        check_fields(&object)?;

        let text = |name: &str| object[name].as_str().unwrap_or_default();
        let by = Name::of(text("by"));
        let says = match text("event") {
            _ if kind.is_some() => return self.take_record(RecordLine::deserialize(&object)?),
            "start" => {
                self.count_start(by);
                let group = object["group"].as_str().map(Name::of);
                Says::Start { stream: text("stream").to_owned(), program: by, group }
            }
            name => match Line::deserialize(&object) {
                Err(error) if error.to_string().starts_with("unknown variant") => {
                    let known = EVENTS.map(|(name, _)| name).join(", ");
                    bail!("the event {name:?} is unknown: use one of {known}")
                }
                line => Says::Other(Box::new(line?.event)),
            },
        };
        self.push(object["at_ms"].as_u64().unwrap_or_default(), by, says);
        Ok(())
    }

    fn count_start(&mut self, program: Name) {
        let (count, run) = self.starts.entry(program).or_insert((0, program));
        *count += 1;
        if *count > 1 {
            *run = format!("{program} (run {count})").into();
        }
    }

    fn push(&mut self, at_ms: u64, by: Name, says: Says) {
        let by = self.starts.get(&by).map_or(by, |(_, run)| *run);
        self.parsed.push_back(Entry { line: self.line, at_ms, by, says });
    }
}

/// Removes white space, byte order marks, and the zeros that a power loss can leave.
fn trimmed(mut text: &[u8]) -> &[u8] {
    while let [0xef, 0xbb, 0xbf, rest @ ..] | [rest @ .., 0xef, 0xbb, 0xbf] | [rest @ .., 0] =
        text.trim_ascii()
    {
        text = rest;
    }
    text.trim_ascii()
}

/// Separates the first line of a restarted program from a torn line to which it was appended.
fn pieces(text: &[u8]) -> [&[u8]; 2] {
    let last = text.iter().rposition(|byte| *byte == b'{');
    text.split_at(last.filter(|at| *at > 0 && is_start(&text[*at..])).unwrap_or(0)).into()
}

fn is_start(text: &[u8]) -> bool {
    let line = serde_json::from_slice::<Value>(text);
    line.is_ok_and(|line| line["event"] == "start" || line["event"] == "begin")
}

/// Names the field that is wrong, which serde's own errors do not.
fn check_fields(object: &Value) -> anyhow::Result<()> {
    let mut names = vec!["at_ms", "by", "event"];
    names.extend(EVENTS.iter().filter(|(name, _)| object["event"] == *name).flat_map(|it| it.1));
    if object["event"] == "invoke" {
        names.push(if object["data_base64"].is_null() { "data" } else { "data_base64" });
    }
    names.extend(["key", "group", "why"].into_iter().filter(|name| !object[name].is_null()));
    for name in names {
        let value = object.get(name).with_context(|| format!("the field `{name}` is missing"))?;
        let (is_right, kind) = match name {
            "at_ms" | "record" => (value.is_u64(), "an integer of 0 or more"),
            _ => (value.is_string(), "a string"),
        };
        ensure!(is_right, "`{name}` must be {kind}, not {:.60}", value.to_string());
    }
    Ok(())
}
