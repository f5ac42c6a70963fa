//! Fits dates and times to their columns, and writes them in the one form that databases get.
//!
//! Invariant: an offset is converted or refused, and never dropped.

use chrono::{DateTime, Datelike, NaiveDateTime, NaiveTime, Timelike};

use super::number::{Number, is_digits};
use super::{Misfit, Reading, calendar};

impl Reading {
    /// The nanoseconds that a column with this many digits after the second gets.
    pub(super) fn fit(self, nanos: i128, digits: u8) -> Result<i128, Misfit> {
        let excess = nanos % tick(digits);
        if excess == 0 || self.truncates_times { Ok(nanos - excess) } else { Err(Misfit::Rounded) }
    }

    pub(super) fn date(self, text: &str) -> Result<NaiveDateTime, Misfit> {
        // No calendar date is also a whole number of days since 1970.
        let is_day = text.parse::<i64>().is_ok_and(|seconds| seconds % 86_400 == 0);
        let (time, _) = self.timestamp(text, !is_day, 9)?;
        if time.time() == NaiveTime::MIN { Ok(time) } else { Err(Misfit::TimeOfDay) }
    }

    /// The time, and whether it had a zone, in which case it is now in UTC. `is_text` makes
    /// `20170207` a date.
    pub(super) fn timestamp(
        self,
        text: &str,
        is_text: bool,
        digits: u8,
    ) -> Result<(NaiveDateTime, bool), Misfit> {
        let whole = text.split('.').next().unwrap_or_default();
        let is_compact = is_text && is_digits(whole) && matches!(whole.len(), 8 | 14);
        let (time, is_utc) = match Number::parse(text).filter(|_| !is_compact) {
            Some(_) if could_be_calendar(text, is_text) => return Err(Misfit::Ambiguous),
            // Text such as "2017" or "170207" is hardly a time in 1970.
            Some(it) if is_text && it.is_below(8) && text != "0" => return Err(Misfit::Form),
            Some(number) => (since_1970(number)?, true),
            None if text.eq_ignore_ascii_case("epoch") => (NaiveDateTime::default(), true),
            None => calendar::instant(&text.to_ascii_lowercase(), self.is_day_first)?,
        };
        let nanos = self.fit(time.nanosecond().into(), digits)?;
        Ok((time.with_nanosecond(nanos as u32).ok_or(Misfit::Range)?, is_utc))
    }

    pub(super) fn time_of_day(
        self,
        text: &str,
        digits: u8,
        is_zoned: bool,
    ) -> Result<String, Misfit> {
        let clock = |it: i64| format!("{:02}:{:02}:{:02}", it / 3_600, it / 60 % 60, it % 60);
        let (time, east) = calendar::time_of_day(&text.to_ascii_lowercase())?;
        let zone = match east.map(i64::from) {
            Some(east @ 0..) if is_zoned => format!("+{}", clock(east)),
            Some(east) if is_zoned => format!("-{}", clock(-east)),
            None | Some(0) => String::new(),
            Some(_) => return Err(Misfit::Zone),
        };
        let nanos = self.fit(time.subsec_nanos().into(), digits)?;
        Ok(format!("{}.{nanos:09}{zone}", clock(time.num_seconds())))
    }
}

/// The date as both PostgreSQL and DuckDB read it, and the time of day in the format `rest`.
pub(super) fn show(time: NaiveDateTime, rest: &str) -> String {
    let (is_ad, year) = time.year_ce();
    let era = if is_ad { "" } else { " (BC)" };
    format!("{year:04}-{:02}-{:02}{era}{}", time.month(), time.day(), time.format(rest))
}

/// The nanoseconds in the last of this many digits after the second.
pub(super) fn tick(digits: u8) -> i128 {
    10_i128.pow(9_u32.saturating_sub(digits.into()))
}

/// Whether a number is also a date, with or without a time of day.
fn could_be_calendar(text: &str, is_text: bool) -> bool {
    let is_valid = |digits: &str| calendar::instant(&format!("{digits:0<14}"), None).is_ok();
    match text.find('.').unwrap_or(text.len()) {
        14 => is_valid(text),
        _ if !is_digits(text) => false,
        8 => is_valid(text),
        10 => is_text && text.starts_with("20") && is_valid(text),
        12 if is_text && is_valid(&format!("20{text}")) => true,
        12 => matches!(&text[..2], "19" | "20") && is_valid(text),
        _ => false,
    }
}

fn since_1970(number: Number) -> Result<NaiveDateTime, Misfit> {
    if !number.is_below(14) {
        return Err(Misfit::Range);
    }
    // 10^11 seconds are in the year 5138, and 10^11 milliseconds in 1973.
    let exponent = if number.is_below(11) { 9 } else { 6 };
    let nanos = number.scaled(exponent)?;
    let seconds = nanos.div_euclid(1_000_000_000);
    let nanos = nanos.rem_euclid(1_000_000_000);
    Ok(DateTime::from_timestamp(seconds as i64, nanos as u32).ok_or(Misfit::Range)?.naive_utc())
}
