//! Single items: values and their limits, what writes return, which rows they change, and time to
//! live.

use tristream_aws::Exception;

use super::*;

fn update(text: &str, more: Value) -> Value {
    merge(merge(key("k"), expression("UpdateExpression", text)), more)
}

fn nested(depth: usize) -> Value {
    (1..depth).fold(json!(1), |inner, _| json!([inner]))
}

#[test]
fn numbers_are_exact_and_normalized() {
    let mut store = Store::simple();
    let digits = "12345678901234567890123456789012345678";
    for (literal, expected) in [
        ("-0.0", "0".to_owned()),
        ("+001.2500", "1.25".into()),
        (".5", "0.5".into()),
        ("-5.E-3", "-0.005".into()),
        ("0e999999999", "0".into()),
        (&format!("{digits}000"), format!("{digits}000")),
        ("9.9e125", format!("99{:0<124}", "")),
        ("1e-130", format!("0.{:0<129}1", "")),
    ] {
        store.put(json!({"p": "k", "n": {"N": literal}}));
        assert_eq!(store.get("k")["n"]["N"], expected);
    }
    store.put(json!({"p": "k", "n": {"N": digits}}));
    store.ok("UpdateItem", update("ADD n :1", json!({})));
    assert_eq!(store.get("k")["n"]["N"], "12345678901234567890123456789012345679");
}

#[test]
fn bad_values_are_refused() {
    let mut store = Store::simple();
    let numbers = ["", ".", "-", "1e", "1_0", " 1", "--1", "NaN", "0x1", "١", "1e99999999999"];
    let numbers =
        numbers.map(|text| (json!({"N": text}), "cannot be converted to a numeric value"));
    for (value, expected) in numbers.into_iter().chain([
        (json!({"N": "1".repeat(39)}), "more than 38 significant digits"),
        (json!({"N": "1".repeat(1 << 20)}), "more than 38 significant digits"),
        (json!({"N": "1e126"}), "Number overflow"),
        (json!({"N": "-1e2000000000"}), "Number overflow"),
        (json!({"N": "1e-131"}), "Number underflow"),
        (json!({}), "Supplied AttributeValue is empty"),
        (json!({"S": null, "s": "x"}), "Supplied AttributeValue is empty"),
        (json!({"S": "", "N": "1"}), "more than one datatypes"),
        (json!({"NULL": false}), "must have the value of true"),
        (json!({"SS": []}), "may not be empty"),
        (json!({"NS": ["1", "1.0"]}), "contains duplicates"),
        (typed(nested(33)), "Nesting Levels have exceeded"),
        (typed(nested(100)), "Nesting Levels have exceeded"),
    ]) {
        store.invalid("PutItem", json!({"Item": {"p": {"S": "k"}, "v": value}}), expected);
    }
    store.put(json!({"p": "k", "v": nested(32), "m": {}}));
    store.invalid("UpdateItem", update("SET m.x = v", json!({})), "Nesting Levels have exceeded");
    for value in [json!({"S": 1}), json!({"B": "?"}), json!("text")] {
        store.fails("PutItem", json!({"Item": {"p": value}}), "SerializationException");
    }
    for body in ["", "[]", "{", "{} x"] {
        assert_eq!(store.send("GetItem", body).unwrap().code(), "SerializationException");
    }
}

#[test]
fn items_and_requests_are_limited_in_size() {
    let mut store = Store::simple();
    let sized = |bytes: usize| json!({"Item": item(json!({"p": "k", "v": "x".repeat(bytes - 3)}))});
    store.ok("PutItem", sized(409_600));
    store.invalid("PutItem", sized(409_601), "Item size has exceeded the maximum allowed size");
    store.invalid("PutItem", sized(4 << 20), "Request size has exceeded");
    store.invalid(
        "UpdateItem",
        update("SET n = :1", json!({})),
        "Item size to update has exceeded",
    );
    // The update ends at the second copy, before it would fail for the missing attribute.
    let copies = update("SET a = v, b = v, c = gone", json!({}));
    store.invalid("UpdateItem", copies, "Item size to update has exceeded");
    store.put(json!({"p": "k", "l": ["x".repeat(300_000)]}));
    let doubled = update("SET l = list_append(list_append(l, l), gone)", json!({}));
    store.invalid("UpdateItem", doubled, "Item size to update has exceeded");
    store.invalid("PutItem", json!({"Item": item(json!({"p": "k", "": 1}))}), "attribute name");
}

