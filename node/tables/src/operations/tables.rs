//! CreateTable, UpdateTable, DeleteTable, DescribeTable, ListTables, and the cluster's own
//! ListAllTables.

use std::io;

use serde::Deserialize;
use serde_json::json;

use super::definition::{Definition, INDEXES_MAX, IndexUpdate};
use super::description::{self, attribute_types, key_schema};
use super::settings::{self, Named};
use crate::error::{Error, Result};
use crate::input::{NAME, TableName, body, check};
use crate::layout::{self, Index, Table};
use crate::response::Json;
use crate::{Call, Direction, Draft, Request, Rows, store};

/// The most tables of one account in one region. The cluster's own tables are created beyond it.
const ACCOUNT_TABLES_MAX: usize = 2500;
const CLUSTER_TABLES_MAX: usize = 5000;
const LISTED_MAX: i64 = 100;

pub(crate) fn create(call: &Call) -> Result<Request> {
    let mut input = Definition::parse(call)?;
    let name = TableName::to_write(call, input.table_name.take())?;
    let mut new = Table {
        account: call.account.clone(),
        region: call.region.clone(),
        name: name.name.clone(),
        keys: input.keys(input.key_schema.as_deref())?,
        ..Table::default()
    };

    for index in input.global_secondary_indexes.iter().flatten() {
        let index = input.index(index)?;
        check_new_index(&new, &index)?;
        new.indexes.push(index);
    }
    if attribute_types(&new).len() != input.attributes().len() {
        return Err(Error::parameter(
            "Number of attributes in KeySchema does not exactly match number of attributes \
             defined in AttributeDefinitions",
        ));
    }

    let tags = settings::checked_tags(input.tags.take().unwrap_or_default())?;
    let is_internal = call.is_internal;
    Ok(Request::writing(move |rows, now| {
        let mut table = Table { created_ms: now.0, ..new.clone() };
        input.apply_settings(&mut table, now)?;
        if rows.get(&name.key)?.is_some() {
            let message = format!("Table already exists: {}", table.name);
            return Err(Error::named("ResourceInUseException", message));
        }

        check_room(rows, layout::TABLES, CLUSTER_TABLES_MAX, "A cluster")?;
        if !is_internal {
            let prefix = layout::table_key(&table.account, &table.region, "");
            check_room(rows, &prefix, ACCOUNT_TABLES_MAX, "An account in one region")?;
        }

        table.id = store::next_id(rows)?;
        for index in &mut table.indexes {
            index.id = store::next_id(rows)?;
        }
        rows.put(layout::table_by_id_key(table.id), name.key.clone());
        settings::change_tags(rows, &table, |all| all.extend(tags.clone()))?;
        store::save_table(rows, &table);
        Ok(Json::new().with("TableDescription", description::describe(rows, &table, "ACTIVE")?))
    }))
}

fn check_room(rows: &Draft<'_>, prefix: &[u8], max: usize, owner: &str) -> Result<()> {
    if store::with_prefix(rows, prefix).try_fold(0, |count, row| row.map(|_| count + 1))? >= max {
        let message = format!("{owner} can have at most {max} tables. Delete unused tables.");
        return Err(Error::named("LimitExceededException", message));
    }
    Ok(())
}

fn check_new_index(table: &Table, index: &Index) -> Result<()> {
    if table.indexes.iter().any(|other| other.name == index.name) {
        let problem = format!("Attempting to create an index which already exists: {}", index.name);
        return Err(Error::parameter(problem));
    }
    if table.indexes.len() >= INDEXES_MAX {
        return Err(Error::parameter(format!(
            "GlobalSecondaryIndex count exceeds the per-table limit of {INDEXES_MAX}"
        )));
    }
    let types = attribute_types(table);
    match index.keys.iter().find(|key| types.get(&*key.name).is_some_and(|k| *k != key.kind)) {
        Some(key) => Err(Error::parameter(format!("Cannot change the type of key {}", key.name))),
        None => Ok(()),
    }
}

pub(crate) fn update(call: &Call) -> Result<Request> {
    let mut input = Definition::parse(call)?;
    let name = TableName::to_write(call, input.table_name.take())?;
    let updates = input.global_secondary_index_updates.take().unwrap_or_default();
    if updates.is_empty() && !input.has_settings() {
        return Err(Error::invalid(
            "At least one of ProvisionedThroughput, BillingMode, GlobalSecondaryIndexUpdates, \
             SSESpecification, TableClass or DeletionProtectionEnabled is required",
        ));
    }
    // Each of these goes through all rows of the table or the index.
    if updates.iter().filter(|update| update.update.is_none()).count() > 1 {
        return Err(Error::named(
            "LimitExceededException",
            "Subscriber limit exceeded: Only 1 online index can be created or deleted \
             simultaneously per table",
        ));
    }
    Ok(Request::writing(move |rows, now| {
        let mut table = name.load(rows)?;
        input.apply_settings(&mut table, now)?;
        for update in &updates {
            update_index(rows, &mut table, &input, update)?;
        }
        store::save_table(rows, &table);
        Ok(Json::new().with("TableDescription", description::describe(rows, &table, "ACTIVE")?))
    }))
}

