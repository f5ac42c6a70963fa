//! The rule for the values of records in Parquet, PostgreSQL and SQL: a value arrives exactly, or
//! it is refused with the reason. Filters compare the same numbers.
//!
//! Invariant: nothing is rounded, cut or moved in time, either here or by the database that reads
//! the result, unless the user asks for it. A database gets a time, date or interval only in our
//! own canonical form.

mod calendar;
mod interval;
pub(crate) mod number;
mod scan;
#[cfg(test)]
mod tests;
mod time;

use chrono::Timelike;

use self::number::{Number, real};
use self::time::{show, tick};
use crate::json::{Json, Kind, quote};

/// The type of a column, as far as it decides which values the column holds.
#[derive(Clone, Debug, PartialEq)]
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
    /// The same with an offset.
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
    /// An interval with only these fields, such as `day to hour`, and this many digits after the
    /// second.
    RestrictedInterval(&'static str, u8),
}

/// The settings that decide how times are read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// Whether the digits after the second that a column does not keep are cut.
    pub truncates_times: bool,
    /// Whether `02/07/2017` is in July, if that is known.
    pub is_day_first: Option<bool>,
}

/// A value in a flat file.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// No value.
    Null,
    /// Text.
    Text(String),
    /// An integer, a decimal without its point, a boolean as 0 or 1, or the days or fractions of a
    /// second since 1970.
    Whole(i128),
    /// A floating-point number.
    Real(f64),
}

/// Why a type does not hold a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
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
    /// Nothing says how to read a date such as 02/07/2017.
    #[error("either its day or its month could come first")]
    DayOrMonth,
    /// A local time does not occur exactly once in its region.
    #[error("a change of the clocks skips or repeats it, so it needs an offset")]
    ClockChange,
}

impl Type {
    /// The value for a flat file, which has text, booleans, numbers, dates and timestamps.
    pub fn cell(&self, value: Json<'_>, reading: Reading) -> Result<Cell, Misfit> {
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
            Type::Date => Cell::Whole((reading.date(text)?.and_utc().timestamp() / 86_400).into()),
            Type::Timestamp(digits) => {
                let time =
                    reading.timestamp(text, value.kind() == Kind::String, digits)?.0.and_utc();
                let nanos = i128::from(time.timestamp()) * 1_000_000_000;
                Cell::Whole((nanos + i128::from(time.nanosecond())) / tick(digits))
            }
            _ => return Err(Misfit::Form),
        })
    }

    /// The value as JSON that a database either reads exactly or refuses. Numbers and times become
    /// strings.
    pub fn for_database(&self, value: Json<'_>) -> Result<String, Misfit> {
        self.for_database_with(value, Reading::default())
    }

    pub fn for_database_with(&self, value: Json<'_>, reading: Reading) -> Result<String, Misfit> {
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
                    parts.push(
                        if is_dimension { self } else { inner }.for_database_with(item, reading)?,
                    );
                }
                return Ok(format!("[{}]", parts.join(",")));
            }

            (Type::Struct(fields), Kind::Object) => {
                let members = value.members();
                for (name, kind) in fields {
                    let member =
                        members.iter().rfind(|it| it.0 == *name).map_or(Json::NULL, |it| it.1);
                    parts.push(format!(
                        "{}:{}",
                        quote(name),
                        kind.for_database_with(member, reading)?
                    ));
                }
            }

            (Type::Map(kinds), Kind::Object) => {
                Type::Json.for_database(value)?;
                for (key, member) in value.members() {
                    let key = quote(&kinds.0.literal(&key, Kind::String, reading)?);
                    parts.push(format!("{key}:{}", kinds.1.for_database_with(member, reading)?));
                }
            }
            (_, kind) => {
                return Ok(quote(&self.literal(
                    &value.text().ok_or(Misfit::Surrogate)?,
                    kind,
                    reading,
                )?));
            }
        }

        Ok(format!("{{{}}}", parts.join(",")))
    }

    /// The text from which a database reads the value.
    fn literal(&self, whole: &str, kind: Kind, reading: Reading) -> Result<String, Misfit> {
        let text = whole.trim_ascii();
        let is_text = kind == Kind::String;
        let is_infinite = text.strip_prefix('-').unwrap_or(text).eq_ignore_ascii_case("infinity");

        match *self {
            Type::Date | Type::Timestamp(_) | Type::ZonedTimestamp(_) | Type::Interval(_)
                if is_infinite =>
            {
                Ok(text.to_ascii_lowercase())
            }
            Type::Decimal(..) if text.eq_ignore_ascii_case("nan") => Ok(text.to_owned()),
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
            Type::Float => real::<f32>(text).map(|it| format!("{it:e}")),
            Type::Double => real::<f64>(text).map(|it| format!("{it:e}")),
            Type::Date => reading.date(text).map(|it| show(it, "")),
            Type::Timestamp(digits) | Type::ZonedTimestamp(digits) => {
                let (time, is_utc) = reading.timestamp(text, is_text, digits)?;
                let is_zoned = is_utc && matches!(self, Type::ZonedTimestamp(_));
                Ok(show(time, if is_zoned { " %T%.f+00" } else { " %T%.f" }))
            }
            Type::Time(digits) if is_text => reading.time_of_day(text, digits, false),
            Type::Fraction(digits) => reading.time_of_day(text, digits, true),
            Type::Interval(digits) => interval::literal(text, "second", digits, reading),
            Type::RestrictedInterval(fields, digits) => {
                interval::literal(text, fields, digits, reading)
            }
            Type::List(ref inner) if is_text => inner.literals(whole, reading),
            Type::Struct(ref fields) if is_text => {
                let inner = text.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
                let Some(inner) = inner else { return self.unparsed(text) };
                Ok(format!("({})", items(inner, fields.iter().map(|it| &it.1), reading)?))
            }
            Type::Time(_) | Type::List(_) | Type::Struct(_) | Type::Map(_) => Err(Misfit::Form),
            _ => Ok(whole.to_owned()),
        }
    }

    /// Converts the numbers or times in the text of an array or range, such as `{1.5,2}`.
    fn literals(&self, text: &str, reading: Reading) -> Result<String, Misfit> {
        const MARKS: [char; 8] = ['{', '}', '[', ']', '(', ')', ',', '"'];
        if matches!(self, Type::Chars(_) | Type::Bytes(_) | Type::Struct(_)) {
            let inner = text.trim_ascii().strip_prefix('{').and_then(|it| it.strip_suffix('}'));
            if !self.has_time() {
                return self.unparsed(text);
            }
            let Some(inner) = inner else { return self.unparsed(text) };
            return Ok(format!("{{{}}}", items(inner, std::iter::repeat(self), reading)?));
        }
        let convert = |part: &str| {
            let (item, mark) = part.split_at(part.strip_suffix(MARKS).unwrap_or(part).len());
            match item.trim_ascii().to_ascii_lowercase().as_str() {
                "" | "null" | "empty" => Ok(part.to_owned()),
                _ => self.literal(item, Kind::String, reading).map(|item| item + mark),
            }
        };
        // Quotes enclose one item, unless that is a range.
        let mut is_quoted = false;
        let is_mark = |it: char| {
            is_quoted ^= it == '"' && !matches!(self, Type::List(_));
            it == '"' || !is_quoted && MARKS.contains(&it)
        };
        text.split_inclusive(is_mark).map(convert).collect()
    }

    /// Leaves a text to the database, unless the database would have to read a time in it.
    fn unparsed(&self, text: &str) -> Result<String, Misfit> {
        let may_have_time = self.has_time() && text.contains(char::is_alphanumeric);
        if may_have_time { Err(Misfit::Form) } else { Ok(text.to_owned()) }
    }

    fn has_time(&self) -> bool {
        match self {
            Type::Date | Type::Timestamp(_) | Type::ZonedTimestamp(_) | Type::Time(_) => true,
            Type::Fraction(_) | Type::Interval(_) | Type::RestrictedInterval(..) => true,
            Type::List(inner) => inner.has_time(),
            Type::Struct(fields) => fields.iter().any(|it| it.1.has_time()),
            Type::Map(kinds) => kinds.0.has_time() || kinds.1.has_time(),
            _ => false,
        }
    }
}

