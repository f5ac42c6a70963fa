//! What a scenario expects of its run or of one of its faults. Pure.

use anyhow::ensure;
use serde::Deserialize;
use serde_json::Value;

use crate::plan::promises::PROMISES;

/// The field `expect` of a script or of an event. Times are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Expect {
    pub(crate) new_leader_within: Option<u64>,
    pub(crate) longest_wait: Option<u64>,
    pub(crate) failed_calls: Option<u64>,
    pub(crate) reshards: Option<usize>,
    /// Promises that must have been tested.
    pub(crate) holds: Vec<String>,
}

impl Expect {
    pub(crate) fn parse(value: Value, is_of_event: bool) -> anyhow::Result<Expect> {
        ensure!(value.is_object(), "it must be an object");
        let expect: Expect = serde_json::from_value(value)?;
        ensure!(
            !is_of_event || expect.reshards.is_none() && expect.holds.is_empty(),
            "\"reshards\" and \"holds\" belong to the whole script, not to an event"
        );
        for name in &expect.holds {
            let all = PROMISES.map(|(name, _)| name);
            ensure!(all.contains(&&**name), "{name:?} is not one of {}", all.join(", "));
        }
        Ok(expect)
    }
}
