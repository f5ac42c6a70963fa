//! Finds the failed records that a producer may have resent with other data, such as a new
//! timestamp. Those are not judged.
//!
//! A field identifies records if no two that went through smoothly have the same value in it, over
//! all keys or within each. A later record with the failed one's value there may be its resend.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;

use crate::recording::trial::testimony::Record;

/// A field, among the records of one run. With a key, it is among those of that key.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Column<'a> {
    run: usize,
    key: Option<&'a str>,
    field: String,
}

/// Each with the last record that may be its resend, if the data has fields that show it.
pub(super) fn find(records: &[Record]) -> BTreeMap<usize, Option<usize>> {
    let is_left = |record: &Record| record.has_failed() && record.acked().is_none();
    let left = Vec::from_iter((0..records.len()).filter(|number| is_left(&records[*number])));
    if left.is_empty() {
        return BTreeMap::new();
    }

    // The last record with each value, and the columns in which a smooth value recurs.
    let mut last_with = HashMap::new();
    let mut smooth = HashSet::new();
    let mut recurring = HashSet::new();
    for (number, record) in records.iter().enumerate() {
        for cell in cells(record) {
            if record.last().is_clean && !smooth.insert(cell.clone()) {
                recurring.insert(cell.0.clone());
            }
            last_with.insert(cell, number);
        }
    }

    // Binary data has no fields to compare, but a resend that was recognized shows what resends do.
    let keeps_data = records.iter().any(|record| record.calls() > 1);
    let with_resend = |number: usize| {
        let record = &records[number];
        if std::str::from_utf8(&record.data).is_err() {
            return (!keeps_data).then_some((number, None));
        }
        let identifying = cells(record).into_iter().filter(|it| !recurring.contains(&it.0));
        let last = identifying.map(|cell| last_with[&cell]).max()?;
        (last > number).then_some((number, Some(last)))
    };
    left.into_iter().filter_map(with_resend).collect()
}

/// Each value of a record, in the column of its run and in that of its key.
fn cells(record: &Record) -> Vec<(Column<'_>, String)> {
    let mut cells = Vec::new();
    for (field, value) in fields(&String::from_utf8_lossy(&record.data)) {
        for key in [None, Some(record.key.as_str())] {
            cells.push((Column { run: record.run(), key, field: field.clone() }, value.clone()));
        }
    }
    cells
}

/// The values of JSON by their paths, or else the words of the text by their places.
fn fields(text: &str) -> Vec<(String, String)> {
    let Ok(json @ Value::Object(_)) = serde_json::from_str(text) else {
        let words = text.split(|letter: char| !letter.is_alphanumeric());
        return words
            .enumerate()
            .map(|(place, word)| (place.to_string(), word.to_owned()))
            .collect();
    };

    let mut fields = Vec::new();
    let mut open = vec![(String::new(), json)];
    while let Some((path, value)) = open.pop() {
        match value {
            Value::Object(members) => {
                open.extend(members.into_iter().map(|(name, it)| (format!("{path}/{name}"), it)));
            }
            other => fields.push((path, other.to_string())),
        }
    }
    fields
}
