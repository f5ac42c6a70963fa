//! Event filters: EventBridge's patterns, as Lambda applies them to the records of a stream.
//!
//! Invariant: a pattern is checked completely when it is parsed, so matching cannot fail. As in
//! AWS's event-ruler, a dot in a name means the same as nesting, both in a pattern and in an event.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::json::{DEPTH_MAX, Json, Kind, quote};
use crate::value::number::{Number, real};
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
    /// `true`, `false` or `null`.
    Word(String),
    Exists(bool),
    Text(fn(&str, &str) -> bool, String),
    Numeric(Vec<(Comparison, Number)>),
    AnythingBut(Vec<Test>),
}

type Comparison = fn(&Number, &Number) -> bool;
type Member<'a> = (Cow<'a, str>, Json<'a>);

/// Whether one of the filters matches a record. Its event has the members of `metadata`, and `data`
/// as JSON or else in Base64.
pub fn passes(filters: &[Filter], metadata: &Value, data: &[u8]) -> bool {
    let metadata = metadata.to_string();
    let text = String::from_utf8_lossy(data);
    let json = Json::parse(&text).ok();
    let encoded = json.is_none().then(|| quote(&STANDARD.encode(data)));
    let data = json.or_else(|| Json::parse(encoded.as_ref()?).ok());
    let mut members = Json::parse(&metadata).map(Json::members).unwrap_or_default();
    members.extend(data.map(|data| ("data".into(), data)));
    filters.iter().any(|filter| filter.holds(&members))
}

impl FromStr for Filter {
    type Err = Invalid;

    fn from_str(pattern: &str) -> Result<Filter, Invalid> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(malformed(format!("it has more than {PATTERN_BYTES_MAX} bytes")));
        }
        // This bounds the depth, and accepts only what workers of earlier versions can read.
        serde_json::from_str::<Value>(pattern).map_err(malformed)?;
        Filter::new(members(Json::parse(pattern).map_err(malformed)?)?, 0)
    }
}

impl Filter {
    /// Whether an event matches. A list in the event matches if one of its items does.
    pub fn matches(&self, event: &Value) -> bool {
        Json::parse(&event.to_string()).is_ok_and(|event| self.holds(&event.members()))
    }

    fn holds(&self, members: &[Member<'_>]) -> bool {
        let values = |name: &str| {
            members.iter().rfind(|it| it.0 == name).map(|it| flat(it.1, 0)).unwrap_or_default()
        };

        self.0.iter().all(|term| match term {
            Term::Or(filters) => filters.iter().any(|filter| filter.holds(members)),
            Term::Nested(name, filter) => {
                let mut inner = Vec::from_iter(members.iter().filter_map(|(key, value)| {
                    Some((Cow::from(key.strip_prefix(name)?.strip_prefix('.')?), *value))
                }));
                let values = values(name);
                let dotted = inner.len();
                values.is_empty() && filter.holds(&inner)
                    || values.into_iter().any(|value| {
                        inner.truncate(dotted);
                        inner.extend(value.members());
                        filter.holds(&inner)
                    })
            }

            Term::Leaf(name, tests) => {
                let mut values = values(name);
                // An object is no leaf, but a list of objects exists.
                if members
                    .iter()
                    .rfind(|it| it.0 == *name)
                    .is_some_and(|it| it.1.kind() == Kind::Object)
                {
                    values.clear();
                }
                tests.iter().any(|test| match test {
                    Test::Exists(exists) => *exists != values.is_empty(),
                    _ => values.iter().any(|value| test.holds(*value)),
                })
            }
        })
    }

    fn new(pattern: Vec<Member<'_>>, depth: usize) -> Result<Filter, Invalid> {
        let mut terms = Vec::new();
        let mut nested = BTreeMap::<String, Vec<Member<'_>>>::new();
        for (name, value) in pattern {
            let items = value.items().into_iter();
            let path = name.split_once('.').filter(|it| depth < DEPTH_MAX && it.1 != "$or");
            match (path, value.kind()) {
                (Some((outer, inner)), _) => {
                    nested.entry(outer.into()).or_default().push((inner.to_owned().into(), value));
                }
                (_, Kind::Object) => nested.entry(name.into()).or_default().extend(members(value)?),
                (_, Kind::Array) if items.len() == 0 => {
                    return Err(malformed(format!("{name} is empty")));
                }
                (_, Kind::Array) if name == "$or" => {
                    let filters = items.map(|item| Filter::new(members(item)?, depth + 1));
                    terms.push(Term::Or(filters.collect::<Result<_, _>>()?));
                }
                (_, Kind::Array) => {
                    terms.push(Term::Leaf(
                        name.into(),
                        items.map(Test::new).collect::<Result<_, _>>()?,
                    ));
                }
                _ => return Err(malformed(format!("{name} must be an object or a list"))),
            }
        }
        for (name, pattern) in nested {
            terms.push(Term::Nested(name, Filter::new(pattern, depth + 1)?));
        }
        Ok(Filter(terms))
    }
}

impl Test {
    fn new(test: Json<'_>) -> Result<Test, Invalid> {
        match (test.kind(), number(test), members(test).as_deref()) {
            (_, Some(own), _) => Ok(Test::Numeric(vec![(Number::eq, own)])),
            (_, _, Ok([(operator, operand)])) => Test::of_operator(operator, *operand),
            (Kind::String, ..) => Ok(Test::Text(str::eq, test.lossy_text().into())),
            (Kind::Null | Kind::Boolean, ..) => Ok(Test::Word(test.raw().to_owned())),
            _ => Err(malformed(format!("{test} is no comparison"))),
        }
    }

