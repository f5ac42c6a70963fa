//! Tests through the crate's interface, on rows in a `BTreeMap`.
//!
//! Every call of every test also checks that a read or an error changes nothing, and that an error
//! has a known code.

mod batches;
mod expressions;
mod format;
mod fuzz;
mod items;
mod pages;
mod properties;
mod tables;

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};
use tristream_proto::domain::Timestamp;

use crate::{Call, Changes, Draft, Request, Response};

const NOW: Timestamp = Timestamp(1_800_000_000_500);
const ARN: &str = "arn:aws:dynamodb:us-east-1:000000000000:table/tab";

pub(crate) fn seeded(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}

#[derive(Clone)]
struct Store {
    rows: BTreeMap<Bytes, Bytes>,
    caller: Call,
    /// The changes of the last call.
    changes: Changes,
}

impl Store {
    fn empty() -> Store {
        let caller =
            Call { account: "000000000000".into(), region: "us-east-1".into(), ..Call::default() };
        Store { rows: BTreeMap::new(), caller, changes: Changes::new() }
    }

    /// With the table `tab`, whose key is the string `p`.
    fn simple() -> Store {
        Store::with(table(&["p:S"], &[]))
    }

    fn with(definition: Value) -> Store {
        let mut store = Store::empty();
        store.ok("CreateTable", definition);
        store
    }

    fn send(&mut self, operation: &str, body: impl Into<Bytes>) -> io::Result<Response> {
        let call = Call { operation: operation.into(), body: body.into(), ..self.caller.clone() };
        let mut draft = Draft::new(&self.rows);
        let (response, is_write) = match Request::parse(&call) {
            Ok(request) => (request.run(&mut draft, NOW)?, request.is_write()),
            Err(response) => (response, false),
        };
        let changes = draft.into_changes();
        assert!(changes.is_empty() || (is_write && response.status == 200), "{response:?}");
        assert!(response.status < 500, "{response:?}");
        assert!(response.code() != "UnknownError", "{response:?}");
        self.commit(changes);
        Ok(response)
    }

    fn commit(&mut self, changes: Changes) {
        for (key, value) in changes.clone() {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        self.changes = changes;
    }

    /// The code and the body of the response. The table is `tab` unless the input names another.
    fn call(&mut self, operation: &str, input: Value) -> (&'static str, Value) {
        let input = merge(json!({"TableName": "tab"}), input);
        let response = self.send(operation, input.to_string()).unwrap();
        (response.code(), serde_json::from_slice(&response.body).unwrap())
    }

    #[track_caller]
    fn ok(&mut self, operation: &str, input: Value) -> Value {
        let (code, output) = self.call(operation, input);
        assert_eq!(code, "ok", "{output}");
        output
    }

    /// `expected` is a part of `CODE: MESSAGE`.
    #[track_caller]
    fn fails(&mut self, operation: &str, input: Value, expected: &str) -> Value {
        let (code, output) = self.call(operation, input);
        let message = output["message"].as_str().or(output["Message"].as_str());
        let error = format!("{code}: {}", message.unwrap_or_default());
        assert!(code != "ok", "{error:.500} lacks {expected}");
        assert!(error.contains(expected), "{error:.500} lacks {expected}");
        output
    }

    #[track_caller]
    fn invalid(&mut self, operation: &str, input: Value, expected: &str) {
        let output = self.fails(operation, input, expected);
        assert_eq!(output["__type"], "com.amazon.coral.validate#ValidationException");
    }

    #[track_caller]
    fn put(&mut self, plain: Value) {
        self.ok("PutItem", json!({"Item": item(plain)}));
    }

    fn get(&mut self, p: &str) -> Value {
        self.ok("GetItem", key(p))["Item"].take()
    }

    fn expire(&mut self, now: Timestamp, items_max: usize) -> io::Result<()> {
        let mut draft = Draft::new(&self.rows);
        crate::expire(&mut draft, now, items_max)?;
        let changes = draft.into_changes();
        self.commit(changes);
        Ok(())
    }

    /// The items of all pages.
    fn all(&mut self, operation: &str, mut input: Value) -> Vec<Value> {
        let mut items = Vec::new();
        for _ in 0..1000 {
            let page = self.ok(operation, input.clone());
            items.extend(page["Items"].as_array().unwrap().clone());
            let Some(last) = page.get("LastEvaluatedKey") else { return items };
            input["ExclusiveStartKey"] = last.clone();
        }
        panic!("the pages do not end");
    }
}

fn merge(mut object: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("{more} is not an object") };
    object.as_object_mut().unwrap().extend(more);
    object
}

