//! Runs the calls on the items of consumer groups, from any node.
//!
//! Invariant: no call creates the tables' Raft group merely to read. Must not know what the writes
//! mean.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_tables::Call;

use super::items::{self, Group, HEAD, Key, TABLE};
pub(super) use crate::router::tables::internal_calls::{read, run};
use crate::router::{Error, Router};

/// The items of a group. It exists only if [`Group::is_ready`].
#[boxed]
pub async fn load(router: &Router, key: &Key) -> Result<Group, Error> {
    let mut group = Group::default();
    let add = |item: &Value| group.add(item);
    read(router, (&key.account, &key.region), "Query", key.query(), add).await?;
    Ok(group)
}

/// The groups of all accounts and regions that have any item. Some may be deleted, or belong to
/// deleted streams.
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

/// Runs writes in order. Returns `false`, and omits the rest, if the condition of one does not
/// hold.
#[boxed]
pub async fn write(router: &Router, calls: Vec<Call>) -> Result<bool, Error> {
    for call in calls {
        if run(router, call).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
