//! The grammar of dates, times of day and zones, in lower case.
//!
//! Invariant: every character belongs to a part of the result, or the text is refused.

use chrono::{Datelike, NaiveDate, NaiveDateTime, NaiveTime, Offset, TimeDelta, TimeZone};
use chrono_tz::{TZ_VARIANTS, Tz};

use super::Misfit;
use super::scan::Scan;

const MONTHS: &str =
    "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
const UTC: [&str; 5] = ["z", "utc", "gmt", "ut", "zulu"];

enum Zone {
    /// The seconds east of Greenwich.
    Offset(i32),
    Region(Tz),
}

/// The time, and whether it had a zone, in which case it is now in UTC.
pub(super) fn instant(
    text: &str,
    is_day_first: Option<bool>,
) -> Result<(NaiveDateTime, bool), Misfit> {
    let scan = &mut Scan(text);
    let is_clock_first = text.trim_start_matches(|it: char| it.is_ascii_digit()).starts_with(':');
    let mut time = is_clock_first.then(|| clock(scan, false)).transpose()?;
    let weekday = name(scan, WEEKDAYS);
    let (year, month, day) = match scan.gap().attempt(year_first).or_else(|| scan.attempt(spelled))
    {
        Some(date) => date,
        None => year_last(scan, is_day_first)?,
    };
    let era = |scan: &mut Scan<'_>| scan.word(&["ad", "bc", "(bc)"]);
    let early_era = era(scan);
    let weekday = weekday.or_else(|| name(scan, WEEKDAYS));

    let is_marked = scan.gap().mark(":_,").is_some() || scan.word(&["t", "at"]).is_some();
    let has_clock = scan.gap().0.starts_with(|it: char| it.is_ascii_digit()) || is_marked;
    if has_clock && time.replace(clock(scan, is_marked)?).is_some() {
        return Err(Misfit::Form);
    }

    // The command `date` writes the year after the zone, and Git before it.
    let early_zone = zone(scan);
    let year = year.or_else(|| full_year(scan.gap())).ok_or(Misfit::Abbreviated)?;
    let zone = early_zone.or_else(|| zone(scan));
    let year = match early_era.or_else(|| era(scan)) {
        Some(_) if year < 1 => return Err(Misfit::Form),
        Some(1..) => 1 - year,
        _ => year,
    };

    let date = NaiveDate::from_ymd_opt(year, month, day)
        .filter(|date| weekday.is_none_or(|it| it == date.weekday().number_from_monday()));
    if !scan.0.is_empty() {
        return Err(Misfit::Form);
    }
    let date = date.ok_or(Misfit::Form)?;
    let local = date.and_time(NaiveTime::MIN).checked_add_signed(time.unwrap_or_default());
    let local = local.ok_or(Misfit::Range)?;

    let east = match zone {
        None => return Ok((local, false)),
        // The end of 2017-02-07-10:30 may as well be a time of day.
        Some(Zone::Offset(east)) if east != 0 && !has_clock => return Err(Misfit::Zone),
        Some(Zone::Offset(east)) => east,
        Some(Zone::Region(region)) => offset_in(region, local).ok_or(Misfit::ClockChange)?,
    };
    Ok((local.checked_sub_signed(TimeDelta::seconds(east.into())).ok_or(Misfit::Range)?, true))
}

/// The time since midnight, and its offset in seconds.
pub(super) fn time_of_day(text: &str) -> Result<(TimeDelta, Option<i32>), Misfit> {
    let scan = &mut Scan(text);
    let is_marked = scan.mark("t").is_some();
    match (clock(scan, is_marked)?, zone(scan), scan.0) {
        (time, None, "") => Ok((time, None)),
        (time, Some(Zone::Offset(east)), "") => Ok((time, Some(east))),
        _ => Err(Misfit::Form),
    }
}

/// A year, unless it follows the time, a month and a day.
type Date = (Option<i32>, u32, u32);

/// The number of a name, which may be cut to three letters or more.
fn name(scan: &mut Scan<'_>, names: &str) -> Option<u32> {
    scan.attempt(|scan| {
        let word = Some(scan.gap().take(char::is_alphabetic)).filter(|it| it.len() > 2)?;
        scan.mark(".,");
        names.split(' ').zip(1..).find(|it| it.0.starts_with(word)).map(|it| it.1)
    })
}