/// Adds DynamoDB's types to plain JSON. An object whose member is named after a type has its type
/// already.
fn typed(plain: Value) -> Value {
    match plain {
        Value::Null => json!({"NULL": true}),
        Value::Bool(flag) => json!({"BOOL": flag}),
        Value::Number(number) => json!({"N": number.to_string()}),
        Value::String(text) => json!({"S": text}),
        Value::Array(list) => json!({"L": list.into_iter().map(typed).collect::<Value>()}),
        _ if ["S", "N", "B", "SS", "NS", "BS"].iter().any(|kind| plain.get(kind).is_some()) => {
            plain
        }
        _ => json!({"M": item(plain)}),
    }
}

fn item(plain: Value) -> Value {
    let Value::Object(attributes) = plain else { panic!("{plain} is not an item") };
    Value::Object(attributes.into_iter().map(|(name, value)| (name, typed(value))).collect())
}

fn key(p: &str) -> Value {
    json!({"Key": {"p": {"S": p}}})
}

/// An input with an expression, and with those of the common placeholders that it uses.
fn expression(parameter: &str, text: &str) -> Value {
    let values = item(json!({
        ":0": 0, ":1": 1, ":2": 2, ":5": 5, ":10": 10, ":k": "k", ":he": "he", ":ell": "ell",
        ":hello": "hello", ":N": "N", ":true": true, ":null": null, ":list": [1, "k"],
        ":map": {"x": 1}, ":ss": {"SS": ["k", "z"]}, ":ns": {"NS": ["2", "1.0"]},
        ":b": {"B": "AAE="}, ":tenth": {"N": "0.1"}, ":huge": {"N": "9e125"},
    }));
    let names = json!({"#name": "name", "#dot": "a.b"});
    let words: Vec<_> = text.split(|c: char| !c.is_alphanumeric() && !"#:".contains(c)).collect();
    let mut input = json!({parameter: text});
    for (member, all) in
        [("ExpressionAttributeNames", names), ("ExpressionAttributeValues", values)]
    {
        for word in words.iter().filter(|word| all.get(word).is_some()) {
            input[member][word] = all[word].clone();
        }
    }
    input
}

fn key_schema(keys: &[&str]) -> Value {
    let elements = keys.iter().zip(["HASH", "RANGE"]);
    elements.map(|(key, role)| json!({"AttributeName": key[..1], "KeyType": role})).collect()
}

fn definitions<'a>(keys: impl IntoIterator<Item = &'a str>) -> Value {
    let keys: std::collections::BTreeSet<_> = keys.into_iter().collect();
    keys.iter().map(|key| json!({"AttributeName": key[..1], "AttributeType": key[2..]})).collect()
}

fn index(name: &str, keys: &[&str], projection: &str) -> Value {
    let included = (projection == "INCLUDE").then_some(["x"]);
    let projection = json!({"ProjectionType": projection, "NonKeyAttributes": included});
    json!({"IndexName": name, "KeySchema": key_schema(keys), "Projection": projection})
}

/// The input of CreateTable. A key is written as `p:S`, and an index as its name, keys and
/// projection type.
fn table(keys: &[&str], indexes: &[(&str, &[&str], &str)]) -> Value {
    let all = keys.iter().chain(indexes.iter().flat_map(|index| index.1)).copied();
    json!({
        "KeySchema": key_schema(keys),
        "AttributeDefinitions": definitions(all),
        "BillingMode": "PAY_PER_REQUEST",
        "GlobalSecondaryIndexes": indexes.iter().map(|i| index(i.0, i.1, i.2)).collect::<Value>(),
    })
}

fn add_index(name: &str, keys: &[&str], projection: &str) -> Value {
    json!({
        "AttributeDefinitions": definitions(keys.iter().copied()),
        "GlobalSecondaryIndexUpdates": [{"Create": index(name, keys, projection)}],
    })
}

fn drop_index(name: &str) -> Value {
    json!({"GlobalSecondaryIndexUpdates": [{"Delete": {"IndexName": name}}]})
}

/// The input of UpdateTimeToLive for the attribute `t`.
fn time_to_live(is_enabled: bool) -> Value {
    json!({"TimeToLiveSpecification": {"Enabled": is_enabled, "AttributeName": "t"}})
}
