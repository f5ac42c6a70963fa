//! `--format jsonl`: every line that is not blank is a JSON object, and is stored as it is.
//!
//! Invariant: a number becomes a key only if it is an exact integer, so that rounding never merges
//! two keys.

use serde_json::{Map, Value};

use super::{Content, KeyField, Line, Output, Unreadable, too_long};

/// Every integer below this is exact as a floating-point number.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

pub(super) struct JsonLines {
    key: Option<String>,
    has_begun: bool,
}

impl JsonLines {
    pub(super) fn new(key: Option<KeyField>) -> JsonLines {
        JsonLines { key: key.map(|key| key.to_string()), has_begun: false }
    }

    pub(super) fn push(
        &mut self,
        number: u64,
        line: Line,
        output: &mut Output,
    ) -> Result<(), Unreadable> {
        let bytes = line.len();
        let mut data = line.complete().ok_or_else(too_long);
        // Files that were concatenated may each begin with a byte-order mark.
        if let Ok(data) = &mut data
            && data.starts_with("\u{feff}".as_bytes())
        {
            data.drain(..3);
        }
        if data.as_ref().is_ok_and(|data| data.trim_ascii().is_empty()) {
            return Ok(());
        }
        let is_braced =
            data.as_ref().is_ok_and(|data| matches!(data.trim_ascii(), [b'{', .., b'}']));
        let object = data.and_then(|data| Ok((parse(&data)?, data)));
        // A few lines of an indented document are objects by themselves, and must not be stored.
        if !std::mem::replace(&mut self.has_begun, true)
            && !is_braced
            && let Err(why) = &object
        {
            return Err(Unreadable(format!(
                "line {number}: {why}; --format jsonl needs one object per line: convert an array \
                 with `jq -c '.[]'`, and indented objects with `jq -c .`"
            )));
        }
        let content = object.and_then(|(object, data)| {
            let key = self.key.as_deref().map(|name| key(&object, name)).transpose()?;
            Ok(Content { key, data })
        });
        output.record(number, bytes, content);
        Ok(())
    }
}

fn parse(line: &[u8]) -> Result<Map<String, Value>, String> {
    match serde_json::from_slice(line) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err("it is not a JSON object".to_owned()),
        Err(_) if str::from_utf8(line).is_err() => Err("it is not UTF-8, as JSON must be".into()),
        Err(error) => {
            Err(format!("it is not valid JSON ({error})")
                .replace(" at line 1 column", " at column"))
        }
    }
}

/// The member of this name, or else the nested one to which its dots lead.
fn member<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    object.get(name).or_else(|| {
        let (first, rest) = name.split_once('.')?;
        member(object.get(first)?.as_object()?, rest)
    })
}

fn key(object: &Map<String, Value>, name: &str) -> Result<String, String> {
    match member(object, name).ok_or_else(|| format!("it has no member {name:?}"))? {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(value) => Ok(value.to_string()),
        Value::Number(number) if !number.is_f64() => Ok(number.to_string()),
        // Some tools write the integer 7 as 7.0.
        Value::Number(number) => (number.as_f64())
            .filter(|float| float.fract() == 0.0 && float.abs() < EXACT_MAX)
            .map(|float| (float as i64).to_string())
            .ok_or_else(|| {
                format!("its member {name:?} is not a 64-bit integer; write it as a string")
            }),
        Value::Null => Err(format!("its member {name:?} is null")),
        _ => Err(format!("its member {name:?} is not a string or a number")),
    }
}
