//! The grammars of times and intervals: examples, and what must hold for any text.

use super::*;

const TIMESTAMP: Type = Type::Timestamp(9);
const FORMS: [&str; 9] = [
    "%+",
    "%F %r %z",
    "%Y%m%dT%H%M%S%z",
    "%G-W%V-%uT%T%:z",
    "%Y-%jT%T%:z",
    "%a %b %e %T %z %Y",
    "%a %b %d %Y %T GMT%z (Some Time)",
    "%A, %B %-d, %Y at %-I:%M:%S\u{202f}%p %:z",
    "%F %T %z %z",
];

fn read(kind: &Type, text: &str) -> Result<String, Misfit> {
    kind.literal(text, Kind::String, Reading::default())
}

#[test]
fn a_time_is_understood_in_full_or_refused() {
    for (text, expected) in [
        ("2017-02-07 03:04:05 PM", Ok("2017-02-07 15:04:05")),
        ("2017-02-07T1030-0500", Ok("2017-02-07 15:30:00")),
        ("20170207151300.5", Ok("2017-02-07 15:13:00.500")),
        ("2017-02-07 24:00", Ok("2017-02-08 00:00:00")),
        ("2417-07-07 10:00 Europe/Berlin", Ok("2417-07-07 08:00:00")),
        ("0044-03-15 BC", Ok("0044-03-15 (BC) 00:00:00")),
        ("201702071513", Err(Misfit::Ambiguous)),
        ("170207151300", Err(Misfit::Ambiguous)),
        ("2017020715", Err(Misfit::Ambiguous)),
        ("2017-10-29 02:30 Europe/Berlin", Err(Misfit::ClockChange)),
        ("2017-02-07-10:30", Err(Misfit::Zone)),
        ("Mon, 07 Feb 2017", Err(Misfit::Form)),
        ("2017-02-07 13:00 AM", Err(Misfit::Form)),
        ("2017-02-07 03:00 +01 PM", Err(Misfit::Form)),
        ("2017-02-07 03:00 +01 +02", Err(Misfit::Form)),
    ] {
        assert_eq!(read(&TIMESTAMP, text), expected.map(String::from), "{text}");
    }
}

#[test]
fn an_interval_is_understood_in_full_or_refused() {
    let read = |text| read(&Type::Interval(6), text);
    for (text, same) in [
        ("-1h 0m", "-1h"),
        ("1H30M", "PT90M"),
        ("-1h30m", "-90 minutes"),
        ("-1.02:00:00", "-P1DT2H"),
        ("-1 day, 2:00:00", "P-1DT2H"),
        ("1-2 3 4:05:06", "P1Y2M3DT4H5M6S"),
        ("@ 1.5 days ago", "-1d12h"),
    ] {
        assert_eq!(read(text).unwrap(), read(same).unwrap(), "{text}");
    }
    for text in ["", "P", "h", "1h30", "-1h 30m", "-1 2:00", "1h 1h", "1:60", "1,500 s", "1:00 PM"]
    {
        assert_eq!(read(text), Err(Misfit::Form), "{text}");
    }
}

#[test]
fn no_nested_time_is_left_to_the_database() {
    let row = |kind| Type::Struct(vec![("a".into(), kind)]);
    let list = |kind| Type::List(Box::new(kind));
    for (leaf, is_time) in [(Type::Date, true), (Type::Interval(6), true), (Type::Chars(9), false)]
    {
        for empty in ["{}", "[]", "{NULL}", r#"{"()",null}"#] {
            assert_eq!(read(&list(row(leaf.clone())), empty).as_deref(), Ok(empty));
        }
        for (kind, text) in [
            (row(leaf.clone()), "{a: now}"),
            (row(row(leaf.clone())), r#"("(now)")"#),
            (row(list(leaf.clone())), "({now})"),
            (list(row(leaf)), "{(now)}"),
        ] {
            assert_eq!(read(&kind, text).ok().as_deref(), (!is_time).then_some(text));
        }
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..Config::default() })]

    #[test]
    fn a_time_arrives_and_each_of_its_digits_counts(seconds in -9_000_000_000..99_000_000_000_i64, zone in -48..56, form in 0..FORMS.len()) {
        let utc = chrono::DateTime::from_timestamp(seconds, 0).unwrap();
        let local = utc.with_timezone(&chrono::FixedOffset::east_opt(zone * 900).unwrap());
        let text = local.format(FORMS[form]).to_string();
        let expected = Ok(utc.naive_utc().to_string());
        prop_assert_eq!(&read(&TIMESTAMP, &text), &expected, "{}", text);
        for (at, digit) in text.match_indices(char::is_numeric) {
            let other = format!("{}{}{}", &text[..at], if digit == "1" { 2 } else { 1 }, &text[at + 1..]);
            prop_assert_ne!(&read(&TIMESTAMP, &other), &expected, "{}", other);
        }
        for (at, _) in text.char_indices().filter(|it| !text[..it.0].contains('(')) {
            prop_assert!(read(&TIMESTAMP, &[&text[..at], "x", &text[at..]].concat()).is_err());
        }
    }

    #[test]
    fn any_text_is_refused_or_becomes_a_fixed_point(text in "(2017-02-07|Feb 7|10:30|P|\\+262142-12-31)?([-+:., TZé(]|[0-9]{1,2}|9{4,40}|pm|bc|days|h|24:00){0,6}") {
        for kind in [Type::Date, Type::ZonedTimestamp(6), Type::Time(6), Type::Fraction(6), Type::Interval(6)] {
            // A year of six digits is read only with its sign.
            if let Ok(canonical) = read(&kind, &text) && !text.starts_with('+') {
                prop_assert_eq!(read(&kind, &canonical), Ok(canonical));
            }
        }
    }

    #[test]
    fn digits_are_cut_only_on_request(fraction in "[009]{9}", digits in 0..=9_u8) {
        let kind = Type::Timestamp(digits);
        let text = format!("1969-12-31 23:59:59.{fraction}");
        let (kept, cut) = text.split_at(20 + usize::from(digits));
        let expected = read(&TIMESTAMP, &format!("{kept}0"));
        let reading = Reading { truncates_times: true, ..Reading::default() };
        prop_assert_eq!(&kind.literal(&text, Kind::String, reading), &expected);
        prop_assert_eq!(read(&kind, &text), if cut.contains('9') { Err(Misfit::Rounded) } else { expected });
    }
}
