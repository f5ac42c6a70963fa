//! The keys of a delivery's objects: prefixes with Firehose's expressions, and the names after
//! them.
//!
//! Invariants: a key depends only on its batch and the configuration, so a repeated batch gets the
//! same key. No key leaves its bucket, and no partition value leaves its place in the prefix.

mod time;

use chrono::{DateTime, Utc};
use chrono_tz::Tz;
use tristream_proto::domain::Timestamp;

use crate::objects::{DIGITS, ID, SEGMENT, Shape};
use crate::{Invalid, unsupported};

const PREFIX_BYTES_MAX: usize = 512;
/// The longest name of a file, less that of a delivery and what follows it in the name of an
/// object.
const LAST_SEGMENT_BYTES_MAX: usize = 255 - 64 - 70 - EXTENSION_BYTES_MAX;
/// The longest `FileExtension`.
pub(crate) const EXTENSION_BYTES_MAX: usize = 32;
const HOURLY: &str = "yyyy/MM/dd/HH/";
/// The end of September 2026, when every field of a date is at its longest.
const SAMPLE_TIME: Timestamp = Timestamp(1_790_812_799_999);

/// A parsed prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefix {
    pieces: Vec<Piece>,
    zone: Tz,
}

/// Where the value of a partition key comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// The query of the MetadataExtraction processor.
    Query,
    /// The response of the Lambda processor.
    Function,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// A valid pattern of Java's `DateTimeFormatter`.
    Time(String),
    Random,
    ErrorType,
    Key(KeySource, String),
}

impl Prefix {
    /// The prefixes of objects and of error objects.
    pub fn pair(prefix: &str, error_prefix: &str) -> Result<(Prefix, Prefix), Invalid> {
        Prefix::pair_in(Tz::UTC, prefix, error_prefix)
    }

    /// Exactly this text, which the caller has checked.
    pub(crate) fn literal(text: &str) -> Prefix {
        Prefix { pieces: vec![Piece::Text(text.to_owned())], zone: Tz::UTC }
    }

    pub(crate) fn pair_in(
        zone: Tz,
        prefix: &str,
        error_prefix: &str,
    ) -> Result<(Prefix, Prefix), Invalid> {
        let data = pieces(prefix)?;
        let mut errors = pieces(error_prefix)?;
        let is_plain = |pieces: &[Piece]| pieces.iter().all(|it| matches!(it, Piece::Text(_)));
        let refuse = |why: &str| Err(Invalid(why.to_owned()));
        if data.contains(&Piece::ErrorType) {
            return refuse("Prefix must not contain !{firehose:error-output-type}.");
        }
        if errors.iter().any(|it| matches!(it, Piece::Key(..))) {
            return refuse("ErrorOutputPrefix must not contain partition keys.");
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
        Ok((
            Prefix::checked(data, zone, "Prefix")?,
            Prefix::checked(errors, zone, "ErrorOutputPrefix")?,
        ))
    }

    /// The prefix for a batch with this `id`, whose oldest record arrived at `time`.
    pub(crate) fn expand(&self, time: Timestamp, id: u128, error_type: &str) -> String {
        self.render(time, id, error_type, &[])
    }

    /// Its partition keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = (KeySource, &str)> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Key(source, name) => Some((*source, name.as_str())),
            _ => None,
        })
    }

    /// Refuses values of its [`keys`](Self::keys) with which an object could not be stored.
    pub fn check_partition(&self, time: Timestamp, values: &[String]) -> Result<(), Invalid> {
        check(&self.render(time, 0, "", values), "With these partition values, Prefix")
    }

    /// The key of an object, without its extension. `values` have passed
    /// [`check_partition`](Self::check_partition).
    pub fn key(
        &self,
        delivery: &str,
        time: Timestamp,
        id: u128,
        error_type: &str,
        values: &[String],
    ) -> String {
        let local = utc(time).with_timezone(&self.zone).naive_local().and_utc();
        let local = Timestamp(local.timestamp_millis().try_into().unwrap_or_default());
        self.render(time, id, error_type, values) + &object_name(delivery, local, id)
    }

    /// The text with which all of its expansions begin.
    pub(crate) fn fixed_part(&self) -> &str {
        if let Some(Piece::Text(text)) = self.pieces.first() { text } else { "" }
    }

    /// All that [`key`](Self::key) can return, followed by `extension`.
    pub(crate) fn shape(&self, delivery: &str, error_type: &str, extension: &str) -> Shape {
        let mut shape = Shape::new();
        let mut is_named = false;
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => {
                    is_named =
                        text.rfind(['/', '=']).map_or(is_named, |at| text[at..].starts_with('='));
                    shape.push((text.clone(), ""));
                }
                Piece::Time(pattern) => {
                    is_named = false;
                    shape.extend(self.shape_of_time(pattern));
                }
                Piece::ErrorType => shape.push((error_type.to_owned(), "")),
                Piece::Random => shape.push((String::new(), ID)),
                Piece::Key(..) if is_named => shape.push((String::new(), SEGMENT)),
                Piece::Key(..) => {
                    shape.extend([SEGMENT, "0123456789/"].map(|it| (String::new(), it)))
                }
            }
        }
        shape.extend([(format!("{delivery}-1-"), ID), (extension.to_owned(), "")]);
        shape
    }

    /// A segment in which more than the digits vary, as with the name of a month, can be any text.
    fn shape_of_time(&self, pattern: &str) -> Shape {
        // These differ in the month, the weekday, the half of the day and daylight saving time.
        let samples = [0, 2_400, 2_412].map(|hours: u64| {
            let at = utc(Timestamp(SAMPLE_TIME.0 + hours * 3_600_000)).with_timezone(&self.zone);
            time::format(pattern, &at).unwrap_or_default()
        });
        let is_digit = |c: char| c.is_ascii_digit();
        let mut shape = Shape::new();
        for (at, segment) in samples[0].split('/').enumerate() {
            let words = samples
                .each_ref()
                .map(|it| it.split('/').nth(at).map(|it| it.replace(is_digit, "")));
            shape.extend((at > 0).then(|| ("/".to_owned(), "")));
            if words.iter().all(|it| *it == words[0]) {
                let part =
                    |c: char| if is_digit(c) { (String::new(), DIGITS) } else { (c.into(), "") };
                shape.extend(segment.chars().map(part));
            } else {
                shape.push((String::new(), SEGMENT));
            }
        }
        shape
    }

    fn render(&self, time: Timestamp, id: u128, error_type: &str, values: &[String]) -> String {
        let mut out = String::new();
        let mut random = id;
        let mut values = values.iter();
        let time = utc(time).with_timezone(&self.zone);
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => out += text,
                Piece::Time(pattern) => out += &time::format(pattern, &time).unwrap_or_default(),
                Piece::ErrorType => out += error_type,
                Piece::Key(..) => push_value(&mut out, values.next().map_or("_", String::as_str)),
                Piece::Random => {
                    random = random.rotate_left(44);
                    out += &format!("{:011x}", random >> 84);
                }
            }
        }
        out
    }

    fn checked(mut pieces: Vec<Piece>, zone: Tz, member: &str) -> Result<Prefix, Invalid> {
        if !pieces.iter().any(|piece| matches!(piece, Piece::Time(_) | Piece::Key(..))) {
            pieces.push(Piece::Time(HOURLY.to_owned()));
        }
        let sample = utc(SAMPLE_TIME).with_timezone(&zone);
        for (at, piece) in pieces.iter_mut().enumerate() {
            match piece {
                // Neither a directory nor the S3 client can represent an empty segment.
                Piece::Text(text) => {
                    let mut previous = (at == 0).then_some('/');
                    text.retain(|c| previous.replace(c) != Some('/') || c != '/');
                }
                Piece::Time(pattern) => drop(time::format(pattern, &sample)?),
                _ => {}
            }
        }
        let prefix = Prefix { pieces, zone };
        check(&prefix.expand(SAMPLE_TIME, 0, "AmazonOpenSearchService-failed"), member)?;
        Ok(prefix)
    }
}

