//! Times as Java's `Date.toString` writes them in UTC, because AWS's texts do.

use chrono::{DateTime, Datelike, Utc};
use tristream_proto::domain::Timestamp;

/// Such as `Sun Oct 10 05:17:11 UTC 2021`.
pub(super) fn java_date(time: Timestamp) -> String {
    let time = i64::try_from(time.0).ok().and_then(DateTime::from_timestamp_millis);
    // `chrono` ends with the year 262,142.
    let time = time.unwrap_or(DateTime::<Utc>::MAX_UTC);
    format!("{} UTC {}", time.format("%a %b %d %H:%M:%S"), time.year())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_as_java_does() {
        for (seconds, text) in [
            (0, "Thu Jan 01 00:00:00 UTC 1970"),
            (951_782_400, "Tue Feb 29 00:00:00 UTC 2000"),
            (1_633_843_031, "Sun Oct 10 05:17:11 UTC 2021"),
            (1_704_067_199, "Sun Dec 31 23:59:59 UTC 2023"),
            (1_709_164_800, "Thu Feb 29 00:00:00 UTC 2024"),
            (4_107_542_400, "Mon Mar 01 00:00:00 UTC 2100"),
            (253_402_300_799, "Fri Dec 31 23:59:59 UTC 9999"),
            (253_402_300_800, "Sat Jan 01 00:00:00 UTC 10000"),
        ] {
            assert_eq!(java_date(Timestamp(seconds * 1000 + 999)), text);
        }
    }
}