fn update_index(
    rows: &mut Draft<'_>,
    table: &mut Table,
    input: &Definition,
    update: &IndexUpdate,
) -> Result<()> {
    let position = |table: &Table, name: &str| {
        table.indexes.iter().position(|index| index.name == name).ok_or_else(|| {
            let message = format!("Requested resource not found: Index: {name} not found");
            Error::named("ResourceNotFoundException", message)
        })
    };
    match (&update.create, &update.update, &update.delete) {
        (Some(create), None, None) => {
            let index = Index { id: store::next_id(rows)?, ..input.index(create)? };
            check_new_index(table, &index)?;
            store::fill_index(rows, table, &index)?;
            table.indexes.push(index);
            Ok(())
        }
        (None, Some(update), None) => {
            let at = position(table, &update.index_name)?;
            update.apply_settings(&mut table.indexes[at])
        }
        (None, None, Some(delete)) => {
            let at = position(table, &delete.index_name)?;
            Ok(store::clear(rows, table.indexes.remove(at).id)?)
        }
        _ => Err(Error::parameter(
            "A GlobalSecondaryIndexUpdate must contain exactly one of Create, Update and Delete",
        )),
    }
}

pub(crate) fn delete(call: &Call) -> Result<Request> {
    let name = TableName::to_write(call, body::<Named>(call)?.table_name)?;
    Ok(Request::writing(move |rows, _| {
        let table = name.load(rows)?;
        if table.is_protected {
            return Err(Error::invalid(
                "Resource cannot be deleted as it is currently protected against deletion. \
                 Disable deletion protection first.",
            ));
        }
        let description = description::describe(rows, &table, "DELETING")?;
        store::set_expiry_rows(rows, &table, false)?;
        for id in table.indexes.iter().map(|index| index.id).chain([table.id]) {
            store::clear(rows, id)?;
        }
        for key in [name.key.clone(), layout::table_by_id_key(table.id), layout::tags_key(table.id)]
        {
            rows.delete(key);
        }
        Ok(Json::new().with("TableDescription", description))
    }))
}

pub(crate) fn describe(call: &Call) -> Result<Request> {
    let name = TableName::to_read(call, body::<Named>(call)?.table_name)?;
    Ok(Request::reading(move |rows| {
        Ok(Json::new().with("Table", description::describe(rows, &name.load(rows)?, "ACTIVE")?))
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    exclusive_start_table_name: Option<String>,
    limit: Option<i64>,
}

pub(crate) fn list(call: &Call) -> Result<Request> {
    let Listing { exclusive_start_table_name: start, limit } = body(call)?;
    check(|checks| {
        checks.text("exclusiveStartTableName", start.as_deref(), NAME);
        checks.integer("limit", limit, 1, LISTED_MAX);
    })?;
    let limit = limit.unwrap_or(LISTED_MAX) as usize;
    let key = |name: &str| layout::table_key(&call.account, &call.region, name);
    let from = key(&(start.unwrap_or_default() + "\0"));
    let to = layout::after_prefix(&key(""));
    Ok(Request::reading(move |rows| {
        let tables = rows.scan(&from, &to, Direction::Forward).take(limit + 1);
        let names = tables.map(|row| Ok(layout::decode_table(&row?.1)?.name));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        let has_more = names.len() > limit;
        names.truncate(limit);
        let last = if has_more { names.last() } else { None };
        Ok(Json::new().with("TableNames", &names).with_some("LastEvaluatedTableName", last))
    }))
}

pub(crate) fn list_all(_: &Call) -> Result<Request> {
    Ok(Request::reading(|rows| {
        let tables = store::with_prefix(rows, layout::TABLES).map(|row| {
            let Table { account, region, name, keys, .. } = layout::decode_table(&row?.1)?;
            let keys = key_schema(&keys);
            Ok(json!({"Account": account, "Region": region, "TableName": name, "KeySchema": keys}))
        });
        Ok(Json::new().with("Tables", tables.collect::<io::Result<Vec<_>>>()?))
    }))
}
