//! The key condition of a query, and the range of rows that it selects.

use std::ops::Range;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::expression::{Comparator, Condition, Operand, Path};
use crate::layout::{self, KeyAttribute, after_prefix};
use crate::value::Value;

/// The tests of a key condition, each with the name of its attribute.
pub(super) struct KeyCondition(Vec<(Arc<str>, Test)>);

enum Test {
    Compare(Comparator, Arc<Value>),
    Between(Arc<Value>, Arc<Value>),
    BeginsWith(Arc<Value>),
}

impl KeyCondition {
    pub(super) fn new(condition: Condition) -> Result<KeyCondition> {
        let mut tests = KeyCondition(Vec::new());
        tests.add(condition)?;
        Ok(tests)
    }

    fn add(&mut self, condition: Condition) -> Result<()> {
        use Operand::{Path as At, Value as Is};
        let (Path { name, steps }, test) = match condition {
            Condition::And(all) => return all.into_iter().try_for_each(|one| self.add(one)),
            Condition::Compare(_, Comparator::NotEqual, _) => return Err(bad_operator("<>")),
            Condition::Compare(At(path), order, Is(value)) => (path, Test::Compare(order, value)),
            Condition::Compare(Is(value), order, At(path)) => {
                (path, Test::Compare(mirrored(order), value))
            }
            Condition::Between(At(path), Is(low), Is(high)) => (path, Test::Between(low, high)),
            Condition::BeginsWith(At(path), Is(prefix)) => (path, Test::BeginsWith(prefix)),
            Condition::Or(_) => return Err(bad_operator("OR")),
            Condition::Not(_) => return Err(bad_operator("NOT")),
            Condition::In(..) => return Err(bad_operator("IN")),
            _ => return Err(unsupported()),
        };
        if !steps.is_empty() {
            return Err(Error::invalid(
                "KeyConditionExpressions cannot have conditions on nested attributes",
            ));
        }
        if self.0.iter().any(|(other, _)| *other == name) {
            return Err(Error::invalid(
                "KeyConditionExpressions must only contain one condition per key",
            ));
        }
        self.0.push((name, test));
        Ok(())
    }

    /// The rows that it selects in the table or index with this id and these keys.
    pub(super) fn range(&self, id: u64, keys: &[KeyAttribute]) -> Result<Range<Vec<u8>>> {
        let test = |position: usize| {
            let key = keys.get(position)?;
            self.0.iter().find(|(name, _)| **name == *key.name).map(|(_, test)| test)
        };
        let missed = |key: &KeyAttribute| {
            Error::invalid(format!("Query condition missed key schema element: {}", key.name))
        };
        let check = |position: usize, value: &Value| {
            if value.kind() != keys[position].kind {
                return Err(Error::parameter(
                    "Condition parameter type does not match schema type",
                ));
            }
            keys[position].check(position, value)
        };

        let prefix = match test(0).ok_or_else(|| missed(&keys[0]))? {
            Test::Compare(Comparator::Equal, value) => {
                check(0, value).map(|()| layout::partition_prefix(id, value))?
            }
            _ => return Err(unsupported()),
        };
        let start = prefix.clone();
        let end = after_prefix(&prefix);

        // The rows with this sort key. An index may have several.
        let equal = |value: &Value| {
            let mut key = prefix.clone();
            layout::push_key(&mut key, value);
            check(1, value).map(|()| with_prefix(key))
        };

        Ok(match (self.0.len(), test(1)) {
            (1, _) => start..end,
            (2, Some(Test::Compare(comparator, value))) => match comparator {
                Comparator::Less => start..equal(value)?.start,
                Comparator::LessOrEqual => start..equal(value)?.end,
                Comparator::Greater => equal(value)?.end..end,
                Comparator::GreaterOrEqual => equal(value)?.start..end,
                Comparator::Equal | Comparator::NotEqual => equal(value)?,
            },
            (2, Some(Test::Between(low, high))) => equal(low)?.start..equal(high)?.end,
            (2, Some(Test::BeginsWith(value))) => {
                let mut key = start;
                layout::push_text_prefix(&mut key, value.bytes().unwrap_or_default());
                check(1, value).map(|()| with_prefix(key))?
            }
            (2, None) => return Err(keys.get(1).map_or_else(unsupported, missed)),
            _ => return Err(Error::invalid("Conditions can be of length 1 or 2 only")),
        })
    }
}

fn with_prefix(prefix: Vec<u8>) -> Range<Vec<u8>> {
    Range { end: after_prefix(&prefix), start: prefix }
}

/// The comparator for swapped operands.
fn mirrored(comparator: Comparator) -> Comparator {
    match comparator {
        Comparator::Less => Comparator::Greater,
        Comparator::LessOrEqual => Comparator::GreaterOrEqual,
        Comparator::Greater => Comparator::Less,
        Comparator::GreaterOrEqual => Comparator::LessOrEqual,
        Comparator::Equal | Comparator::NotEqual => comparator,
    }
}

fn bad_operator(operator: &str) -> Error {
    Error::invalid(format!("Invalid operator used in KeyConditionExpression: {operator}"))
}

fn unsupported() -> Error {
    Error::invalid("Query key condition not supported")
}
