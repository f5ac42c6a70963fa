//! Lists all members of a refused request that violate DynamoDB's model, with their paths.
//!
//! The operations stop at the first violation. Invariant: this only rewords their error, so a valid
//! request costs nothing.

use serde_json::Value;
use tristream_aws::validate::{Checks, Text};

use crate::Call;
use crate::error::Error;
use crate::input::NAME;

/// A larger body keeps its first error, because its tree would take much memory.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Replaces a `ValidationException` with the list of all violations, if there are any.
pub(crate) fn complete(call: &Call, error: Error) -> Error {
    let mut checks = Checks::new();
    if matches!(error, Error::Invalid(_))
        && call.body.len() <= BODY_BYTES_MAX
        && let Ok(input) = serde_json::from_slice(&call.body)
    {
        structure(&mut checks, &call.operation, "", &input);
    }
    checks.finish().err().map_or(error, Error::from)
}

/// The required members of a structure, which is known by the operation or the member that holds
/// it.
fn required(holder: &str, path: &str) -> Option<&'static [&'static str]> {
    let is_index = path.starts_with("globalSecondaryIndexUpdates");
    Some(match holder {
        "CreateTable" => &["TableName", "KeySchema"],
        "DeleteTable"
        | "DescribeTable"
        | "DescribeTimeToLive"
        | "DescribeContinuousBackups"
        | "UpdateTable"
        | "Query"
        | "Scan" => &["TableName"],
        "Update" | "Delete" if is_index => &["IndexName"],
        "PutItem" | "Put" => &["TableName", "Item"],
        "GetItem" | "UpdateItem" | "DeleteItem" | "Get" | "Delete" => &["TableName", "Key"],
        "Update" => &["TableName", "Key", "UpdateExpression"],
        "ConditionCheck" => &["TableName", "Key", "ConditionExpression"],
        "BatchGetItem" | "BatchWriteItem" => &["RequestItems"],
        "TransactGetItems" | "TransactWriteItems" => &["TransactItems"],
        "KeysAndAttributes" => &["Keys"],
        "PutRequest" => &["Item"],
        "DeleteRequest" => &["Key"],
        "KeySchema" => &["AttributeName", "KeyType"],
        "AttributeDefinitions" => &["AttributeName", "AttributeType"],
        "GlobalSecondaryIndexes" | "Create" => &["IndexName", "KeySchema", "Projection"],
        "Projection" => &["ProjectionType"],
        "ProvisionedThroughput" => &["ReadCapacityUnits", "WriteCapacityUnits"],
        "UpdateTimeToLive" => &["TableName", "TimeToLiveSpecification"],
        "TimeToLiveSpecification" => &["Enabled", "AttributeName"],
        "UpdateContinuousBackups" => &["TableName", "PointInTimeRecoverySpecification"],
        "PointInTimeRecoverySpecification" => &["PointInTimeRecoveryEnabled"],
        "TagResource" => &["ResourceArn", "Tags"],
        "UntagResource" => &["ResourceArn", "TagKeys"],
        "Tags" => &["Key", "Value"],
        "ListTables" | "TransactItems" | "WriteRequests" | "GlobalSecondaryIndexUpdates" => &[],
        _ => return None,
    })
}

fn choices(member: &str) -> Option<&'static [&'static str]> {
    Some(match member {
        "AttributeType" => &["B", "N", "S"],
        "BillingMode" => &["PROVISIONED", "PAY_PER_REQUEST"],
        "ConditionalOperator" => &["OR", "AND"],
        "KeyType" => &["HASH", "RANGE"],
        "ProjectionType" => &["ALL", "INCLUDE", "KEYS_ONLY"],
        "ReturnConsumedCapacity" => &["INDEXES", "TOTAL", "NONE"],
        "ReturnItemCollectionMetrics" => &["SIZE", "NONE"],
        "ReturnValues" => &["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"],
        "ReturnValuesOnConditionCheckFailure" => &["ALL_OLD", "NONE"],
        "Select" => &["SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"],
        "TableClass" => &["STANDARD", "STANDARD_INFREQUENT_ACCESS"],
        _ => return None,
    })
}

/// `prefix` is empty or ends with a dot.
fn structure(checks: &mut Checks, holder: &str, prefix: &str, value: &Value) {
    let (Some(required), Some(members)) = (required(holder, prefix), value.as_object()) else {
        return;
    };
    let path = |name: &str| {
        let (first, rest) = name.split_at_checked(1).unwrap_or(("", name));
        format!("{prefix}{}{rest:.64}", first.to_lowercase())
    };
    for name in required {
        checks.required(&path(name), &members.get(*name).filter(|it| !it.is_null()));
    }
    for (name, value) in members {
        member(checks, name, &path(name), value);
    }
}

fn member(checks: &mut Checks, name: &str, path: &str, value: &Value) {
    let text = value.as_str();
    let number = value.as_i64();

    match (name, value) {
        (_, Value::Array(items)) => {
            let (min, max) = match name {
                "KeySchema" => (1, 2),
                "Keys" | "TransactItems" => (1, 100),
                "AttributesToGet" => (1, usize::MAX),
                _ => (0, usize::MAX),
            };
            checks.length(path, items.len(), &format_args!("[{} members]", items.len()), min, max);
            for (number, item) in (1..).zip(items) {
                structure(checks, name, &format!("{path}.{number}.member."), item);
            }
        }
        ("RequestItems", Value::Object(tables)) if path == "requestItems" => {
            for (table, request) in tables {
                let name = if request.is_array() { "WriteRequests" } else { "KeysAndAttributes" };
                member(checks, name, &format!("{path}.{table:.255}.member"), request);
            }
        }
        (_, Value::Object(_)) => structure(checks, name, &format!("{path}."), value),
        ("TableName", _) => checks.text(path, text.filter(|it| !it.starts_with("arn:")), NAME),
        ("IndexName" | "ExclusiveStartTableName", _) => checks.text(path, text, NAME),
        ("AttributeName", _) => checks.text(path, text, Text::new(1, 255)),
        ("ClientRequestToken", _) => checks.text(path, text, Text::new(1, 36)),
        ("Key", _) => checks.text(path, text, Text::new(1, 128)),
        ("Value", _) => checks.text(path, text, Text::new(0, 256)),
        ("Limit" | "ReadCapacityUnits" | "WriteCapacityUnits", _) => {
            checks.integer(path, number, 1, i64::MAX)
        }
        ("Segment", _) => checks.integer(path, number, 0, 999_999),
        ("TotalSegments", _) => checks.integer(path, number, 1, 1_000_000),
        ("RecoveryPeriodInDays", _) => checks.integer(path, number, 1, 35),
        _ => choices(name).into_iter().for_each(|names| checks.one_of(path, text, names)),
    }
}
