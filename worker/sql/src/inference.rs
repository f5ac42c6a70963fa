//! Finds the type of a field that is not declared, from its values. Pure.
//!
//! Invariant: nothing is guessed. A field has a type other than JSON only if that type holds all of
//! its values exactly. Null and absence are no type.

use tristream_jobs::json::{Json, Kind};
use tristream_jobs::value::{Misfit, Type};
use tristream_proto::domain::SequenceNumber;

/// A double holds every decimal number with this many digits.
const DOUBLE_DIGITS: usize = 15;

/// The most digits of a DECIMAL.
const DECIMAL_DIGITS: usize = 38;

/// The kinds of values that cannot share a column, for messages, and their types.
const KINDS: [(&str, &str); 4] = [
    ("strings", "VARCHAR"),
    ("objects or arrays", "JSON"),
    ("booleans", "BOOLEAN"),
    ("numbers", "BIGINT"),
];
const NUMBERS: usize = 3;

/// What the values of one field were.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Inference {
    /// How many values of each of `KINDS` there were, and the first of them.
    counts: [u64; 4],
    firsts: [Option<Example>; 4],
    width: Width,
    digits: Digits,
    /// Some value is no number, in quotes or not; is not held by a double; is not held by any text.
    has_non_number: bool,
    has_non_double: bool,
    has_non_text: bool,
    /// The first integer that a double does not hold.
    beyond_double: Option<Example>,
    /// The first value that its own type does not hold.
    misfit: Option<(Misfit, Example)>,
}

/// The numeric types, from narrow to wide.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Width {
    #[default]
    BigInt,
    HugeInt,
    Double,
}

/// The most digits that a number had before its point, and after it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Digits {
    whole: usize,
    fraction: usize,
}

/// The beginning of a value, and its record.
#[derive(Clone, Debug, PartialEq)]
struct Example(String, SequenceNumber);

/// Why a query that names the field has no single answer.
pub(crate) struct Doubt {
    /// Follows the name of the column.
    pub(crate) cause: String,
    /// A type that holds all of its values, if there is one.
    pub(crate) advice: Option<String>,
}

impl Inference {
    /// Notes a value other than null. It fails if no inferred type would hold the value.
    pub(crate) fn observe(
        &mut self,
        value: Json<'_>,
        record: SequenceNumber,
    ) -> Result<(), Misfit> {
        let example = || Example(value.to_string(), record);
        let kind = match value.kind() {
            Kind::String => 0,
            Kind::Boolean => 2,
            Kind::Number => NUMBERS,
            _ => 1,
        };
        self.counts[kind] += 1;
        self.firsts[kind].get_or_insert_with(example);

        let raw = value.raw();
        match value.kind() {
            Kind::Number => self.digits.observe(raw),
            Kind::String if !self.has_non_number => self.observe_quoted_number(value),
            _ => self.has_non_number = true,
        }

        let fits = match value.kind() {
            Kind::Number if value.is_integer() => {
                self.width = self.width.max(integer_width(raw));
                if self.beyond_double.is_none() && as_double(value).is_err() {
                    self.beyond_double = Some(example());
                }
                Ok(())
            }
            Kind::Number => {
                self.width = Width::Double;
                as_double(value)
            }
            Kind::String => value.text().map(drop).ok_or(Misfit::Surrogate),
            Kind::Boolean => Ok(()),
            _ => Type::JsonOfDoubles.for_database(value).map(drop),
        };
        if let Err(misfit) = fits {
            self.misfit.get_or_insert_with(|| (misfit, example()));
            self.has_non_double = true;
            self.has_non_text |= Type::Text.for_database(value).is_err();
        }
        fits
    }

    fn observe_quoted_number(&mut self, value: Json<'_>) {
        let digits = DECIMAL_DIGITS as u8;
        let is_decimal =
            Type::Decimal((2 * digits).into(), digits.into()).for_database(value).is_ok();
        let is_double = Type::Double.for_database(value).is_ok();

        self.digits.observe(value.lossy_text().trim());
        self.has_non_double |= !is_double;
        self.has_non_number |= !is_decimal;
    }

