//! What conditions, updates and projections mean, as expressions and as legacy parameters, and
//! which are refused.

use super::*;

fn sample() -> Value {
    json!({
        "p": "k", "n": 5, "s": "hello", "b": {"B": "AAEC"}, "t": true, "z": null, "name": "k",
        "u": "é𝄞𝄞", "a.b": 1, "l": [1, "k", [2]], "m": {"x": 1, "y": {"w": 2}}, "ss": {"SS": ["a", "k"]},
        "ns": {"NS": ["1", "2"]},
    })
}

fn with_sample() -> Store {
    let mut store = Store::simple();
    store.put(sample());
    store
}

fn holds(input: Value) -> bool {
    match with_sample().call("DeleteItem", merge(key("k"), input)) {
        ("ok", _) => true,
        ("ConditionalCheckFailedException", _) => false,
        (_, error) => panic!("{error}"),
    }
}

/// Checks that an update changes and removes exactly these attributes of the sample.
#[track_caller]
fn check_update(input: Value, changed: Value, removed: &[&str]) {
    let mut store = with_sample();
    store.ok("UpdateItem", merge(key("k"), input.clone()));
    let mut expected = merge(sample(), changed);
    expected.as_object_mut().unwrap().retain(|name, _| !removed.contains(&name.as_str()));
    assert_eq!(store.get("k"), item(expected), "{input}");
}

#[test]
fn conditions_hold_as_in_dynamodb() {
    let hold = "n = :5; n <> :1; gone <> :1; s <> :1; n < :10; n <= :5; n > :2; n >= :5; :1 < n; \
        s > :he; b > :b; n BETWEEN :5 AND :10; n between :1 and :5; n IN (:1, :5); ns = :ns; \
        t = :true; z = :null; size(u) = :5; m.x = :1; m.y.w = :2; l[2][0] = :2; #dot = m.x; #name = :k; \
        attribute_exists(z); attribute_not_exists(m.gone); attribute_not_exists(l[3]); \
        attribute_not_exists(n.x); attribute_type(n, :N); begins_with(s, :he); begins_with(b, :b); \
        contains(s, :ell); contains(ss, :k); contains(ns, :2); contains(l, :k); contains(b, :b); \
        size(s) = :5; size (m) = :2; size(l) > size(ss); size(b) > :2; NOT n = :1; (n) = (:5); \
        n = :5 OR n = :1 AND n = :2; NOT n = :5 OR t = :true; (n = :5)AND(t = :true); \
        not (n = :1 or n = :2); ((n) = :5 AND (size(s)) IN (:5)); \n\tn=:5";
    let fail = "n = :1; gone = gone2; n <> :5; n < :5; n > :5; gone < :1; s > :1; s < :1; \
        l <= l; n BETWEEN :1 AND :2; n BETWEEN :10 AND :10; n IN (:1, :k); ss = :ss; m = :map; \
        attribute_exists(gone); attribute_not_exists(z); attribute_type(s, :N); \
        begins_with(s, :ell); begins_with(b, :he); contains(n, :5); contains(ss, :he); \
        contains(l, :2); size(n) >= :0; size(gone) = :0; (n = :5 OR n = :1) AND n = :2; \
        NOT n = :1 AND n = :2";
    for (texts, expected) in [(hold, true), (fail, false)] {
        for text in texts.split("; ") {
            assert_eq!(holds(expression("ConditionExpression", text)), expected, "{text}");
        }
    }
}

