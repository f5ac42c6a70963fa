//! Turns the rows of a window's result into records. Pure.
//!
//! Invariant: a record's origin depends only on the group, its generation, the window and the row's
//! number, so a shard recognizes a repeat. Must not know how records are put.

use anyhow::{Context, bail};
use serde_json::Value;
use tristream_cli::when;
use tristream_jobs::json::{Json, Kind};
use tristream_proto::domain::limits::PARTITION_KEY_CHARS_MAX;
use tristream_proto::domain::{CallId, Incarnation, Origin, PartitionKey, Record, Timestamp};

use crate::job::Window;

/// What all results of a job share.
#[derive(Clone, Copy)]
pub(crate) struct Results<'a> {
    /// Of the stream that is read.
    pub(crate) incarnation: Incarnation,
    pub(crate) group: &'a str,
    pub(crate) instance: u64,
    pub(crate) generation: u64,
    pub(crate) key: Option<&'a str>,
    /// How many records of the window the query could not read.
    pub(crate) unreadable: u64,
}

impl Results<'_> {
    /// The record for a row, which is a JSON object. One without fields only marks its window.
    pub(crate) fn record(&self, window: Window, number: u64, row: &str) -> anyhow::Result<Record> {
        let Results { incarnation, group, instance, generation, key, unreadable } = *self;
        let fields = Json::parse(row).context("cannot parse a row of the result")?.members();
        let added = ["window_id", "window_start", "window_end", "window_incomplete"];
        if let Some(name) = added.iter().find(|name| fields.iter().any(|it| it.0 == **name)) {
            bail!("the result has a column {name}, which the job sets itself: rename the column");
        }

        let id = format!("{group}-{}", window.start);
        let value = |key| {
            let field = fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
            field
                .map(|it| it.1)
                .with_context(|| format!("the result has no column {key} for --key"))
        };
        let key = if fields.is_empty() { None } else { key };
        let key = match key.map(value).transpose()? {
            Some(it) if matches!(it.raw(), "null" | r#""""#) => id.clone(),
            Some(it) if it.kind() == Kind::String || it.is_integer() => it.lossy_text().into(),
            // The key decides the shard, so its spelling must not depend on DuckDB's.
            Some(it) => {
                it.raw().parse::<Value>().map_or_else(|_| it.raw().into(), |it| it.to_string())
            }
            None => id.clone(),
        };
        let key: String = key.chars().take(PARTITION_KEY_CHARS_MAX).collect();

        let [start, end] = [window.start, window.end].map(|it| when::show(Timestamp(it)));
        let id = Value::from(id);
        let mut data =
            format!(r#"{{"window_id":{id},"window_start":"{start}","window_end":"{end}""#);
        if unreadable > 0 {
            data += &format!(r#","window_incomplete":{unreadable}"#);
        }

        // The row stays text, which keeps its numbers exact and its columns in order.
        let separator = if fields.is_empty() { "" } else { "," };
        data.extend([separator, row.trim_start().strip_prefix('{').unwrap_or(row)]);

        let call = format!("{instance} {generation} {} {}", window.start, number >> u16::BITS);
        let call = CallId::of_invocation("tristream sql", incarnation, &call, group.as_bytes());
        Ok(Record {
            partition_key: PartitionKey::new(&key).context("the partition key is invalid")?,
            explicit_hash_key: None,
            data: data.into(),
            origin: Some(Origin::new(call, number as u16)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const JOB: Results = Results {
        incarnation: Incarnation(1),
        group: "g",
        instance: 1,
        generation: 1,
        key: None,
        unreadable: 0,
    };
    const WINDOW: Window = Window { start: 2_000, end: 4_000 };

    #[test]
    fn a_record_carries_its_window_and_the_exact_row() {
        let record =
            JOB.record(WINDOW, 0, r#"{"z":123456789012345678901234567890,"a":1}"#).unwrap();
        let expected = r#"{"window_id":"g-2000","window_start":"1970-01-01T00:00:02.000Z","window_end":"1970-01-01T00:00:04.000Z","z":123456789012345678901234567890,"a":1}"#;
        assert_eq!(record.data, expected);
        assert_eq!(record.partition_key.as_str(), "g-2000");
        assert!(JOB.record(WINDOW, 0, r#"{"window_end":1}"#).is_err());
    }

    #[test]
    fn an_incomplete_window_is_marked_even_without_a_row() {
        let job = Results { unreadable: 3, key: Some("a"), ..JOB };
        for (row, a) in [(r#"{"a":1}"#, Value::from(1)), ("{}", Value::Null)] {
            let record: Value =
                serde_json::from_slice(&job.record(WINDOW, 0, row).unwrap().data).unwrap();
            assert_eq!(record["window_incomplete"], 3);
            assert_eq!(record["a"], a);
        }
    }

    #[test]
    fn any_value_gives_a_key() {
        let record = |row: &str| Results { key: Some("K"), ..JOB }.record(WINDOW, 0, row);
        let long = format!("\"{}\"", "é".repeat(300));
        let cut = "é".repeat(256);
        for (value, key) in [
            ("\"a\"", "a"),
            ("89014103211118510721", "89014103211118510721"),
            ("null", "g-2000"),
            ("\"\"", "g-2000"),
            (&long, &cut),
        ] {
            assert_eq!(record(&format!(r#"{{"k":{value}}}"#)).unwrap().partition_key.as_str(), key);
        }
        assert!(record(r#"{"other":1}"#).is_err());
    }

    #[test]
    fn only_a_repeat_has_the_same_origin() {
        let origin =
            |job: Results, window, row| job.record(window, row, r#"{"a":1}"#).unwrap().origin;
        let origins = [
            origin(JOB, WINDOW, 0),
            origin(JOB, WINDOW, 1),
            origin(JOB, WINDOW, 1 << 16),
            origin(JOB, Window { start: 4_000, end: 6_000 }, 0),
            origin(Results { instance: 2, ..JOB }, WINDOW, 0),
            origin(Results { generation: 2, ..JOB }, WINDOW, 0),
            origin(Results { group: "h", ..JOB }, WINDOW, 0),
            origin(Results { incarnation: Incarnation(2), ..JOB }, WINDOW, 0),
        ];
        assert_eq!(BTreeSet::from(origins).len(), origins.len());
        assert_eq!(origins[0], origin(JOB, WINDOW, 0));
    }
}
