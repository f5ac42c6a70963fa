//! Properties of numbers, keys, pages and derived rows, for generated data.

use bigdecimal::BigDecimal;
use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::layout;
use crate::number::Number;

/// Literals of valid numbers, many of which are close to each other.
fn literal() -> impl Strategy<Value = String> {
    prop_oneof![
        "-?[019]{1,3}(\\.[019]{0,3})?",
        ("-?[1-9]\\.[0-9]{0,37}", -130..=125)
            .prop_map(|(digits, power)| format!("{digits}e{power}")),
    ]
}

fn decimal(text: &str) -> BigDecimal {
    text.parse().unwrap()
}

/// An item with few possible values in each attribute, so that writes often meet.
fn small_item() -> impl Strategy<Value = Value> {
    let parts = ("[ab]", 0..2, option::of("[ab]"), option::of(0..3_u64), 0..2, 0..2);
    parts.prop_map(|(p, r, g, t, x, y)| {
        let plain =
            json!({"p": p, "r": r, "g": g, "t": t.map(|t| NOW.seconds() - t), "x": x, "y": y});
        item(crate::response::without_nulls(plain))
    })
}

fn step() -> impl Strategy<Value = (&'static str, Value)> {
    (0..12, small_item(), small_item()).prop_map(|(choice, one, two)| {
        let key = json!({"TableName": "tab", "Key": {"p": one["p"], "r": one["r"]}});
        let update = |text| merge(key.clone(), expression("UpdateExpression", text));
        let put = json!({"TableName": "tab", "Item": two});
        match choice {
            0..3 => ("PutItem", put),
            3 => ("DeleteItem", key),
            4 => ("UpdateItem", update("SET g = p ADD x :1 REMOVE t")),
            5 => ("UpdateItem", update("SET t = t - :1 REMOVE g")),
            6 => {
                let items = json!([{"Put": put}, {"Update": update("SET y = x + :1")}]);
                ("TransactWriteItems", json!({"TransactItems": items}))
            }
            7 => {
                let requests = json!([{"PutRequest": put}, {"DeleteRequest": key}]);
                ("BatchWriteItem", json!({"RequestItems": {"tab": requests}}))
            }
            8 => ("UpdateTable", add_index("late", &["x:N", "g:S"], "ALL")),
            9 if one["x"] == two["x"] => ("UpdateTable", drop_index("late")),
            9 | 10 => ("UpdateTimeToLive", time_to_live(choice == 10)),
            _ => ("expire", Value::Null),
        }
    })
}

fn sorted(mut items: Vec<Value>) -> Vec<Value> {
    items.sort_by_cached_key(Value::to_string);
    items
}

/// Compares the indexes and the number of rows with what the items of the table imply.
fn check_derived_rows(store: &mut Store) {
    let items = store.all("Scan", json!({}));
    let mut rows = 3 + items.len();
    for (name, keys, projected) in [("idx", "g", "prgx"), ("late", "xg", "prgtxy")] {
        if store.call("Scan", json!({"IndexName": name})).0 != "ok" {
            continue;
        }
        let mut expected = items.clone();
        expected.retain(|item| keys.chars().all(|key| item.get(key.to_string()).is_some()));
        for item in &mut expected {
            item.as_object_mut().unwrap().retain(|name, _| projected.contains(name.as_str()));
        }
        rows += expected.len();
        assert_eq!(sorted(store.all("Scan", json!({"IndexName": name}))), sorted(expected));
    }
    if store.ok("DescribeTimeToLive", json!({})).to_string().contains("ENABLED") {
        rows += items.iter().filter(|item| item.get("t").is_some()).count();
    }
    assert_eq!(store.rows.len(), rows);
}

proptest! {
    #![proptest_config(seeded(500))]

    #[test]
    fn numbers_keep_their_value_and_order(a in literal(), b in literal()) {
        let left = Number::parse(&a).unwrap();
        let right = Number::parse(&b).unwrap();
        prop_assert_eq!(decimal(&left.to_string()), decimal(&a));
        prop_assert_eq!(left.as_bytes().cmp(right.as_bytes()), decimal(&a).cmp(&decimal(&b)));
        let both = [left.as_bytes(), right.as_bytes()].concat();
        prop_assert_eq!(Number::take(&mut &both[..]), Some(left.clone()));
        if let Ok(sum) = left.add(&right, false) {
            prop_assert_eq!(sum.add(&right, true), Ok(left));
        }
    }

    #[test]
    fn keys_sort_as_their_parts_do(parts in vec(vec(prop_oneof![0..3_u8, Just(255)], 0..3), 4)) {
        let key = |parts: &[Vec<u8>]| {
            let mut key = Vec::new();
            for part in parts {
                layout::push_key(&mut key, &crate::value::Value::B(part.clone()));
            }
            key
        };
        let (left, right) = parts.split_at(2);
        prop_assert_eq!(key(left).cmp(&key(right)), left.cmp(right));
    }
}

proptest! {
    #![proptest_config(seeded(30))]

    #[test]
    fn pages_and_segments_cover_each_item_once(
        keys in btree_set(("[ab\0]{1,3}", -2..3), 0..25),
        total in 1..8,
        limit in 1..5,
    ) {
        let mut store = Store::with(table(&["p:S", "r:N"], &[("idx", &["r:N"], "ALL")]));
        keys.iter().for_each(|(p, r)| store.put(json!({"p": p, "r": r})));
        let expected = sorted(keys.iter().map(|(p, r)| item(json!({"p": p, "r": r}))).collect());
        for index in [None, Some("idx")] {
            let input = json!({"IndexName": index, "TotalSegments": total, "Limit": limit});
            let segment = |n| store.all("Scan", merge(input.clone(), json!({"Segment": n})));
            prop_assert_eq!(&sorted((0..total).flat_map(segment).collect()), &expected);
        }
    }

    #[test]
    fn derived_rows_are_always_those_that_the_items_imply(steps in vec(step(), 30)) {
        let mut store = Store::with(table(&["p:S", "r:N"], &[("idx", &["g:S"], "INCLUDE")]));
        for (operation, input) in steps {
            match operation {
                "expire" => store.expire(NOW, 2).unwrap(),
                _ => drop(store.call(operation, input)),
            }
            check_derived_rows(&mut store);
        }
    }
}
