//! The permissions that a call needs, by the rules of DynamoDB's integration with IAM.
//!
//! Invariant: a call that names its tables in any other way than is read here is refused.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use tristream_aws::{Exception, partition};

use crate::error::Result;
use crate::input::{TableName, body};
use crate::request::is_served;
use crate::{Call, Response};

/// An action without its prefix `dynamodb:`, and the ARN of its resource, or `None` for the
/// account.
pub type Permission = (String, Option<String>);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Names {
    table_name: Option<String>,
    index_name: Option<String>,
    resource_arn: Option<String>,
    request_items: Option<BTreeMap<String, IgnoredAny>>,
    transact_items: Option<Vec<BTreeMap<String, Value>>>,
}

/// The parts of a transaction, each of which needs the permission of the operation that it
/// resembles.
const PARTS: [&str; 5] = ["Put", "Update", "Delete", "Get", "ConditionCheck"];

/// The permissions that a call needs: at least one.
pub fn permissions(call: &Call) -> Result<Vec<Permission>, Response> {
    let internal = |_| Exception::internal().into();
    let mut found = on_tables(call).map_err(|it| it.into_response().unwrap_or_else(internal))?;
    found.extend(found.is_empty().then(|| (call.operation.clone(), None)));
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// The tags that a call sets, and the keys of those that it sets or removes. Its operation refuses
/// malformed ones.
pub fn request_tags(call: &Call) -> (BTreeMap<String, String>, Vec<String>) {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Added {
        tags: Vec<Tag>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Tag {
        key: String,
        value: String,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Removed {
        tag_keys: Vec<String>,
    }
    match call.operation.as_str() {
        "CreateTable" | "TagResource" => {
            let tags = body::<Added>(call).into_iter().flat_map(|it| it.tags);
            tags.map(|Tag { key, value }| ((key.clone(), value), key)).unzip()
        }
        "UntagResource" => {
            (BTreeMap::new(), body::<Removed>(call).map(|it| it.tag_keys).unwrap_or_default())
        }
        _ => Default::default(),
    }
}

fn on_tables(call: &Call) -> Result<Vec<Permission>> {
    let operation = call.operation.as_str();
    if !is_served(operation) || matches!(operation, "ListTables" | "DescribeLimits") {
        return Ok(Vec::new());
    }

    let Call { account, region, .. } = call;
    let on = |action: &str, given, suffix: &str| {
        let partition = partition::of(region);
        let name = TableName::to_read(call, given)?.name;
        let arn = format!("arn:{partition}:dynamodb:{region}:{account}:table/{name}{suffix}");
        Ok((action.to_owned(), Some(arn)))
    };

    let names: Names = body(call)?;
    match (operation, names.index_name) {
        ("BatchGetItem" | "BatchWriteItem", _) => names
            .request_items
            .into_iter()
            .flatten()
            .map(|(name, _)| on(operation, Some(name), ""))
            .collect(),
        ("TransactGetItems" | "TransactWriteItems", _) => {
            let parts = names.transact_items.into_iter().flatten().flatten();
            let parts =
                parts.filter(|(kind, part)| PARTS.contains(&kind.as_str()) && !part.is_null());
            let name = |part: &Value| part["TableName"].as_str().map(str::to_owned);
            parts.map(|(kind, part)| on(&format!("{kind}Item"), name(&part), "")).collect()
        }
        ("TagResource" | "UntagResource" | "ListTagsOfResource", _) => {
            Ok(vec![on(operation, names.resource_arn, "")?])
        }
        ("Query" | "Scan", Some(index)) => {
            Ok(vec![on(operation, names.table_name, &format!("/index/{index}"))?])
        }
        _ => Ok(vec![on(operation, names.table_name, "")?]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs(operation: &str, body: &'static str) -> Option<String> {
        let account = "1".repeat(12);
        let region = "r".to_owned();
        let call = Call {
            account,
            region,
            operation: operation.into(),
            body: body.into(),
            is_internal: false,
        };
        let text = |(action, arn): Permission| format!("{action} {}", arn.unwrap_or("*".into()));
        let texts: Vec<String> = permissions(&call).ok()?.into_iter().map(text).collect();
        Some(texts.join(", ").replace("arn:aws:dynamodb:r:111111111111:table/", ""))
    }

    #[test]
    fn every_table_of_a_call_needs_its_permission() {
        let by_arn =
            r#"{"TableName": "arn:aws:dynamodb:r:111111111111:table/one", "IndexName": "i"}"#;
        let transaction = r#"{"TransactItems": [{"Put": {"TableName": "one"}}, {"ConditionCheck": {"TableName": "two"}}]}"#;
        for (operation, body, expected) in [
            ("ListTables", r#"{"TableName": "one"}"#, Some("ListTables *")),
            ("GetItem", by_arn, Some("GetItem one")),
            ("Query", by_arn, Some("Query one/index/i")),
            (
                "BatchGetItem",
                r#"{"RequestItems": {"one": {}, "two": {}}}"#,
                Some("BatchGetItem one, BatchGetItem two"),
            ),
            ("TransactWriteItems", transaction, Some("ConditionCheckItem two, PutItem one")),
            ("TransactWriteItems", r#"{"TransactItems": [{"Put": ["one"]}]}"#, None),
            ("TransactWriteItems", r#"{"TransactItems": [[{"TableName": "one"}]]}"#, None),
            ("GetItem", r#"{"TableName": "one", "TableName": "two"}"#, None),
        ] {
            assert_eq!(needs(operation, body).as_deref(), expected, "{operation} {body}");
        }
    }
}
