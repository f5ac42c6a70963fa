//! GetItem, BatchGetItem and TransactGetItems.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::members::{Batch, Members, Transaction};
use super::{
    DUPLICATE_ITEMS, DUPLICATE_KEYS, PAGE_BYTES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_ITEMS_MAX,
    TRANSACTION_TOO_LARGE,
};
use crate::capacity::Consumed;
use crate::error::{Error, Result};
use crate::expression::Projection;
use crate::input::{TableName, body, count, required};
use crate::response::{Json, without_nulls};
use crate::value::{Item, item_size};
use crate::{Call, Draft, Request, store};

const BATCH_KEYS_MAX: usize = 100;

/// How items are read from one table.
struct Reader {
    table: TableName,
    projection: Option<Projection>,
    rate: f64,
}

impl Reader {
    fn new(call: &Call, members: &mut Members) -> Result<Reader> {
        let table = TableName::to_read(call, members.table_name.take())?;
        let projection = members.trees(|trees| trees.projection())?;
        Ok(Reader { table, projection, rate: members.read_rate() })
    }

    fn row(&self, rows: &Draft<'_>, key: &Item) -> Result<Vec<u8>> {
        self.table.load_for_items(rows)?.row_of_key(None, key)
    }

    /// The projected item, and the size of the whole item.
    fn read(
        &self,
        rows: &Draft<'_>,
        row: &[u8],
        consumed: &mut Consumed,
    ) -> Result<(Option<Item>, usize)> {
        let item = store::item(rows, row)?;
        let size = item.as_ref().map_or(0, item_size);
        consumed.read(&self.table.given, None, size, self.rate);
        match &self.projection {
            Some(projection) => Ok((item.map(|item| projection.apply(&item)), size)),
            None => Ok((item, size)),
        }
    }
}

pub(crate) fn item(call: &Call) -> Result<Request> {
    let mut members: Members = body(call)?;
    let reader = Reader::new(call, &mut members)?;
    let consumed = members.consumed()?;
    let key = required("key", members.key)?;
    Ok(Request::reading(move |rows| {
        let mut consumed = consumed.clone();
        let (item, _) = reader.read(rows, &reader.row(rows, &key)?, &mut consumed)?;
        Ok(consumed.report_one(Json::new().with_some("Item", item)))
    }))
}

pub(crate) fn batch(call: &Call) -> Result<Request> {
    let input: Batch<Box<Members>> = body(call)?;
    let consumed = Consumed::new(input.return_consumed_capacity.as_deref())?;
    count("requestItems", input.request_items.len(), BATCH_KEYS_MAX)?;

    let mut tables = Vec::new();
    for (name, mut members) in input.request_items {
        members.table_name = Some(name);
        let keys = required("keys", members.keys.take())?;
        count("keys", keys.len(), BATCH_KEYS_MAX)?;
        tables.push((Reader::new(call, &mut members)?, keys, members));
    }
    if tables.iter().map(|(_, keys, _)| keys.len()).sum::<usize>() > BATCH_KEYS_MAX {
        return Err(Error::invalid("Too many items requested for the BatchGetItem call"));
    }

    Ok(Request::reading(move |rows| {
        let mut consumed = consumed.clone();
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        let mut responses = BTreeMap::new();
        let mut unprocessed = BTreeMap::new();

        for (reader, keys, members) in &tables {
            let mut items = Vec::new();
            let mut left = Vec::new();
            for key in keys {
                let row = reader.row(rows, key)?;
                if bytes < PAGE_BYTES_MAX {
                    let (item, size) = reader.read(rows, &row, &mut consumed)?;
                    items.extend(item);
                    bytes += size;
                } else {
                    left.push(key);
                }
                if !seen.insert(row) {
                    return Err(Error::invalid(DUPLICATE_KEYS));
                }
            }
            responses.insert(&reader.table.given, items);
            if !left.is_empty() {
                unprocessed.insert(&reader.table.given, request_for(&left, members));
            }
        }

        let output = Json::new().with("Responses", responses).with("UnprocessedKeys", unprocessed);
        Ok(consumed.report_all(output))
    }))
}

/// The part of a batch that reads the remaining keys in the same way.
fn request_for(keys: &[&Item], members: &Members) -> serde_json::Value {
    without_nulls(json!({
        "Keys": keys,
        "AttributesToGet": members.attributes_to_get,
        "ConsistentRead": members.consistent_read,
        "ExpressionAttributeNames": members.expression_attribute_names,
        "ProjectionExpression": members.projection_expression,
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TransactItem {
    get: Box<Members>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ItemResponse {
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<Item>,
}

pub(crate) fn transaction(call: &Call) -> Result<Request> {
    let input: Transaction<TransactItem> = body(call)?;
    let consumed = Consumed::new(input.return_consumed_capacity.as_deref())?;
    count("transactItems", input.transact_items.len(), TRANSACTION_ITEMS_MAX)?;
    let mut gets = Vec::new();
    for TransactItem { mut get } in input.transact_items {
        let reader = Reader { rate: 2.0, ..Reader::new(call, &mut get)? };
        gets.push((reader, required("key", get.key)?));
    }
    Ok(Request::reading(move |rows| {
        let mut consumed = consumed.clone();
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        let mut responses = Vec::new();
        for (reader, key) in &gets {
            let row = reader.row(rows, key)?;
            let (item, size) = reader.read(rows, &row, &mut consumed)?;
            if !seen.insert(row) {
                return Err(Error::invalid(DUPLICATE_ITEMS));
            }
            bytes += size;
            if bytes > TRANSACTION_BYTES_MAX {
                return Err(Error::invalid(TRANSACTION_TOO_LARGE));
            }
            responses.push(ItemResponse { item });
        }
        Ok(consumed.report_all(Json::new().with("Responses", responses)))
    }))
}