#[test]
fn updates_read_the_item_as_it_was() {
    for (text, changed, removed) in [
        ("SET n = :1, fresh = :map", json!({"n": 1, "fresh": {"x": 1}}), &[][..]),
        ("set n = s, s = n", json!({"n": "hello", "s": 5}), &[]),
        ("SET n = n + :tenth, x = (:1 - n)", json!({"n": 5.1, "x": -4}), &[]),
        ("SET n = if_not_exists(n, :1), x = if_not_exists(x, :1) + :1", json!({"x": 2}), &[]),
        ("SET l = list_append(:list, l)", json!({"l": [1, "k", 1, "k", [2]]}), &[]),
        ("SET l[9] = :10, l[0] = :0, l[7] = :5", json!({"l": [0, "k", [2], 5, 10]}), &[]),
        ("REMOVE l[0], l[2], l[3] SET l[1] = :5, l[8] = :0", json!({"l": [5, 0]}), &[]),
        ("SET m.y.v = :1 REMOVE m.x", json!({"m": {"y": {"v": 1, "w": 2}}}), &[]),
        ("REMOVE n, gone, #dot", json!({}), &["n", "a.b"]),
        ("ADD n :2, x :2, y :ss", json!({"n": 7, "x": 2, "y": {"SS": ["k", "z"]}}), &[]),
        ("ADD ss :ss", json!({"ss": {"SS": ["a", "k", "z"]}}), &[]),
        ("DELETE ss :ss, ns :ns, gone :ss", json!({"ss": {"SS": ["a"]}}), &["ns"]),
    ] {
        check_update(expression("UpdateExpression", text), changed, removed);
    }
}

#[test]
fn projections_select_parts_of_an_item() {
    for (input, expected) in [
        (expression("ProjectionExpression", "n, #dot, gone"), json!({"n": 5, "a.b": 1})),
        (expression("ProjectionExpression", "l[2][0], l[7], l[0]"), json!({"l": [1, [2]]})),
        (expression("ProjectionExpression", "m.y.w, m.x.v, n[0]"), json!({"m": {"y": {"w": 2}}})),
        (expression("ProjectionExpression", "m.gone"), json!({})),
        (json!({"AttributesToGet": ["a.b", "name"]}), json!({"a.b": 1, "name": "k"})),
    ] {
        assert_eq!(with_sample().ok("GetItem", merge(key("k"), input))["Item"], item(expected));
    }
}

