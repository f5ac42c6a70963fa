//! The keys of a delivery's objects: prefixes with Firehose's expressions, and the names after them.
//!
//! Invariants: a key depends only on its batch and the configuration, so a repeated batch gets the same key. No key leaves
//! its bucket.

use std::fmt::Write;

use chrono::{DateTime, Utc};
use tristream_proto::domain::Timestamp;

use crate::{Invalid, unsupported};

const PREFIX_BYTES_MAX: usize = 512;
/// The longest name of a file, less that of a delivery and what follows it in the name of an object.
const LAST_SEGMENT_BYTES_MAX: usize = 255 - 64 - 70 - EXTENSION_BYTES_MAX;
/// The longest `FileExtension`.
pub const EXTENSION_BYTES_MAX: usize = 32;
const HOURLY: &str = "%Y/%m/%d/%H/";
/// Java's letters, and the same in `strftime`.
const PATTERNS: [(&str, &str); 20] = [
    ("yyyy", "%Y"),
    ("uuuu", "%Y"),
    ("YYYY", "%G"),
    ("yy", "%y"),
    ("MMMM", "%B"),
    ("MMM", "%b"),
    ("MM", "%m"),
    ("M", "%-m"),
    ("dd", "%d"),
    ("d", "%-d"),
    ("DDD", "%j"),
    ("D", "%-j"),
    ("ww", "%V"),
    ("HH", "%H"),
    ("H", "%-H"),
    ("mm", "%M"),
    ("m", "%-M"),
    ("ss", "%S"),
    ("s", "%-S"),
    ("SSS", "%3f"),
];

/// A parsed prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefix(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// A format of `strftime`.
    Time(String),
    Random,
    ErrorType,
}

impl Prefix {
    /// The prefixes of objects and of error objects.
    pub fn pair(prefix: &str, error_prefix: &str) -> Result<(Prefix, Prefix), Invalid> {
        let (data, mut errors) = (pieces(prefix)?, pieces(error_prefix)?);
        let is_plain = |pieces: &[Piece]| pieces.iter().all(|it| matches!(it, Piece::Text(_)));
        let refuse = |why: &str| Err(Invalid(why.to_owned()));
        if data.contains(&Piece::ErrorType) {
            return refuse("Prefix must not contain !{firehose:error-output-type}.");
        }
        if error_prefix.is_empty() {
            if !is_plain(&data) {
                return refuse("ErrorOutputPrefix is required when Prefix contains expressions.");
            }
            errors.clone_from(&data);
        }
        if is_plain(&errors) {
            errors.extend([Piece::ErrorType, Piece::Text("/".to_owned())]);
        } else if !errors.contains(&Piece::ErrorType) {
            return refuse(
                "ErrorOutputPrefix must contain !{firehose:error-output-type} if it has expressions.",
            );
        }
        Ok((Prefix::checked(data, "Prefix")?, Prefix::checked(errors, "ErrorOutputPrefix")?))
    }

    /// The prefix for a batch with this `id`, whose oldest record arrived at `time`.
    pub fn expand(&self, time: Timestamp, id: u128, error_type: &str) -> String {
        let (mut out, mut random) = (String::new(), id);
        for piece in &self.0 {
            // Writing to a string cannot fail, and the formats are our own.
            let _ = match piece {
                Piece::Text(text) => out.write_str(text),
                Piece::Time(format) => write!(out, "{}", utc(time).format(format)),
                Piece::ErrorType => out.write_str(error_type),
                Piece::Random => {
                    random = random.rotate_left(44);
                    write!(out, "{:011x}", random >> 84)
                }
            };
        }
        out
    }

    /// The text with which all of its expansions begin.
    pub fn fixed_part(&self) -> &str {
        if let Some(Piece::Text(text)) = self.0.first() { text } else { "" }
    }

