//! The input and output of an operation as a tree of values, whatever the encoding.
//!
//! Owns the conversion of members to the types that an operation asks for, with AWS's error
//! messages. Invariant: an absent member and a null one are the same. Must not know how an encoding
//! reads or writes the tree.

use std::borrow::Cow;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::{Simd, general_purpose};
use bytes::Bytes;
use chrono::DateTime;
use tristream_proto::domain::Timestamp;

use crate::cbor::TimeUnit;
use crate::{Direct, Exception, echo};

/// A value, as it was sent or will be.
#[derive(Clone, Debug)]
pub enum Value {
    /// Nothing: as if the member were absent.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A whole number.
    Integer(i64),
    /// Any other number.
    Float(f64),
    /// Text; in JSON a blob arrives as text too.
    Text(String),
    /// Text from a form or URI, which have no types. It is parsed as the type that is asked for.
    Untyped(String),
    /// Bytes.
    Blob(Bytes),
    /// A point in time.
    Time(Timestamp),
    /// Values in order.
    List(Vec<Value>),
    /// A structure or map.
    Members(Members),
    /// A part of an output that writes itself.
    Direct(Direct),
}

/// A value cannot be converted to the type of its member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversionError(String);

impl ConversionError {
    /// AWS's message.
    pub fn into_message(self) -> String {
        self.0
    }
}

impl From<ConversionError> for Exception {
    fn from(error: ConversionError) -> Exception {
        Exception::serialization().with_message(error.0)
    }
}

/// Base64 with padding, as blobs are written in JSON.
pub static BASE64: LazyLock<Simd> = LazyLock::new(|| Simd::standard(general_purpose::PAD));

/// Named values, in the order in which they are written.
#[derive(Clone, Debug, Default)]
pub struct Members {
    named: Vec<(Cow<'static, str>, Value)>,
    /// What a bare number means where a time is expected.
    time_unit: TimeUnit,
}

/// Texts by text, in the order sent.
pub type TextMap = Vec<(String, Option<String>)>;

const NUMBER: &str = "class com.amazon.coral.value.json.numbers.TruncatingBigNumber";
const LIST_FOUND: &str = "Start of list found where not expected";
const MAP_FOUND: &str = "Start of structure or map found where not expected.";

impl Members {
    /// No members.
    pub fn new() -> Members {
        Members::default()
    }

    /// No members yet, of an encoding that counts times in this unit.
    pub(crate) fn with_time_unit(time_unit: TimeUnit) -> Members {
        Members { named: Vec::new(), time_unit }
    }

    /// Adds a member, for output.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<Value>) -> Members {
        self.named.push((Cow::Borrowed(name), value.into()));
        self
    }

    /// Adds a member if there is a value, for output.
    #[must_use]
    pub fn with_some(self, name: &'static str, value: Option<impl Into<Value>>) -> Members {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds a member that was read.
    pub fn push(&mut self, name: String, value: Value) {
        self.named.push((Cow::Owned(name), value));
    }

    /// All, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Value)> {
        self.named.iter().map(|(name, value)| (name.as_ref(), value))
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = Value> {
        self.named.into_iter().map(|(_, value)| value)
    }

    /// Takes a member out; of several with the same name the last one counts.
    fn take(&mut self, name: &str) -> Value {
        match self.named.iter_mut().rev().find(|(other, _)| other == name) {
            Some((_, value)) => std::mem::replace(value, Value::Null),
            None => Value::Null,
        }
    }

    /// A string member, which stays.
    pub fn peek(&self, name: &str) -> Option<&str> {
        self.iter().filter(|(other, _)| *other == name).last()?.1.as_text()
    }

    /// All strings of this name: the query of a URI repeats a parameter to send a list.
    pub fn repeated(&self, name: &str) -> impl Iterator<Item = &str> {
        self.iter()
            .filter(move |(other, _)| *other == name)
            .filter_map(|(_, value)| value.as_text())
    }

    /// A string member.
    pub fn text(&mut self, name: &str) -> Result<Option<String>, ConversionError> {
        self.take(name).into_text()
    }

    /// An integer member: fractions are floored, larger numbers cut to 32 bits as AWS does.
    pub fn integer(&mut self, name: &str) -> Result<Option<i64>, ConversionError> {
        self.take(name).into_integer()
    }

    /// A floating-point member.
    pub fn float(&mut self, name: &str) -> Result<Option<f64>, ConversionError> {
        self.take(name).into_float()
    }

    /// A boolean member.
    pub fn boolean(&mut self, name: &str) -> Result<Option<bool>, ConversionError> {
        self.take(name).into_boolean()
    }

    /// A blob member.
    pub fn blob(&mut self, name: &str) -> Result<Option<Bytes>, ConversionError> {
        self.take(name).into_blob()
    }

    /// A timestamp member.
    pub fn time(&mut self, name: &str) -> Result<Option<Timestamp>, ConversionError> {
        self.take(name).number_to_time(self.time_unit).into_time()
    }

    /// A list member.
    pub fn list(&mut self, name: &str) -> Result<Option<Vec<Value>>, ConversionError> {
        match self.take(name) {
            Value::Null => Ok(None),
            Value::List(items) => Ok(Some(items)),
            // SDKs write an empty list in a form as `Name=`.
            Value::Untyped(text) if text.is_empty() => Ok(Some(Vec::new())),
            Value::Members(_) => Err(ConversionError(MAP_FOUND.to_owned())),
            _ => Err(ConversionError("Expected list or null".to_owned())),
        }
    }

    /// A member that maps texts to texts, in the order sent.
    pub fn map(&mut self, name: &str) -> Result<Option<TextMap>, ConversionError> {
        let members = match self.take(name) {
            Value::Null => return Ok(None),
            Value::Members(members) => members,
            Value::List(_) => return Err(ConversionError(LIST_FOUND.to_owned())),
            _ => return Err(ConversionError("Expected map or null".to_owned())),
        };
        let pairs = members.named.into_iter();
        pairs
            .map(|(key, value)| Ok((key.into_owned(), value.into_text()?)))
            .collect::<Result<_, _>>()
            .map(Some)
    }

    /// A structure member.
    pub fn structure(&mut self, name: &str) -> Result<Option<Members>, ConversionError> {
        self.take(name).into_structure()
    }
}

impl Value {
    fn as_text(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Untyped(text) => Some(text),
            _ => None,
        }
    }

