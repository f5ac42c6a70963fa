//! A JSON value that keeps duplicate keys. `serde_json::Value` keeps only the last, which could
//! drop a restriction.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// The JSON that can occur in a policy. It has no `null` and no fractions.
pub(super) enum Json {
    String(String),
    /// The text of a Boolean or an integer.
    Scalar(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    /// The members of an object without duplicate keys. `name` identifies the value in errors, here
    /// and below.
    pub(super) fn object(&self, name: &str) -> Result<BTreeMap<&str, &Json>, String> {
        let Json::Object(members) = self else { return Err(format!("{name} must be an object")) };
        let mut unique = BTreeMap::new();
        for (key, value) in members {
            if unique.insert(key.as_str(), value).is_some() {
                return Err(format!("{name} has the key {key:?} twice"));
            }
        }
        Ok(unique)
    }

    pub(super) fn string(&self, name: &str) -> Result<&str, String> {
        let Json::String(text) = self else { return Err(format!("{name} must be a string")) };
        Ok(text)
    }

    /// The items of a list that is not empty, or a single value as a list of one.
    pub(super) fn items(&self, name: &str) -> Result<&[Json], String> {
        match self {
            Json::List(items) if items.is_empty() => {
                Err(format!("{name} must not be an empty list"))
            }
            Json::List(items) => Ok(items),
            single => Ok(std::slice::from_ref(single)),
        }
    }

    /// Parses the text of each of the [`Json::items`].
    pub(super) fn each<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let parse = |item: &Json| match item {
            Json::String(text) | Json::Scalar(text) => {
                parse(text).map_err(|cause| format!("the value {text:?} of {name} {cause}"))
            }
            _ => Err(format!("{name} must be a string or a list of strings")),
        };
        self.items(name)?.iter().map(parse).collect()
    }

    /// The items of a list, or any other value by itself.
    pub(super) fn items_mut(&mut self) -> &mut [Json] {
        match self {
            Json::List(items) => items,
            single => std::slice::from_mut(single),
        }
    }

    /// The first member of this name, if this is an object.
    pub(super) fn member_mut(&mut self, name: &str) -> Option<&mut Json> {
        let Json::Object(members) = self else { return None };
        members.iter_mut().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// The value as compact JSON, with its members in their original order.
    pub(super) fn text(&self) -> String {
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let member = |(key, value): &(String, Json)| format!("{}:{}", quoted(key), value.text());
        match self {
            Json::String(text) => quoted(text),
            Json::Scalar(text) => text.clone(),
            Json::List(all) => {
                format!("[{}]", Vec::from_iter(all.iter().map(Json::text)).join(","))
            }
            Json::Object(all) => {
                format!("{{{}}}", Vec::from_iter(all.iter().map(member)).join(","))
            }
        }
    }

    /// Whether any string value contains `part`.
    pub(super) fn contains(&self, part: &str) -> bool {
        match self {
            Json::String(text) | Json::Scalar(text) => text.contains(part),
            Json::List(items) => items.iter().any(|item| item.contains(part)),
            Json::Object(members) => members.iter().any(|(_, value)| value.contains(part)),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string, a Boolean, a whole number, a list or an object")
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::String(value.to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Json, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        items.collect::<Result<_, _>>().map(Json::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Json, A::Error> {
        let members = std::iter::from_fn(|| object.next_entry().transpose());
        members.collect::<Result<_, _>>().map(Json::Object)
    }
}
