//! Reads dates and times, and checks the forms that only a database can read.
//!
//! Invariant: an offset is converted or refused, and never dropped.

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, Timelike};

use super::Misfit;
use super::number::{Number, is_digits};

/// The forms of ISO 8601, and that of web server logs. Each may be followed by an offset.
const FORMS: [&str; 6] =
    ["%FT%T%.f", "%F %T%.f", "%FT%R", "%F %R", "%Y%m%dT%H%M%S%.f", "%d/%b/%Y:%T%.f"];
/// The words of a time that name no zone other than UTC. They may be abbreviated to three letters or more.
const WORDS: &str = "january february march april may june july august september october november \
    december monday tuesday wednesday thursday friday saturday sunday am pm ad bc t z utc gmt \
    infinity epoch";

/// The time, and whether it had an offset, in which case it is now in UTC. `is_text` makes `20170207` a date.
pub(super) fn parse(text: &str, is_text: bool) -> Result<(NaiveDateTime, bool), Misfit> {
    let (time, is_utc) = match Number::parse(text) {
        Some(number) => of_number(text, number, is_text)?,
        None => {
            check_fraction(text, 9)?;
            of_text(text).ok_or(Misfit::Form)?
        }
    };
    // No target has leap seconds.
    if time.nanosecond() < 1_000_000_000 { Ok((time, is_utc)) } else { Err(Misfit::Range) }
}

fn of_number(text: &str, number: Number, is_text: bool) -> Result<(NaiveDateTime, bool), Misfit> {
    if is_digits(text) && matches!(text.len(), 8 | 14) {
        match NaiveDateTime::parse_from_str(&format!("{text:0<14}"), "%Y%m%d%H%M%S") {
            Ok(time) if is_text => return Ok((time, false)),
            Ok(_) => return Err(Misfit::Ambiguous),
            Err(_) if is_text => return Err(Misfit::Form),
            Err(_) => {}
        }
    }
    // Text such as "2017" or "170207" is hardly a time in 1970.
    if is_text && number.is_below(8) && text != "0" {
        return Err(Misfit::Form);
    }
    if !number.is_below(14) {
        return Err(Misfit::Range);
    }
    // 10^11 seconds are in the year 5138, and 10^11 milliseconds in 1973.
    let exponent = if number.is_below(11) { 9 } else { 6 };
    let nanos = number.scaled(exponent)?;
    let (seconds, nanos) = (nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000));
    let time = DateTime::from_timestamp(seconds as i64, nanos as u32).ok_or(Misfit::Range)?;
    Ok((time.naive_utc(), true))
}

fn of_text(text: &str) -> Option<(NaiveDateTime, bool)> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Some((time.naive_utc(), true));
    }
    // The parser would read 01-02-03 as a day in the year 1.
    if text.split_once('-').is_some_and(|(year, _)| year.len() < 4) {
        return None;
    }
    let of_form = |form: &str| match NaiveDateTime::parse_and_remainder(text, form).ok()? {
        (time, "") => Some((time, false)),
        (time, " UTC" | " GMT") => Some((time, true)),
        _ => Some((DateTime::parse_from_str(text, &format!("{form} %#z")).ok()?.naive_utc(), true)),
    };
    let of_date = || Some((text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN), false));
    // The names of zones in RFC 2822 are ambiguous, so only a numeric offset counts.
    let mail = || DateTime::parse_from_str(text, "%a, %d %b %Y %T %z").ok();
    of_date()
        .or_else(|| FORMS.into_iter().find_map(of_form))
        .or_else(|| Some((mail()?.naive_utc(), true)))
}

/// Refuses text with more than `digits` digits after a decimal point. The points in a date such as 1.2.2017 do not count.
pub(super) fn check_fraction(text: &str, digits: u8) -> Result<(), Misfit> {
    let numbers = text.split(|it: char| it != '.' && !it.is_ascii_digit());
    let mut fractions = numbers.filter_map(|it| Some(it.split_once('.')?.1.trim_end_matches('0')));
    let is_long = fractions.any(|it| is_digits(it) && it.len() > usize::from(digits));
    if is_long { Err(Misfit::Rounded) } else { Ok(()) }
}

/// Refuses text in which a database could find a time zone, or a word such as `now`.
pub(super) fn check_no_zone(text: &str) -> Result<(), Misfit> {
    let text = text.to_ascii_lowercase();
    let text = ["+00:00", "+0000", "+00"]
        .iter()
        .fold(text, |text, utc| format!("{text} ").replace(&format!("{utc} "), " "));
    let is_known = |word: &str| {
        word.is_empty()
            || WORDS.split(' ').any(|it| it == word || word.len() > 2 && it.starts_with(word))
    };
    if text.contains('+') || text.split_once(':').is_some_and(|(_, rest)| rest.contains('-')) {
        return Err(Misfit::Zone);
    }
    let is_plain = text.split(|it: char| !it.is_alphabetic()).all(is_known);
    if is_plain { Ok(()) } else { Err(Misfit::Form) }
}
