//! Reads the intervals of ISO 8601, SQL, Go, .NET and Python, and writes them in the one form that
//! databases get.
//!
//! Invariant: every character belongs to an amount, a sign or a unit, and each unit occurs once.

use super::number::Number;
use super::scan::Scan;
use super::{Misfit, Reading};

const SECOND: i128 = 1_000_000_000;
const MONTHS: usize = 0;
const DAYS: usize = 1;
const NANOS: usize = 2;
/// The names of each unit, the part of an interval that it adds to, and how much.
const UNITS: [(&str, usize, i128); 14] = [
    ("millennium millennia millenniums mil mils", MONTHS, 12_000),
    ("century centuries cent c", MONTHS, 1_200),
    ("decade decades dec decs", MONTHS, 120),
    ("year years yr yrs y", MONTHS, 12),
    ("quarter quarters", MONTHS, 3),
    ("month months mon mons", MONTHS, 1),
    ("week weeks w", DAYS, 7),
    ("day days d", DAYS, 1),
    ("hour hours hr hrs h", NANOS, 3_600 * SECOND),
    ("minute minutes min mins m", NANOS, 60 * SECOND),
    ("second seconds sec secs s", NANOS, SECOND),
    ("millisecond milliseconds msecond mseconds msec msecs ms", NANOS, 1_000_000),
    ("microsecond microseconds usecond useconds usec usecs us \u{b5}s \u{3bc}s", NANOS, 1_000),
    ("nanosecond nanoseconds ns", NANOS, 1),
];

/// Signs, amounts and units.
type Terms<'a> = Vec<(i32, &'a str, &'a str)>;

/// `fields` are those of the column, such as `day to hour`. The last one is the unit of a bare
/// number.
pub(super) fn literal(
    text: &str,
    fields: &str,
    digits: u8,
    reading: Reading,
) -> Result<String, Misfit> {
    // Outside ISO 8601, many tools write `1M` for a month, which the databases read as a minute.
    let has = |word| text.split(|it: char| !it.is_alphabetic()).any(|it| it == word);
    if has("M") && !has("H") && !has("S") && !text.contains(['P', 'p']) {
        return Err(Misfit::Form);
    }

    let text = text.to_ascii_lowercase();
    let last = fields.rsplit(' ').next().unwrap_or(fields);
    let bare = Number::parse(&text).map(|_| vec![(1, &*text, last)]);
    let terms = bare.or_else(|| iso(Scan(&text))).or_else(|| spelled(Scan(&text), fields));

    let mut sum = [0; 3];
    let mut seen = Vec::new();
    for (sign, amount, name) in terms.filter(|it| !it.is_empty()).ok_or(Misfit::Form)? {
        let (part, size) = unit(name).filter(|it| !seen.contains(it)).ok_or(Misfit::Form)?;
        seen.push((part, size));
        let billionths = super::number(&amount.replace(',', "."))?.scaled(9)?;
        let billionths = billionths.checked_mul(size * i128::from(sign)).ok_or(Misfit::Range)?;
        sum[part] += billionths / SECOND;
        match billionths % SECOND {
            rest if part == DAYS || rest == 0 => sum[NANOS] += rest * 86_400,
            _ => return Err(Misfit::Rounded),
        }
    }

    let (part, size) = unit(last).ok_or(Misfit::Form)?;
    if size != SECOND && (sum[part] % size != 0 || sum[part + 1..].iter().any(|it| *it != 0)) {
        return Err(Misfit::Rounded);
    }
    let micros = reading.fit(sum[NANOS], digits.min(6))? / 1_000;
    let (Ok(months), Ok(days), Ok(micros)) =
        (i32::try_from(sum[MONTHS]), i32::try_from(sum[DAYS]), i64::try_from(micros))
    else {
        return Err(Misfit::Range);
    };

    let hours = micros / 3_600_000_000;
    let minutes = micros / 60_000_000 % 60;
    let micros = micros % 60_000_000;
    // With IntervalStyle = sql_standard, a sign at the very start would apply to all parts.
    Ok(format!("0 years {months} months {days} days {hours} hours {minutes} minutes {micros} us"))
}

