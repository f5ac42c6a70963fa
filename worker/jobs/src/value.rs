//! The rule for the values of records in Parquet, PostgreSQL and SQL: a value arrives exactly, or it is refused with
//! the reason. Filters compare the same numbers.
//!
//! Invariant: nothing is rounded, cut or moved in time, either here or by the database that reads the result.

pub(crate) mod number;
#[cfg(test)]
mod tests;
mod time;

use chrono::{Datelike, NaiveDateTime, NaiveTime, Timelike};

use self::number::{Number, real};
use crate::json::{Json, Kind, quote};

/// The type of a column, as far as it decides which values the column holds.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Type {
    /// Any text. Other values become their JSON.
    Text,
    /// Text of at most this many characters.
    Chars(usize),
    /// Text of at most this many bytes.
    Bytes(usize),
    /// `true` or `false`.
    Boolean,
    /// A signed integer with this many bits, from 1 to 128.
    Integer(u8),
    /// A decimal number with this precision and scale.
    Decimal(u16, i16),
    /// A floating-point number with 32 bits.
    Float,
    /// A floating-point number with 64 bits.
    Double,
    /// A day.
    Date,
    /// A time without a zone, with this many digits after the second.
    Timestamp(u8),
    /// The same with a zone.
    ZonedTimestamp(u8),
    /// A time of day without a zone, with this many digits after the second.
    Time(u8),
    /// Another type that keeps this many digits after the point, such as a time of day with a zone.
    Fraction(u8),
    /// An interval with this many digits after the second.
    Interval(u8),
    /// An amount with two decimal places.
    Money,
    /// An unsigned integer with this many bits, from 1 to 127.
    Unsigned(u8),
    /// JSON that keeps all digits.
    Json,
    /// JSON that keeps integers, and stores other numbers as doubles.
    JsonOfDoubles,
    /// An array with any number of dimensions, or a range.
    List(Box<Type>),
    /// An object with these members. Others are ignored, as are fields without a column.
    Struct(Vec<(String, Type)>),
    /// An object with keys and values of these types.
    Map(Box<(Type, Type)>),
    /// A type that the database itself reads exactly or refuses.
    Other,
}

/// A value in a flat file.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Cell {
    /// No value.
    Null,
    /// Text.
    Text(String),
    /// An integer, a decimal without its point, a boolean as 0 or 1, or the days or fractions of a second since 1970.
    Whole(i128),
    /// A floating-point number.
    Real(f64),
}

/// Why a type does not hold a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum Misfit {
    /// The value is of another kind.
    #[error("it is not in a form that this type accepts")]
    Form,
    /// The value is too large or too long.
    #[error("it exceeds the range or length of this type")]
    Range,
    /// The value has too many digits.
    #[error("it would be rounded")]
    Rounded,
    /// A date has a time other than midnight in UTC.
    #[error("its time of day would be lost")]
    TimeOfDay,
    /// An offset cannot be converted.
    #[error("its time zone would be lost")]
    Zone,
    /// A number such as 20170207 is meant for a timestamp.
    #[error("it could be a calendar date or a time since 1970")]
    Ambiguous,
    /// A year lacks its century, or a fraction may be of a minute or of a second.
    #[error("it has no single meaning without a four-digit year and a time as HH:MM:SS")]
    Abbreviated,
    /// A string is not Unicode.
    #[error("it has half a surrogate pair, which UTF-8 cannot represent")]
    Surrogate,
}

impl Type {
    /// The value for a flat file, which has text, booleans, numbers, dates and timestamps.
    pub fn cell(&self, value: Json<'_>) -> Result<Cell, Misfit> {
        let whole = value.text().ok_or(Misfit::Surrogate)?;
        let text = whole.trim_ascii();
        Ok(match *self {
            _ if value.kind() == Kind::Null => Cell::Null,
            Type::Chars(most) if whole.chars().count() > most => return Err(Misfit::Range),
            Type::Text | Type::Chars(_) => Cell::Text(whole.into_owned()),
            Type::Decimal(precision, scale) => {
                let number = number(text)?;
                number.decimal(precision, scale)?;
                Cell::Whole(number.scaled(scale.into())?)
            }
            Type::Boolean => Cell::Whole(boolean(text)?.into()),
            Type::Integer(bits) => Cell::Whole(integer(text, bits)?),
            Type::Float => Cell::Real(real::<f32>(text)?),
            Type::Double => Cell::Real(real::<f64>(text)?),
            Type::Date => Cell::Whole((date(text)?.and_utc().timestamp() / 86_400).into()),
            Type::Timestamp(digits) => {
                let time = timestamp(text, value.kind(), digits)?.0.and_utc();
                let nanos = i128::from(time.timestamp()) * 1_000_000_000;
                Cell::Whole((nanos + i128::from(time.nanosecond())) / i128::from(tick(digits)))
            }
            _ => return Err(Misfit::Form),
        })
    }

