//! Divides records among the dynamic partitions of a prefix. Pure.
//!
//! Invariant: every record is in one partition or is rejected, whatever else its batch contains.

use std::collections::BTreeMap;

use serde_json::Value;
use tristream_client::UserRecord;
use tristream_client::domain::Timestamp;
use tristream_jobs::json::{Json, Kind};
use tristream_jobs::prefix::{KeySource, Prefix};

use super::Rejected;
use crate::progress::Trouble;
use crate::query::Values;

const VALUE_BYTES_MAX: usize = 255;

/// The names of the keys of a prefix that come from `source`.
pub(super) fn keys(prefix: &Prefix, source: KeySource) -> Vec<String> {
    prefix.keys().filter(|key| key.0 == source).map(|key| key.1.to_owned()).collect()
}

/// The text of a key's value.
pub(crate) fn value(key: &str, value: Option<Json<'_>>) -> Result<String, String> {
    let value = value.unwrap_or(Json::NULL);
    let text = match value.kind() {
        // jq prints a whole number without a fraction.
        Kind::Number => Some(value.raw().trim_end_matches(".0").into()),
        Kind::String | Kind::Boolean => value.text(),
        _ => None,
    };
    text.filter(|it| (1..=VALUE_BYTES_MAX).contains(&it.len())).map(Into::into).ok_or_else(|| {
        format!("the partition key {key} is {value}, but must be a number, a boolean, or text of 1 to {VALUE_BYTES_MAX} bytes")
    })
}

/// The values of `keys` in a function's result for a record.
pub(super) fn of_result(keys: &[String], result: &Value) -> Values {
    let given = &result["metadata"]["partitionKeys"];
    keys.iter().map(|key| value(key, Json::parse(&given[key].to_string()).ok())).collect()
}

/// The records by the values of the prefix's keys. Each list of values is empty, or has one item
/// for each record.
pub(super) fn divide(
    prefix: &Prefix,
    time: Timestamp,
    records: Vec<UserRecord>,
    of_query: Vec<Values>,
    of_function: Vec<Values>,
) -> (BTreeMap<Vec<String>, Vec<UserRecord>>, Vec<Rejected>) {
    let mut partitions = BTreeMap::<Vec<String>, Vec<_>>::new();
    let mut rejected = Vec::new();
    let mut sources = [of_query.into_iter(), of_function.into_iter()];
    for record in records {
        let [query, function] = sources.each_mut().map(|it| it.next().unwrap_or(Ok(Vec::new())));
        let failed =
            |why: String| Trouble::new("DynamicPartitioning.MetadataExtractionFailed", why);
        let place = || {
            let mut given =
                [query.map_err(failed)?.into_iter(), function.map_err(failed)?.into_iter()];
            let values = prefix
                .keys()
                .filter_map(|key| given[usize::from(key.0 == KeySource::Function)].next());
            let values = Vec::from_iter(values);
            if !partitions.contains_key(&values) {
                prefix.check_partition(time, &values).map_err(|why| failed(why.0))?;
            }
            Ok(values)
        };
        match place() {
            Ok(values) => partitions.entry(values).or_default().push(record),
            Err(trouble) => rejected.push(Rejected::new(&record, trouble)),
        }
    }
    (partitions, rejected)
}
