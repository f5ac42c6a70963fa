//! The `strptime` of jq 1.6, which is that of glibc in the C locale. It reads a zone, but does not
//! apply it. Pure.

use std::collections::BTreeMap;

use chrono::{DateTime, Datelike, NaiveDate, TimeDelta};

const DAYS: &str = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday";
const MONTHS: &str =
    "January February March April May June July August September October November December";
const SPACES: [char; 6] = [' ', '\t', '\n', '\x0b', '\x0c', '\r'];

/// The numbers that have been read, by the letter of their directive.
type Fields = BTreeMap<char, i32>;

/// Returns jq's broken-down time and the text after it, which must begin with a space.
pub(super) fn parse<'a>(text: &'a str, format: &str) -> Option<([i32; 8], &'a str)> {
    let mut fields = Fields::new();
    let rest =
        scan(text, format, &mut fields).filter(|it| it.is_empty() || it.starts_with(SPACES))?;
    let get = |letter| fields.get(&letter).copied();
    let century = get('C').or(get('y').map(|it| if it < 69 { 20 } else { 19 }));
    let year = century.map_or(get('Y').unwrap_or(1900), |it| it * 100 + get('y').unwrap_or(0));
    let mut month = get('m').unwrap_or(1);
    let mut day = get('d').unwrap_or(0);
    if let Some(ordinal) = get('j')
        && get('m').and(get('d')).is_none()
    {
        let date = NaiveDate::from_yo_opt(year, ordinal as u32)?;
        month = date.month() as i32;
        day = date.day() as i32;
    }
    let first = NaiveDate::from_ymd_opt(year, month as u32, 1)?;
    let weekday = (first + TimeDelta::days((day - 1).into())).weekday().num_days_from_sunday();
    let has_date = "CyYmd".chars().any(|it| get(it).is_some());
    let weekday = get('w').map_or(if has_date { weekday as i32 } else { 8 }, |it| it % 7);
    let ordinal = get('j').unwrap_or(if has_date { first.ordinal0() as i32 + day } else { 368 });
    let hour = get('I').map(|it| it % 12 + if get('p') == Some(1) { 12 } else { 0 });
    let [hour, minute, second] = [hour.or(get('H')), get('M'), get('S')].map(|it| it.unwrap_or(0));
    Some(([year, month - 1, day, hour, minute, second, weekday, ordinal - 1], rest))
}

fn scan<'a>(mut text: &'a str, format: &str, fields: &mut Fields) -> Option<&'a str> {
    let mut format = format.chars();
    while let Some(next) = format.next() {
        text = match next {
            '%' => directive(text, format.find(|it| !"_-^#0123456789EO".contains(*it))?, fields)?,
            _ if SPACES.contains(&next) => text.trim_start_matches(SPACES),
            _ => text.strip_prefix(next)?,
        };
    }
    Some(text)
}

fn directive<'a>(text: &'a str, letter: char, fields: &mut Fields) -> Option<&'a str> {
    let word = text.trim_start_matches(SPACES);
    let (field, (value, rest)) = match letter {
        'a' | 'A' => ('w', name(text, DAYS, 0)?),
        'b' | 'B' | 'h' => ('m', name(text, MONTHS, 1)?),
        'p' => ('p', name(text, "AM PM", 0)?),
        'Y' => ('Y', number(word, 0, 9999)?),
        'C' | 'y' => (letter, number(word, 0, 99)?),
        'm' => ('m', number(word, 1, 12)?),
        'd' | 'e' => ('d', number(word, 1, 31)?),
        'j' => ('j', number(word, 1, 366)?),
        'u' => ('w', number(word, 1, 7)?),
        'w' => ('w', number(word, 0, 6)?),
        'H' | 'k' => ('H', number(word, 0, 23)?),
        'I' | 'l' => ('I', number(word, 1, 12)?),
        'M' => ('M', number(word, 0, 59)?),
        'S' => ('S', number(word, 0, 61)?),
        'c' => return scan(text, "%a %b %e %T %Y", fields),
        'D' | 'x' => return scan(text, "%m/%d/%y", fields),
        'F' => return scan(text, "%Y-%m-%d", fields),
        'r' => return scan(text, "%I:%M:%S %p", fields),
        'R' => return scan(text, "%H:%M", fields),
        'T' | 'X' => return scan(text, "%H:%M:%S", fields),
        'n' | 't' => return Some(word),
        '%' => return text.strip_prefix('%'),
        'Z' => return Some(word.trim_start_matches(|it| !SPACES.contains(&it))),
        'z' if word.starts_with('Z') => return word.get(1..),
        'z' if !word.get(1..3)?.bytes().all(|it| it.is_ascii_digit()) => return None,
        'z' if word.starts_with(['+', '-']) => match &word.as_bytes()[3..] {
            [b':', b'0'..=b'5', b'0'..=b'9', ..] => return word.get(6..),
            [b'0'..=b'5', b'0'..=b'9', ..] => return word.get(5..),
            [b'0'..=b'9', ..] | [b':', b'0'..=b'9', ..] => return None,
            _ => return word.get(3..),
        },
        's' => {
            let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
            let time = DateTime::from_timestamp(digits.parse().ok()?, 0)?;
            return scan(&time.to_string(), "%F %T", fields).map(|_| rest);
        }
        _ => return None,
    };

    fields.insert(field, value);
    Some(rest)
}

/// Reads one of `names`, or its first three letters, in any case.
fn name<'a>(text: &'a str, names: &str, first: i32) -> Option<(i32, &'a str)> {
    let strip =
        |it: &str| text.get(..it.len())?.eq_ignore_ascii_case(it).then(|| &text[it.len()..]);
    let mut names = (first..).zip(names.split(' '));
    names.find_map(|(value, it)| Some((value, strip(it).or_else(|| strip(it.get(..3)?))?)))
}

/// Reads as many digits as can belong to a number up to `max`.
fn number(text: &str, min: i32, max: i32) -> Option<(i32, &str)> {
    let mut value = 0;
    let mut length = 0;
    for digit in text.bytes().take_while(u8::is_ascii_digit).take(max.ilog10() as usize + 1) {
        if value * 10 <= max {
            value = value * 10 + i32::from(digit - b'0');
            length += 1;
        }
    }
    (length > 0 && (min..=max).contains(&value)).then(|| (value, &text[length..]))
}
