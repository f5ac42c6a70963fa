//! The `TableDescription` of a table. Tables and indexes are active at once, and their sizes are
//! always current.

use std::collections::BTreeMap;
use std::io;

use md5::{Digest, Md5};
use serde_json::{Value, json};

use super::definition::WARM_DEFAULT;
use crate::layout::{self, Index, KeyAttribute, Table, Throughput};
use crate::response::without_nulls;
use crate::{Draft, store};

pub(super) fn describe(rows: &Draft<'_>, table: &Table, status: &str) -> io::Result<Value> {
    let (count, bytes) = measure(rows, table.id)?;
    let indexes = table.indexes.iter().map(|index| describe_index(rows, table, index));
    let indexes = indexes.collect::<io::Result<Vec<_>>>()?;
    let attributes = attribute_types(table).into_iter();
    let attributes = attributes.map(|(n, kind)| json!({"AttributeName": n, "AttributeType": kind}));
    let mode = if table.on_demand_since_ms.is_some() { "PAY_PER_REQUEST" } else { "PROVISIONED" };
    let description = json!({
        "TableName": table.name,
        "TableArn": table.arn(),
        "TableId": table_id(table),
        "TableStatus": status,
        "CreationDateTime": seconds(table.created_ms),
        "AttributeDefinitions": attributes.collect::<Vec<_>>(),
        "KeySchema": key_schema(&table.keys),
        "ItemCount": count,
        "TableSizeBytes": bytes,
        "GlobalSecondaryIndexes": Some(indexes).filter(|indexes| !indexes.is_empty()),
        "DeletionProtectionEnabled": table.is_protected,
        "BillingModeSummary": without_nulls(json!({
            "BillingMode": mode,
            "LastUpdateToPayPerRequestDateTime": table.on_demand_since_ms.map(seconds),
        })),
        "TableClassSummary": table.class.as_ref().map(|class| json!({"TableClass": class})),
    });
    Ok(with_throughput(description, &table.throughput))
}

fn describe_index(rows: &Draft<'_>, table: &Table, index: &Index) -> io::Result<Value> {
    let (count, bytes) = measure(rows, index.id)?;
    let projection = match (index.projects_all, &index.included[..]) {
        (true, _) => json!({"ProjectionType": "ALL"}),
        (false, []) => json!({"ProjectionType": "KEYS_ONLY"}),
        (false, names) => json!({"ProjectionType": "INCLUDE", "NonKeyAttributes": names}),
    };
    let description = json!({
        "IndexName": index.name,
        "IndexArn": format!("{}/index/{}", table.arn(), index.name),
        "IndexStatus": "ACTIVE",
        "KeySchema": key_schema(&index.keys),
        "Projection": projection,
        "ItemCount": count,
        "IndexSizeBytes": bytes,
    });
    Ok(with_throughput(description, &index.throughput))
}

fn with_throughput(mut description: Value, throughput: &Throughput) -> Value {
    let [read, write] = throughput.provisioned.first_chunk().unwrap_or(&[0, 0]);
    description["ProvisionedThroughput"] = json!({"ReadCapacityUnits": read, "WriteCapacityUnits": write, "NumberOfDecreasesToday": 0});
    if let [read, write] = throughput.on_demand[..] {
        description["OnDemandThroughput"] =
            json!({"MaxReadRequestUnits": read, "MaxWriteRequestUnits": write});
    }
    let [read, write] = throughput.warm.first_chunk().unwrap_or(&WARM_DEFAULT);
    description["WarmThroughput"] =
        json!({"ReadUnitsPerSecond": read, "WriteUnitsPerSecond": write, "Status": "ACTIVE"});
    without_nulls(description)
}

/// The number of items in a table or an index, and the bytes of their stored values.
fn measure(rows: &Draft<'_>, id: u64) -> io::Result<(usize, usize)> {
    store::with_prefix(rows, &layout::items_prefix(id))
        .try_fold((0, 0), |(count, bytes), row| Ok((count + 1, bytes + row?.1.len())))
}

/// The type of each attribute that is a key of the table or of an index.
pub(super) fn attribute_types(table: &Table) -> BTreeMap<&str, &str> {
    let keys = table.indexes.iter().flat_map(|index| &index.keys).chain(&table.keys);
    keys.map(|key| (key.name.as_str(), key.kind.as_str())).collect()
}

pub(super) fn key_schema(keys: &[KeyAttribute]) -> Value {
    let elements = keys.iter().zip(["HASH", "RANGE"]);
    elements.map(|(key, role)| json!({"AttributeName": key.name, "KeyType": role})).collect()
}

/// A UUID that differs for a table that is created again.
fn table_id(table: &Table) -> String {
    let digest = Md5::digest(format!("{} {} {}", table.arn(), table.id, table.created_ms));
    let hex = format!("{:032x}", u128::from_be_bytes(digest.into()));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}