#[test]
fn bad_expressions_are_refused_with_their_cause() {
    let conditions = r#" -> Invalid ConditionExpression: The expression can not be empty;
        n = = :1 -> Invalid ConditionExpression: Syntax error; token: "=", near: "= = :1"
        n = -> token: "<EOF>", near: "="
        n = :1 s -> token: "s"
        (n = :1 -> token: "<EOF>"
        n = 1 -> token: "1"
        ü = :1 -> token: "ü"
        l[-1] = :1 -> token: "-"
        l[99999999999999999999] = :1 -> Syntax error
        n + :1 = :2 -> token: "+"
        ((n = :1)) -> redundant parentheses
        m.Name = :1 -> reserved keyword: Name
        #other = :1 -> is not defined; attribute name: #other
        n = :other -> is not defined; attribute value: :other
        Contains(s, :k) -> Invalid function name; function: Contains
        if_not_exists(n, :1) = :1 -> not allowed to be used this way
        attribute_exists(n, s) -> number of operands: 2
        attribute_exists(:1) -> requires a document path
        size(:k) = :1 -> requires a document path
        attribute_type(n, :k) -> Invalid attribute type name found; type: k
        begins_with(s, :1) -> begins_with, operand type: N
        n < :true -> <, operand type: BOOL
        n BETWEEN :5 AND :1 -> upper bound to be greater
        n BETWEEN :5 AND :k -> same data type"#;

    let updates = r#"n = :1 -> Invalid UpdateExpression: Syntax error; token: "n"
        SET n = :1 SET s = :1 -> The "SET" section can only be used once
        SET n = :1 + :1 + :1 -> token: "+"
        SET n = size(s) -> not allowed to be used this way
        SET m.x = :1 REMOVE m -> overlap with each other; must remove or rewrite one of these paths; path one: [m], path two: [m, x]
        REMOVE m.x, m[0] -> conflict with each other
        SET n = :k + :1 -> +, operand type: S
        SET l = list_append(l, :1) -> list_append, operand type: N
        SET n = if_not_exists(:1, :1) -> requires a document path
        ADD s :k -> ADD, operand type: S
        DELETE n :1 -> DELETE, operand type: N
        ADD n n -> Syntax error
        SET p = :k -> Cannot update attribute p. This attribute is part of the key
        SET n = gone -> refers to an attribute that does not exist
        SET gone.x = :1 -> invalid for update
        REMOVE n[0] -> invalid for update
        SET l[3] = :map, l[4].x = :1 -> invalid for update
        SET n = s + :1 -> incorrect data type
        SET l = list_append(l, s) -> incorrect data type
        ADD ss :ns -> incorrect data type
        SET n = :huge + :huge -> Number overflow
        SET n = :huge + :1 -> more than 38 significant digits"#;

    for (operation, parameter, cases) in [
        ("DeleteItem", "ConditionExpression", conditions),
        ("UpdateItem", "UpdateExpression", updates),
        ("GetItem", "ProjectionExpression", "n, n -> overlap\nn, -> <EOF>\n:1 -> Syntax error"),
    ] {
        for (text, expected) in cases.lines().map(|line| line.split_once(" -> ").unwrap()) {
            let input = merge(key("k"), expression(parameter, text.trim()));
            with_sample().invalid(operation, input, expected);
        }
    }
}

#[test]
fn expressions_are_limited_in_length_and_depth() {
    let padded = |bytes: usize| format!("{:bytes$}", "n = :5");
    let nested = |depth| format!("{}n = :5{}", "(n=:5 OR ".repeat(depth), ")".repeat(depth));
    let choices = |count: usize| format!("n IN ({})", vec![":5"; count].join(","));
    let tests = |count: usize| vec!["n=:5"; count].join(" OR ");
    let path = |steps| format!("m{} <> :5", ".x".repeat(steps));
    let negated = |count| format!("{}n = :5", "NOT ".repeat(count));
    for (longest, longer, expected) in [
        (padded(4096), padded(4097), "expression size: 4097"),
        (nested(100), nested(101), "more than 100 nesting levels"),
        (negated(100), negated(1000), "more than 100 nesting levels"),
        (nested(1), "(".repeat(4096), "more than 100 nesting levels"),
        (nested(1), "size(".repeat(800), "more than 100 nesting levels"),
        (choices(100), choices(101), "too many operands"),
        (tests(300), tests(301), "more than 300 operators"),
        (path(31), path(32), "too many nesting levels"),
    ] {
        assert!(holds(expression("ConditionExpression", &longest)));
        let input = merge(key("k"), expression("ConditionExpression", &longer));
        with_sample().invalid("DeleteItem", input, expected);
    }
}

#[test]
fn placeholders_must_be_well_formed_and_used() {
    let names = "ExpressionAttributeNames";
    let values = "ExpressionAttributeValues";
    let test = "ConditionExpression";
    for (input, expected) in [
        (json!({test: "n = s", names: {"#a": "a"}}), "Names unused in expressions: keys: {#a}"),
        (json!({test: "n = s", values: {":a": typed(json!(1))}}), "Values unused in expressions"),
        (json!({names: {"#a": "a"}}), "can only be specified when using expressions"),
        (json!({test: "n = s", names: {}}), "ExpressionAttributeNames must not be empty"),
        (json!({test: "n = s", names: {"a": "a"}}), "invalid key: Syntax error; key: \"a\""),
        (json!({test: "n = s", names: {format!("#{:a<255}", ""): "a"}}), "The key is too long"),
        (json!({test: "n = #a", names: {"#a": ""}}), "contains invalid value"),
        (
            json!({test: "n = s", "AttributeUpdates": {}}),
            "Non-expression parameters: {AttributeUpdates} Expression parameters: {ConditionExpression}",
        ),
    ] {
        with_sample().invalid("UpdateItem", merge(key("k"), input), expected);
    }
}

#[test]
fn legacy_conditions_hold_as_in_dynamodb() {
    let test = |operator: &str, values: Value| json!({"ComparisonOperator": operator, "AttributeValueList": typed(values)["L"]});
    for (name, entry, expected) in [
        ("n", json!({"Value": {"N": "5.0"}}), true),
        ("a.b", json!({"Value": {"N": "1"}, "Exists": true}), true),
        ("n", json!({"Exists": false}), false),
        ("gone", json!({"Exists": false}), true),
        // The form of KCL 1's checkpoints.
        ("s", json!({"ComparisonOperator": "NE", "Value": {"S": "SHARD_END"}}), true),
        ("s", json!({"ComparisonOperator": "NE", "Value": {"S": "hello"}}), false),
        ("gone", test("NE", json!([1])), true),
        ("n", test("LT", json!([5])), false),
        ("n", test("LE", json!([5])), true),
        ("n", test("GT", json!([5])), false),
        ("n", test("GE", json!([5])), true),
        ("n", test("IN", json!([4, 5])), true),
        ("n", test("BETWEEN", json!([4, 6])), true),
        ("z", test("NULL", json!([])), false),
        ("z", json!({"ComparisonOperator": "NOT_NULL"}), true),
        ("s", test("BEGINS_WITH", json!(["he"])), true),
        ("ss", test("CONTAINS", json!(["k"])), true),
        ("ss", test("NOT_CONTAINS", json!(["x"])), true),
        ("gone", test("NOT_CONTAINS", json!(["x"])), false),
    ] {
        assert_eq!(holds(json!({"Expected": {name: entry}})), expected, "{name} {entry}");
    }

    let one_holds = json!({"n": {"Exists": false}, "gone": {"Exists": false}});
    assert!(!holds(json!({"Expected": one_holds})));
    assert!(holds(json!({"Expected": one_holds, "ConditionalOperator": "OR"})));

    for (entry, expected) in [
        (json!({}), "Value must be provided when Exists is null for Attribute: n"),
        (json!({"Exists": true}), "Value must be provided when Exists is true"),
        (
            json!({"Exists": false, "Value": {"N": "1"}}),
            "Value cannot be used when Exists is false",
        ),
        (json!({"Exists": true, "ComparisonOperator": "NULL"}), "cannot be used together"),
        (json!({"AttributeValueList": []}), "can only be used with a ComparisonOperator"),
        (test("EQ", json!([1, 2])), "Invalid number of argument(s) for the EQ"),
        (test("LT", json!([true])), "LT is not valid for BOOL"),
        (test("LIKE", json!([1])), "enum value set"),
    ] {
        let input = merge(key("k"), json!({"Expected": {"n": entry}}));
        with_sample().invalid("DeleteItem", input, expected);
    }
}

#[test]
fn legacy_updates_put_add_and_delete() {
    let change = |action: &str, value: Value| json!({"Action": action, "Value": typed(value)});
    let changes = json!({
        "a.b": {"Value": {"N": "2"}}, "n": change("ADD", json!(1)), "l": change("ADD", json!([3])),
        "s": {"Action": "DELETE"}, "ss": change("DELETE", json!({"SS": ["a"]})),
    });
    let changed = json!({"a.b": 2, "n": 6, "l": [1, "k", [2], 3], "ss": {"SS": ["k"]}});
    check_update(json!({"AttributeUpdates": changes}), changed, &["s"]);
    for (entry, expected) in [
        (json!({"Action": "PUT"}), "Only DELETE action is allowed"),
        (change("ADD", json!("x")), "ADD action is not supported for the type S"),
        (change("DELETE", json!(1)), "DELETE action is not supported for the type N"),
        (change("SET", json!(1)), "enum value set"),
    ] {
        let input = merge(key("k"), json!({"AttributeUpdates": {"n": entry}}));
        with_sample().invalid("UpdateItem", input, expected);
    }
}
