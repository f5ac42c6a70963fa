//! The syntax trees of conditions, updates and projections. Expressions and legacy parameters both
//! become these.
//!
//! A tree holds attribute names and values in place of their placeholders. They are shared, so that
//! a short expression cannot multiply a large value. Must not know tables or rows.

mod condition;
pub(crate) mod legacy;
mod parse;
mod path;
mod placeholders;
mod reserved;
mod update;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(crate) use path::{Path, Projection, Step};
pub(crate) use placeholders::Placeholders;
pub(crate) use update::too_large;

use crate::value::Value;

/// The most operators and functions in an expression, and the most entries in a legacy condition.
const OPERATORS_MAX: usize = 300;
/// The most operands on the right of `IN`.
const CHOICES_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Condition {
    Compare(Operand, Comparator, Operand),
    Between(Operand, Operand, Operand),
    In(Operand, Vec<Operand>),
    Exists(Path),
    HasType(Path, Operand),
    BeginsWith(Operand, Operand),
    Contains(Operand, Operand),
    Not(Box<Condition>),
    And(Vec<Condition>),
    Or(Vec<Condition>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Each comparator with its symbol and its legacy name.
const COMPARATORS: [(Comparator, &str, &str); 6] = [
    (Comparator::Equal, "=", "EQ"),
    (Comparator::NotEqual, "<>", "NE"),
    (Comparator::Less, "<", "LT"),
    (Comparator::LessOrEqual, "<=", "LE"),
    (Comparator::Greater, ">", "GT"),
    (Comparator::GreaterOrEqual, ">=", "GE"),
];

/// An operand of a condition.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Operand {
    Path(Path),
    Value(Arc<Value>),
    Size(Path),
}

/// What `SET` assigns.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Term {
    Path(Path),
    Value(Arc<Value>),
    IfNotExists(Path, Box<Term>),
    ListAppend(Box<[Term; 2]>),
    Plus(Box<[Term; 2]>),
    Minus(Box<[Term; 2]>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Set(Term),
    Remove,
    Add(Arc<Value>),
    Delete(Arc<Value>),
}

/// Actions by ascending path. No two paths overlap.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Update(Vec<(Path, Action)>);