    fn of_operator(operator: &str, operand: Json<'_>) -> Result<Test, Invalid> {
        let wrong = || malformed(format!("{operator} does not take {operand}"));
        let text = |test| Ok(Test::Text(test, string(operand).ok_or_else(wrong)?.into()));
        match operator {
            "exists" => operand.raw().parse().map(Test::Exists).map_err(|_| wrong()),
            "prefix" => text(|value: &str, own: &str| value.starts_with(own)),
            "suffix" => text(|value: &str, own: &str| value.ends_with(own)),
            "equals-ignore-case" => {
                text(|value: &str, own: &str| value.to_lowercase() == own.to_lowercase())
            }
            "anything-but" => {
                let items =
                    if operand.kind() == Kind::Array { operand.items() } else { vec![operand] };
                items.into_iter().map(Test::new).collect::<Result<_, _>>().map(Test::AnythingBut)
            }
            "numeric" => {
                let items = Some(operand.items()).filter(|items| matches!(items.len(), 2 | 4));
                let bounds = items.and_then(|items| items.chunks(2).map(bound).collect());
                bounds.map(Test::Numeric).ok_or_else(wrong)
            }
            other => unsupported(format!("the operator {other} in a filter")),
        }
    }

    fn holds(&self, value: Json<'_>) -> bool {
        match self {
            Test::Word(own) => own == value.raw(),
            Test::Exists(exists) => *exists,
            Test::Text(test, own) => string(value).is_some_and(|value| test(&value, own)),
            Test::Numeric(bounds) => number(value)
                .is_some_and(|value| bounds.iter().all(|(compare, own)| compare(&value, own))),
            Test::AnythingBut(tests) => !tests.iter().any(|test| test.holds(value)),
        }
    }
}

/// The members of a pattern. Of two with the same name, the last counts.
fn members(pattern: Json<'_>) -> Result<Vec<Member<'_>>, Invalid> {
    let members = Vec::from_iter(BTreeMap::from_iter(pattern.members()));
    if members.is_empty() {
        Err(malformed("it must be an object with members"))
    } else {
        Ok(members)
    }
}

/// The items of a list and of the lists in it, or else the value itself.
fn flat(value: Json<'_>, depth: usize) -> Vec<Json<'_>> {
    match value.kind() {
        Kind::Array if depth == DEPTH_MAX => Vec::new(),
        Kind::Array => value.items().into_iter().flat_map(|item| flat(item, depth + 1)).collect(),
        _ => vec![value],
    }
}

fn string(value: Json<'_>) -> Option<Cow<'_, str>> {
    (value.kind() == Kind::String).then(|| value.lossy_text())
}

/// The exact number. The ways to print one double, such as 19.99 and 19.989999999999998, give the
/// same.
fn number(value: Json<'_>) -> Option<Number> {
    match real::<f64>(value.raw()) {
        Ok(double) if double.fract() != 0.0 => Number::parse(&format!("{double:e}")),
        _ => Number::parse(value.raw()),
    }
}

fn bound(pair: &[Json<'_>]) -> Option<(Comparison, Number)> {
    let compare: Comparison = match &*string(pair[0])? {
        "=" => Number::eq,
        "<" => Number::lt,
        "<=" => Number::le,
        ">" => Number::gt,
        ">=" => Number::ge,
        _ => return None,
    };
    Some((compare, number(pair[1])?))
}

fn malformed(why: impl std::fmt::Display) -> Invalid {
    Invalid(format!("Invalid filter pattern definition: {why}."))
}