    /// The value as JSON that a database either reads exactly or refuses. Numbers and times become strings.
    pub fn for_database(&self, value: Json<'_>) -> Result<String, Misfit> {
        let mut parts = Vec::new();
        match (self, value.kind()) {
            (_, Kind::Null) | (Type::Json | Type::JsonOfDoubles | Type::Other, _) => {
                for scalar in value.scalars() {
                    let text = scalar.text().ok_or(Misfit::Surrogate)?;
                    let is_real = scalar.kind() == Kind::Number && !scalar.is_integer();
                    if is_real && *self == Type::JsonOfDoubles {
                        real::<f64>(&text)?;
                    }
                }
                return Ok(value.raw().to_owned());
            }
            (Type::List(inner), Kind::Array) => {
                for item in value.items() {
                    let is_dimension = item.kind() == Kind::Array
                        && !matches!(**inner, Type::List(_) | Type::Text);
                    parts.push(if is_dimension { self } else { inner }.for_database(item)?);
                }
                return Ok(format!("[{}]", parts.join(",")));
            }
            (Type::Struct(fields), Kind::Object) => {
                let members = value.members();
                for (name, kind) in fields {
                    let member =
                        members.iter().rfind(|it| it.0 == *name).map_or(Json::NULL, |it| it.1);
                    parts.push(format!("{}:{}", quote(name), kind.for_database(member)?));
                }
            }
            (Type::Map(kinds), Kind::Object) => {
                Type::Json.for_database(value)?;
                for (key, member) in value.members() {
                    let key = quote(&kinds.0.literal(&key, Kind::String)?);
                    parts.push(format!("{key}:{}", kinds.1.for_database(member)?));
                }
            }
            (_, kind) => {
                return Ok(quote(&self.literal(&value.text().ok_or(Misfit::Surrogate)?, kind)?));
            }
        }
        Ok(format!("{{{}}}", parts.join(",")))
    }

    /// The text from which a database reads the value.
    fn literal(&self, whole: &str, kind: Kind) -> Result<String, Misfit> {
        let text = whole.trim_ascii();
        let show = |time: NaiveDateTime, form: &str| match time.year() {
            1..=9999 => Ok(time.format(form).to_string()),
            _ => Err(Misfit::Range),
        };
        let converted = match *self {
            Type::Chars(most) if whole.chars().count() > most => Err(Misfit::Range),
            Type::Bytes(most) if whole.len() > most => Err(Misfit::Range),
            Type::Boolean => boolean(text).map(|it| it.to_string()),
            Type::Integer(bits) => integer(text, bits).map(|it| it.to_string()),
            Type::Decimal(precision, scale) => {
                number(text).and_then(|it| it.decimal(precision, scale))
            }
            Type::Unsigned(bits) => integer(text, bits.saturating_add(1))
                .and_then(|it| if it < 0 { Err(Misfit::Range) } else { Ok(it.to_string()) }),
            Type::Money => money(text),
            Type::Fraction(digits) | Type::Interval(digits) => {
                number(text).and_then(|it| it.decimal(39, digits.into()))
            }
            Type::Float => real::<f32>(text).map(|it| format!("{it:e}")),
            Type::Double => real::<f64>(text).map(|it| format!("{it:e}")),
            Type::Date => date(text).and_then(|it| show(it, "%F")),
            Type::Timestamp(digits) | Type::ZonedTimestamp(digits) => timestamp(text, kind, digits)
                .and_then(|(time, is_utc)| {
                    let is_zoned = is_utc && matches!(self, Type::ZonedTimestamp(_));
                    show(time, if is_zoned { "%F %T%.f+00" } else { "%F %T%.f" })
                }),
            Type::List(ref inner) if kind == Kind::String => return inner.literals(whole),
            Type::Time(_) | Type::List(_) | Type::Struct(_) | Type::Map(_) => Err(Misfit::Form),
            _ => Ok(whole.to_owned()),
        };
        match converted {
            Err(Misfit::Form) if kind == Kind::String => {
                self.check_foreign(text).map(|()| text.to_owned())
            }
            converted => converted,
        }
    }