fn full_year(scan: &mut Scan<'_>) -> Option<i32> {
    scan.number(4..=4).map(u32::cast_signed)
}

/// `20170207`, `2017-02-07`, `2017/Feb/7`, `2017-038` or `2017-W06-2`.
fn year_first(scan: &mut Scan<'_>) -> Option<Date> {
    if matches!({ *scan }.digits().len(), 8 | 14) {
        let date: u32 = scan.0[..8].parse().ok()?;
        scan.0 = &scan.0[8..];
        return Some((Some(date.cast_signed() / 10_000), date / 100 % 100, date % 100));
    }
    let sign = scan.sign();
    let year = scan.number(4..=5 + usize::from(sign.is_some()))?.cast_signed() * sign.unwrap_or(1);
    let mark = scan.mark("-/. ")?;
    let date = if let Some(week) = scan.after("w", 2..=2) {
        let weekday = u8::try_from(scan.after("-", 1..=1)?.checked_sub(1)?).ok()?;
        NaiveDate::from_isoywd_opt(year, week, weekday.try_into().ok()?)?
    } else if let Some(day) = scan.number(3..=3) {
        NaiveDate::from_yo_opt(year, day).filter(|_| mark == '-')?
    } else {
        let month = scan.gap().number(1..=2).or_else(|| name(scan, MONTHS))?;
        scan.0 = scan.0.strip_prefix(mark)?;
        return Some((Some(year), month, scan.gap().number(1..=2)?));
    };
    Some((Some(date.year()), date.month(), date.day()))
}

/// `7 February 2017`, `07/Feb/2017`, `Feb 7, 2017` or `Feb 7`.
fn spelled(scan: &mut Scan<'_>) -> Option<Date> {
    let day = scan.number(1..=2);
    day.and_then(|_| scan.mark("-/."));
    let month = name(scan, MONTHS)?;
    let day = day.or_else(|| scan.after("-/", 1..=2)).or_else(|| scan.gap().number(1..=2))?;
    scan.mark("-/,");
    Some((full_year(scan.gap()), month, day))
}

/// `02/07/2017`, in the order that the database is set to.
fn year_last(scan: &mut Scan<'_>, is_day_first: Option<bool>) -> Result<Date, Misfit> {
    let start = scan.attempt(|it| Some((it.number(1..=2)?, it.mark("-/. ")?, it.number(1..=2)?)));
    let (first, mark, second) = start.ok_or(Misfit::Form)?;
    scan.0 = scan.0.strip_prefix(mark).ok_or(Misfit::Form)?;
    let year = Some(full_year(scan).ok_or(Misfit::Abbreviated)?);
    match is_day_first {
        Some(true) => Ok((year, second, first)),
        // Those who write points put the day first, whatever the database's default is.
        Some(false) if mark != '.' || first == second || second > 12 => Ok((year, first, second)),
        _ => Err(Misfit::DayOrMonth),
    }
}

/// `15:04`, `3:04:05.5 PM` or `150405`. An hour alone needs AM, PM, or a mark such as `T` before
/// it.
fn clock(scan: &mut Scan<'_>, is_marked: bool) -> Result<TimeDelta, Misfit> {
    let (hour, minute, second) = sexagesimal(scan, 1).ok_or(Misfit::Form)?;
    let fraction =
        scan.attempt(|it| it.mark(".,").map(|_| it.digits()).filter(|it| !it.is_empty()));
    let half = scan.word(&["am", "pm", "a.m.", "p.m."]).map(|at| at as u32 % 2);
    if fraction.is_some() && second.is_none() || minute.or(half).is_none() && !is_marked {
        return Err(Misfit::Abbreviated);
    }
    let hour = match (hour, half) {
        (_, None) | (0, Some(0)) | (13..=23, Some(1)) => hour,
        (1..=12, Some(half)) => hour % 12 + half * 12,
        _ => return Err(Misfit::Form),
    };
    let fraction = fraction.unwrap_or_default().trim_end_matches('0');
    let unused = 9_usize.checked_sub(fraction.len()).ok_or(Misfit::Rounded)?;
    let nanos = fraction.parse().unwrap_or(0) * 10_u32.pow(unused as u32);
    let time = seconds((hour, minute, second)).and_then(|it| TimeDelta::new(it.into(), nanos));
    time.filter(|it| *it <= TimeDelta::days(1)).ok_or(Misfit::Range)
}

