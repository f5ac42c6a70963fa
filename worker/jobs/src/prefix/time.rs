//! The patterns of Java 8's `DateTimeFormatter`, with English names and ISO weeks.

use chrono::{DateTime, Datelike, Offset, Timelike};
use chrono_tz::Tz;

use crate::Invalid;

/// Formats a time. An error does not depend on the time.
pub(super) fn format(pattern: &str, time: &DateTime<Tz>) -> Result<String, Invalid> {
    let invalid = |what: &str| Invalid(format!("The timestamp pattern {pattern:?} {what}."));
    let mut out = String::new();
    let mut rest = pattern;
    let mut padding = 0;
    let mut is_quoted = false;

    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match first {
            '\'' if rest.starts_with("''") => {
                length = 2;
                out.push('\'');
            }
            '\'' => is_quoted = !is_quoted,
            _ if first.is_ascii_alphabetic() && !is_quoted => {
                length = rest.len() - rest.trim_start_matches(first).len();
                let letters = &rest[..length];
                if first == 'p' && length < 20 {
                    padding = length;
                } else {
                    let unknown = || {
                        invalid(&format!(
                            "has the unknown field {letters}: put text in single quotes"
                        ))
                    };
                    let text = field(first, length, time).ok_or_else(unknown)?;
                    out += &format!("{text:>padding$}");
                    padding = 0;
                }
            }
            _ => out.push(first),
        }
        rest = &rest[length..];
    }

    if is_quoted || out.is_empty() || padding > 0 {
        return Err(invalid("is incomplete"));
    }
    Ok(out)
}

fn field(letter: char, count: usize, time: &DateTime<Tz>) -> Option<String> {
    let text = |format| time.format(format).to_string();
    let weekday = time.weekday().number_from_monday();
    let quarter = time.month0() / 3 + 1;
    let millis = time.num_seconds_from_midnight() * 1000 + time.timestamp_subsec_millis();
    let number = match (letter, count) {
        ('y' | 'u', 2) => return Some(text("%y")),
        ('Y', 2) => return Some(text("%g")),
        ('y' | 'u', ..20) => time.year().unsigned_abs(),
        ('Y', ..20) => time.iso_week().year().unsigned_abs(),
        ('Q' | 'q', ..=2) => quarter,
        ('M' | 'L', ..=2) => time.month(),
        ('w', ..=2) => time.iso_week().week(),
        ('W', 1) => (time.day() + 10 - weekday) / 7,
        ('D', ..=3) => time.ordinal(),
        ('d', ..=2) => time.day(),
        ('F', 1) => time.day0() % 7 + 1,
        ('e', ..=2) | ('c', 1) => weekday,
        ('H', ..=2) => time.hour(),
        ('k', ..=2) => (time.hour() + 23) % 24 + 1,
        ('h', ..=2) => time.hour12().1,
        ('K', ..=2) => time.hour() % 12,
        ('m', ..=2) => time.minute(),
        ('s', ..=2) => time.second(),
        ('A', ..20) => millis,
        ('n', ..20) => time.nanosecond(),
        _ => {
            return Some(match (letter, count) {
                ('N', ..20) => format!("{:0count$}", u64::from(millis) * 1_000_000),
                ('S', ..=9) => text("%9f")[..count].to_owned(),
                ('G', ..=5) => ["AD", "Anno Domini", "A"][count.saturating_sub(3)].to_owned(),
                ('Q' | 'q', 3) => format!("Q{quarter}"),
                ('Q' | 'q', 4) => {
                    ["1st", "2nd", "3rd", "4th"][quarter as usize - 1].to_owned() + " quarter"
                }
                ('Q' | 'q', 5) => quarter.to_string(),
                ('M' | 'L', 3) => text("%b"),
                ('M' | 'L', 4) => text("%B"),
                ('M' | 'L', 5) => text("%b")[..1].to_owned(),
                ('E', ..=3) | ('e' | 'c', 3) => text("%a"),
                ('E' | 'e' | 'c', 4) => text("%A"),
                ('E' | 'e' | 'c', 5) => text("%a")[..1].to_owned(),
                ('a', 1) => text("%p"),
                _ => zone(letter, count, time)?,
            });
        }
    };
    Some(format!("{number:0count$}"))
}

fn zone(letter: char, count: usize, time: &DateTime<Tz>) -> Option<String> {
    let text = |format| time.format(format).to_string();
    let offset = time.offset().fix().local_minus_utc();
    Some(match (letter, count) {
        ('V', 2) | ('z', 4) => time.timezone().name().to_owned(),
        ('z', ..=3) => text("%Z"),
        ('X', ..=5) | ('Z', 5) if offset == 0 => "Z".to_owned(),
        ('O', 1 | 4) | ('Z', 4) if offset == 0 => "GMT".to_owned(),
        ('O', 1) => format!("GMT{:+}{}", offset / 3600, text("%:z")[3..].trim_end_matches(":00")),
        ('O' | 'Z', 4) => text("GMT%:z"),
        ('X' | 'x', 1) if offset % 3600 == 0 => text("%:::z"),
        ('X' | 'x', 1 | 2 | 4) | ('Z', ..=3) => text("%z"),
        ('X' | 'x', 3 | 5) | ('Z', 5) => text("%:z"),
        _ => return None,
    })
}
