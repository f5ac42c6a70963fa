//! Speaks DynamoDB's JSON for the table clients, and repeats a call as an SDK does.
//!
//! Invariant: all attempts of a call have one invocation id, and end within the time for which the
//! tables remember it. Must not know faults.

use std::time::Duration;

use anyhow::Context;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tristream_checker::history::tables::{Lease, Request, Response, Take};

use super::{Attempt, Response as Answer, Service, Silence, Testbed, ZONES};

const INDEX: &str = "by-owner";
/// Longer than a node holds a call.
const PATIENCE_MAX_MS: u64 = 9_000;
/// No attempt begins later, because the tables remember a call for a minute.
const REPEATS_FOR: Duration = Duration::from_secs(40);

/// Why a call has no response.
pub(super) enum Failure {
    /// No attempt had an effect.
    Refused,
    Unknown,
}

/// Makes a call, first at `node` and then at random ones. Returns the first response whose status
/// is below 500.
pub(super) async fn call<T: Testbed>(
    mut node: usize,
    (operation, mut body): (&str, Value),
    random: &mut SmallRng,
    testbed: &T,
) -> Result<Answer, Failure> {
    let invocation = format!("{:032x}", random.random::<u128>());
    let mut failure = Failure::Refused;
    if operation == "TransactWriteItems" {
        body["ClientRequestToken"] = json!(invocation);
    }
    let begun = Instant::now();
    for _ in (0..T::TABLE_ATTEMPTS).take_while(|_| begun.elapsed() < REPEATS_FOR) {
        // An impatient attempt loses its response, and may still be under way when the next one
        // arrives.
        let patience = Duration::from_millis(match random.random_range(0..10) {
            0 => random.random_range(1..60),
            1 => PATIENCE_MAX_MS,
            _ => 1_000,
        });
        let service = Service::DynamoDb;
        let body = &body;
        let invocation = Some(&*invocation);
        match testbed.send(node, Attempt { service, operation, body, invocation, patience }).await {
            Ok(answer) if answer.status < 500 => {
                let is_repeat = matches!(failure, Failure::Unknown);
                testbed.count("table_calls_repeated", u64::from(is_repeat));
                return Ok(answer);
            }
            Ok(Answer { status: 503, .. }) | Err(Silence::NotConnected) => {}
            _ => failure = Failure::Unknown,
        }
        sleep(Duration::from_millis(random.random_range(0..100))).await;
        node = random.random_range(0..ZONES);
    }
    Err(failure)
}

/// The body of a success, or of one of the `expected` exceptions. Any other response is an error.
pub(super) fn body<'a>(answer: &'a Answer, expected: &[&str]) -> anyhow::Result<&'a Value> {
    let is_expected = answer.status == 200 || expected.contains(&answer.exception());
    if is_expected && answer.body().is_object() { Ok(answer.body()) } else { Err(answer.error()) }
}

/// A table with a sparse index, as the KCL has it.
pub(super) fn create_table(table: &str) -> (&'static str, Value) {
    let text = |name| json!({"AttributeName": name, "AttributeType": "S"});
    let key = |name, kind| json!({"AttributeName": name, "KeyType": kind});
    let body = json!({
        "TableName": table,
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [text("leaseKey"), text("leaseOwner")],
        "KeySchema": [key("leaseKey", "HASH")],
        "GlobalSecondaryIndexes": [{
            "IndexName": INDEX,
            "KeySchema": [key("leaseOwner", "HASH"), key("leaseKey", "RANGE")],
            "Projection": {"ProjectionType": "KEYS_ONLY"},
        }],
    });
    ("CreateTable", body)
}

/// Replaces an item that no request reads.
pub(super) fn pad(table: &str, bytes: usize) -> (&'static str, Value) {
    let item = json!({"leaseKey": text("padding"), "padding": text("x".repeat(bytes))});
    ("PutItem", json!({"TableName": table, "Item": item}))
}

