//! PutItem, UpdateItem, DeleteItem, BatchWriteItem and TransactWriteItems.
//!
//! Batches and transactions write item by item. If one item fails, `Request::run` drops the changes
//! of all.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::json;
use tristream_aws::Exception;
use tristream_aws::validate::Text;

use super::members::{Batch, Members, Transaction};
use super::{
    DUPLICATE_ITEMS, DUPLICATE_KEYS, PAGE_BYTES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_ITEMS_MAX,
    TRANSACTION_TOO_LARGE,
};
use crate::capacity::Consumed;
use crate::error::{Error, Result};
use crate::expression::{Condition, Update, too_large};
use crate::input::{TableName, body, check, count, one_of, required};
use crate::layout::Table;
use crate::response::{Json, without_nulls};
use crate::value::{ITEM_BYTES_MAX, Item, NAME_BYTES_MAX, item_size};
use crate::{Call, Draft, Request, store};

const BATCH_ITEMS_MAX: usize = 25;
/// The most bytes of rows that one request writes. Indexes multiply the bytes of its items.
const CHANGES_BYTES_MAX: usize = 16 << 20;
const CONDITION_FAILED: &str = "The conditional request failed";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Put,
    Update,
    Delete,
    Check,
}

/// The write of one item.
struct Write {
    kind: Kind,
    table: TableName,
    /// The item of a put, or the key of any other write.
    item: Item,
    update: Update,
    condition: Option<Condition>,
    returns_old_on_failure: bool,
}

enum Outcome {
    Done {
        old: Option<Item>,
        new: Option<Item>,
    },
    /// The condition does not hold. The item is there if it exists and the request asks for it.
    Failed(Option<Item>),
}

/// What the writes of a request have done so far.
struct Progress {
    consumed: Consumed,
    rate: f64,
    /// The bytes of the changed rows.
    row_bytes: usize,
    /// The sizes of the items, each before or after its write, whichever is larger.
    item_bytes: usize,
    rows: BTreeSet<Vec<u8>>,
}

impl Progress {
    fn new(consumed: &Consumed, rate: f64) -> Progress {
        Progress {
            consumed: consumed.clone(),
            rate,
            row_bytes: 0,
            item_bytes: 0,
            rows: BTreeSet::new(),
        }
    }

    /// Refuses a second write of one item with this message, and a request that has written too
    /// much.
    fn finish_item(&mut self, row: Vec<u8>, duplicate: &str) -> Result<()> {
        if !self.rows.insert(row) {
            return Err(Error::invalid(duplicate));
        }
        if self.row_bytes > CHANGES_BYTES_MAX {
            return Err(Error::invalid(
                "The request would write more than 16 MiB to tables and indexes. Split it.",
            ));
        }
        Ok(())
    }
}

impl Write {
    fn new(call: &Call, kind: Kind, members: &mut Members) -> Result<Write> {
        let resolve = if kind == Kind::Check { TableName::to_read } else { TableName::to_write };
        let table = resolve(call, members.table_name.take())?;
        let item = match kind {
            Kind::Put => required("item", members.item.take())?,
            _ => required("key", members.key.take())?,
        };
        if kind == Kind::Put {
            check_item(&item, || {
                Error::invalid("Item size has exceeded the maximum allowed size")
            })?;
        }
        let on_failure = members.return_values_on_condition_check_failure.as_deref();
        one_of("returnValuesOnConditionCheckFailure", on_failure, &["ALL_OLD", "NONE"])?;
        let returns_old_on_failure = on_failure == Some("ALL_OLD");
        let (update, condition) = members.trees(|trees| {
            let update = if kind == Kind::Update { trees.update()? } else { Update::default() };
            Ok((update, trees.condition()?))
        })?;
        Ok(Write { kind, table, item, update, condition, returns_old_on_failure })
    }

    /// The table, and the key of the item's row.
    fn locate(&self, rows: &Draft<'_>) -> Result<(Table, Vec<u8>)> {
        let table = self.table.load_for_items(rows)?;
        let row = match self.kind {
            Kind::Put => table.row_of_item(None, &self.item)?,
            _ => table.row_of_key(None, &self.item)?,
        };
        if let Some(key) = table.keys.iter().find(|key| self.update.mentions(&key.name)) {
            return Err(Error::parameter(format!(
                "Cannot update attribute {}. This attribute is part of the key",
                key.name
            )));
        }
        Ok((table, row))
    }

