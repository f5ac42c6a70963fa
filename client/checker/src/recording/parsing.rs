//! Parses the lines of one file, including those that only applications write.
//!
//! Invariants: an error names its line and its cause. A line is left out only if it is blank, or if
//! it is the beginning of a JSON object after which the file ends or a program starts.

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use tristream_client::recording::{Event, FORMAT, Line, Note};

use super::Place;
use super::assembly::position;
use crate::history::Position;

/// The documented events, each with the fields that it requires.
const EVENTS: [(&str, &[&str]); 7] = [
    ("start", &["stream"]),
    ("invoke", &["record"]),
    ("ok", &["record", "shard", "sequence_number"]),
    ("refused", &["record"]),
    ("unknown", &["record"]),
    ("processed", &["shard", "sequence_number"]),
    ("checkpoint", &["shard", "sequence_number"]),
];

/// A line that only applications write. The checks of the cluster's promises do not see it.
#[derive(Clone, Debug)]
pub(crate) enum Act {
    Start { group: Option<String> },
    Processed { group: String, at: Position },
    Checkpoint { group: String, at: Position },
}

/// By the name of an application: how often it has started, and its group.
#[derive(Default)]
struct Starts(HashMap<String, (usize, String)>);

/// Returns the lines, and the number of torn ones.
pub(super) fn parse(file: usize, path: &Path, text: &[u8]) -> anyhow::Result<(Vec<Place>, usize)> {
    let at = |number: usize| format!("{}:{number}", path.display());
    let is_utf16 = matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    ensure!(!is_utf16, "{}: the file is in UTF-16: write it in UTF-8", at(1));
    let mut places = Vec::new();
    let mut starts = Starts::default();
    let mut unfinished = None;
    let mut torn = 0;
    for (number, text) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        for text in pieces(text).into_iter().map(trimmed).filter(|text| !text.is_empty()) {
            if let Some(number) = unfinished.take() {
                ensure!(
                    is_start(text),
                    "{}: the JSON object is incomplete: write each one on a single line",
                    at(number)
                );
            }
            match starts.parse(text).with_context(|| at(number))? {
                Some((line, act)) => places.push(Place { file, number, line, act }),
                None => (unfinished, torn) = (Some(number), torn + 1),
            }
        }
    }
    Ok((places, torn))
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

impl Starts {
    /// Returns `None` for a torn line. Each run of an application gets a name of its own.
    fn parse(&mut self, text: &[u8]) -> anyhow::Result<Option<(Line, Option<Act>)>> {
        ensure!(text.starts_with(b"{"), "the line is not a JSON object");
        let (mut line, act) = match serde_json::from_slice(text) {
            Ok(line) => (line, None),
            Err(_) => match serde_json::from_slice(text) {
                Ok(object) => self.interpret(&object)?,
                Err(error) if error.is_eof() => return Ok(None),
                Err(error) => bail!("invalid JSON: {}", error.to_string().replace("line 1 ", "")),
            },
        };
        if let Some((count @ 2.., _)) = self.0.get(&line.by) {
            line.by = format!("{} (run {count})", line.by);
        }
        Ok(Some((line, act)))
    }

    fn interpret(&mut self, object: &Value) -> anyhow::Result<(Line, Option<Act>)> {
        check_fields(object)?;
        let text = |name: &str| object[name].as_str().unwrap_or_default();
        let by = text("by").to_owned();
        // A line before its program's start is refused later.
        let group = self.0.get(&by).map(|(_, group)| group.clone()).unwrap_or_default();
        let at = || position(text("shard"), text("sequence_number"));
        let (event, act) = match text("event") {
            "start" => {
                let (count, group) = self.0.entry(by.clone()).or_default();
                *count += 1;
                object["group"].as_str().unwrap_or(&by).clone_into(group);
                let act = Act::Start { group: object["group"].as_str().map(str::to_owned) };
                (Event::Begin { format: FORMAT, stream: text("stream").to_owned() }, act)
            }
            "processed" => (Event::Note(Note::Other), Act::Processed { group, at: at()? }),
            "checkpoint" => (Event::Note(Note::Other), Act::Checkpoint { group, at: at()? }),
            name => match Line::deserialize(object) {
                Err(error) if error.to_string().starts_with("unknown variant") => {
                    let known = EVENTS.map(|(name, _)| name).join(", ");
                    bail!("the event {name:?} is unknown: use one of {known}")
                }
                line => return Ok((line?, None)),
            },
        };
        let at_ms = object["at_ms"].as_u64().unwrap_or_default();
        Ok((Line { at_ms, by, event }, Some(act)))
    }
}

/// Names the field that is wrong, which serde's own errors do not.
fn check_fields(object: &Value) -> anyhow::Result<()> {
    let mut names = vec!["at_ms", "by", "event"];
    names.extend(EVENTS.iter().filter(|(name, _)| object["event"] == *name).flat_map(|it| it.1));
    if object["event"] == "invoke" {
        names.push(if object["data_base64"].is_null() { "data" } else { "data_base64" });
    }
    names.extend(["key", "group"].into_iter().filter(|name| !object[name].is_null()));
    names.extend(object.get("why").map(|_| "why"));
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