    /// Java's class of a scalar that cannot be what was wanted.
    fn class(&self) -> &'static str {
        match self {
            Value::Bool(_) => "class java.lang.Boolean",
            Value::Integer(_) | Value::Float(_) => NUMBER,
            Value::Text(_) | Value::Untyped(_) => "class java.lang.String",
            Value::Blob(_) => "class java.nio.HeapByteBuffer",
            _ => "class java.util.Date",
        }
    }

    fn refuse<T>(self, wanted: &str) -> Result<T, ConversionError> {
        match self {
            Value::List(_) => Err(ConversionError(LIST_FOUND.to_owned())),
            Value::Members(_) => Err(ConversionError(MAP_FOUND.to_owned())),
            scalar => {
                let class = scalar.class();
                Err(ConversionError(format!("{class} can not be converted to {wanted}")))
            }
        }
    }

    /// A text.
    pub fn into_text(self) -> Result<Option<String>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Text(text) | Value::Untyped(text) => Ok(Some(text)),
            other => other.refuse("an String"),
        }
    }

    fn into_integer(self) -> Result<Option<i64>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Integer(n) => Ok(Some(n.clamp(i32::MIN.into(), i32::MAX.into()))),
            Value::Float(n) => Ok(Some(n.floor().clamp(i32::MIN.into(), i32::MAX.into()) as i64)),
            Value::Untyped(text) if let Ok(n) = text.parse() => Value::Integer(n).into_integer(),
            other => other.refuse("an Integer"),
        }
    }

    /// A floating-point number. Text is parsed in every encoding, because that is how JSON carries
    /// `NaN` and `Infinity`.
    pub fn into_float(self) -> Result<Option<f64>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Integer(n) => Ok(Some(n as f64)),
            Value::Float(n) => Ok(Some(n)),
            other => match other.as_text().and_then(|text| text.trim().parse().ok()) {
                Some(n) => Ok(Some(n)),
                None => other.refuse("a Double"),
            },
        }
    }

    fn into_boolean(self) -> Result<Option<bool>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Bool(yes) => Ok(Some(yes)),
            Value::Float(n) => Ok(Some(n != 0.0)),
            Value::Text(text) | Value::Untyped(text) => match text.to_ascii_uppercase().as_str() {
                "TRUE" | "1" | "YES" => Ok(Some(true)),
                "FALSE" | "0" | "NO" => Ok(Some(false)),
                upper => {
                    let shown = echo(upper);
                    Err(ConversionError(format!("'{shown}' can not be converted to an Boolean")))
                }
            },
            other => other.refuse("an Boolean"),
        }
    }

    fn into_blob(self) -> Result<Option<Bytes>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Blob(bytes) => Ok(Some(bytes)),
            Value::Text(text) | Value::Untyped(text) => match BASE64.decode(&text) {
                Ok(bytes) => Ok(Some(bytes.into())),
                Err(_) => Err(base64_error(&text)),
            },
            other => other.refuse("a Blob"),
        }
    }

    /// A number as the time that it means, and anything else as it is.
    pub(crate) fn number_to_time(self, unit: TimeUnit) -> Value {
        let whole = |n: i64| u64::try_from(n).unwrap_or(0);
        // The casts take a number out of range to the nearest one in it.
        Value::Time(Timestamp(match (self, unit) {
            (Value::Integer(n), TimeUnit::Milliseconds) => whole(n),
            (Value::Float(n), TimeUnit::Milliseconds) => n as u64,
            (Value::Integer(n), TimeUnit::Seconds) => whole(n).saturating_mul(1000),
            (Value::Float(n), TimeUnit::Seconds) => (n * 1000.0).round() as u64,
            (other, _) => return other,
        }))
    }

    fn into_time(self) -> Result<Option<Timestamp>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Time(time) => Ok(Some(time)),
            Value::Untyped(text) if let Ok(time) = DateTime::parse_from_rfc3339(&text) => {
                Ok(Some(Timestamp(u64::try_from(time.timestamp_millis()).unwrap_or(0))))
            }
            other => other.refuse("milliseconds since epoch"),
        }
    }

    /// A structure, as an element of a list or the whole input.
    pub fn into_structure(self) -> Result<Option<Members>, ConversionError> {
        match self {
            Value::Null => Ok(None),
            Value::Members(members) => Ok(Some(members)),
            Value::List(_) => Err(ConversionError(LIST_FOUND.to_owned())),
            _ => Err(ConversionError("Expected null".to_owned())),
        }
    }
}

