//! Attribute values and items, their sizes as DynamoDB counts them, and their JSON.
//!
//! A value that was parsed is valid: its sets are not empty and have no duplicates, and it is not
//! nested too deeply.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base64::Engine;
use serde::de::{self, IgnoredAny, MapAccess};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tristream_aws::BASE64;

use crate::number::Number;

pub(crate) const ITEM_BYTES_MAX: usize = 400 << 10;
pub(crate) const NAME_BYTES_MAX: usize = 65_535;
/// The levels of a value or a path. An attribute of an item is on the first level.
pub(crate) const DEPTH_MAX: usize = 32;
pub(crate) const TOO_DEEP: &str = "Nesting Levels have exceeded supported limits";
/// Begins a deserializer's message if the JSON has the right shape, but the value is not valid.
pub(crate) const INVALID: &str = "invalid attribute value: ";

pub(crate) type Item = BTreeMap<String, Value>;

/// Two scalars of one type are ordered as DynamoDB orders them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    S(String),
    N(Number),
    B(Vec<u8>),
    Bool(bool),
    Null,
    /// One or more scalars of one type.
    Set(BTreeSet<Value>),
    L(Vec<Value>),
    M(Item),
}

impl Value {
    /// DynamoDB's name of the type.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Value::S(_) => "S",
            Value::N(_) => "N",
            Value::B(_) => "B",
            Value::Bool(_) => "BOOL",
            Value::Null => "NULL",
            Value::Set(members) => match members.first() {
                Some(Value::N(_)) => "NS",
                Some(Value::B(_)) => "BS",
                _ => "SS",
            },
            Value::L(_) => "L",
            Value::M(_) => "M",
        }
    }

    /// Whether it has a type that is ordered and can be a key.
    pub(crate) fn is_scalar(&self) -> bool {
        matches!(self, Value::S(_) | Value::N(_) | Value::B(_))
    }

    /// The bytes of a string or a binary value.
    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Value::S(text) => Some(text.as_bytes()),
            Value::B(bytes) => Some(bytes),
            _ => None,
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Value::S(text) => text.len(),
            Value::N(number) => number.size(),
            Value::B(bytes) => bytes.len(),
            Value::Bool(_) | Value::Null => 1,
            Value::Set(members) => members.iter().map(Value::size).sum(),
            Value::L(list) => 3 + list.len() + list.iter().map(Value::size).sum::<usize>(),
            Value::M(map) => 3 + map.len() + item_size(map),
        }
    }

    pub(crate) fn depth(&self) -> usize {
        let below = match self {
            Value::L(list) => list.iter().map(Value::depth).max(),
            Value::M(map) => map.values().map(Value::depth).max(),
            _ => None,
        };
        1 + below.unwrap_or(0)
    }
}

pub(crate) fn item_size(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.size()).sum()
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry(self.kind(), &Untagged(self))?;
        map.end()
    }
}

/// A value without the name of its type.
struct Untagged<'a>(&'a Value);

impl Serialize for Untagged<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::S(text) => serializer.serialize_str(text),
            Value::N(number) => serializer.collect_str(number),
            Value::B(bytes) => serializer.serialize_str(&BASE64.encode(bytes)),
            Value::Bool(flag) => serializer.serialize_bool(*flag),
            Value::Null => serializer.serialize_bool(true),
            Value::Set(members) => serializer.collect_seq(members.iter().map(Untagged)),
            Value::L(list) => list.serialize(serializer),
            Value::M(map) => map.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_map(Tagged)
    }
}

/// Reads an object with one member, which is named after the type. Null and unknown members do not
/// count.
struct Tagged;

impl<'de> de::Visitor<'de> for Tagged {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an AttributeValue")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        const ONE: &str = "must contain exactly one of the supported datatypes";
        let mut found = None;
        while let Some(kind) = map.next_key::<String>()? {
            let Some(value) = member(&kind, &mut map)? else { continue };
            if found.replace(value).is_some() {
                let problem = "Supplied AttributeValue has more than one datatypes set";
                return Err(invalid(format_args!("{problem}, {ONE}")));
            }
        }
        match found {
            Some(value) if value.depth() > DEPTH_MAX => Err(invalid(TOO_DEEP)),
            Some(value) => Ok(value),
            None => Err(invalid(format_args!("Supplied AttributeValue is empty, {ONE}"))),
        }
    }
}

fn member<'de, A: MapAccess<'de>>(kind: &str, map: &mut A) -> Result<Option<Value>, A::Error> {
    Ok(match kind {
        "S" | "N" | "B" => map.next_value::<Option<_>>()?.map(|t| scalar(kind, t)).transpose()?,
        "SS" | "NS" | "BS" => map.next_value::<Option<_>>()?.map(|t| set(kind, t)).transpose()?,
        "BOOL" => map.next_value::<Option<_>>()?.map(Value::Bool),
        "L" => map.next_value::<Option<_>>()?.map(Value::L),
        "M" => map.next_value::<Option<_>>()?.map(Value::M),
        "NULL" => match map.next_value()? {
            Some(false) => {
                return Err(parameter("Null attribute value types must have the value of true"));
            }
            flag => flag.map(|_| Value::Null),
        },
        _ => map.next_value::<IgnoredAny>().map(|_| None)?,
    })
}

fn scalar<E: de::Error>(kind: &str, text: String) -> Result<Value, E> {
    match kind {
        "S" | "SS" => Ok(Value::S(text)),
        "N" | "NS" => Number::parse(&text).map(Value::N).map_err(invalid),
        _ => BASE64.decode(text).map(Value::B).map_err(|e| E::custom(format!("bad Base64: {e}"))),
    }
}

fn set<E: de::Error>(kind: &str, texts: Vec<String>) -> Result<Value, E> {
    let count = texts.len();
    let members: BTreeSet<_> =
        texts.into_iter().map(|text| scalar(kind, text)).collect::<Result<_, E>>()?;
    match (count, kind) {
        (0, "SS") => Err(parameter("An string set  may not be empty")),
        (0, "NS") => Err(parameter("An number set  may not be empty")),
        (0, _) => Err(parameter("Binary sets should not be empty")),
        _ if members.len() < count => Err(parameter("Input collection contains duplicates")),
        _ => Ok(Value::Set(members)),
    }
}

fn invalid<E: de::Error>(message: impl fmt::Display) -> E {
    E::custom(format_args!("{INVALID}{message}"))
}

fn parameter<E: de::Error>(message: &str) -> E {
    invalid(format_args!("One or more parameter values were invalid: {message}"))
}