#[test]
fn keys_must_match_the_schema() {
    let mut store = Store::with(table(&["p:S", "r:B"], &[("idx", &["g:S"], "ALL")]));
    let r = json!({"B": "AA=="});
    store.put(json!({"p": "x".repeat(2048), "r": r}));
    for (plain, expected) in [
        (json!({"p": "k"}), "Missing the key r in the item"),
        (json!({"p": 1, "r": r}), "Type mismatch for key p expected: S actual: N"),
        (json!({"p": "", "r": r}), "cannot contain an empty string value. Key: p"),
        (json!({"p": "x".repeat(2049), "r": r}), "Size of hashkey has exceeded"),
        (json!({"p": "k", "r": {"B": "AAAA".repeat(342)}}), "range keys has exceeded"),
        (json!({"p": "k", "r": r, "g": 1}), "Type mismatch for Index Key g Expected: S Actual: N"),
        (json!({"p": "k", "r": r, "g": ""}), "cannot contain an empty string value. Key: g"),
    ] {
        store.invalid("PutItem", json!({"Item": item(plain)}), expected);
    }
    for operation in ["GetItem", "UpdateItem", "DeleteItem"] {
        for plain in [json!({"p": "k"}), json!({"p": 1, "r": r}), json!({"p": "k", "r": r, "x": 1})]
        {
            store.invalid(operation, json!({"Key": item(plain)}), "does not match the schema");
        }
        store.invalid(operation, json!({}), "Value null at 'key'");
        let elsewhere = merge(key("k"), json!({"TableName": "other"}));
        store.fails(operation, elsewhere, "ResourceNotFoundException");
    }
}

#[test]
fn writes_return_the_values_that_are_asked_for() {
    let old = json!({"p": "k", "a": 1, "b": 1, "m": {"x": 1, "y": 1}});
    let mut store = Store::simple();
    for (returns, expected) in [
        ("NONE", json!({})),
        ("ALL_OLD", json!({"Attributes": item(old.clone())})),
        ("ALL_NEW", json!({"Attributes": item(json!({"p": "k", "a": 1, "m": {"x": 2, "y": 1}}))})),
        ("UPDATED_OLD", json!({"Attributes": item(json!({"b": 1, "m": {"x": 1}}))})),
        ("UPDATED_NEW", json!({"Attributes": item(json!({"m": {"x": 2}}))})),
    ] {
        store.put(old.clone());
        let input = update("SET m.x = :2 REMOVE b", json!({"ReturnValues": returns}));
        assert_eq!(store.ok("UpdateItem", input), expected);
    }
    let put = |returns| json!({"Item": item(old.clone()), "ReturnValues": returns});
    assert_eq!(store.ok("PutItem", put("ALL_OLD"))["Attributes"]["a"]["N"], "1");
    store.invalid("PutItem", put("ALL_NEW"), "ReturnValues can only be ALL_OLD or NONE");
    store.invalid("PutItem", put("ALL"), "at 'returnValues'");

    let refused = merge(key("k"), expression("ConditionExpression", "a = :2"));
    let mut error = json!({
        "__type": "com.amazonaws.dynamodb.v20120810#ConditionalCheckFailedException",
        "message": "The conditional request failed",
    });
    assert_eq!(store.fails("DeleteItem", refused.clone(), "Conditional"), error);
    error["Item"] = item(old.clone());
    let refused = merge(refused, json!({"ReturnValuesOnConditionCheckFailure": "ALL_OLD"}));
    assert_eq!(store.fails("DeleteItem", refused, "Conditional"), error);

    let delete = merge(key("k"), json!({"ReturnValues": "ALL_OLD"}));
    assert_eq!(store.ok("DeleteItem", delete.clone())["Attributes"], item(old));
    assert_eq!(store.ok("DeleteItem", delete), json!({}));
    assert_eq!(store.ok("GetItem", key("k")), json!({}));
}

#[test]
fn an_update_creates_a_missing_item_unless_it_only_removes() {
    let mut store = Store::simple();
    let exists = json!({"ConditionExpression": "attribute_exists(p)"});
    store.fails("UpdateItem", update("SET a = :1", exists), "ConditionalCheckFailed");
    store.ok("UpdateItem", update("REMOVE a", json!({})));
    assert_eq!(store.get("k"), Value::Null);
    store.ok("UpdateItem", key("k"));
    assert_eq!(store.get("k"), item(json!({"p": "k"})));
}