    /// Accepts a form that only the database can read, such as `Feb 7, 2017`, if it has no part that would be lost.
    fn check_foreign(&self, text: &str) -> Result<(), Misfit> {
        let lower = text.to_ascii_lowercase();
        let clock = text.split([' ', 'T']).find(|part| part.contains(':')).unwrap_or_default();
        match *self {
            Type::Struct(_) => Ok(()),
            Type::Decimal(..) if lower == "nan" => Ok(()),
            _ if has_fraction_of_minute(text) => Err(Misfit::Abbreviated),
            Type::Interval(digits) => check_interval(&lower, digits),
            Type::Date | Type::Timestamp(_) | Type::ZonedTimestamp(_) if lacks_century(text) => {
                Err(Misfit::Abbreviated)
            }
            _ if ["now", "today", "tomorrow", "yesterday"].iter().any(|it| lower.contains(it)) => {
                Err(Misfit::Form)
            }
            _ if clock.contains(":60") => Err(Misfit::Range),
            Type::Date if !clock.trim_matches(['0', ':', '.']).is_empty() => Err(Misfit::TimeOfDay),
            Type::Date => time::check_no_zone(text),
            // The date before a time of day would be dropped.
            Type::Time(_) | Type::Fraction(_)
                if !text.trim_start_matches('T').starts_with(clock) =>
            {
                Err(Misfit::Form)
            }
            Type::Timestamp(digits) | Type::Time(digits) => {
                time::check_no_zone(text).and(time::check_fraction(text, digits))
            }
            Type::ZonedTimestamp(digits) | Type::Fraction(digits) => {
                time::check_fraction(text, digits).and(check_zone(&lower))
            }
            _ => Err(Misfit::Form),
        }
    }

    /// Converts the numbers or times in the text of an array or range, such as `{1.5,2}`.
    fn literals(&self, text: &str) -> Result<String, Misfit> {
        const MARKS: [char; 8] = ['{', '}', '[', ']', '(', ')', ',', '"'];
        if matches!(self, Type::Chars(_) | Type::Bytes(_) | Type::Struct(_)) {
            return Ok(text.to_owned());
        }
        let convert = |part: &str| {
            let (item, mark) = part.split_at(part.trim_end_matches(MARKS).len());
            match item.trim_ascii().to_ascii_lowercase().as_str() {
                "" | "null" | "empty" => Ok(part.to_owned()),
                _ => self.literal(item, Kind::String).map(|item| item + mark),
            }
        };
        text.split_inclusive(MARKS).map(convert).collect()
    }
}

fn boolean(text: &str) -> Result<bool, Misfit> {
    text.to_ascii_lowercase().parse().map_err(|_| Misfit::Form)
}

fn number(text: &str) -> Result<Number, Misfit> {
    Number::parse(text).ok_or(Misfit::Form)
}

fn integer(text: &str, bits: u8) -> Result<i128, Misfit> {
    let whole = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).map_err(|_| Misfit::Form)?.into(),
        None => text.parse::<i128>().or_else(|_| number(text)?.scaled(0))?,
    };
    if matches!(whole >> (bits.clamp(1, 128) - 1), -1 | 0) { Ok(whole) } else { Err(Misfit::Range) }
}

/// Reads a number, or an amount such as `-$1,234.50`.
fn money(text: &str) -> Result<String, Misfit> {
    let (sign, rest) = text.split_at(usize::from(text.starts_with('-')));
    let rest = rest.strip_prefix('$').unwrap_or(rest);
    let (whole, fraction) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
    // Without a dollar sign or a point, the comma in 1,500 may be a decimal comma.
    let is_grouped = text.contains(['$', '.']) && whole.split(',').skip(1).all(|it| it.len() == 3);
    let whole = if is_grouped { whole.replace(',', "") } else { whole.to_owned() };
    number(&format!("{sign}{whole}{fraction}"))?.decimal(39, 2)
}

