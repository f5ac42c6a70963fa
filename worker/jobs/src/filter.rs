//! Event filters: EventBridge's patterns, as Lambda applies them to the records of a stream.
//!
//! Invariant: a pattern is checked completely when it is parsed, so matching cannot fail.

use std::str::FromStr;

use serde_json::{Map, Value};

use crate::{Invalid, unsupported};

const PATTERN_BYTES_MAX: usize = 4096;

/// A pattern for an object. All of its terms must hold.
#[derive(Clone, Debug)]
pub struct Filter(Vec<Term>);

#[derive(Clone, Debug)]
enum Term {
    Nested(String, Filter),
    /// One of the tests must hold for the member.
    Leaf(String, Vec<Test>),
    Or(Vec<Filter>),
}

#[derive(Clone, Debug)]
enum Test {
    Equals(Value),
    Exists(bool),
    Text(fn(&str, &str) -> bool, String),
    Numeric(Vec<(Comparison, f64)>),
    AnythingBut(Vec<Test>),
}

type Comparison = fn(&f64, &f64) -> bool;

impl FromStr for Filter {
    type Err = Invalid;

    fn from_str(pattern: &str) -> Result<Filter, Invalid> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(malformed(format!("it has more than {PATTERN_BYTES_MAX} bytes")));
        }
        Filter::new(&serde_json::from_str(pattern).map_err(malformed)?)
    }
}

impl Filter {
    /// Whether an event matches. A list in the event matches if one of its items does.
    pub fn matches(&self, event: &Value) -> bool {
        self.0.iter().all(|term| match term {
            Term::Or(filters) => filters.iter().any(|filter| filter.matches(event)),
            Term::Nested(name, filter) => match &event[name] {
                Value::Array(items) if !items.is_empty() => {
                    items.iter().any(|it| filter.matches(it))
                }
                member => filter.matches(member),
            },
            Term::Leaf(name, tests) => {
                let values = match event.get(name) {
                    Some(Value::Array(items)) => items.as_slice(),
                    Some(Value::Object(_)) | None => &[],
                    Some(value) => std::slice::from_ref(value),
                };
                tests.iter().any(|test| match test {
                    Test::Exists(exists) => *exists != values.is_empty(),
                    _ => values.iter().any(|value| test.holds(value)),
                })
            }
        })
    }

    fn new(pattern: &Value) -> Result<Filter, Invalid> {
        let members = pattern.as_object().filter(|members| !members.is_empty());
        let members = members.ok_or_else(|| malformed("it must be an object with members"))?;
        let term = |(name, value): (&String, &Value)| match value {
            Value::Array(items) if items.is_empty() => Err(malformed(format!("{name} is empty"))),
            Value::Array(items) if name == "$or" => {
                items.iter().map(Filter::new).collect::<Result<_, _>>().map(Term::Or)
            }
            Value::Array(items) => {
                Ok(Term::Leaf(name.clone(), items.iter().map(Test::new).collect::<Result<_, _>>()?))
            }
            Value::Object(_) => Ok(Term::Nested(name.clone(), Filter::new(value)?)),
            _ => Err(malformed(format!("{name} must be an object or a list"))),
        };
        members.iter().map(term).collect::<Result<_, _>>().map(Filter)
    }
}

impl Test {
    fn new(test: &Value) -> Result<Test, Invalid> {
        match test {
            Value::Object(members) if members.len() == 1 => Test::of_operator(members),
            Value::Object(_) | Value::Array(_) => {
                Err(malformed(format!("{test} is no comparison")))
            }
            value => Ok(Test::Equals(value.clone())),
        }
    }

    fn of_operator(members: &Map<String, Value>) -> Result<Test, Invalid> {
        let Some((operator, operand)) = members.iter().next() else { return Err(malformed("{}")) };
        let wrong = || malformed(format!("{operator} does not take {operand}"));
        let text = |test| Ok(Test::Text(test, operand.as_str().ok_or_else(wrong)?.to_owned()));
        match operator.as_str() {
            "exists" => operand.as_bool().map(Test::Exists).ok_or_else(wrong),
            "prefix" => text(|value: &str, own: &str| value.starts_with(own)),
            "suffix" => text(|value: &str, own: &str| value.ends_with(own)),
            "equals-ignore-case" => {
                text(|value: &str, own: &str| value.to_lowercase() == own.to_lowercase())
            }
            "anything-but" => {
                let items = operand.as_array().map_or(std::slice::from_ref(operand), Vec::as_slice);
                items.iter().map(Test::new).collect::<Result<_, _>>().map(Test::AnythingBut)
            }
            "numeric" => {
                let items = operand.as_array().filter(|items| matches!(items.len(), 2 | 4));
                let bounds = items.ok_or_else(wrong)?.chunks(2).map(bound);
                bounds.collect::<Option<_>>().map(Test::Numeric).ok_or_else(wrong)
            }
            other => unsupported(format!("the operator {other} in a filter")),
        }
    }

    fn holds(&self, value: &Value) -> bool {
        match self {
            Test::Equals(own) if own.is_f64() || value.is_f64() => own.as_f64() == value.as_f64(),
            Test::Equals(own) => own == value,
            Test::Exists(exists) => *exists,
            Test::Text(test, own) => value.as_str().is_some_and(|value| test(value, own)),
            Test::Numeric(bounds) => value
                .as_f64()
                .is_some_and(|value| bounds.iter().all(|(compare, own)| compare(&value, own))),
            Test::AnythingBut(tests) => !tests.iter().any(|test| test.holds(value)),
        }
    }
}

fn bound(pair: &[Value]) -> Option<(Comparison, f64)> {
    let compare: Comparison = match pair[0].as_str()? {
        "=" => f64::eq,
        "<" => f64::lt,
        "<=" => f64::le,
        ">" => f64::gt,
        ">=" => f64::ge,
        _ => return None,
    };
    Some((compare, pair[1].as_f64()?))
}

fn malformed(why: impl std::fmt::Display) -> Invalid {
    Invalid(format!("Invalid filter pattern definition: {why}."))
}
