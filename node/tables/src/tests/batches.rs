//! Batches and transactions.

use super::*;

fn action(kind: &str, p: &str, more: Value) -> Value {
    json!({kind: merge(merge(key(p), json!({"TableName": "tab"})), more)})
}

fn batch(requests: Value) -> Value {
    json!({"RequestItems": {"tab": requests}})
}

fn put_request(plain: Value) -> Value {
    json!({"PutRequest": {"Item": item(plain)}})
}

/// With `count` items, whose keys are the numbers from 0.
fn filled(count: usize, value: &Value) -> Store {
    let mut store = Store::simple();
    (0..count).for_each(|p| store.put(json!({"p": p.to_string(), "v": value})));
    store
}

fn actions(kind: &str, count: usize, more: &Value) -> Value {
    let all = (0..count).map(|p| action(kind, &p.to_string(), more.clone()));
    json!({"TransactItems": all.collect::<Value>()})
}

fn keys(count: usize) -> Value {
    (0..count).map(|p| key(&p.to_string())["Key"].take()).collect()
}

#[test]
fn a_batch_writes_all_of_its_items_or_none() {
    let mut store = filled(1, &json!(1));
    let put = put_request(json!({"p": "1"}));
    let delete = json!({"DeleteRequest": key("0")});
    for (requests, expected) in [
        (json!([put, delete, put]), "contains duplicates"),
        (json!([put, put_request(json!({"q": 1}))]), "Missing the key p"),
        (json!([put, {}]), "exactly one of PutRequest and DeleteRequest"),
        (json!([]), "length greater than or equal to 1"),
        (json!(vec![&put; 26]), "Too many items"),
    ] {
        store.invalid("BatchWriteItem", batch(requests), expected);
    }
    store.invalid("BatchWriteItem", json!({}), "Value null at 'requestItems'");
    let output = store.ok("BatchWriteItem", batch(json!([put, delete])));
    assert_eq!(output, json!({"UnprocessedItems": {}}));
    let output = store.ok("BatchGetItem", json!({"RequestItems": {ARN: {"Keys": keys(3)}}}));
    assert_eq!(output, json!({"Responses": {ARN: [{"p": {"S": "1"}}]}, "UnprocessedKeys": {}}));
}

#[test]
fn a_large_batch_returns_the_request_for_its_remaining_keys() {
    let mut store = filled(5, &json!("x".repeat(400_000)));
    let request = merge(json!({"Keys": keys(5)}), expression("ProjectionExpression", "p, #name"));
    let first = store.ok("BatchGetItem", batch(request));
    let second = store.ok("BatchGetItem", json!({"RequestItems": first["UnprocessedKeys"]}));
    assert_eq!(first["Responses"]["tab"], keys(3));
    assert_eq!(second["Responses"]["tab"], json!(keys(5).as_array().unwrap()[3..]));
    assert_eq!(second["UnprocessedKeys"], json!({}));
    let twice = json!({"RequestItems": {"tab": {"Keys": keys(1)}, ARN: {"Keys": keys(1)}}});
    store.invalid("BatchGetItem", twice, "contains duplicates");
    let many = json!({"RequestItems": {"tab": {"Keys": keys(100)}, "other": {"Keys": keys(1)}}});
    store.invalid("BatchGetItem", many, "Too many items");
}