#[test]
fn a_write_changes_only_the_rows_that_differ() {
    let mut store = Store::with(table(&["p:S"], &[("idx", &["g:S", "p:S"], "KEYS_ONLY")]));
    store.ok("UpdateTimeToLive", time_to_live(true));
    store.put(json!({"p": "k", "g": "k", "t": 1}));
    for (text, rows) in
        [("ADD n :1", 1), ("SET n = :1", 0), ("SET g = :he", 3), ("REMOVE g", 2), ("ADD t :1", 3)]
    {
        store.ok("UpdateItem", update(text, json!({})));
        assert_eq!(store.changes.len(), rows, "{text}");
    }
}

#[test]
fn consumed_capacity_is_reported() {
    let mut store = Store::with(table(&["p:S"], &[("idx", &["g:S"], "KEYS_ONLY")]));
    let plain = json!({"p": "k", "g": "k", "v": "x".repeat(5000)});
    let put = json!({"Item": item(plain), "ReturnConsumedCapacity": "INDEXES"});
    let expected = json!({
        "TableName": "tab", "CapacityUnits": 6.0, "Table": {"CapacityUnits": 5.0},
        "GlobalSecondaryIndexes": {"idx": {"CapacityUnits": 1.0}},
    });
    assert_eq!(store.ok("PutItem", put)["ConsumedCapacity"], expected);
    for (operation, is_consistent, units) in [("GetItem", true, 2.0), ("Scan", false, 1.0)] {
        let input = json!({"ConsistentRead": is_consistent, "ReturnConsumedCapacity": "TOTAL"});
        let output = store.ok(operation, merge(key("k"), input));
        assert_eq!(output["ConsumedCapacity"], json!({"TableName": "tab", "CapacityUnits": units}));
    }
}

#[test]
fn items_expire_in_the_order_of_their_time_to_live() {
    let mut store = Store::simple();
    let now = NOW.seconds();
    store.put(json!({"p": "earlier", "t": now - 10}));
    assert_eq!(
        store.ok("DescribeTimeToLive", json!({}))["TimeToLiveDescription"],
        json!({"TimeToLiveStatus": "DISABLED"})
    );
    store.invalid("UpdateTimeToLive", time_to_live(false), "already disabled");
    assert_eq!(store.ok("UpdateTimeToLive", time_to_live(true)), time_to_live(true));
    store.invalid("UpdateTimeToLive", time_to_live(true), "already enabled");
    assert_eq!(
        store.ok("DescribeTimeToLive", json!({}))["TimeToLiveDescription"],
        json!({"TimeToLiveStatus": "ENABLED", "AttributeName": "t"})
    );
    store.put(json!({"p": "renewed", "t": now - 20}));
    let kept = json!({"renewed": now + 9, "now": now, "ancient": 1, "negative": -1, "text": "1"});
    for (p, t) in kept.as_object().unwrap() {
        store.put(json!({"p": p, "t": t}));
    }
    store.put(json!({"p": "later", "t": now as f64 - 0.5}));
    store.expire(NOW, 1).unwrap();
    assert!(store.get("earlier").is_null());
    assert!(!store.get("later").is_null());
    store.expire(NOW, 100).unwrap();
    assert!(store.get("later").is_null());
    store.ok("UpdateTimeToLive", time_to_live(false));
    store.expire(Timestamp(NOW.0 + 60_000), 100).unwrap();
    assert_eq!(store.ok("Scan", json!({}))["Count"], 5);
}

#[test]
fn expiry_reads_no_other_items_and_limits_its_changes() {
    let mut store = Store::simple();
    store.ok("UpdateTimeToLive", time_to_live(true));
    store.put(json!({"p": "other"}));
    let row = store.changes.keys().next().unwrap().clone();
    store.rows.insert(row, Bytes::from_static(b"\xff"));
    for n in 0..200 {
        store.put(json!({"p": format!("{n:\0<2048}"), "t": NOW.seconds() - 1}));
    }
    store.expire(NOW, 1000).unwrap();
    assert!((200..300).contains(&store.changes.len()), "{}", store.changes.len());
}

#[test]
fn exceptions_have_dynamodbs_namespaces() {
    for (exception, kind, code) in [
        (Exception::serialization(), "com.amazon.coral.service#", "SerializationException"),
        (Exception::unavailable(), "com.amazon.coral.service#", "ServiceUnavailableException"),
        (Exception::new("Novel"), "com.amazonaws.dynamodb.v20120810#", "UnknownError"),
    ] {
        let response = Response::from(exception.clone().with_message("#\"x"));
        assert_eq!((response.status, response.code()), (exception.status.as_u16(), code));
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(body, json!({"__type": format!("{kind}{}", exception.name), "message": "#\"x"}));
    }
}
