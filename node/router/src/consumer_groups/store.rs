//! Runs the calls on the items of consumer groups, from any node.
//!
//! Invariant: no call creates the tables' Raft group merely to read. Must not know what the writes mean.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_tables::Call;

use super::items::{self, Group, HEAD, Key, TABLE};
use crate::router::{Error, Router};

/// The items of a group. It exists only if [`Group::is_ready`].
#[boxed]
pub async fn load(router: &Router, key: &Key) -> Result<Group, Error> {
    let mut group = Group::default();
    let add = |item: &Value| group.add(item);
    read(router, (&key.account, &key.region), "Query", key.query(), add).await?;
    Ok(group)
}

/// The groups of all accounts and regions that have any item. Some may be deleted, or belong to deleted streams.
#[boxed]
pub async fn list(router: &Router) -> Result<BTreeSet<Key>, Error> {
    let mut keys = BTreeSet::new();
    if router.view().tables.is_none() {
        return Ok(keys);
    }
    let all = run(router, items::call("", "", "ListAllTables", &json!({}))).await?;
    let mut tables = all.and_then(|all| all["Tables"].as_array().cloned()).unwrap_or_default();
    tables.retain(|table| table["TableName"] == TABLE);
    for table in &tables {
        let [account, region] = ["Account", "Region"].map(|it| table[it].as_str().unwrap_or(""));
        let scan = items::bind(json!({"ProjectionExpression": "#group"}), &Value::Null);
        let add =
            |item: &Value| Key::of_item(account, region, item).map(|key| _ = keys.insert(key));
        read(router, (account, region), "Scan", scan, add).await?;
    }
    Ok(keys)
}

/// The number of groups in the account and region of `key`.
pub(super) async fn count(router: &Router, key: &Key) -> Result<usize, Error> {
    let scan = json!({"FilterExpression": "#item = :head", "ProjectionExpression": "#item"});
    let scan = items::bind(scan, &json!({":head": items::text(HEAD)}));
    let mut count = 0;
    let add = |_: &Value| {
        count += 1;
        Some(())
    };
    read(router, (&key.account, &key.region), "Scan", scan, add).await?;
    Ok(count)
}

/// Runs writes in order. Returns `false`, and omits the rest, if the condition of one does not hold.
#[boxed]
pub async fn write(router: &Router, calls: Vec<Call>) -> Result<bool, Error> {
    for call in calls {
        if run(router, call).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Passes the items of all pages to `add`, which returns `None` for a malformed one.
pub(super) async fn read(
    router: &Router,
    (account, region): (&str, &str),
    operation: &str,
    mut request: Value,
    mut add: impl FnMut(&Value) -> Option<()>,
) -> Result<(), Error> {
    if router.view().tables.is_none() {
        return Ok(());
    }
    while let Some(page) = run(router, items::call(account, region, operation, &request)).await? {
        for item in page["Items"].as_array().into_iter().flatten() {
            add(item).ok_or_else(|| Error::Damaged(format!("an item of {TABLE}: {item}")))?;
        }
        match page.get("LastEvaluatedKey") {
            Some(last) => request["ExclusiveStartKey"] = last.clone(),
            None => break,
        }
    }
    Ok(())
}

/// The output of a call, or `None` if a condition does not hold, or the table is missing or exists already.
pub(super) async fn run(router: &Router, call: Call) -> Result<Option<Value>, Error> {
    let response = Box::pin(router.call_tables(call, None)).await?;
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let message = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
    match response.code() {
        "ok" => Ok(Some(body)),
        "ConditionalCheckFailedException"
        | "TransactionCanceledException"
        | "ResourceNotFoundException"
        | "ResourceInUseException" => Ok(None),
        code if response.status >= 500 => Err(Error::Unknown(format!("{code}: {message}"))),
        "ValidationException" => Err(Error::Invalid(message.to_owned())),
        code => Err(Error::StorageFull(format!("{code}: {message}"))),
    }
}