/// Converts the times and decimals within the brackets of a composite value or an array, such as
/// `7,"Feb 7, 2017"`.
fn items<'a>(
    inner: &str,
    mut kinds: impl Iterator<Item = &'a Type>,
    reading: Reading,
) -> Result<String, Misfit> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let parts = inner.split(|it: char| {
        let is_plain = !is_escaped;
        is_escaped = is_plain && it == '\\';
        is_quoted ^= is_plain && it == '"';
        is_plain && !is_quoted && it == ','
    });
    let parts = parts.map(|part| match kinds.next().ok_or(Misfit::Form)? {
        _ if part.is_empty() || part.trim().eq_ignore_ascii_case("null") => Ok(part.to_owned()),
        kind @ (Type::List(_) | Type::Struct(_) | Type::Map(_)) if kind.has_time() => {
            let text = kind.literal(&unquote(part), Kind::String, reading)?;
            Ok(format!("\"{}\"", text.replace('\\', r"\\").replace('"', r#"\""#)))
        }
        kind if kind.has_time() || matches!(kind, Type::Decimal(..)) => kind
            .literal(part.trim_matches([' ', '"', '\'']), Kind::String, reading)
            .map(|it| quote(&it)),
        _ => Ok(part.to_owned()),
    });
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(","))
}

/// Removes one level of PostgreSQL's quotes and escapes.
fn unquote(item: &str) -> String {
    let mut rest = item.chars().peekable();
    let mut text = String::new();
    let mut is_quoted = false;
    while let Some(next) = rest.next() {
        match next {
            '\\' => text.extend(rest.next()),
            '"' if !is_quoted || rest.next_if_eq(&'"').is_none() => is_quoted = !is_quoted,
            _ => text.push(next),
        }
    }
    text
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
