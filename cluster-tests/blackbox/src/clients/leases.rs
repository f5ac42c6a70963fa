//! A table of leases, used through DynamoDB's API as the Kinesis Client Library uses its own.

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::clients::raw_http::{self, Answer};
use crate::clusters::admin::PATIENCE;

/// The name of the table.
pub const TABLE: &str = "leases";

/// Makes one attempt of a call. `headers` are added to those of the protocol.
pub async fn attempt(
    address: &str,
    operation: &str,
    body: &Value,
    headers: &[(&str, &str)],
) -> anyhow::Result<Answer> {
    let target = format!("DynamoDB_20120810.{operation}");
    let own = [("content-type", "application/x-amz-json-1.0"), ("x-amz-target", &target)];
    let headers = [&own, headers].concat();
    let body = serde_json::to_vec(body)?;
    raw_http::send(address, "POST", "/", &headers, &body, PATIENCE).await
}

/// Makes the call `id`, and repeats it after a server error, as an SDK does.
pub async fn call_as(
    address: &str,
    operation: &str,
    body: &Value,
    id: &str,
) -> anyhow::Result<Answer> {
    let until = Instant::now() + PATIENCE;
    loop {
        let answer = attempt(address, operation, body, &[("amz-sdk-invocation-id", id)]).await?;
        if answer.status < 500 || Instant::now() > until {
            return Ok(answer);
        }
        tokio::time::sleep(PATIENCE / 500).await;
    }
}

/// Makes a new call. Returns its output, or fails with its error.
pub async fn call(address: &str, operation: &str, body: Value) -> anyhow::Result<Value> {
    let answer = call_as(address, operation, &body, &rand::random::<u128>().to_string()).await?;
    let output = answer.json()?;
    ensure!(answer.status == 200, "{operation} at {address}: {} {output}", answer.status);
    Ok(output)
}

/// Creates the table.
pub async fn create(address: &str) -> anyhow::Result<()> {
    let table = json!({
        "TableName": TABLE,
        "KeySchema": [{ "AttributeName": "leaseKey", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "leaseKey", "AttributeType": "S" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    call(address, "CreateTable", table).await.map(drop)
}

/// The input of an UpdateItem that sets the checkpoint of a lease and raises its counter, if that
/// is `counter`. A lease that does not exist has the counter 0.
pub fn renewal(key: &str, counter: u64, checkpoint: &str) -> Value {
    json!({
        "TableName": TABLE,
        "Key": { "leaseKey": { "S": key } },
        "ConditionExpression": match counter {
            0 => "attribute_not_exists(leaseCounter) OR leaseCounter = :counter",
            _ => "leaseCounter = :counter",
        },
        "UpdateExpression": "SET leaseCounter = :counter + :one, checkpoint = :checkpoint",
        "ExpressionAttributeValues": {
            ":counter": { "N": counter.to_string() },
            ":one": { "N": "1" },
            ":checkpoint": { "S": checkpoint },
        },
    })
}

/// The counter and the checkpoint of a lease, if it exists.
pub async fn read(address: &str, key: &str) -> anyhow::Result<Option<(u64, String)>> {
    let input = json!({ "TableName": TABLE, "Key": { "leaseKey": { "S": key } } });
    let output = call(address, "GetItem", input).await?;
    let Some(item) = output.get("Item") else { return Ok(None) };
    let counter = item["leaseCounter"]["N"].as_str().context("the lease has no counter")?;
    Ok(Some((counter.parse()?, item["checkpoint"]["S"].as_str().unwrap_or_default().to_owned())))
}

/// Writes a lease into a table.
pub async fn put_lease(
    address: &str,
    key: &str,
    checkpoint: &str,
    owner: &str,
) -> anyhow::Result<()> {
    let item = json!({
        "leaseKey": { "S": key },
        "checkpoint": { "S": checkpoint },
        "checkpointSubSequenceNumber": { "N": "0" },
        "leaseCounter": { "N": "1" },
        "leaseOwner": { "S": owner },
    });
    call(address, "PutItem", json!({ "TableName": TABLE, "Item": item })).await.map(drop)
}
