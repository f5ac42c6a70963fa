//! The members of the operations on items. They share one shape, and each operation takes the
//! members that it has.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::capacity::Consumed;
use crate::error::{Error, Result};
use crate::expression::legacy::{self, Change, Tests};
use crate::expression::{Condition, Placeholders, Projection, Update};
use crate::value::Item;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Members {
    pub table_name: Option<String>,
    pub key: Option<Item>,
    pub keys: Option<Vec<Item>>,
    pub item: Option<Item>,
    pub consistent_read: Option<bool>,
    pub return_values: Option<String>,
    pub return_values_on_condition_check_failure: Option<String>,
    pub return_consumed_capacity: Option<String>,
    pub return_item_collection_metrics: Option<String>,

    pub index_name: Option<String>,
    pub select: Option<String>,
    pub limit: Option<i64>,
    pub exclusive_start_key: Option<Item>,
    pub scan_index_forward: Option<bool>,
    pub segment: Option<i64>,
    pub total_segments: Option<i64>,

    pub expression_attribute_names: Option<BTreeMap<String, String>>,
    pub expression_attribute_values: Option<Item>,
    pub condition_expression: Option<String>,
    pub filter_expression: Option<String>,
    pub key_condition_expression: Option<String>,
    pub projection_expression: Option<String>,
    pub update_expression: Option<String>,

    pub attributes_to_get: Option<Vec<String>>,
    pub attribute_updates: Option<BTreeMap<String, Change>>,
    pub conditional_operator: Option<String>,
    pub expected: Option<Tests>,
    pub key_conditions: Option<Tests>,
    pub query_filter: Option<Tests>,
    pub scan_filter: Option<Tests>,
}

/// Builds the syntax trees of one request, each from its expression or its legacy parameter.
pub(super) struct Trees<'a> {
    members: &'a mut Members,
    placeholders: Placeholders,
    /// The names of the parameters that were given so far.
    expressions: Vec<&'static str>,
    legacy: Vec<&'static str>,
}

impl Members {
    pub(super) fn consumed(&self) -> Result<Consumed> {
        Consumed::new(self.return_consumed_capacity.as_deref())
    }

    /// The capacity units of a read, for each 4 KB.
    pub(super) fn read_rate(&self) -> f64 {
        if self.consistent_read == Some(true) { 1.0 } else { 0.5 }
    }

    /// Lets `build` take its trees, and then checks the rules that concern all of them together.
    pub(super) fn trees<T>(
        &mut self,
        build: impl FnOnce(&mut Trees<'_>) -> Result<T>,
    ) -> Result<T> {
        let names = self.expression_attribute_names.clone();
        let placeholders = Placeholders::new(names, self.expression_attribute_values.take())?;
        let mut trees =
            Trees { members: self, placeholders, expressions: Vec::new(), legacy: Vec::new() };
        let built = build(&mut trees)?;
        if !trees.expressions.is_empty() && !trees.legacy.is_empty() {
            return Err(Error::invalid(format!(
                "Can not use both expression and non-expression parameters in the same request: \
                 Non-expression parameters: {{{}}} Expression parameters: {{{}}}",
                trees.legacy.join(", "),
                trees.expressions.join(", ")
            )));
        }
        trees.placeholders.finish(!trees.expressions.is_empty())?;
        Ok(built)
    }
}

impl Trees<'_> {
    pub(super) fn condition(&mut self) -> Result<Option<Condition>> {
        let m = &mut *self.members;
        let text = m.condition_expression.take();
        let tests = m.expected.take();
        self.either(("ConditionExpression", text), ("Expected", tests))
    }

    pub(super) fn filter(&mut self, is_query: bool) -> Result<Option<Condition>> {
        let text = self.members.filter_expression.take();
        let tests = if is_query {
            ("QueryFilter", self.members.query_filter.take())
        } else {
            ("ScanFilter", self.members.scan_filter.take())
        };
        self.either(("FilterExpression", text), tests)
    }

    /// Must follow [`Trees::filter`], to which the `ConditionalOperator` belongs.
    pub(super) fn key_condition(&mut self) -> Result<Option<Condition>> {
        let m = &mut *self.members;
        let text = m.key_condition_expression.take();
        let tests = m.key_conditions.take();
        self.either(("KeyConditionExpression", text), ("KeyConditions", tests))
    }

    fn either(
        &mut self,
        (parameter, text): (&'static str, Option<String>),
        (legacy_parameter, tests): (&'static str, Option<Tests>),
    ) -> Result<Option<Condition>> {
        let operator = self.members.conditional_operator.take();
        self.note((parameter, text.is_some()), (legacy_parameter, tests.is_some()));
        self.legacy.extend(operator.as_ref().map(|_| "ConditionalOperator"));
        match text {
            Some(text) => self.placeholders.condition(parameter, &text).map(Some),
            None => legacy::condition(tests, operator.as_deref()),
        }
    }

    pub(super) fn update(&mut self) -> Result<Update> {
        let m = &mut *self.members;
        let text = m.update_expression.take();
        let changes = m.attribute_updates.take();
        self.note(("UpdateExpression", text.is_some()), ("AttributeUpdates", changes.is_some()));
        match text {
            Some(text) => self.placeholders.update(&text),
            None => legacy::update(changes.unwrap_or_default()),
        }
    }

    pub(super) fn projection(&mut self) -> Result<Option<Projection>> {
        let m = &*self.members;
        let text = m.projection_expression.clone();
        let names = m.attributes_to_get.clone();
        self.note(("ProjectionExpression", text.is_some()), ("AttributesToGet", names.is_some()));
        match text {
            Some(text) => self.placeholders.projection(&text).map(Some),
            None => names.as_deref().map(legacy::projection).transpose(),
        }
    }

    fn note(&mut self, expression: (&'static str, bool), legacy: (&'static str, bool)) {
        self.expressions.extend(expression.1.then_some(expression.0));
        self.legacy.extend(legacy.1.then_some(legacy.0));
    }
}

/// The members of a batch.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    pub request_items: BTreeMap<String, T>,
    pub return_consumed_capacity: Option<String>,
}

/// The members of a transaction.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Transaction<T> {
    pub transact_items: Vec<T>,
    pub return_consumed_capacity: Option<String>,
    pub client_request_token: Option<String>,
}