/// The operation and the body of a request.
pub(super) fn encode(table: &str, request: Request) -> (&'static str, Value) {
    let (operation, mut body) = match request {
        Request::Get(at) => ("GetItem", json!({"Key": key(at), "ConsistentRead": true})),
        Request::Scan => {
            let filter = "attribute_exists(leaseCounter)";
            ("Scan", json!({"FilterExpression": filter, "ConsistentRead": true}))
        }
        Request::Query(owner) => {
            let query = json!({
                "IndexName": INDEX,
                "KeyConditionExpression": "leaseOwner = :owner",
                "ExpressionAttributeValues": {":owner": text(owner)},
            });
            ("Query", query)
        }
        Request::Put(at, Lease { counter, owner }) => {
            let mut item = key(at);
            item["leaseCounter"] = number(counter);
            if let Some(owner) = owner {
                item["leaseOwner"] = text(owner);
            }
            ("PutItem", json!({"Item": item, "ReturnValues": "ALL_OLD"}))
        }
        Request::Delete(at) => ("DeleteItem", json!({"Key": key(at), "ReturnValues": "ALL_OLD"})),
        Request::Update(take) => {
            let mut body = update(table, take);
            body["ReturnValues"] = json!("ALL_NEW");
            ("UpdateItem", body)
        }
        Request::Transact(takes) => {
            let actions = takes.map(|take| json!({"Update": update(table, take)}));
            return ("TransactWriteItems", json!({"TransactItems": actions}));
        }
    };

    body["TableName"] = json!(table);
    (operation, body)
}

fn update(table: &str, Take { key: at, seen, owner }: Take) -> Value {
    let values =
        [(":one", Some(number(1))), (":seen", seen.map(number)), (":owner", owner.map(text))];
    let values: Value = values.into_iter().filter_map(|(name, it)| Some((name, it?))).collect();
    let change = owner.map_or("REMOVE leaseOwner", |_| "SET leaseOwner = :owner");
    json!({
        "TableName": table,
        "Key": key(at),
        "UpdateExpression": format!("{change} ADD leaseCounter :one"),
        "ConditionExpression":
            seen.map_or("attribute_not_exists(leaseKey)", |_| "leaseCounter = :seen"),
        "ExpressionAttributeValues": values,
        "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
    })
}

fn key(key: usize) -> Value {
    json!({"leaseKey": text(key)})
}

fn text(value: impl ToString) -> Value {
    json!({"S": value.to_string()})
}

fn number(value: u64) -> Value {
    json!({"N": value.to_string()})
}

/// The response to a request.
pub(super) fn decode(request: Request, answer: &Answer) -> anyhow::Result<Response> {
    let body = body(answer, &["ConditionalCheckFailedException", "TransactionCanceledException"])?;
    let list = |name: &str| body[name].as_array().into_iter().flatten();
    let items = [&body["Item"], &body["Attributes"]].into_iter().chain(list("Items"));
    let items = items.chain(list("CancellationReasons").map(|reason| &reason["Item"]));
    let items = items.filter(|item| !item.is_null());
    let response = match request {
        Request::Query(_) => items.map(key_of).collect::<Option<_>>().map(Response::Keys),
        _ => items.map(lease).collect::<Option<Vec<_>>>().map(|mut leases| {
            leases.sort_unstable();
            if answer.status == 200 { Response::Items(leases) } else { Response::Failed(leases) }
        }),
    };
    response.with_context(|| format!("the response to {request:?} has a malformed item: {body}"))
}

fn key_of(item: &Value) -> Option<usize> {
    item["leaseKey"]["S"].as_str()?.parse().ok()
}

fn lease(item: &Value) -> Option<(usize, Lease)> {
    let counter = item["leaseCounter"]["N"].as_str()?.parse().ok()?;
    let owner = item["leaseOwner"]["S"].as_str().map(str::parse).transpose().ok()?;
    Some((key_of(item)?, Lease { counter, owner }))
}