    /// The narrowest of `DOUBLE`, `DECIMAL` and `VARCHAR` that holds every value.
    fn advice(&self) -> Option<String> {
        let Digits { whole, fraction } = self.digits;
        let is_numeric = !self.has_non_number;

        if is_numeric && !self.has_non_double && self.beyond_double.is_none() {
            Some("DOUBLE".to_owned())
        } else if is_numeric && whole + fraction <= DECIMAL_DIGITS {
            Some(format!("DECIMAL({DECIMAL_DIGITS}, {fraction})"))
        } else {
            (!self.has_non_text).then(|| "VARCHAR".to_owned())
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// `None` while there is no value.
    pub(crate) fn sql_type(&self) -> Option<&'static str> {
        match (&self.kinds()[..], self.width) {
            ([], _) => None,
            ([NUMBERS], Width::HugeInt) => Some("HUGEINT"),
            ([NUMBERS], Width::Double) if self.beyond_double.is_none() => Some("DOUBLE"),
            ([NUMBERS], Width::Double) | ([_, _, ..], _) => Some("JSON"),
            ([kind], _) => Some(KINDS[*kind].1),
        }
    }

    pub(crate) fn doubt(&self) -> Option<Doubt> {
        if let [rarest, .., commonest] = self.kinds()[..] {
            let example = self.firsts[rarest].as_ref()?;
            let cause =
                format!("has both {} and {}: {example}", KINDS[commonest].0, KINDS[rarest].0);
            return Some(Doubt { cause, advice: self.advice() });
        }

        let rounded = self.beyond_double.as_ref().map(|example| (Misfit::Rounded, example));
        let (misfit, example) = match &self.misfit {
            Some((misfit, example)) => (*misfit, example),
            None if self.width == Width::Double => rounded?,
            None => return None,
        };
        let cause = format!("cannot hold one of its values, because {misfit}: {example}");
        Some(Doubt { cause, advice: self.advice() })
    }

    /// The kinds that have occurred, from the rarest to the commonest.
    fn kinds(&self) -> Vec<usize> {
        let mut kinds = Vec::from_iter((0..KINDS.len()).filter(|kind| self.counts[*kind] > 0));
        kinds.sort_by_key(|kind| self.counts[*kind]);
        kinds
    }
}

impl Digits {
    fn observe(&mut self, number: &str) {
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let shift = exponent.parse().unwrap_or(i16::MAX) as isize;

        let whole = whole.trim_start_matches(['+', '-', '0']);
        self.whole = self.whole.max(whole.len().saturating_add_signed(shift));
        self.fraction = self.fraction.max(fraction.len().saturating_add_signed(-shift));
    }
}

impl std::fmt::Display for Example {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Example(value, record) = self;
        write!(out, "the record {record} of {} has {value}", record.shard)
    }
}

fn integer_width(digits: &str) -> Width {
    if digits.parse::<i64>().is_ok() {
        Width::BigInt
    } else if digits.parse::<i128>().is_ok() {
        Width::HugeInt
    } else {
        Width::Double
    }
}

fn as_double(number: Json<'_>) -> Result<(), Misfit> {
    let raw = number.raw();
    let is_short =
        raw.len() <= DOUBLE_DIGITS && !raw.bytes().any(|byte| matches!(byte, b'e' | b'E'));
    if is_short { Ok(()) } else { Type::Double.for_database(number).map(drop) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn infer(values: &str) -> (Option<&'static str>, Option<String>) {
        let mut inference = Inference::default();
        for value in Json::parse(values).unwrap().items() {
            let _ = inference.observe(value, SequenceNumber::start_of(0.into(), 1));
        }
        (inference.sql_type(), inference.doubt().map(|doubt| doubt.cause))
    }

    #[test]
    fn values_of_one_kind_have_its_type() {
        for (values, sql) in [
            ("[1, -2, 9007199254740993]", "BIGINT"),
            ("[1, 89014103211118510721]", "HUGEINT"),
            ("[1, 0.5, 1e3, 0.30000000000000004]", "DOUBLE"),
            (r#"["9", "25"]"#, "VARCHAR"),
            ("[true, false]", "BOOLEAN"),
            ("[[1], {}]", "JSON"),
        ] {
            assert_eq!(infer(values), (Some(sql), None), "{values}");
        }
        assert_eq!(infer("[]"), (None, None));
    }

    #[test]
    fn the_advised_type_holds_every_value() {
        for (values, expected) in [
            (r#"[10, 20, "+1000"]"#, Some("DOUBLE")),
            (r#"[1, "9007199254740993", "0.5"]"#, Some("DECIMAL(38, 1)")),
            (r#"[9007199254740993, "1"]"#, Some("DECIMAL(38, 0)")),
            (r#"[10, 20, "1,000"]"#, Some("VARCHAR")),
            (r#"["a-1", "a-2", 3]"#, Some("VARCHAR")),
            ("[1, true, [2]]", Some("VARCHAR")),
            (r#"[1, "\ud800"]"#, None),
        ] {
            let items = Json::parse(values).unwrap().items();
            let mut inference = Inference::default();
            for value in &items {
                let _ = inference.observe(*value, SequenceNumber::start_of(0.into(), 1));
            }

            assert_eq!(inference.doubt().unwrap().advice.as_deref(), expected, "{values}");
            for rule in expected.map(crate::types::rule).iter() {
                assert!(items.iter().all(|value| rule.for_database(*value).is_ok()), "{values}");
            }
        }
    }

    #[test]
    fn a_doubt_shows_the_odd_value() {
        for (values, sql, odd) in [
            (r#"[10, 20, "+1000"]"#, "JSON", r#"has "+1000""#),
            (r#"["9", "25", 100]"#, "JSON", "has 100"),
            ("[true, false, 1]", "JSON", "has 1"),
            ("[0.5, 9007199254740993]", "JSON", "has 9007199254740993"),
            ("[1, 0.12345678901234567890]", "DOUBLE", "has 0.12345678901234567890"),
            (r#"["a", "\ud800"]"#, "VARCHAR", r#"has "\ud800""#),
        ] {
            let (inferred, doubt) = infer(values);
            assert_eq!(inferred, Some(sql), "{values}");
            assert!(doubt.unwrap().ends_with(odd), "{values}");
        }
    }
}