#[test]
fn a_transaction_takes_effect_entirely_or_gives_its_reasons() {
    let mut store = filled(3, &json!(1));
    let transaction = |condition, update| {
        let returns = json!({"ReturnValuesOnConditionCheckFailure": "ALL_OLD"});
        json!({"ReturnConsumedCapacity": "TOTAL", "TransactItems": [
            {"Put": {"TableName": ARN, "Item": item(json!({"p": "3"}))}},
            action("ConditionCheck", "0", merge(expression("ConditionExpression", condition), returns)),
            action("Update", "1", expression("UpdateExpression", update)),
            action("Delete", "2", json!({})),
        ]})
    };
    let expected = "TransactionCanceledException: Transaction cancelled, please refer cancellation \
        reasons for specific reasons [None, ConditionalCheckFailed, ValidationError, None]";
    let error = store.fails("TransactWriteItems", transaction("v = :2", "ADD v :ss"), expected);
    let failed = json!({
        "Code": "ConditionalCheckFailed", "Message": "The conditional request failed",
        "Item": item(json!({"p": "0", "v": 1})),
    });
    assert_eq!(error["CancellationReasons"][0], json!({"Code": "None"}));
    assert_eq!(error["CancellationReasons"][1], failed);

    let output = store.ok("TransactWriteItems", transaction("v = :1", "ADD v :1"));
    assert_eq!(output["ConsumedCapacity"][1], json!({"TableName": "tab", "CapacityUnits": 6.0}));
    let read = actions("Get", 4, &json!({"ProjectionExpression": "v"}));
    assert_eq!(
        store.ok("TransactGetItems", read)["Responses"],
        json!([{"Item": {"v": {"N": "1"}}}, {"Item": {"v": {"N": "2"}}}, {}, {"Item": {}}])
    );
}

#[test]
fn bad_transactions_are_refused() {
    let mut store = Store::simple();
    let delete = action("Delete", "k", json!({}));
    let get = action("Get", "k", json!({}));
    for (items, expected) in [
        (json!([delete, delete]), "multiple operations on one item"),
        (json!([{}]), "can only contain one of"),
        (
            json!([action("Update", "k", json!({}))]),
            "Value null at 'transactItems.1.member.update.updateExpression'",
        ),
        (
            json!([action("ConditionCheck", "k", json!({}))]),
            "Value null at 'transactItems.1.member.conditionCheck.conditionExpression'",
        ),
        (json!(vec![&delete; 101]), "length less than or equal to 100"),
    ] {
        store.invalid("TransactWriteItems", json!({"TransactItems": items}), expected);
    }
    store.invalid("TransactGetItems", json!({"TransactItems": [get, get]}), "multiple operations");
    let elsewhere = action("Delete", "k", json!({"TableName": "other"}));
    let input = json!({"TransactItems": [delete, elsewhere]});
    store.fails("TransactWriteItems", input, "ResourceNotFoundException");

    let with_token = |token: &str| json!({"TransactItems": [delete], "ClientRequestToken": token});
    store.invalid("TransactWriteItems", with_token(""), "at 'clientRequestToken'");
    let body = with_token("once").to_string().into();
    let call = Call { operation: "TransactWriteItems".into(), body, ..store.caller };
    assert_eq!(Request::parse(&call).unwrap().token(), Some("once"));
}

#[test]
fn transactions_are_limited_in_what_they_read_write_and_return() {
    let mut store = filled(11, &json!("x".repeat(400_000)));
    store.invalid("TransactGetItems", actions("Get", 11, &json!({})), "cannot exceed 4MB");
    store.invalid("TransactWriteItems", actions("Delete", 11, &json!({})), "cannot exceed 4MB");
    let failing =
        json!({"ConditionExpression": "p = v", "ReturnValuesOnConditionCheckFailure": "ALL_OLD"});
    let error = store.fails("TransactWriteItems", actions("Delete", 4, &failing), "Canceled");
    let reasons = error["CancellationReasons"].as_array().unwrap();
    assert_eq!(reasons.iter().filter(|reason| reason.get("Item").is_some()).count(), 2);

    // JSON needs six bytes for this character.
    let mut store = filled(8, &json!("\u{1}".repeat(400_000)));
    store.invalid("TransactGetItems", actions("Get", 8, &json!({})), "would exceed 16 MiB");
}

#[test]
fn indexes_cannot_multiply_a_request_without_limit() {
    let names: Vec<_> = (0..20).map(|n| format!("idx{n}")).collect();
    let indexes: Vec<_> = names.iter().map(|name| (name.as_str(), &["p:S"][..], "ALL")).collect();
    let mut store = Store::with(table(&["p:S"], &indexes));
    let puts = ["a", "b", "c"].map(|p| put_request(json!({"p": p, "v": "x".repeat(300_000)})));
    store.invalid("BatchWriteItem", batch(json!(puts)), "more than 16 MiB");
    store.invalid("UpdateTable", add_index("more", &["p:S"], "ALL"), "per-table limit of 20");
}
