//! What the operations on tags share: the constraints of the model, and AWS's rules on the text of
//! tags.
//!
//! Must not know whose tags they are.

use std::collections::BTreeMap;

use tristream_proto::domain::limits::TAGS_MAX;
use tristream_router as router;
use tristream_state::metadata::Change;

use super::validate::Checks;
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply, Stream, TextMap, Value};

/// A tag key, in characters.
const KEY_CHARS_MAX: usize = 128;
const VALUE_CHARS_MAX: usize = 256;
/// Tags and keys of one request.
const TAGS_SENT_MAX: usize = 200;
const KEYS_SENT_MAX: usize = 50;
/// Keys that begin so are AWS's own.
const RESERVED: &str = "aws:";
const LENGTH: &str = "Member must have length";

/// Checks the constraints on a member `Tags`.
pub(super) fn check(checks: &mut Checks, tags: &TextMap) {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let pairs: Vec<String> =
        tags.iter().map(|(key, value)| format!("{key}={}", text(value))).collect();
    let shown = format!("{{{}}}", pairs.join(", "));
    checks.length("tags", tags.len(), &shown, 1, TAGS_SENT_MAX);
    if tags.iter().any(|(key, _)| !is_key(key)) {
        checks.broken("tags", &shown, &format!("Map keys must satisfy constraint: {}", key_rule()));
    }
    if tags.iter().any(|(_, value)| text(value).chars().count() > VALUE_CHARS_MAX) {
        let rule = format!(
            "Map value must satisfy constraint: [{LENGTH} less than or equal to {VALUE_CHARS_MAX}, \
             {LENGTH} greater than or equal to 0]"
        );
        checks.broken("tags", &shown, &rule);
    }
}

/// Takes the member `TagKeys`.
pub(super) fn take_keys(input: &mut Members) -> Result<Option<Vec<String>>, Error> {
    let Some(items) = input.list("TagKeys")? else { return Ok(None) };
    let texts = items.into_iter().map(Value::into_text).collect::<Result<Vec<_>, _>>()?;
    Ok(Some(texts.into_iter().flatten().collect()))
}

/// Checks the constraints on `TagKeys`, which must be there.
pub(super) fn check_keys(checks: &mut Checks, keys: &Option<Vec<String>>) {
    checks.required("tagKeys", keys);
    let Some(keys) = keys else { return };
    let shown = format!("[{}]", keys.join(", "));
    checks.length("tagKeys", keys.len(), &shown, 1, KEYS_SENT_MAX);
    if keys.iter().any(|key| !is_key(key)) {
        checks.broken(
            "tagKeys",
            &shown,
            &format!("Member must satisfy constraint: {}", key_rule()),
        );
    }
}

fn is_key(key: &str) -> bool {
    (1..=KEY_CHARS_MAX).contains(&key.chars().count())
}

fn key_rule() -> String {
    format!("[{LENGTH} less than or equal to {KEY_CHARS_MAX}, {LENGTH} greater than or equal to 1]")
}

/// The tags of a member `Tags`, if their texts are legal. `failed` begins the refusal: "Failed to
/// add tags to stream ...".
pub(super) fn legal(tags: TextMap, failed: &str) -> Result<BTreeMap<String, String>, Error> {
    let tags: BTreeMap<String, String> =
        tags.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect();
    check_texts(tags.iter().flat_map(|(key, value)| [key, value]), failed)?;
    if let Some(key) = tags.keys().find(|key| key.starts_with(RESERVED)) {
        return Err(Error::InvalidArgument(format!(
            "{failed} because the tag key {key} begins with {RESERVED}, which is reserved."
        )));
    }
    if tags.len() > TAGS_MAX { Err(too_many(failed, TAGS_MAX)) } else { Ok(tags) }
}

/// Refuses texts with characters that no tag may have.
pub(super) fn check_texts<'a>(
    texts: impl Iterator<Item = &'a String>,
    failed: &str,
) -> Result<(), Error> {
    let mut all = texts.flat_map(|text| text.chars());
    let passes = |c: char| c.is_alphanumeric() || " _./=+-%@:".contains(c);
    let mut has_percent = false;
    if !all.all(|c| {
        has_percent |= c == '%';
        passes(c)
    }) {
        let text = "Some tags contain invalid characters. Valid characters: Unicode letters, digits, white space, \
                    _ . / = + - % @.";
        return Err(Error::InvalidArgument(text.to_owned()));
    }
    // AWS lets it pass the first check, and no further.
    if has_percent {
        return Err(Error::InvalidArgument(format!(
            "{failed} because some tags contained illegal characters. The allowed characters are Unicode letters, \
             white-spaces, '_',',','/','=','+','-','@'."
        )));
    }
    Ok(())
}

/// The limit that AWS names, although it allows `TAGS_MAX`.
const TAGS_MAX_TOLD_BY_AWS: usize = 10;

/// More tags than a stream or consumer may have.
fn too_many(failed: &str, max: usize) -> Error {
    Error::InvalidArgument(format!(
        "{failed} because a given stream cannot have more than {max} tags associated with it."
    ))
}

impl Api {
    /// Changes tags. The metadata group counts them.
    pub(super) async fn change_tags(
        &self,
        stream: &Stream,
        change: Change,
        failed: &str,
    ) -> Result<Reply, Error> {
        match self.streams.change_stream(stream, change, CONTROL_DEADLINE).await {
            Ok(()) => Ok(Reply::default()),
            Err(router::Error::ChangeLimit(why)) if !tristream_state::metadata::is_full(&why) => {
                Err(too_many(failed, if self.aws_quirks { TAGS_MAX_TOLD_BY_AWS } else { TAGS_MAX }))
            }
            Err(error) => Err(self.refused(&stream.name, error).await),
        }
    }
}

/// A list of `Tag`, by key in the order of code points.
pub(super) fn list<'a>(tags: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<Value> {
    let tag = |(key, value): (&String, &String)| {
        Members::new().with("Key", key.as_str()).with("Value", value.as_str()).into()
    };
    tags.map(tag).collect()
}