/// Appends a partition value with Hive's `%XX` escapes, which query engines decode. Only a date
/// such as `2026/03/04` keeps its slashes, and only outside a segment of the form `NAME=VALUE`.
fn push_value(out: &mut String, value: &str) {
    let is_named = out.rsplit('/').next().is_some_and(|segment| segment.contains('='));
    let is_date =
        value.split('/').all(|it| !it.is_empty() && it.bytes().all(|b| b.is_ascii_digit()));
    for (at, c) in value.char_indices() {
        let is_escaped = match c {
            '/' => is_named || !is_date,
            '=' | '?' => is_named,
            '.' => at == 0,
            // MinIO accepts objects below a segment with this ending, but omits them from listings.
            '_' => &value[at..] == "__XLDIR__",
            _ => c.is_control() || c == '%' || c == '\\',
        };
        if is_escaped {
            out.extend(c.to_string().bytes().map(|byte| format!("%{byte:02X}")))
        } else {
            out.push(c)
        }
    }
}

fn check(expanded: &str, member: &str) -> Result<(), Invalid> {
    let last = expanded.rsplit('/').next().unwrap_or_default();
    if expanded.len() > PREFIX_BYTES_MAX || last.len() > LAST_SEGMENT_BYTES_MAX {
        return Err(Invalid(format!(
            "{member} must expand to at most {PREFIX_BYTES_MAX} bytes, and \
             {LAST_SEGMENT_BYTES_MAX} after its last slash."
        )));
    }
    if !is_key(&format!("{expanded}name")) {
        return Err(Invalid(format!(
            "{member} must be a path whose segments have 1 to 255 bytes, are not `.` or `..`, and \
             have no backslash or control character."
        )));
    }
    Ok(())
}

/// Whether a key is a path that stays within a directory.
pub fn is_key(key: &str) -> bool {
    let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.len() <= 255;
    key.split('/').all(is_segment) && !key.contains(|c: char| c.is_control() || c == '\\')
}

/// The name of an object, without its prefix and extension. AWS has the version of the
/// configuration in place of the 1, by which a batch that is repeated after an update would get a
/// second name.
pub(crate) fn object_name(delivery: &str, time: Timestamp, id: u128) -> String {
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
            Some(("timestamp", pattern)) => Piece::Time(pattern.to_owned()),
            Some(("firehose", "random-string")) => Piece::Random,
            Some(("firehose", "error-output-type")) => Piece::ErrorType,
            Some(("partitionKeyFromQuery", name)) => Piece::Key(KeySource::Query, name.to_owned()),
            Some(("partitionKeyFromLambda", name)) => {
                Piece::Key(KeySource::Function, name.to_owned())
            }
            _ => return unsupported(format!("the expression !{{{expression}}} in a prefix")),
        });
        pieces.push(Piece::Text(text.to_owned()));
    }
    Ok(pieces)
}
