//! What the property tests share: a fixed seed, and random trees of values.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tristream_proto::domain::Timestamp;

use crate::{Members, Value};

/// The same cases in every run.
pub(crate) fn seeded() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Trees of the values that JSON has types for.
pub(crate) fn json_tree() -> impl Strategy<Value = Members> {
    tree(json_scalar())
}

/// Trees that also have blobs and times.
pub(crate) fn cbor_tree() -> impl Strategy<Value = Members> {
    tree(prop_oneof![
        4 => json_scalar(),
        1 => vec(any::<u8>(), 0..40).prop_map(|bytes| Bytes::from(bytes).into()),
        1 => (0..1_u64 << 44).prop_map(|millis| Timestamp(millis).into()),
    ])
}

fn json_scalar() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Integer),
        // Quarters have exact decimal forms.
        any::<i32>().prop_map(|quarters| Value::Float(f64::from(quarters) / 4.0)),
        text().prop_map(Value::Text),
    ]
}

/// Short texts of any characters, including control characters.
pub(crate) fn text() -> impl Strategy<Value = String> {
    vec(any::<char>(), 0..8).prop_map(String::from_iter)
}

fn tree(scalar: impl Strategy<Value = Value> + 'static) -> impl Strategy<Value = Members> {
    members(scalar.prop_recursive(3, 16, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::List),
            members(inner).prop_map(Value::Members),
        ]
    }))
}

fn members(value: impl Strategy<Value = Value>) -> impl Strategy<Value = Members> {
    vec((text(), value), 0..4).prop_map(|named| {
        let mut members = Members::new();
        named.into_iter().for_each(|(name, value)| members.push(name, value));
        members
    })
}

/// A text that is equal for equal trees, whichever encoding they were read from.
pub(crate) fn shown(members: &Members) -> String {
    fn value(it: &Value) -> String {
        match it {
            Value::List(items) => {
                format!("[{}]", Vec::from_iter(items.iter().map(value)).join(","))
            }
            Value::Members(members) => shown(members),
            Value::Untyped(text) => format!("{text:?}"),
            scalar => format!("{scalar:?}"),
        }
    }
    let named = members.iter().map(|(name, it)| format!("{name}:{}", value(it)));
    format!("{{{}}}", Vec::from_iter(named).join(","))
}