fn unit(name: &str) -> Option<(usize, i128)> {
    UNITS.iter().find(|it| it.0.split(' ').any(|it| it == name)).map(|it| (it.1, it.2))
}

/// `P1Y2M3DT4H5M6.5S`, where the whole and each amount may have a sign.
fn iso(mut scan: Scan<'_>) -> Option<Terms<'_>> {
    let outer = scan.sign().unwrap_or(1);
    let mut terms = Terms::new();
    let mut is_time = false;
    scan.mark("p")?;
    while !scan.0.is_empty() {
        is_time = is_time || scan.mark("t").is_some();
        let sign = outer * scan.sign().unwrap_or(1);
        let amount = scan.take(|it| is_decimal(it) || it == ',');
        let rest = scan.0;
        let mark = scan.mark(if is_time { "hms" } else { "ymwd" })?;
        terms.push((sign, amount, if mark == 'm' && !is_time { "month" } else { &rest[..1] }));
    }
    Some(terms)
}

/// Groups such as `2 days`, `1h30m`, `1-2` and `04:05:06`, each with its own sign.
fn spelled<'a>(mut scan: Scan<'a>, fields: &str) -> Option<Terms<'a>> {
    let ago = scan.0.strip_suffix(" ago").inspect(|rest| scan.0 = rest).map_or(1, |_| -1);
    let mut terms = Terms::new();
    let mut needs_sign = false;
    scan.mark("@");
    while !scan.gap().0.is_empty() {
        if terms.len() > UNITS.len() {
            return None;
        }
        let is_rest_zero = || !scan.0.contains(|it| matches!(it, '1'..='9'));
        let is_clear = !needs_sign || is_rest_zero();
        let sign = scan.sign().or(is_clear.then_some(1))?;
        let named = scan.attempt(named);
        // Python and the databases write "-1 day 02:00:00" for -22 hours. Other minus signs may
        // cover what follows.
        let last = named.as_ref().and_then(|it| it.last()).map(|it| it.1);
        needs_sign =
            sign < 0 && last.is_none_or(|it| it.len() == 1 || matches!(unit(it), Some((NANOS, _))));
        let group = named.or_else(|| positional(&mut scan, fields))?;
        terms.extend(group.into_iter().map(|(amount, unit)| (ago * sign, amount, unit)));
    }
    Some(terms)
}

fn named<'a>(scan: &mut Scan<'a>) -> Option<Vec<(&'a str, &'a str)>> {
    let mut group = Vec::new();
    while group.is_empty() || scan.0.starts_with(is_decimal) {
        let amount = scan.take(is_decimal);
        let name = scan.gap().take(char::is_alphabetic);
        group.push(unit(name).map(|_| (amount, name))?);
    }
    Some(group)
}

/// Numbers whose units follow from the marks between them.
fn positional<'a>(scan: &mut Scan<'a>, fields: &str) -> Option<Vec<(&'a str, &'a str)>> {
    let text = scan.take(|it| !it.is_whitespace());
    let units: &[&str] = match &*text.replace(|it: char| it.is_ascii_digit(), "") {
        "" if scan.0.split_whitespace().next()?.contains(':') => &["d"],
        "-" => &["y", "mon"],
        ":" if fields == "minute to second" => &["m", "s"],
        ":" => &["h", "m"],
        "::" | "::." => &["h", "m", "s"],
        ".::" | ".::." | ":::." => &["d", "h", "m", "s"],
        _ => return None,
    };
    let group =
        Vec::from_iter(text.splitn(units.len(), ['-', ':', '.']).zip(units.iter().copied()));
    let is_in_range = |&(amount, unit): &(&str, &str)| {
        matches!(
            (unit, Scan(amount).number(1..=2)),
            ("mon", Some(..12)) | ("h", Some(..24)) | ("m" | "s", Some(..60))
        )
    };
    group[1..].iter().all(is_in_range).then_some(group)
}

fn is_decimal(it: char) -> bool {
    it == '.' || it.is_ascii_digit()
}
