//! The rule by example, and its parsers against those of libraries. The pipeline tests ask the real
//! readers.

mod times;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use super::*;
use crate::filter::passes;
use crate::json::repaired;

fn cell(kind: Type, json: &str) -> Result<Cell, Misfit> {
    kind.cell(Json::parse(json).unwrap(), Reading::default())
}

#[test]
fn a_value_is_converted_exactly_or_refused_with_the_reason() {
    let list = |kind| Type::List(Box::new(kind));
    for (kind, json, expected) in [
        (Type::Text, r#"{"b": [1.10 , "\u00e9 "]}"#, Ok(r#"{"b":[1.10,"é "]}"#)),
        (Type::Text, r#""\ud83d""#, Err(Misfit::Surrogate)),
        (Type::Chars(2), r#""ab ""#, Err(Misfit::Range)),
        (Type::Boolean, "2", Err(Misfit::Form)),
        (Type::Integer(32), r#""2.0e2""#, Ok("200")),
        (Type::Integer(32), "2147483648", Err(Misfit::Range)),
        (Type::Integer(64), "1e-99999999999", Err(Misfit::Rounded)),
        (Type::Decimal(3, -2), "150", Err(Misfit::Rounded)),
        (Type::Decimal(2, 4), "-12e-4", Ok("-0.0012")),
        (Type::Double, "9007199254740993", Err(Misfit::Rounded)),
        (Type::Float, "1e39", Err(Misfit::Range)),
        (Type::Date, "20170207", Ok("2017-02-07")),
        (Type::Date, "86400", Ok("1970-01-02")),
        (Type::Date, r#""Feb 7, 2017""#, Ok("2017-02-07")),
        (Type::Date, r#""Feb 7, 2017 10:00""#, Err(Misfit::TimeOfDay)),
        (Type::Timestamp(6), "20170207", Err(Misfit::Ambiguous)),
        (Type::Timestamp(6), r#""2/7/2017 10:00 -02""#, Err(Misfit::DayOrMonth)),
        (Type::Timestamp(6), r#""2017-02-07 10:00 PST""#, Err(Misfit::Form)),
        (Type::Timestamp(0), r#""7.2.2017 10:00""#, Err(Misfit::DayOrMonth)),
        (Type::ZonedTimestamp(6), r#""now""#, Err(Misfit::Form)),
        (Type::Time(6), r#""10:00+02""#, Err(Misfit::Zone)),
        (Type::Fraction(2), r#""10:00:01.005""#, Err(Misfit::Rounded)),
        (list(Type::Decimal(4, 1)), "[[1.25]]", Err(Misfit::Rounded)),
        (list(Type::Other), r#""{a, \"b\"}""#, Ok(r#"{a, "b"}"#)),
        (list(Type::Timestamp(6)), r#""[2017-02-07 10:00+02,)""#, Ok("[2017-02-07 08:00:00,)")),
    ] {
        assert_eq!(kind.for_database(Json::parse(json).unwrap()), expected.map(quote), "{json}");
    }
}

#[test]
fn filters_compare_exact_values_at_dotted_paths() {
    let deep = format!(r#"{{"a":1,"b":{}{}}}"#, "[".repeat(9_999), "]".repeat(9_999));
    assert!(Json::objects(deep.as_bytes()).is_err());
    for (pattern, data, expected) in [
        (r#"{"a.b":[1]}"#, r#"{"a":{"b":1}}"#, true),
        (r#"{"a":{"b.c":[1]}}"#, r#"{"a.b":{"c":[[1]]}}"#, true),
        (r#"{"a.b":[{"exists":false}]}"#, r#"{"a":{"b":1}}"#, false),
        (r#"{"a.b":[1],"a.c":[2]}"#, r#"{"a":[{"b":1},{"c":2}]}"#, false),
        (r#"{"a":[{"prefix":"x"}]}"#, r#"{"a":"x\ud83d","\udc00":1e400}"#, true),
        (r#"{"a":[89014103211118510720]}"#, r#"{"a":89014103211118510721}"#, false),
        (r#"{"a":[{"numeric":[">",9007199254740992]}]}"#, r#"{"a":9007199254740993}"#, true),
        (r#"{"a":[19.99]}"#, r#"{"a":19.989999999999998}"#, true),
        (r#"{"a":[1],"b":[{"exists":false}]}"#, &deep, true),
    ] {
        let filter = format!(r#"{{"data":{pattern}}}"#).parse().unwrap();
        assert_eq!(passes(&[filter], &json!({}), data.as_bytes()), expected, "{pattern}");
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), cases: 500, ..Config::default() })]

    #[test]
    fn every_printed_double_arrives_and_keeps_its_order(a: f64, b: f64) {
        for text in [json!(a).to_string(), a.to_string(), format!("{a:.16e}")] {
            prop_assert_eq!(cell(Type::Double, &text), Ok(Cell::Real(a)));
        }
        let left = Number::parse(&a.to_string());
        let right = Number::parse(&format!("{b:e}"));
        prop_assert_eq!(left.partial_cmp(&right), a.partial_cmp(&b));
        prop_assert_eq!(right.unwrap().decimal(800, 400), Ok((b + 0.0).to_string()));
    }

    #[test]
    fn every_form_of_a_time_gives_the_same_value(seconds in 100_000_000..4_000_000_000_i64, zone in -48..56) {
        let utc = chrono::DateTime::from_timestamp(seconds, 0).unwrap();
        let local = utc.with_timezone(&chrono::FixedOffset::east_opt(zone * 900).unwrap());
        let zoned = ["%+", "%F %T %z", "%Y%m%dT%H%M%S%z", "%d/%b/%Y:%T %z", "%a, %d %b %Y %T %z"];
        let plain = ["%F %T", "%F %T+00", "%F %T UTC", "%Y%m%d%H%M%S", "%s"].map(|it| utc.format(it));
        let texts = zoned.map(|it| local.format(it)).into_iter().chain(plain).map(|it| format!("\"{it}\""));
        for text in texts.chain([format!("{seconds}"), format!("{seconds}000")]) {
            prop_assert_eq!(cell(Type::Timestamp(6), &text), Ok(Cell::Whole(i128::from(seconds) * 1_000_000)), "{}", text);
        }
    }

    #[test]
    fn text_is_read_as_serde_reads_it(key in "[\\\\\",\\]é a\n]{0,6}", number: i64) {
        let value = json!({key.clone(): [number, {"k": key, "l": null}, true]});
        let pretty = format!("{value:#}");
        let json = Json::parse(&pretty).unwrap();
        prop_assert_eq!(json.text().unwrap().into_owned(), value.to_string());
        prop_assert_eq!(json.members()[0].0.to_string(), key);
    }

    #[test]
    fn only_half_pairs_are_repaired(units in prop::collection::vec(prop::sample::select(vec![0x5c_u16, 0xe9, 0xd83d, 0xde00]), 0..6)) {
        let escaped = units.iter().fold(String::new(), |text, it| format!("{text}\\u{it:04x}"));
        let text = repaired(format!(r#""\\ud83d{escaped}""#).as_bytes());
        let expected = format!("\\ud83d{}", String::from_utf16_lossy(&units));
        prop_assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), Value::from(expected));
    }
}
