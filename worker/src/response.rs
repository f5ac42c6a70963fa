//! Reads the JSON that handlers and destinations return.
//!
//! Invariant: half a surrogate pair, a huge number or deep nesting in one member never hides the
//! others.

use serde_json::{Map, Value};
use tristream_jobs::json::{Json, Kind, repaired};

/// Deeper values are not needed, and become their text if they cannot be represented.
const DEPTH_MAX: usize = 6;

/// `None` if the body is not JSON.
pub(crate) fn parse(body: &[u8]) -> Option<Value> {
    serde_json::from_slice(body)
        .ok()
        .or_else(|| Some(convert(Json::parse(&repaired(body)).ok()?, 0)))
}

fn convert(json: Json<'_>, depth: usize) -> Value {
    serde_json::from_str(json.raw()).unwrap_or_else(|_| match json.kind() {
        Kind::Object if depth < DEPTH_MAX => {
            let members = json.members().into_iter();
            Map::from_iter(members.map(|(name, it)| (name.into_owned(), convert(it, depth + 1))))
                .into()
        }
        Kind::Array if depth < DEPTH_MAX => {
            json.items().into_iter().map(|it| convert(it, depth + 1)).collect()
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
