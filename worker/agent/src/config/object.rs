//! Reads the keys of an object in `agent.json`.
//!
//! Invariant: an error names its key, and no key is ignored without a notice.

use std::ops::RangeInclusive;

use anyhow::{Context, anyhow, bail};
use http::Uri;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// A JSON object whose keys are taken one by one, so that an error can name its key.
pub(super) struct Object {
    pub(super) members: Map<String, Value>,
    /// The keys that were asked for in vain.
    absent: Vec<&'static str>,
}

impl Object {
    pub(super) fn new(value: Value) -> anyhow::Result<Object> {
        let Value::Object(members) = value else { bail!("a JSON object is expected") };
        Ok(Object { members, absent: Vec::new() })
    }

    pub(super) fn take<T: DeserializeOwned>(
        &mut self,
        key: &'static str,
    ) -> anyhow::Result<Option<T>> {
        if !self.members.contains_key(key) {
            self.absent.push(key);
        }
        let value = self.members.remove(key).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| anyhow!("{key}: {error}"))
    }

    /// An empty string is the same as none.
    pub(super) fn text(&mut self, key: &'static str) -> anyhow::Result<Option<String>> {
        Ok(self.take::<String>(key)?.filter(|text| !text.is_empty()))
    }

    /// A number may be quoted.
    pub(super) fn number(
        &mut self,
        key: &'static str,
        default: usize,
        range: RangeInclusive<usize>,
    ) -> anyhow::Result<usize> {
        let Some(value) = self.take::<Value>(key)? else { return Ok(default) };
        let number = value.to_string().trim_matches('"').parse().ok();
        number.filter(|number| range.contains(number)).with_context(|| {
            format!("{key} must be from {} to {}, not {value}", range.start(), range.end())
        })
    }

    /// A bare host name means HTTPS.
    pub(super) fn url(&mut self, key: &'static str) -> anyhow::Result<Option<Uri>> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        let text = if text.contains("://") { text } else { format!("https://{text}") };
        let url = text.parse::<Uri>().ok();
        let url = url.filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
        url.map(Some).with_context(|| format!("{key} must be a URL such as http://127.0.0.1:4567"))
    }

    /// A Boolean may be quoted.
    pub(super) fn flag(&mut self, key: &'static str, default: bool) -> anyhow::Result<bool> {
        let Some(value) = self.take::<Value>(key)? else { return Ok(default) };
        let flag = value.to_string().trim_matches('"').to_lowercase().parse().ok();
        flag.with_context(|| format!("{key} must be true or false, not {value}"))
    }

    /// A warning for each key that was not taken. It fails if one seems to be meant as a setting,
    /// whose default would then apply unnoticed.
    pub(super) fn unknown(self) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (key, value) in &self.members {
            // People disable a key with a prefix such as `_`.
            let is_disabled = !key.starts_with(char::is_alphabetic);
            let meant = match self.absent.iter().find(|known| is_misspelling(key, known)) {
                None if value == "START_OF_FILE" => Some("a flow's initialPosition"),
                known => known.copied(),
            };
            match meant {
                Some(meant) if !is_disabled => {
                    bail!("the key {key:?} is unknown: change it to {meant}, or remove it")
                }
                _ => warnings.push(format!("the unknown key {key:?} is ignored")),
            }
        }
        Ok(warnings)
    }
}

fn is_misspelling(key: &str, known: &str) -> bool {
    let letters = |text: &str| text.replace(|it: char| !it.is_alphanumeric(), "").to_lowercase();
    strsim::osa_distance(&letters(key), &letters(known)) <= 2
}
