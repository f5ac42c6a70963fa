//! Points in time and time spans, as a person types and reads them. All dates are in UTC.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, NaiveDate, SecondsFormat, Utc};
use tristream_proto::domain::Timestamp;

/// The current time of this machine.
#[allow(clippy::disallowed_methods, reason = "commands never run in a simulation")]
pub fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

/// Reads `2026-11-21T10:00:00Z` (also with a fraction, a blank for the T, or the date alone),
/// milliseconds or seconds since 1970, or an age such as `90s`, `5m`, `2h`, `1d`. `None` when it is
/// none of these.
pub fn parse(text: &str, now: Timestamp) -> Option<Timestamp> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        let number: u64 = text.parse().ok()?;
        // Eleven digits of seconds would be beyond the year 5138, of milliseconds before
        // March 1973.
        return Some(Timestamp(if text.len() <= 10 { number * 1000 } else { number }));
    }
    duration(text).map(|age| now.before(age)).or_else(|| civil(text))
}

/// Reads a time span such as `90s`, `5m`, `2h` or `1d`; whole numbers only.
pub fn duration(text: &str) -> Option<Duration> {
    let unit = text.chars().last()?;
    let seconds = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3600,
        'd' => 86_400,
        _ => return None,
    };
    let number = &text[..text.len() - 1];
    let digits = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    let count: u64 = if digits { number.parse().ok()? } else { return None };
    count.checked_mul(seconds).map(Duration::from_secs)
}

/// Reads the value of a flag as a time span that is not zero.
pub fn span(text: &str) -> Result<Duration, String> {
    let time = duration(text).filter(|time| !time.is_zero());
    time.ok_or_else(|| "expected a whole number with s, m, h or d, such as 10m".to_owned())
}

/// A number of seconds in the largest unit of which it has at least two.
pub fn lasting(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", (seconds + 30) / 60),
        _ => format!("{:.1} h", seconds as f64 / 3_600.0),
    }
}

/// Reads a date, and a time if there is one. It splits the text itself, because the parser of
/// `chrono` also takes `2026-1-1`, blanks in between and leap seconds.
fn civil(text: &str) -> Option<Timestamp> {
    let (date, time) = match text.split_once(['T', 't', ' ']) {
        Some((date, time)) => (date, time.strip_suffix(['Z', 'z']).unwrap_or(time)),
        None => (text, "00:00"),
    };
    let (clock, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = numbers(date, '-', [4, 2, 2])?;
    let [hour, minute, second] = numbers(clock, ':', [2, 2, 2])
        .or_else(|| numbers(clock, ':', [2, 2]).map(|[hour, minute]| [hour, minute, 0]))?;
    if !(1..=9).contains(&fraction.len()) || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let milli = format!("{fraction:0<3}")[..3].parse().ok()?;
    let time = NaiveDate::from_ymd_opt(year as i32, month, day)?
        .and_hms_milli_opt(hour, minute, second, milli)?;
    u64::try_from(time.and_utc().timestamp_millis()).ok().map(Timestamp)
}

/// Reads as many numbers as `digits` has entries, each of exactly so many digits.
fn numbers<const N: usize>(text: &str, separator: char, digits: [usize; N]) -> Option<[u32; N]> {
    let mut parts = text.split(separator);
    let mut numbers = [0; N];
    for (number, digits) in numbers.iter_mut().zip(digits) {
        let part = parts.next()?;
        if part.len() != digits || !part.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        *number = part.parse().ok()?;
    }
    parts.next().is_none().then_some(numbers)
}

/// `2026-11-21T10:00:00.123Z`.
pub fn show(time: Timestamp) -> String {
    let time = i64::try_from(time.0).ok().and_then(DateTime::from_timestamp_millis);
    // `chrono` ends with the year 262,142.
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let now = Timestamp(1_800_000_000_000);
        for (text, millis) in [
            ("2026-11-21T10:00:00Z", 1_795_255_200_000),
            ("2026-11-21T10:00:00.123Z", 1_795_255_200_123),
            ("2026-11-21T10:00:00.1234567", 1_795_255_200_123),
            ("2026-11-21 10:00", 1_795_255_200_000),
            ("2026-11-21", 1_795_219_200_000),
            ("2026-11-21t10:00.5z", 1_795_255_200_500),
            ("2024-02-29", 1_709_164_800_000),
            ("2000-02-29", 951_782_400_000),
            ("9999-12-31T23:59:59.999999999Z", 253_402_300_799_999),
            ("1795255200", 1_795_255_200_000),
            ("1795255200123", 1_795_255_200_123),
            ("90s", 1_799_999_910_000),
            ("5m", 1_799_999_700_000),
            ("2h", 1_799_992_800_000),
            ("1d", 1_799_913_600_000),
        ] {
            assert_eq!(parse(text, now), Some(Timestamp(millis)), "{text}");
        }

        for bad in [
            "",
            "m",
            "latest",
            "-5m",
            "2026-02-29",
            "2100-02-29",
            "2026-13-01",
            "2026-00-01",
            "2026-01-00",
            "2026-1-1",
            "2026-11-21T24:00:00Z",
            "2026-11-21T10:00:00.Z",
            "2026-11-21T10",
            "2026-11-21T",
            "2026-11-21T23:59:60Z",
            "2026-11-21T10:00:00.1234567890",
            "2026-11-21T10:00:00+01:00",
            "+026-11-21",
            "10000-01-01",
            "2026-11-21T10:00:00:00",
            "1969-12-31",
            "é",
            "1é",
            "99999999999999999999s",
        ] {
            assert_eq!(parse(bad, now), None, "{bad}");
        }
    }

    #[test]
    fn what_is_shown_can_be_read() {
        for millis in
            [0, 951_782_400_000, 1_709_164_800_001, 1_795_255_200_123, 253_402_300_799_999]
        {
            let text = show(Timestamp(millis));
            assert_eq!(parse(&text, Timestamp(0)), Some(Timestamp(millis)), "{text}");
        }
        assert_eq!(show(Timestamp(1_795_255_200_123)), "2026-11-21T10:00:00.123Z");
    }
}