    fn checked(mut pieces: Vec<Piece>, member: &str) -> Result<Prefix, Invalid> {
        if !pieces.iter().any(|piece| matches!(piece, Piece::Time(_))) {
            pieces.push(Piece::Time(HOURLY.to_owned()));
        }
        let prefix = Prefix(pieces);
        // The end of September 2026, when every field of a date is at its longest.
        let sample =
            prefix.expand(Timestamp(1_790_812_799_999), 0, "AmazonOpenSearchService-failed");
        let last = sample.rsplit('/').next().unwrap_or_default();
        if sample.len() > PREFIX_BYTES_MAX || last.len() > LAST_SEGMENT_BYTES_MAX {
            return Err(Invalid(format!(
                "{member} must expand to at most {PREFIX_BYTES_MAX} bytes, and \
                 {LAST_SEGMENT_BYTES_MAX} after its last slash."
            )));
        }
        if !is_key(&format!("{sample}name")) {
            return Err(Invalid(format!(
                "{member} must be a relative path whose segments have 1 to 255 bytes, are not `.` \
                 or `..`, and have no backslash or control character."
            )));
        }
        Ok(prefix)
    }
}

/// Whether a key is a path that stays within a directory.
pub fn is_key(key: &str) -> bool {
    let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.len() <= 255;
    key.split('/').all(is_segment) && !key.contains(|c: char| c.is_control() || c == '\\')
}

/// The name of an object, without its prefix and extension. AWS has the version of the configuration in place of the
/// 1, by which a batch that is repeated after an update would get a second name.
pub fn object_name(delivery: &str, time: Timestamp, id: u128) -> String {
    format!("{delivery}-1-{}-{}", utc(time).format("%Y-%m-%d-%H-%M-%S"), uuid(id))
}

/// A number in the form of a UUID.
pub fn uuid(id: u128) -> String {
    let hex = format!("{id:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// A time as a date.
pub fn utc(time: Timestamp) -> DateTime<Utc> {
    i64::try_from(time.0).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default()
}

fn pieces(prefix: &str) -> Result<Vec<Piece>, Invalid> {
    let mut parts = prefix.split("!{");
    let mut pieces = Vec::from_iter(parts.next().map(|text| Piece::Text(text.to_owned())));
    for part in parts {
        let unclosed =
            || Invalid(format!("The prefix {prefix:?} has an expression without an end."));
        let (expression, text) = part.split_once('}').ok_or_else(unclosed)?;
        pieces.push(match expression.split_once(':') {
            Some(("timestamp", pattern)) => Piece::Time(strftime(pattern)?),
            Some(("firehose", "random-string")) => Piece::Random,
            Some(("firehose", "error-output-type")) => Piece::ErrorType,
            Some(("partitionKeyFromQuery" | "partitionKeyFromLambda", _)) => {
                return unsupported("dynamic partitioning");
            }
            _ => return unsupported(format!("the expression !{{{expression}}} in a prefix")),
        });
        pieces.push(Piece::Text(text.to_owned()));
    }
    Ok(pieces)
}

/// Translates a pattern of Java's `DateTimeFormatter`.
fn strftime(pattern: &str) -> Result<String, Invalid> {
    let (mut format, mut is_quoted, mut rest) = (String::new(), false, pattern);
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match first {
            '\'' if rest.starts_with("''") => {
                length = 2;
                format.push('\'');
            }
            '\'' => is_quoted = !is_quoted,
            '%' => format.push_str("%%"),
            _ if first.is_ascii_alphabetic() && !is_quoted => {
                length = rest.len() - rest.trim_start_matches(first).len();
                let letters = &rest[..length];
                match PATTERNS.iter().find(|(java, _)| *java == letters) {
                    Some((_, own)) => format.push_str(own),
                    None => return unsupported(format!("the letters {letters} in a timestamp")),
                }
            }
            _ => format.push(first),
        }
        rest = &rest[length..];
    }
    if is_quoted || format.is_empty() {
        return Err(Invalid(format!("The timestamp pattern {pattern:?} is incomplete.")));
    }
    Ok(format)
}