    fn run(
        &self,
        rows: &mut Draft<'_>,
        table: &Table,
        row: &[u8],
        progress: &mut Progress,
    ) -> Result<Outcome> {
        let old = store::item(rows, row)?;
        let old_size = old.as_ref().map_or(0, item_size);
        progress.item_bytes += old_size;
        if let Some(condition) = &self.condition
            && !condition.holds(old.as_ref().unwrap_or(&Item::new()))
        {
            let returned = if self.returns_old_on_failure { old } else { None };
            return Ok(Outcome::Failed(returned));
        }
        let new = match self.kind {
            Kind::Put => Some(self.item.clone()),
            Kind::Delete => None,
            Kind::Check => old.clone(),
            Kind::Update => {
                let new = self.update.apply(old.as_ref().unwrap_or(&self.item))?;
                check_item(&new, too_large)?;
                let has_item = old.is_some() || !self.update.only_removes();
                if has_item { Some(new) } else { None }
            }
        };
        if let Some(new) = &new {
            table.check_index_keys(old.as_ref(), new)?;
        }
        let written = store::replace(rows, table, row, old.as_ref(), new.as_ref());
        progress.row_bytes += written.bytes;
        let size = new.as_ref().map_or(0, item_size).max(old_size);
        progress.item_bytes += size - old_size;
        progress.consumed.write(&self.table.given, None, size, progress.rate);
        for (index, size) in written.index_rows {
            progress.consumed.write(&self.table.given, Some(index), size, 1.0);
        }
        Ok(Outcome::Done { old, new })
    }
}

fn check_item(item: &Item, too_large: fn() -> Error) -> Result<()> {
    if item.keys().any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
        return Err(Error::parameter("An attribute name must have between 1 and 65535 bytes"));
    }
    if item_size(item) > ITEM_BYTES_MAX { Err(too_large()) } else { Ok(()) }
}

pub(crate) fn put(call: &Call) -> Result<Request> {
    single(call, Kind::Put)
}

pub(crate) fn update(call: &Call) -> Result<Request> {
    single(call, Kind::Update)
}

pub(crate) fn delete(call: &Call) -> Result<Request> {
    single(call, Kind::Delete)
}

