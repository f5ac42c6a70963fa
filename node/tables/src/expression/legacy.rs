//! Turns the parameters that preceded expressions into the same syntax trees. Their names are never
//! paths.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

use super::{
    Action, CHOICES_MAX, COMPARATORS, Condition, OPERATORS_MAX, Operand, Path, Projection, Term,
    Update,
};
use crate::error::{Error, Result};
use crate::input::{count, one_of};
use crate::value::Value;

/// The most names in `AttributesToGet`. A `ProjectionExpression` has room for as many.
const NAMES_MAX: usize = 2048;

#[rustfmt::skip]
const OPERATORS: [&str; 13] = [
    "IN", "NULL", "BETWEEN", "LT", "NOT_CONTAINS", "EQ", "GT", "NOT_NULL", "NE", "LE",
    "BEGINS_WITH", "GE", "CONTAINS",
];

/// `Expected`, `KeyConditions`, `QueryFilter` or `ScanFilter`.
pub(crate) type Tests = BTreeMap<String, Test>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Test {
    value: Option<Value>,
    exists: Option<bool>,
    comparison_operator: Option<String>,
    attribute_value_list: Option<Vec<Value>>,
}

/// An entry of `AttributeUpdates`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Change {
    value: Option<Value>,
    action: Option<String>,
}

/// Joins tests with a `ConditionalOperator`. Without tests there is no condition.
pub(crate) fn condition(tests: Option<Tests>, operator: Option<&str>) -> Result<Option<Condition>> {
    one_of("conditionalOperator", operator, &["OR", "AND"])?;
    let Some(tests) = tests.filter(|tests| !tests.is_empty()) else { return Ok(None) };
    count("conditions", tests.len(), OPERATORS_MAX)?;
    let all = tests.into_iter().map(|(name, test)| test.condition(&name)).collect::<Result<_>>()?;
    Ok(Some(if operator == Some("OR") { Condition::Or(all) } else { Condition::And(all) }))
}

impl Test {
    fn condition(self, name: &str) -> Result<Condition> {
        let Test { value, exists, comparison_operator, attribute_value_list } = self;
        let problem = match (comparison_operator.as_deref(), exists, value, attribute_value_list) {
            (_, _, Some(_), Some(_)) => "Value and AttributeValueList cannot be used together",
            (Some(_), Some(_), ..) => "Exists and ComparisonOperator cannot be used together",
            // KCL 1 sends its operand in `Value`.
            (Some(operator), None, value, list) => {
                return compare(name, operator, list.unwrap_or_else(|| Vec::from_iter(value)));
            }
            (None, _, _, Some(_)) => {
                "AttributeValueList can only be used with a ComparisonOperator"
            }
            (None, Some(false), None, _) => return compare(name, "NULL", Vec::new()),
            (None, Some(false), Some(_), _) => "Value cannot be used when Exists is false",
            (None, _, Some(value), _) => return compare(name, "EQ", vec![value]),
            (None, Some(true), None, _) => "Value must be provided when Exists is true",
            (None, None, None, _) => "Value must be provided when Exists is null",
        };
        Err(Error::parameter(format!("{problem} for Attribute: {name}")))
    }
}

fn compare(name: &str, operator: &str, values: Vec<Value>) -> Result<Condition> {
    one_of("comparisonOperator", Some(operator), &OPERATORS)?;
    let fits = |value: &&Value| match operator {
        "EQ" | "NE" => true,
        "BEGINS_WITH" => value.bytes().is_some(),
        _ => value.is_scalar(),
    };
    if let Some(value) = values.iter().find(|value| !fits(value)) {
        return Err(Error::parameter(format!(
            "ComparisonOperator {operator} is not valid for {} AttributeValue type",
            value.kind()
        )));
    }

    let values: Vec<_> = values.into_iter().map(|value| Operand::Value(Arc::new(value))).collect();
    let path = Path::attribute(name);
    let own = Operand::Path(path.clone());
    let exists = Condition::Exists(path);
    let comparator = COMPARATORS.iter().find(|(_, _, legacy)| *legacy == operator);
    Ok(match (operator, comparator, &values[..]) {
        (_, Some((comparator, ..)), [other]) => Condition::Compare(own, *comparator, other.clone()),
        ("NOT_NULL", _, []) => exists,
        ("NULL", _, []) => exists.negated(),
        ("BEGINS_WITH", _, [prefix]) => Condition::BeginsWith(own, prefix.clone()),
        ("CONTAINS", _, [part]) => Condition::Contains(own, part.clone()),
        ("NOT_CONTAINS", _, [part]) => {
            Condition::And(vec![exists, Condition::Contains(own, part.clone()).negated()])
        }
        ("BETWEEN", _, [low, high]) => {
            Condition::between(own, low.clone(), high.clone()).map_err(Error::parameter)?
        }
        ("IN", _, [_, ..]) if values.len() <= CHOICES_MAX => Condition::In(own, values),
        _ => {
            return Err(Error::parameter(format!(
                "Invalid number of argument(s) for the {operator} ComparisonOperator"
            )));
        }
    })
}

pub(crate) fn update(changes: BTreeMap<String, Change>) -> Result<Update> {
    let action = |(name, Change { value, action }): (String, Change)| {
        one_of("action", action.as_deref(), &["ADD", "PUT", "DELETE"])?;
        let path = Path::attribute(&name);
        let verb = action.as_deref().unwrap_or("PUT");
        let value = value.map(Arc::new);

        let action = match (verb, value) {
            ("DELETE", None) => Action::Remove,
            (_, None) => {
                return Err(Error::parameter(
                    "Only DELETE action is allowed when no attribute value is specified",
                ));
            }
            (_, Some(value)) => match (verb, &*value) {
                ("PUT", _) => Action::Set(Term::Value(value)),
                ("ADD", Value::N(_) | Value::Set(_)) => Action::Add(value),
                ("ADD", Value::L(_)) => {
                    let empty = Box::new(Term::Value(Arc::new(Value::L(Vec::new()))));
                    let own = Term::IfNotExists(path.clone(), empty);
                    Action::Set(Term::ListAppend(Box::new([own, Term::Value(value)])))
                }
                ("DELETE", Value::Set(_)) => Action::Delete(value),
                _ => {
                    let kind = value.kind();
                    let problem = format!("{verb} action is not supported for the type {kind}");
                    return Err(Error::parameter(problem));
                }
            },
        };
        Ok((path, action))
    };

    Update::new(changes.into_iter().map(action).collect::<Result<_>>()?).map_err(Error::parameter)
}

pub(crate) fn projection(names: &[String]) -> Result<Projection> {
    count("attributesToGet", names.len(), NAMES_MAX)?;
    Projection::new(names.iter().map(|name| Path::attribute(name)).collect())
        .map_err(|_| Error::parameter("Duplicate value in attribute name"))
}
