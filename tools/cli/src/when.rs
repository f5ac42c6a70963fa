//! Points in time and time spans, as a person types and reads them. A date without an offset is in
//! UTC.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use tristream_client::{Client, Error};
use tristream_proto::domain::Timestamp;

/// The current time of this machine.
#[allow(clippy::disallowed_methods, reason = "commands never run in a simulation")]
pub fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

/// The cluster's time. This machine's clock stands in while no node tells it.
pub async fn cluster_now(client: &Client) -> Result<Timestamp, Error> {
    Ok(client.cluster_time().await?.unwrap_or_else(now))
}

/// A point in time as it was typed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A date, or a number since 1970.
    At(Timestamp),
    /// An age.
    Ago(Duration),
}

impl Moment {
    /// Reads `2026-11-21T10:00:00Z` (also with a fraction, a blank for the T, or the date alone),
    /// milliseconds or seconds since 1970, or an age such as `90s`, `5m`, `2h`, `1d`. `None` when
    /// it is none of these.
    pub fn parse(text: &str) -> Option<Moment> {
        let text = text.trim();
        if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
            let number: u64 = text.parse().ok()?;
            // Eleven digits of seconds would be beyond the year 5138, of milliseconds before
            // March 1973.
            let millis = if text.len() <= 10 { number * 1000 } else { number };
            return Some(Moment::At(Timestamp(millis)));
        }
        duration(text).map(Moment::Ago).or_else(|| civil(text).map(Moment::At))
    }

    /// The time, with an age counted from `now`.
    pub fn seen_at(self, now: Timestamp) -> Timestamp {
        match self {
            Moment::At(time) => time,
            Moment::Ago(age) => now.before(age),
        }
    }

    /// The time, with an age counted from the cluster's time. Only an age needs a call.
    pub async fn resolve(self, client: &Client) -> Result<Timestamp, Error> {
        match self {
            Moment::At(time) => Ok(time),
            Moment::Ago(age) => Ok(cluster_now(client).await?.before(age)),
        }
    }
}

/// Reads a [`Moment`], and counts an age from `now`.
pub fn parse(text: &str, now: Timestamp) -> Option<Timestamp> {
    Moment::parse(text).map(|moment| moment.seen_at(now))
}

/// Reads a time span of whole seconds, such as `90s`, `5m`, `2h` or `1d`.
pub fn duration(text: &str) -> Option<Duration> {
    millis(text).filter(|millis| millis % 1_000 == 0).map(Duration::from_millis)
}

/// Reads a time span of whole milliseconds, such as `100ms` or `2s`.
pub(crate) fn millis(text: &str) -> Option<u64> {
    // The library reads it as months, where a user may mean minutes.
    if text.contains('M') {
        return None;
    }
    let time = humantime::parse_duration(text).ok()?;
    let millis = u64::try_from(time.as_millis()).ok()?;
    (Duration::from_millis(millis) == time).then_some(millis)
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

/// Reads a date of ISO 8601, and its time and offset if it has them.
fn civil(text: &str) -> Option<Timestamp> {
    let pieces = Pieces::parse(text).ok()?;
    let offset = match pieces.to_numeric_offset() {
        Some(offset) => offset,
        None if pieces.time_zone_annotation().is_some() => return None,
        None => Offset::UTC,
    };

    let time = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let since_1970 = time.duration_since(jiff::civil::date(1970, 1, 1).into());
    let millis = since_1970.as_millis() - i128::from(offset.seconds()) * 1_000;
    u64::try_from(millis).ok().map(Timestamp)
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
            ("2026-11-21t10:00:00.5z", 1_795_255_200_500),
            ("2026-11-21T11:00:00+01:00", 1_795_255_200_000),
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
            "2026-11-21T",
            "2026-11-21T10:00:00.1234567890",
            "2026-11-21T10:00:00[Europe/Berlin]",
            "5M",
            "1500ms",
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
