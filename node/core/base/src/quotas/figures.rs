//! The figures of the limits per second.
//!
//! Invariant: what a file does not name is AWS's.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::calls;

/// No figure may be higher.
const FIGURE_MAX: u64 = 1 << 40;

/// What may be taken in a second. The default has AWS's figures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Figures {
    /// Bytes (data and keys) that a shard takes in.
    pub write_bytes_per_second: u64,
    /// Records that a shard takes in.
    pub write_records_per_second: u64,
    /// Bytes (data and keys) that all callers of GetRecords together get from a shard.
    pub read_bytes_per_second: u64,
    /// Calls of GetRecords that a shard answers.
    pub read_calls_per_second: u64,
    /// Bytes (data and keys) that each registered consumer gets from a shard by its subscription.
    pub consumer_bytes_per_second: u64,
    /// Calls of an operation, by its name, where they are not AWS's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub calls_per_second: BTreeMap<String, u64>,
}

impl Default for Figures {
    fn default() -> Figures {
        Figures {
            write_bytes_per_second: 1 << 20,
            write_records_per_second: 1_000,
            read_bytes_per_second: 2 << 20,
            read_calls_per_second: 5,
            consumer_bytes_per_second: 2 << 20,
            calls_per_second: BTreeMap::new(),
        }
    }
}

impl Figures {
    /// Says what is wrong with the figures, if anything is.
    pub fn check(&self) -> Result<(), String> {
        let shard = [
            ("write_bytes_per_second", self.write_bytes_per_second),
            ("write_records_per_second", self.write_records_per_second),
            ("read_bytes_per_second", self.read_bytes_per_second),
            ("read_calls_per_second", self.read_calls_per_second),
            ("consumer_bytes_per_second", self.consumer_bytes_per_second),
        ];
        let calls = self.calls_per_second.iter().map(|(name, figure)| (name.as_str(), *figure));
        for (name, figure) in shard.into_iter().chain(calls.clone()) {
            if !(1..=FIGURE_MAX).contains(&figure) {
                return Err(format!("{name} is {figure}, but must be between 1 and {FIGURE_MAX}"));
            }
        }
        match calls.map(|(name, _)| name).find(|name| !calls::is_limited(name)) {
            Some(name) => Err(format!("AWS has no limit on calls of {name:?}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<(), String> {
        toml::from_str::<Figures>(text).expect("figures").check()
    }

    #[test]
    fn figures_that_let_nothing_through_and_unknown_operations_are_refused() {
        assert_eq!(check(""), Ok(()));
        assert_eq!(check("calls_per_second.DescribeStream = 100"), Ok(()));
        for (bad, why) in [
            ("write_records_per_second = 0", "write_records_per_second is 0"),
            ("read_bytes_per_second = 9000000000000000000", "must be between 1 and"),
            ("calls_per_second.ListStreams = 0", "ListStreams is 0"),
            ("calls_per_second.PutRecord = 9", "no limit on calls of \"PutRecord\""),
        ] {
            let refused = check(bad).expect_err(bad);
            assert!(refused.contains(why), "{refused}");
        }
    }
}
