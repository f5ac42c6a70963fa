//! Runs the calls on the items of consumer groups, from any node.
//!
//! Invariant: no call creates the tables' Raft group merely to read. Must not know what the writes
//! mean.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_router::Error;
use tristream_tables::Call;

use super::items::{self, Group, HEAD, Key, TABLE};
use crate::tables::Tables;
pub(super) use crate::tables::internal_calls::{read, run};

/// The items of a group. It exists only if [`Group::is_ready`].
#[boxed]
pub async fn load(tables: &Tables, key: &Key) -> Result<Group, Error> {
    let mut group = Group::default();
    let add = |item: &Value| group.add(item);
    read(tables, (&key.account, &key.region), "Query", key.query(), add).await?;
    Ok(group)
}

/// The groups of all accounts and regions that have any item. Some may be deleted, or belong to
/// deleted streams.
#[boxed]
pub async fn list(tables: &Tables) -> Result<BTreeSet<Key>, Error> {
    let mut keys = BTreeSet::new();
    if tables.router.view().tables.is_none() {
        return Ok(keys);
    }
    let all = run(tables, items::call("", "", "ListAllTables", &json!({}))).await?;
    let mut listed = all.and_then(|all| all["Tables"].as_array().cloned()).unwrap_or_default();
    listed.retain(|table| table["TableName"] == TABLE);
    for table in &listed {
        let [account, region] = ["Account", "Region"].map(|it| table[it].as_str().unwrap_or(""));
        let scan = items::bind(json!({"ProjectionExpression": "#group"}), &Value::Null);
        let add =
            |item: &Value| Key::of_item(account, region, item).map(|key| _ = keys.insert(key));
        read(tables, (account, region), "Scan", scan, add).await?;
    }
    Ok(keys)
}

/// The number of groups in the account and region of `key`.
pub(super) async fn count(tables: &Tables, key: &Key) -> Result<usize, Error> {
    let scan = json!({"FilterExpression": "#item = :head", "ProjectionExpression": "#item"});
    let scan = items::bind(scan, &json!({":head": items::text(HEAD)}));
    let mut count = 0;
    let add = |_: &Value| {
        count += 1;
        Some(())
    };
    read(tables, (&key.account, &key.region), "Scan", scan, add).await?;
    Ok(count)
}

/// Runs writes in order. Returns `false`, and omits the rest, if the condition of one does not
/// hold.
#[boxed]
pub async fn write(tables: &Tables, calls: Vec<Call>) -> Result<bool, Error> {
    for call in calls {
        if run(tables, call).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
