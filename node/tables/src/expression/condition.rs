//! Evaluates conditions. A missing attribute or a wrong type makes a test false and is never an
//! error.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::{Comparator, Condition, Operand};
use crate::number::Number;
use crate::value::{Item, Value};

impl Condition {
    pub(crate) fn holds(&self, item: &Item) -> bool {
        let both = |left: &Operand, right: &Operand, test: fn(&Value, &Value) -> bool| {
            left.get(item).zip(right.get(item)).is_some_and(|(left, right)| test(&left, &right))
        };
        match self {
            Condition::Compare(left, comparator, right) => match comparator {
                Comparator::Equal => both(left, right, Value::eq),
                Comparator::NotEqual => !both(left, right, Value::eq),
                Comparator::Less => both(left, right, less),
                Comparator::LessOrEqual => both(left, right, at_most),
                Comparator::Greater => both(right, left, less),
                Comparator::GreaterOrEqual => both(right, left, at_most),
            },
            Condition::Between(own, low, high) => {
                both(low, own, at_most) && both(own, high, at_most)
            }
            Condition::In(own, choices) => choices.iter().any(|one| both(own, one, Value::eq)),
            Condition::Exists(path) => path.get(item).is_some(),
            Condition::HasType(path, kind) => match (path.get(item), kind.get(item).as_deref()) {
                (Some(value), Some(Value::S(kind))) => value.kind() == kind,
                _ => false,
            },
            Condition::BeginsWith(whole, prefix) => both(whole, prefix, |whole, prefix| {
                texts(whole, prefix).is_some_and(|(whole, prefix)| whole.starts_with(prefix))
            }),
            Condition::Contains(whole, part) => both(whole, part, contains),
            Condition::Not(condition) => !condition.holds(item),
            Condition::And(all) => all.iter().all(|condition| condition.holds(item)),
            Condition::Or(any) => any.iter().any(|condition| condition.holds(item)),
        }
    }

    /// Whether it reads this attribute.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        let is = |operand: &Operand| match operand {
            Operand::Path(path) | Operand::Size(path) => *path.name == *name,
            Operand::Value(_) => false,
        };
        match self {
            Condition::Compare(a, _, b)
            | Condition::BeginsWith(a, b)
            | Condition::Contains(a, b) => is(a) || is(b),
            Condition::Between(a, b, c) => is(a) || is(b) || is(c),
            Condition::In(own, choices) => is(own) || choices.iter().any(is),
            Condition::Exists(path) => *path.name == *name,
            Condition::HasType(path, kind) => *path.name == *name || is(kind),
            Condition::Not(condition) => condition.mentions(name),
            Condition::And(all) | Condition::Or(all) => all.iter().any(|c| c.mentions(name)),
        }
    }

    pub(super) fn negated(self) -> Condition {
        Condition::Not(Box::new(self))
    }

    /// `BETWEEN`, unless its bounds are values that no value can lie between.
    pub(super) fn between(own: Operand, low: Operand, high: Operand) -> Result<Condition, String> {
        if let (Operand::Value(low), Operand::Value(high)) = (&low, &high) {
            let required = match order(low, high) {
                None => Some("same data type for lower and upper bounds"),
                Some(Ordering::Greater) => {
                    Some("upper bound to be greater than or equal to lower bound")
                }
                Some(_) => None,
            };
            if let Some(required) = required {
                return Err(format!("The BETWEEN operator requires {required}"));
            }
        }
        Ok(Condition::Between(own, low, high))
    }
}

impl Operand {
    fn get<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, Value>> {
        let size = match self {
            Operand::Path(path) => return path.get(item).map(Cow::Borrowed),
            Operand::Value(value) => return Some(Cow::Borrowed(value)),
            Operand::Size(path) => match path.get(item)? {
                // DynamoDB counts as Java does.
                Value::S(text) => text.encode_utf16().count(),
                Value::B(bytes) => bytes.len(),
                Value::Set(members) => members.len(),
                Value::L(list) => list.len(),
                Value::M(map) => map.len(),
                Value::N(_) | Value::Bool(_) | Value::Null => return None,
            },
        };
        Number::parse(&size.to_string()).ok().map(|size| Cow::Owned(Value::N(size)))
    }
}

fn order(left: &Value, right: &Value) -> Option<Ordering> {
    (left.is_scalar() && left.kind() == right.kind()).then(|| left.cmp(right))
}

fn less(left: &Value, right: &Value) -> bool {
    order(left, right).is_some_and(Ordering::is_lt)
}

fn at_most(left: &Value, right: &Value) -> bool {
    order(left, right).is_some_and(Ordering::is_le)
}

/// The bytes of two strings or of two binary values.
fn texts<'a>(left: &'a Value, right: &'a Value) -> Option<(&'a [u8], &'a [u8])> {
    if left.kind() == right.kind() { left.bytes().zip(right.bytes()) } else { None }
}

fn contains(whole: &Value, part: &Value) -> bool {
    match whole {
        Value::Set(members) => members.contains(part),
        Value::L(list) => list.contains(part),
        _ => texts(whole, part).is_some_and(|(whole, part)| {
            part.len() <= whole.len() && memchr::memmem::find(whole, part).is_some()
        }),
    }
}
