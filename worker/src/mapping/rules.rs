//! Decides which records a handler gets, and what follows a failure. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tristream_client::UserRecord;
use tristream_client::domain::Timestamp;
use tristream_jobs::json::Json;
use tristream_jobs::mapping::{ItemReports, Rules};

use crate::progress::Trouble;

/// The codes of failures in which the function has returned normally.
pub(super) const ITEM_FAILURE: &str = "Lambda.BatchItemFailure";
pub(super) const INVALID_RESPONSE: &str = "Lambda.InvalidResponse";

/// The records of one invocation.
#[derive(Clone, Debug)]
pub(super) struct Chunk<'a> {
    pub(super) records: &'a [UserRecord],
    /// How often an invocation that began with their first has failed.
    pub(super) failures: u32,
    /// The last error.
    pub(super) trouble: Option<Trouble>,
}

/// What becomes of the records that have failed.
pub(super) enum Verdict<'a> {
    Halve(Chunk<'a>, Chunk<'a>),
    Retry(Chunk<'a>),
    GiveUp(Chunk<'a>),
}

impl<'a> Chunk<'a> {
    pub(super) fn new(records: &'a [UserRecord]) -> Chunk<'a> {
        Chunk { records, failures: 0, trouble: None }
    }

    /// The records that are too old, and the rest.
    pub(super) fn without_old(self, rules: &Rules, now: Timestamp) -> (Chunk<'a>, Chunk<'a>) {
        let is_old =
            |record: &UserRecord| rules.age_max.is_some_and(|age| now.since(record.arrival) > age);
        let (old, rest) = self.records.split_at(self.records.partition_point(is_old));
        (Chunk { records: old, ..self.clone() }, Chunk { records: rest, ..self })
    }

    /// The first `done` records have succeeded, and the next one has not.
    pub(super) fn after_failure(self, rules: &Rules, done: usize, trouble: Trouble) -> Verdict<'a> {
        let records = &self.records[done..];
        let failures = if done == 0 { self.failures + 1 } else { 1 };
        if rules.bisects && records.len() > 1 {
            let (first, second) = records.split_at(records.len().div_ceil(2));
            return Verdict::Halve(Chunk::new(first), Chunk::new(second));
        }
        let rest = Chunk { records, failures, trouble: Some(trouble) };
        match rules.retries {
            Some(retries) if failures > retries => Verdict::GiveUp(rest),
            _ => Verdict::Retry(rest),
        }
    }
}

/// Divides records among `count` lanes. A key stays in the lane that was shortest when it first
/// appeared.
pub(super) fn lanes(records: Vec<UserRecord>, count: usize) -> Vec<Vec<UserRecord>> {
    if count == 1 {
        return vec![records];
    }
    let mut lanes = vec![Vec::new(); count];
    let mut chosen = BTreeMap::new();
    for record in &records {
        let shortest = (0..count).min_by_key(|lane| lanes[*lane].len()).unwrap_or_default();
        let lane = match record.partition_key.as_str() {
            "" => shortest,
            key => *chosen.entry(key).or_insert(shortest),
        };
        lanes[lane].push(record.clone());
    }
    lanes
}

/// Whether a record passes the filters. One that holds several JSON objects passes if any of them
/// does.
pub(super) fn passes(rules: &Rules, record: &UserRecord) -> bool {
    if rules.filters.is_empty() {
        return true;
    }
    let event = json!({
        "partitionKey": record.partition_key.as_str(),
        "sequenceNumber": record.sequence_number.to_string(),
        "approximateArrivalTimestamp": record.arrival.0 as f64 / 1e3,
    });
    let passes = |data: &[u8]| tristream_jobs::filter::passes(&rules.filters, &event, data);
    passes(&record.data) || parts(&record.data).iter().any(|it| passes(it.raw().as_bytes()))
}

/// The objects in a record that is not a single JSON value. A broken line does not hide the others.
fn parts(data: &[u8]) -> Vec<Json<'_>> {
    if Json::parse(&String::from_utf8_lossy(data)).is_ok() {
        return Vec::new();
    }
    let lines = data.split(|it| *it == b'\n');
    Json::objects(data).unwrap_or_else(|_| lines.flat_map(Json::objects).flatten().collect())
}