fn single(call: &Call, kind: Kind) -> Result<Request> {
    let mut members: Members = body(call)?;
    let write = Write::new(call, kind, &mut members)?;
    let consumed = members.consumed()?;

    let metrics = members.return_item_collection_metrics.as_deref();
    one_of("returnItemCollectionMetrics", metrics, &["SIZE", "NONE"])?;
    let returns = members.return_values;
    let choices = ["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"];
    one_of("returnValues", returns.as_deref(), &choices)?;
    if kind != Kind::Update && !matches!(returns.as_deref(), None | Some("NONE" | "ALL_OLD")) {
        return Err(Error::invalid("ReturnValues can only be ALL_OLD or NONE"));
    }

    Ok(Request::writing(move |rows, _| {
        let mut progress = Progress::new(&consumed, 1.0);
        let (table, row) = write.locate(rows)?;
        let (old, new) = match write.run(rows, &table, &row, &mut progress)? {
            Outcome::Done { old, new } => (old, new),
            Outcome::Failed(item) => {
                let failed = Exception::new("ConditionalCheckFailedException");
                let json = Json::exception(&failed.with_message(CONDITION_FAILED));
                return Err(Error::Refused(json.with_some("Item", item).into_response(400)));
            }
        };

        let attributes = match returns.as_deref() {
            Some("ALL_OLD") => old,
            Some("ALL_NEW") => new,
            Some("UPDATED_OLD") => old.map(|old| write.update.paths(true).apply(&old)),
            Some("UPDATED_NEW") => new.map(|new| write.update.paths(false).apply(&new)),
            _ => None,
        };
        let attributes = attributes.filter(|attributes| !attributes.is_empty());
        Ok(progress.consumed.report_one(Json::new().with_some("Attributes", attributes)))
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BatchItem {
    put_request: Option<Box<Members>>,
    delete_request: Option<Box<Members>>,
}

pub(crate) fn batch(call: &Call) -> Result<Request> {
    let input: Batch<Vec<BatchItem>> = body(call)?;
    let consumed = Consumed::new(input.return_consumed_capacity.as_deref())?;
    count("requestItems", input.request_items.len(), BATCH_ITEMS_MAX)?;
    if input.request_items.values().map(Vec::len).sum::<usize>() > BATCH_ITEMS_MAX {
        return Err(Error::invalid("Too many items requested for the BatchWriteItem call"));
    }

    let mut writes = Vec::new();
    for (name, items) in input.request_items {
        count("requestItems", items.len(), BATCH_ITEMS_MAX)?;
        for BatchItem { put_request, delete_request } in items {
            let (kind, Members { item, key, .. }) = match (put_request, delete_request) {
                (Some(put), None) => (Kind::Put, *put),
                (None, Some(delete)) => (Kind::Delete, *delete),
                _ => {
                    return Err(Error::invalid(
                        "A WriteRequest must contain exactly one of PutRequest and DeleteRequest",
                    ));
                }
            };
            let table_name = Some(name.clone());
            let mut members = Members { table_name, item, key, ..Members::default() };
            writes.push(Write::new(call, kind, &mut members)?);
        }
    }

    Ok(Request::writing(move |rows, _| {
        let mut progress = Progress::new(&consumed, 1.0);
        for write in &writes {
            let (table, row) = write.locate(rows)?;
            write.run(rows, &table, &row, &mut progress)?;
            progress.finish_item(row, DUPLICATE_KEYS)?;
        }
        Ok(progress.consumed.report_all(Json::new().with("UnprocessedItems", json!({}))))
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TransactItem {
    condition_check: Option<Box<Members>>,
    put: Option<Box<Members>>,
    update: Option<Box<Members>>,
    delete: Option<Box<Members>>,
}

impl TransactItem {
    fn into_write(self, call: &Call) -> Result<Write> {
        let (kind, mut members) = match (self.condition_check, self.put, self.update, self.delete) {
            (Some(check), None, None, None) => {
                required("conditionExpression", check.condition_expression.as_ref())?;
                (Kind::Check, check)
            }
            (None, Some(put), None, None) => (Kind::Put, put),
            (None, None, Some(update), None) => {
                required("updateExpression", update.update_expression.as_ref())?;
                (Kind::Update, update)
            }
            (None, None, None, Some(delete)) => (Kind::Delete, delete),
            _ => {
                return Err(Error::invalid(
                    "TransactItems can only contain one of Check, Put, Update or Delete",
                ));
            }
        };
        Write::new(call, kind, &mut members)
    }
}

pub(crate) fn transaction(call: &Call) -> Result<Request> {
    let input: Transaction<TransactItem> = body(call)?;
    let consumed = Consumed::new(input.return_consumed_capacity.as_deref())?;
    let token = input.client_request_token;
    check(|checks| checks.text("clientRequestToken", token.as_deref(), Text::new(1, 36)))?;
    count("transactItems", input.transact_items.len(), TRANSACTION_ITEMS_MAX)?;
    let writes = input.transact_items.into_iter().map(|item| item.into_write(call));
    let writes = writes.collect::<Result<Vec<_>>>()?;

    let request = Request::writing(move |rows, _| {
        let mut progress = Progress::new(&consumed, 2.0);
        let mut codes = Vec::new();
        let mut reasons = Vec::new();
        let mut returned_bytes = 0;

        for write in &writes {
            let (table, row) = write.locate(rows)?;
            let (code, message, item) = match write.run(rows, &table, &row, &mut progress) {
                Ok(Outcome::Done { .. }) => ("None", None, None),
                Ok(Outcome::Failed(item)) => {
                    ("ConditionalCheckFailed", Some(CONDITION_FAILED.to_owned()), item)
                }
                Err(Error::Invalid(message)) => ("ValidationError", Some(message), None),
                Err(error) => return Err(error),
            };
            progress.finish_item(row, DUPLICATE_ITEMS)?;
            if progress.item_bytes > TRANSACTION_BYTES_MAX {
                return Err(Error::invalid(TRANSACTION_TOO_LARGE));
            }

            // The caller keeps the response for repeated calls, so its items are limited like a
            // page.
            returned_bytes += item.as_ref().map_or(0, item_size);
            let item = if returned_bytes <= PAGE_BYTES_MAX { item } else { None };
            codes.push(code);
            reasons.push(without_nulls(json!({"Code": code, "Message": message, "Item": item})));
        }

        if codes.iter().all(|code| *code == "None") {
            return Ok(progress.consumed.report_all(Json::new()));
        }
        let message = format!(
            "Transaction cancelled, please refer cancellation reasons for specific reasons [{}]",
            codes.join(", ")
        );
        let canceled = Exception::new("TransactionCanceledException");
        let json = Json::exception(&canceled.with_message_in("Message", message));
        Err(Error::Refused(json.with("CancellationReasons", reasons).into_response(400)))
    });

    Ok(request.with_token(call, token))
}