/// Hours, minutes and seconds as they were written.
type Sexagesimal = (u32, Option<u32>, Option<u32>);

/// `HHMM[SS]`, or `H[:M[:S]]` with at least `width` digits after a colon.
fn sexagesimal(scan: &mut Scan<'_>, width: usize) -> Option<Sexagesimal> {
    let long = scan.number(6..=6).map(|it| (it / 10_000, Some(it / 100 % 100), Some(it % 100)));
    long.or_else(|| scan.number(4..=4).map(|it| (it / 100, Some(it % 100), None))).or_else(|| {
        Some((scan.number(1..=2)?, scan.after(":", width..=2), scan.after(":", width..=2)))
    })
}

/// No target has leap seconds.
fn seconds((hour, minute, second): Sexagesimal) -> Option<i32> {
    let minute = minute.unwrap_or(0);
    let second = second.unwrap_or(0);
    (minute < 60 && second < 60).then(|| (hour * 3_600 + minute * 60 + second).cast_signed())
}

fn offset(scan: &mut Scan<'_>) -> Option<i32> {
    let east = |it: &mut Scan<'_>| Some(it.gap().sign()? * seconds(sexagesimal(it, 2)?)?);
    scan.attempt(|scan| east(scan).filter(|it| it.abs() < 86_400))
}

fn region(scan: &mut Scan<'_>) -> Option<Tz> {
    let name = scan.gap().take(|it| it.is_ascii_alphabetic() || "/_-".contains(it));
    let name = Some(name).filter(|it| it.contains('/'))?;
    TZ_VARIANTS.iter().copied().find(|it| it.name().eq_ignore_ascii_case(name))
}

/// UTC, an offset or a region. An abbreviation such as IST has several meanings, so it may only
/// label an offset.
fn zone(scan: &mut Scan<'_>) -> Option<Zone> {
    scan.attempt(region).map(Zone::Region).or_else(|| {
        scan.attempt(|scan| {
            let is_utc = scan.word(&UTC).is_some();
            // POSIX puts GMT+2 and GMT+02:00 west of Greenwich, and Java east. GMT+0200 is
            // JavaScript's.
            let is_clear = !is_utc || { *scan }.after("+-", 4..=4).is_some();
            let east = offset(scan).or(is_utc.then_some(0)).filter(|it| is_clear || *it == 0)?;
            scan.attempt(|scan| label(scan, east));
            // Go appends its monotonic clock, which is no part of the time.
            scan.attempt(|it| {
                it.word(&["m="]).and(it.after("+-", 1..=9)).and(it.after(".", 9..=9))
            });
            Some(Zone::Offset(east))
        })
    })
}

/// What follows an offset in Java (`[Europe/Paris]`), Go (`CET`, `+01`) and JavaScript
/// (`(India Standard Time)`).
fn label(scan: &mut Scan<'_>, east: i32) -> Option<()> {
    let open = scan.gap().mark("[(");
    let is_utc = scan.word(&UTC).is_some();
    let is_label = match offset(scan).or(is_utc.then_some(0)) {
        Some(again) => again == east,
        None if scan.attempt(region).is_some() => true,
        None if open == Some('(') => scan.take(|it| it != ')' && !it.is_numeric()).len() > 2,
        None if scan.word(&["msk", "msd", "wib", "wita"]).is_some() => true,
        None => matches!(
            scan.take(|it| it.is_ascii_alphabetic()).as_bytes(),
            [_, _, b't'] | [_, _, _, b't']
        ),
    };
    let is_closed = open.is_none_or(|it| scan.mark(if it == '[' { "]" } else { ")" }).is_some());
    (is_label && is_closed).then_some(())
}

/// The offset, unless a change of the clocks skips or repeats the time.
fn offset_in(region: Tz, mut local: NaiveDateTime) -> Option<i32> {
    // The library's tables end with 2099. A year with the same weekdays has the same changes.
    if local.year() > 2_099 {
        let mut earlier = (2_070..2_099).rev().filter_map(|year| local.with_year(year));
        local = earlier.find(|it| it.weekday() == local.weekday())?;
    }
    Some(region.offset_from_local_datetime(&local).single()?.fix().local_minus_utc())
}
