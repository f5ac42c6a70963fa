//! Reads the JSON that handlers and destinations return.
//!
//! Invariant: half a surrogate pair, a huge number or deep nesting in one member never hides the
//! others.

use serde_json::{Map, Value};
use tristream_jobs::json::{Json, Kind, repaired};
use tristream_jobs::value::Type;

/// Deeper values are not needed, and become their text if they cannot be represented.
const DEPTH_MAX: usize = 6;

/// `None` if the body is not JSON.
pub(crate) fn parse(body: &[u8]) -> Option<Value> {
    serde_json::from_slice(body)
        .ok()
        .or_else(|| Some(convert(Json::parse(&repaired(body)).ok()?, 0)))
}

/// Like `parse`, but a number that a double would round becomes a string with its digits.
pub(crate) fn parse_with_digits(body: &[u8]) -> Option<Value> {
    Some(with_digits(Json::parse(&repaired(body)).ok()?, 0))
}

fn with_digits(json: Json<'_>, depth: usize) -> Value {
    match json.kind() {
        Kind::Object | Kind::Array if depth < DEPTH_MAX => {
            map_parts(json, |part| with_digits(part, depth + 1))
        }
        Kind::Number if is_long(json) => json.raw().into(),
        _ => convert(json, depth),
    }
}

fn is_long(number: Json<'_>) -> bool {
    if number.is_integer() {
        number.raw().parse::<i64>().is_err()
    } else {
        Type::Double.for_database(number).is_err()
    }
}

fn map_parts(json: Json<'_>, convert: impl Fn(Json<'_>) -> Value) -> Value {
    if json.kind() == Kind::Array {
        return json.items().into_iter().map(convert).collect();
    }
    let members = json.members().into_iter();
    Map::from_iter(members.map(|(name, it)| (name.into_owned(), convert(it)))).into()
}

fn convert(json: Json<'_>, depth: usize) -> Value {
    serde_json::from_str(json.raw()).unwrap_or_else(|_| match json.kind() {
        Kind::Object | Kind::Array if depth < DEPTH_MAX => {
            map_parts(json, |part| convert(part, depth + 1))
        }
        _ => json.raw().into(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn no_member_hides_another(
            odd in r#""(\\ud83d|\\ude00|\\\\|\\"|u|é){0,5}"|-?1e[0-9]{1,4}"#,
            depth in 0..200_usize,
            mark in "\u{feff}?",
        ) {
            let odd = "[".repeat(depth) + &odd + &"]".repeat(depth);
            let body = format!(r#"{mark}{{"a": {odd}, "items": [{{"b": {odd}, "id": 7}}]}}"#);
            prop_assert_eq!(super::parse(body.as_bytes()).unwrap()["items"][0]["id"].as_u64(), Some(7));
        }
    }
}