/// Refuses an interval, in lower case, with a part that is no whole number of months or ticks.
fn check_interval(mut text: &str, digits: u8) -> Result<(), Misfit> {
    let is_numeric = |it: char| it == '.' || it.is_ascii_digit();
    let per_second = 10_i128.pow(digits.min(9).into());
    while let Some(start) = text.find(is_numeric) {
        let rest = text[start..].trim_start_matches(is_numeric);
        let millionths = number(&text[start..text.len() - rest.len()])?.scaled(6)?;
        let unit = rest.trim_start().split(|it: char| !it.is_alphabetic()).next();
        let (times, over) = match unit.unwrap_or_default().trim_end_matches('s') {
            "e" => return Err(Misfit::Form),
            it if it.starts_with('u') || it.starts_with("micro") => (per_second, 1_000_000),
            it if unit == Some("ms") || it.starts_with("mse") || it.starts_with("millis") => {
                (per_second, 1_000)
            }
            "" | "sec" | "second" | "ago" => (per_second, 1),
            "min" | "minute" => (per_second * 60, 1),
            "h" | "hr" | "hour" => (per_second * 3_600, 1),
            "d" | "day" => (per_second * 86_400, 1),
            "y" | "yr" | "year" => (12, 1),
            _ => (1, 1),
        };
        if millionths.checked_mul(times).ok_or(Misfit::Range)? % (over * 1_000_000) != 0 {
            return Err(Misfit::Rounded);
        }
        text = rest;
    }
    Ok(())
}

/// Accepts only UTC, an offset right after the clock, or a region such as `europe/berlin`. Databases disagree on
/// abbreviations, and read `gmt+2` as west of Greenwich.
fn check_zone(lower: &str) -> Result<(), Misfit> {
    let is_clock = |it: char| it.is_ascii_digit() || matches!(it, ':' | '.');
    let is_region = |word: &str| word.contains('/') && !word.contains(is_clock);
    let text = Vec::from_iter(lower.split(' ').filter(|it| !is_region(it))).join(" ");
    let Some((day, rest)) = text.split_once(':') else { return time::check_no_zone(&text) };
    let rest = rest.trim_start_matches(|it| is_clock(it) || it == ' ');
    let rest = rest.trim_start_matches("am").trim_start_matches("pm").trim_start();
    let rest = rest.strip_prefix(['+', '-']).map_or(rest, |it| it.trim_start_matches(is_clock));
    time::check_no_zone(&format!("{day}:{rest}"))
}

/// PostgreSQL reads `10:30.5` as minutes and seconds, and ISO 8601 as hours and minutes.
fn has_fraction_of_minute(text: &str) -> bool {
    text.split(|it: char| !it.is_ascii_digit() && !matches!(it, ':' | '.'))
        .filter_map(|it| it.split_once(':'))
        .any(|(_, rest)| rest.contains('.') && !rest.contains(':'))
}

/// Whether a date has digits, but no full year outside its clock and offset.
fn lacks_century(text: &str) -> bool {
    let words = text.split(' ').filter(|it| !it.starts_with(['+', '-']));
    let days = words.filter_map(|it| it.split(':').next());
    let mut numbers = days.flat_map(|day| day.split(|it: char| !it.is_ascii_digit()));
    text.contains(|it: char| it.is_ascii_digit())
        && !numbers.any(|it| matches!(it.len(), 4 | 5 | 8))
}

fn instant(text: &str, is_text: bool) -> Result<(NaiveDateTime, bool), Misfit> {
    let time = time::parse(text, is_text)?;
    let is_short = time.0.year() < 1_000 && number(text).is_err() && lacks_century(text);
    if is_short { Err(Misfit::Abbreviated) } else { Ok(time) }
}

fn date(text: &str) -> Result<NaiveDateTime, Misfit> {
    // No calendar date is also a whole number of days since 1970.
    let is_day = text.parse::<i64>().is_ok_and(|seconds| seconds % 86_400 == 0);
    let (time, _) = instant(text, !is_day)?;
    if time.time() == NaiveTime::MIN { Ok(time) } else { Err(Misfit::TimeOfDay) }
}

fn timestamp(text: &str, kind: Kind, digits: u8) -> Result<(NaiveDateTime, bool), Misfit> {
    let time = instant(text, kind == Kind::String)?;
    if time.0.nanosecond().is_multiple_of(tick(digits)) { Ok(time) } else { Err(Misfit::Rounded) }
}

/// The nanoseconds in the last of this many digits after the second.
fn tick(digits: u8) -> u32 {
    10_u32.pow(9_u32.saturating_sub(digits.into()))
}
