//! Reads the JSON of records without converting it, so a number keeps its text until its target
//! type is known.
//!
//! Invariant: whatever JSON's grammar allows can be read, including `1e400` and half a surrogate
//! pair.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;

/// How deeply arrays and objects may nest where they are read recursively.
pub(crate) const DEPTH_MAX: usize = 128;

/// The text of one valid JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Json<'a>(&'a str);

/// The kind of a JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean,
    /// A number of any size.
    Number,
    /// A string.
    String,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl<'a> Json<'a> {
    /// The value `null`.
    pub const NULL: Json<'static> = Json("null");

    /// Reads one value, which may follow a byte order mark.
    pub fn parse(text: &'a str) -> Result<Json<'a>, serde_json::Error> {
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map(Json::of)
    }

    /// The objects that follow each other in a record. There is at least one.
    pub fn objects(data: &'a [u8]) -> Result<Vec<Json<'a>>, String> {
        let text = str::from_utf8(data).map_err(|_| "the record is not UTF-8")?;
        let mut objects = Vec::new();
        for value in Deserializer::from_str(text.trim_start_matches('\u{feff}')).into_iter() {
            let value = Json::of(value.map_err(|error| format!("not a JSON object: {error}"))?);
            if value.kind() != Kind::Object {
                return Err(format!("not a JSON object: {value}"));
            }
            if value.is_too_deep() {
                return Err(format!("the record is nested more than {DEPTH_MAX} levels deep"));
            }
            objects.push(value);
        }
        if objects.is_empty() { Err("the record is empty".to_owned()) } else { Ok(objects) }
    }

    /// The value as it was written.
    pub fn raw(self) -> &'a str {
        self.0
    }

    /// The kind of the value.
    pub fn kind(self) -> Kind {
        match self.0.as_bytes()[0] {
            b'n' => Kind::Null,
            b't' | b'f' => Kind::Boolean,
            b'"' => Kind::String,
            b'[' => Kind::Array,
            b'{' => Kind::Object,
            _ => Kind::Number,
        }
    }

    /// Whether it is a number without a fraction or an exponent.
    pub fn is_integer(self) -> bool {
        self.0.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit())
    }

    /// The members of an object, in order. Other values have none.
    pub fn members(self) -> Vec<(Cow<'a, str>, Json<'a>)> {
        Deserializer::from_str(self.0).deserialize_map(Members).unwrap_or_default()
    }

    /// The items of an array. Other values have none.
    pub fn items(self) -> Vec<Json<'a>> {
        let items: Vec<&RawValue> = serde_json::from_str(self.0).unwrap_or_default();
        items.into_iter().map(Json::of).collect()
    }

    /// The content of a string, or any other value as compact JSON. `None` for a string with half a
    /// surrogate pair.
    pub fn text(self) -> Option<Cow<'a, str>> {
        let compact = |token: &'a str| match token.contains('\\').then(|| Json(token).text()) {
            Some(Some(text)) => Cow::Owned(quote(&text)),
            _ => Cow::Borrowed(token),
        };
        match self.kind() {
            Kind::String if self.0.contains('\\') => {
                serde_json::from_str::<String>(self.0).ok().map(Cow::Owned)
            }
            Kind::String => Some(self.0[1..self.0.len() - 1].into()),
            Kind::Array | Kind::Object => {
                Some(String::from_iter(self.tokens().map(compact)).into())
            }
            _ => Some(self.0.into()),
        }
    }

    /// Like `text`, with U+FFFD for half a surrogate pair.
    pub fn lossy_text(self) -> Cow<'a, str> {
        let lossy = || serde_json::from_str::<String>(&repaired(self.0.as_bytes()));
        self.text().unwrap_or_else(|| lossy().unwrap_or_default().into())
    }

    /// The keys and the values other than arrays and objects, at any depth.
    pub(crate) fn scalars(self) -> impl Iterator<Item = Json<'a>> {
        self.tokens().filter(|token| !token.starts_with(['{', '}', '[', ']', ',', ':'])).map(Json)
    }

    fn of(value: &'a RawValue) -> Json<'a> {
        Json(value.get())
    }

    fn is_too_deep(self) -> bool {
        let mut depth = 0;
        self.0.len() > 2 * DEPTH_MAX
            && self.0.matches('{').count() + self.0.matches('[').count() > DEPTH_MAX
            && self.tokens().any(|token| {
                depth += usize::from(matches!(token, "{" | "["));
                depth -= usize::from(matches!(token, "}" | "]"));
                depth > DEPTH_MAX
            })
    }

    fn tokens(self) -> impl Iterator<Item = &'a str> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let bytes = rest.as_bytes();
            let mut end = 1;
            match *bytes.first()? {
                b'{' | b'}' | b'[' | b']' | b',' | b':' => {}
                b'"' => {
                    while bytes[end] != b'"' {
                        end += 1 + usize::from(bytes[end] == b'\\');
                    }
                    end += 1;
                }
                _ => end = rest.find([',', ']', '}']).unwrap_or(rest.len()),
            }
            let (token, after) = rest.split_at(end);
            rest = after.trim_ascii_start();
            Some(token.trim_ascii_end())
        })
    }
}

/// Shows the beginning of the value, for a message.
impl fmt::Display for Json<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.floor_char_boundary(100)];
        write!(out, "{shown}{}", if shown.len() < self.0.len() { "..." } else { "" })
    }
}

/// Text as a JSON string.
pub fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// JSON with U+FFFD in place of invalid UTF-8 and of half a surrogate pair, which `serde_json`
/// refuses.
pub fn repaired(json: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(json).into_owned();
    let mut at = 0;
    while let Some(skipped) = text.as_bytes().iter().skip(at).position(|byte| *byte == b'\\') {
        at += skipped;
        let unit =
            |at: usize| u16::from_str_radix(text.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        match (unit(at), unit(at + 6)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => at += 12,
            (Some(0xd800..=0xdfff), _) => text.replace_range(at..at + 6, "\\ufffd"),
            _ => at += 2,
        }
    }
    text
}

struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(Cow<'a, str>, Json<'a>)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = map.next_entry::<&'a RawValue, &'a RawValue>()? {
            members.push((Json::of(key).lossy_text(), Json::of(value)));
        }
        Ok(members)
    }
}