/// AWS's error for text that is no base64.
fn base64_error(text: &str) -> ConversionError {
    // Java counts UTF-16 units.
    let length = text.encode_utf16().count();
    let why = if !length.is_multiple_of(4) {
        format!("Base64 encoded length is expected a multiple of 4 bytes but found: {length}")
    } else if let Some(bad) = base64_misfit(text) {
        format!("Invalid Base64 character: '{bad}'")
    } else {
        "Invalid last non-pad Base64 character dectected".to_owned()
    };
    let shown = echo(text);
    ConversionError(format!("'{shown}' can not be converted to a Blob: {why}"))
}

/// The first character outside the alphabet, or padding before the end.
fn base64_misfit(text: &str) -> Option<char> {
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let padding_within = c == '=' && chars.peek().is_some_and(|&next| next != '=');
        let legal = c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=');
        if padding_within || !legal {
            return Some(c);
        }
    }
    None
}

macro_rules! value_from {
    ($($from:ty => $how:expr),* $(,)?) => {
        $(impl From<$from> for Value {
            fn from(value: $from) -> Value {
                let how: fn($from) -> Value = $how;
                how(value)
            }
        })*
    };
}

value_from! {
    bool => Value::Bool,
    i64 => Value::Integer,
    u32 => |n| Value::Integer(n.into()),
    usize => |n| Value::Integer(i64::try_from(n).unwrap_or(i64::MAX)),
    u64 => |n| Value::Integer(i64::try_from(n).unwrap_or(i64::MAX)),
    String => Value::Text,
    &str => |text| Value::Text(text.to_owned()),
    Bytes => Value::Blob,
    Timestamp => Value::Time,
    Vec<Value> => Value::List,
    Members => Value::Members,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message<T: std::fmt::Debug>(result: Result<T, ConversionError>) -> String {
        match result {
            Err(ConversionError(message)) => message,
            other => panic!("not refused: {other:?}"),
        }
    }

    fn text(text: &str) -> Value {
        Value::Text(text.to_owned())
    }

    fn list() -> Value {
        Value::List(vec![])
    }

    fn map() -> Value {
        Value::Members(Members::new())
    }

    #[test]
    fn scalars_that_cannot_be_converted_are_refused_in_awss_words() {
        const BOOL: &str = "class java.lang.Boolean can not be converted to ";
        let number = format!("{NUMBER} can not be converted to ");
        assert_eq!(message(Value::Bool(true).into_text()), format!("{BOOL}an String"));
        assert_eq!(message(Value::Float(1.5).into_text()), format!("{number}an String"));
        assert_eq!(
            message(text("23").into_integer()),
            "class java.lang.String can not be converted to an Integer"
        );
        assert_eq!(message(Value::Bool(true).into_integer()), format!("{BOOL}an Integer"));
        assert_eq!(message(text("ab").into_boolean()), "'AB' can not be converted to an Boolean");
        assert_eq!(message(Value::Integer(1).into_boolean()), format!("{number}an Boolean"));
        assert_eq!(message(Value::Bool(true).into_blob()), format!("{BOOL}a Blob"));
        assert_eq!(message(Value::Integer(1).into_blob()), format!("{number}a Blob"));
        assert_eq!(
            message(text("23").into_time()),
            "class java.lang.String can not be converted to milliseconds since epoch"
        );
    }

    #[test]
    fn lists_and_maps_in_the_wrong_place_are_refused_in_awss_words() {
        let wrap = |value| Members::new().with("x", value);
        for scalar_from_list in [
            message(list().into_text()),
            message(list().into_integer()),
            message(list().into_blob()),
            message(wrap(list()).map("x")),
            message(wrap(list()).structure("x")),
        ] {
            assert_eq!(scalar_from_list, "Start of list found where not expected");
        }
        for from_map in
            [message(map().into_text()), message(map().into_time()), message(wrap(map()).list("x"))]
        {
            assert_eq!(from_map, "Start of structure or map found where not expected.");
        }
        assert_eq!(message(wrap(text("a")).list("x")), "Expected list or null");
        assert_eq!(message(wrap(text("a")).map("x")), "Expected map or null");
        assert_eq!(message(wrap(text("a")).structure("x")), "Expected null");
    }

    #[test]
    fn bad_base64_is_refused_in_awss_words() {
        for (sent, why) in [
            ("23456", "Base64 encoded length is expected a multiple of 4 bytes but found: 5"),
            ("=+/=", "Invalid Base64 character: '='"),
            ("a*aa", "Invalid Base64 character: '*'"),
            ("+/+=", "Invalid last non-pad Base64 character dectected"),
            ("====", "Invalid last non-pad Base64 character dectected"),
        ] {
            let expected = format!("'{sent}' can not be converted to a Blob: {why}");
            assert_eq!(message(text(sent).into_blob()), expected);
        }
        assert_eq!(text("AAEC").into_blob().unwrap().unwrap()[..], [0, 1, 2]);
        assert_eq!(text("").into_blob().unwrap().unwrap().len(), 0);
    }

    #[test]
    fn what_can_be_converted_is() {
        assert_eq!(Value::Float(2.9).into_integer().unwrap(), Some(2));
        assert_eq!(Value::Float(-0.1).into_integer().unwrap(), Some(-1));
        assert_eq!(Value::Integer(1 << 40).into_integer().unwrap(), Some(2_147_483_647));
        assert_eq!(text("yes").into_boolean().unwrap(), Some(true));
        assert_eq!(text("0").into_boolean().unwrap(), Some(false));
        assert_eq!(Value::Float(0.5).into_boolean().unwrap(), Some(true));
        let time = |seconds| Members::new().with("t", Value::Float(seconds)).time("t").unwrap();
        assert_eq!(time(1_506_440_188.749), Some(Timestamp(1_506_440_188_749)));
        assert_eq!(time(-4.0), Some(Timestamp(0)));
        assert_eq!(text("-Infinity").into_float().unwrap(), Some(f64::NEG_INFINITY));
    }

    #[test]
    fn untyped_text_is_parsed_as_the_type_that_is_asked_for() {
        let field = |text: &str| Members::new().with("x", Value::Untyped(text.to_owned()));
        assert_eq!(field("23").text("x").unwrap().as_deref(), Some("23"));
        assert_eq!(field("23").integer("x").unwrap(), Some(23));
        assert_eq!(field("2.5").float("x").unwrap(), Some(2.5));
        assert_eq!(field("true").boolean("x").unwrap(), Some(true));
        assert_eq!(field("AAEC").blob("x").unwrap().unwrap()[..], [0, 1, 2]);
        assert_eq!(field("1970-01-01T00:00:01.5Z").time("x").unwrap(), Some(Timestamp(1_500)));
        assert!(field("").list("x").unwrap().unwrap().is_empty());
        assert!(field("a").integer("x").is_err());
        assert!(field("a").float("x").is_err());
        assert!(field("a").time("x").is_err());
        assert!(field("a").list("x").is_err());
    }

    #[test]
    fn a_bare_number_means_what_its_encoding_says() {
        let time = |mut members: Members, value| {
            members.push("t".to_owned(), value);
            members.time("t").unwrap()
        };
        let in_millis = || Members::with_time_unit(TimeUnit::Milliseconds);
        assert_eq!(time(Members::new(), Value::Integer(2)), Some(Timestamp(2_000)));
        assert_eq!(time(in_millis(), Value::Integer(2)), Some(Timestamp(2)));
        assert_eq!(time(in_millis(), Value::Float(2.9)), Some(Timestamp(2)));
        assert_eq!(time(in_millis(), Value::Integer(-2)), Some(Timestamp(0)));
        assert_eq!(time(in_millis(), Value::Null), None);
    }

    #[test]
    fn null_is_absent_and_the_last_of_a_name_counts() {
        let mut members = Members::new().with("a", Value::Null).with("b", "1").with("b", "2");
        assert_eq!(members.text("a").unwrap(), None);
        assert_eq!(members.integer("none").unwrap(), None);
        assert_eq!(members.text("b").unwrap().as_deref(), Some("2"));
    }
}