/// The index of the first record that a response reports as failed. A malformed report fails all of
/// them.
pub(super) fn first_failure(
    rules: &Rules,
    records: &[UserRecord],
    response: &[u8],
) -> Option<(usize, Trouble)> {
    if rules.item_reports == ItemReports::Ignored || response.trim_ascii().is_empty() {
        return None;
    }
    let malformed = || {
        let why =
            "the response is not {\"batchItemFailures\": [{\"itemIdentifier\": SEQUENCE_NUMBER}]}";
        Some((0, Trouble::new(INVALID_RESPONSE, why)))
    };
    let Some(response) = crate::response::parse(response) else {
        return if rules.item_reports == ItemReports::Expected { malformed() } else { None };
    };
    let items = match &response["batchItemFailures"] {
        Value::Null => return None,
        Value::Array(items) => items,
        _ => return malformed(),
    };
    let index = |item: &Value| {
        // Some handlers report the `eventID`, which has the shard before a colon.
        let number = item["itemIdentifier"].as_str()?.rsplit(':').next()?.parse().ok()?;
        let at = records.partition_point(|record| record.sequence_number < number);
        records.get(at).filter(|record| record.sequence_number == number).map(|_| at)
    };
    let Some(indexes) = items.iter().map(index).collect::<Option<Vec<_>>>() else {
        return malformed();
    };
    let first = indexes.into_iter().min()?;
    let why = format!("the function has reported {} as failed", records[first].sequence_number);
    Some((first, Trouble::new(ITEM_FAILURE, why)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use tristream_client::domain::{PartitionKey, SequenceNumber, StoredRecord};

    use super::*;

    /// The record with counter `n` arrived in second `n`.
    fn records(count: u64) -> Vec<UserRecord> {
        let record = |counter| StoredRecord {
            sequence_number: SequenceNumber {
                creation_second: 1,
                shard: 0.into(),
                counter,
                record_second: 1,
            },
            arrival: Timestamp(counter * 1000),
            partition_key: PartitionKey::absent(),
            data: bytes::Bytes::new(),
        };
        (0..count).map(|counter| UserRecord::from(&record(counter))).collect()
    }

    #[test]
    fn a_response_names_the_first_failure_or_fails_everything() {
        let rules = Rules { item_reports: ItemReports::Expected, ..Rules::default() };
        let records = records(4);
        let item = |at: usize| json!({"itemIdentifier": records[at].sequence_number.to_string()});
        for (items, first) in [
            (json!(null), None),
            (json!([]), None),
            (json!([item(2), item(1)]), Some(1)),
            (json!([item(2), item(3)]), Some(0)),
            (json!([item(2), {"itemIdentifier": ""}]), Some(0)),
            (json!("2"), Some(0)),
        ] {
            let response = json!({"batchItemFailures": items}).to_string();
            let found = first_failure(&rules, &records[..3], response.as_bytes());
            assert_eq!(found.map(|(at, _)| at), first, "{items}");
        }
    }

    #[test]
    fn a_response_that_is_not_json_fails_only_where_a_report_is_expected() {
        let fails = |item_reports| {
            let rules = Rules { item_reports, ..Rules::default() };
            first_failure(&rules, &records(1), b"OK").is_some()
        };
        assert!(fails(ItemReports::Expected));
        assert!(!fails(ItemReports::Optional));
    }

    #[test]
    fn only_old_records_are_given_up_for_their_age() {
        let rules = Rules { age_max: Some(Duration::from_secs(60)), ..Rules::default() };
        let records = records(5);
        let (old, rest) = Chunk::new(&records).without_old(&rules, Timestamp(62_000));
        assert_eq!((old.records.len(), rest.records.len()), (2, 3));
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn bisection_gives_up_exactly_the_poison(
            poison in prop::collection::vec(prop::bool::weighted(0.1), 1..60),
            retries in 0..3_u32,
            is_partial: bool,
        ) {
            let rules = Rules { bisects: true, retries: Some(retries), ..Rules::default() };
            let records = records(poison.len() as u64);
            let mut chunks = vec![Chunk::new(&records)];
            let mut fates = Vec::new();
            while let Some(chunk) = chunks.pop() {
                prop_assert_eq!(chunk.records[0].sequence_number.counter as usize, fates.len());
                let bad = chunk.records.iter().position(|it| poison[it.sequence_number.counter as usize]);
                let done = bad.map_or(chunk.records.len(), |at| if is_partial { at } else { 0 });
                fates.extend(vec![false; done]);
                match bad.map(|_| chunk.after_failure(&rules, done, Trouble::new("", ""))) {
                    Some(Verdict::Halve(first, second)) => chunks.extend([second, first]),
                    Some(Verdict::Retry(rest)) => chunks.push(rest),
                    Some(Verdict::GiveUp(rest)) => {
                        prop_assert_eq!(rest.failures, retries + 1);
                        fates.extend(vec![true; rest.records.len()]);
                    }
                    None => {}
                }
            }
            prop_assert_eq!(fates, poison);
        }
    }
}
