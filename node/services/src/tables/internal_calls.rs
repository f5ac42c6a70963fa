//! Runs the node's own calls on the tables, in DynamoDB's JSON, from any node.
//!
//! Invariant: [`read`] never creates the tables' Raft group. Must not know what the items mean.

use serde_json::Value;
use tristream_router::Error;
use tristream_tables::Call;

use super::Tables;

/// The table of the consumer groups of an account and region.
pub(crate) const GROUPS_TABLE: &str = "tristream.groups";

/// An internal call.
pub(crate) fn call(account: &str, region: &str, operation: &str, body: &Value) -> Call {
    Call {
        account: account.to_owned(),
        region: region.to_owned(),
        operation: operation.to_owned(),
        body: body.to_string().into(),
        is_internal: true,
    }
}

/// Passes the items of all pages to `add`, which returns `None` for a malformed one.
pub(crate) async fn read(
    tables: &Tables,
    (account, region): (&str, &str),
    operation: &str,
    mut request: Value,
    mut add: impl FnMut(&Value) -> Option<()>,
) -> Result<(), Error> {
    if tables.router.view().tables.is_none() {
        return Ok(());
    }
    while let Some(page) = run(tables, call(account, region, operation, &request)).await? {
        for item in page["Items"].as_array().into_iter().flatten() {
            add(item)
                .ok_or_else(|| Error::Damaged(format!("an item of {GROUPS_TABLE}: {item}")))?;
        }
        match page.get("LastEvaluatedKey") {
            Some(last) => request["ExclusiveStartKey"] = last.clone(),
            None => break,
        }
    }
    Ok(())
}

/// The output of a call, or `None` if a condition does not hold, or the table is missing or exists
/// already.
pub(crate) async fn run(tables: &Tables, call: Call) -> Result<Option<Value>, Error> {
    let response = Box::pin(tables.call(call, None, None)).await?;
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
