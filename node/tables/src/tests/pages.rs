//! Query and Scan.

use super::*;

fn numbered() -> Store {
    let mut store = Store::with(table(&["p:S", "r:N"], &[("idx", &["g:S", "s:S"], "INCLUDE")]));
    for (r, s) in [(10, "hello"), (-1, "he"), (2, "hf"), (1, "hello"), (5, "h")] {
        store.put(json!({"p": "k", "r": r, "g": "k", "s": s, "x": r, "y": r}));
        store.put(json!({"p": "kk", "r": r}));
    }
    store
}

fn query(text: &str, more: Value) -> Value {
    merge(expression("KeyConditionExpression", text), more)
}

fn sort_keys(items: &[Value]) -> String {
    items.iter().map(|item| item["r"]["N"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn key_conditions_select_ranges_in_both_directions() {
    let mut store = numbered();
    for (text, expected) in [
        ("p = :k", "-1 1 2 5 10"),
        ("p = :he", ""),
        ("p = :k AND r = :2", "2"),
        ("(r < :2) and (p = :k)", "-1 1"),
        ("p = :k AND r <= :2", "-1 1 2"),
        ("p = :k AND r > :2", "5 10"),
        ("p = :k AND :2 <= r", "2 5 10"),
        ("p = :k AND r BETWEEN :1 AND :5", "1 2 5"),
        ("g = :k", "5 -1 1 10 2"),
        ("g = :k AND begins_with(s, :he)", "-1 1 10"),
        ("g = :k AND s = :hello", "1 10"),
        ("g = :k AND s > :he", "1 10 2"),
        ("g = :k AND s <= :he", "5 -1"),
    ] {
        for (is_forward, limit) in [(true, 100), (true, 1), (false, 2)] {
            let index = text.starts_with('g').then_some("idx");
            let more = json!({"IndexName": index, "ScanIndexForward": is_forward, "Limit": limit});
            let mut items = store.all("Query", query(text, more));
            if !is_forward {
                items.reverse();
            }
            assert_eq!(sort_keys(&items), expected, "{text}");
        }
    }
}

#[test]
fn the_limit_counts_items_before_the_filter() {
    let mut store = numbered();
    let more = json!({"FilterExpression": "s <> :k AND x = y AND size(s) > size(g)", "Limit": 4});
    let page = store.ok("Query", query("p = :k", merge(more, json!({"Select": "COUNT"}))));
    let last = item(json!({"p": "k", "r": 5}));
    assert_eq!(page, json!({"Count": 3, "ScannedCount": 4, "LastEvaluatedKey": last}));

    let test =
        |name, value| json!({"ComparisonOperator": name, "AttributeValueList": [typed(value)]});
    let filter = json!({"x": test("LT", json!(0)), "y": test("GT", json!(5))});
    let legacy = json!({
        "KeyConditions": {"p": test("EQ", json!("k")), "r": test("LE", json!(5))},
        "QueryFilter": filter, "ScanFilter": filter, "ConditionalOperator": "OR",
        "AttributesToGet": ["r"],
    });
    assert_eq!(store.all("Query", legacy.clone()), [item(json!({"r": -1}))]);
    assert_eq!(sort_keys(&store.all("Scan", legacy)), "-1 10");
}

#[test]
fn an_index_has_only_its_items_and_attributes() {
    let items = numbered().all("Scan", json!({"IndexName": "idx"}));
    assert_eq!(items.len(), 5);
    assert_eq!(items[0], item(json!({"p": "k", "r": 5, "g": "k", "s": "h", "x": 5})));
}

#[test]
fn a_page_ends_at_one_mebibyte() {
    let mut store = Store::simple();
    for p in ["a", "b", "c", "d", "e"] {
        store.put(json!({"p": p, "v": "x".repeat(300_000)}));
    }
    let input = json!({"ProjectionExpression": "p"});
    assert_eq!(store.ok("Scan", input.clone())["Count"], 4);
    assert_eq!(store.all("Scan", input).len(), 5);
}

#[test]
fn bad_queries_and_scans_are_refused() {
    let mut store = numbered();
    for (text, expected) in [
        ("r = :1", "missed key schema element: p"),
        ("p = :k AND x = :1", "missed key schema element: r"),
        ("p > :k", "Query key condition not supported"),
        ("p = r", "Query key condition not supported"),
        ("p = :1", "does not match schema type"),
        ("p = :k AND begins_with(r, :k)", "does not match schema type"),
        ("p = :k OR r = :1", "Invalid operator used in KeyConditionExpression: OR"),
        ("p = :k AND r <> :1", "Invalid operator used in KeyConditionExpression: <>"),
        ("p = :k AND r > :1 AND r < :5", "one condition per key"),
        ("p = :k AND r > :1 AND x < :5", "length 1 or 2 only"),
        ("p.x = :k", "nested attributes"),
    ] {
        store.invalid("Query", query(text, json!({})), expected);
    }

    let start = |plain| json!({"ExclusiveStartKey": item(plain)});
    for (more, expected) in [
        (json!({"FilterExpression": "NOT size(r) = x"}), "Primary key attribute: r"),
        (start(json!({"p": "kk", "r": 1})), "outside query boundaries"),
        (start(json!({"p": "k"})), "starting key is invalid"),
    ] {
        store.invalid("Query", query("p = :k", more), expected);
    }
    store.invalid("Query", json!({}), "Either the KeyConditions or KeyConditionExpression");

    let segment = json!({"Segment": 0, "TotalSegments": 1_000_000});
    for (input, expected) in [
        (json!({"Limit": 0}), "at 'limit'"),
        (json!({"IndexName": "other"}), "does not have the specified index: other"),
        (json!({"IndexName": "idx", "ConsistentRead": true}), "Consistent reads are not supported"),
        (json!({"IndexName": "idx", "Select": "ALL_ATTRIBUTES"}), "projection type is not ALL"),
        (json!({"Select": "ALL_PROJECTED_ATTRIBUTES"}), "using an IndexName"),
        (json!({"Select": "SPECIFIC_ATTRIBUTES"}), "Must specify"),
        (json!({"Select": "COUNT", "ProjectionExpression": "p"}), "Cannot specify"),
        (json!({"AttributesToGet": ["p", "p"]}), "Duplicate value"),
        (json!({"Segment": 0}), "The TotalSegments parameter is required"),
        (json!({"TotalSegments": 2}), "The Segment parameter is required"),
        (json!({"Segment": 2, "TotalSegments": 2}), "must be less than parameter TotalSegments"),
        (json!({"Segment": 0, "TotalSegments": 0}), "at 'totalSegments'"),
        (merge(segment, start(json!({"p": "k", "r": 1}))), "does not map to the provided segment"),
    ] {
        store.invalid("Scan", input, expected);
    }
}
