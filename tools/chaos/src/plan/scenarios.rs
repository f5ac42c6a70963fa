//! The named scenarios: the files in `tools/chaos/scenarios`, which users can copy and edit.

use serde_json::{Value, json};

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
}

macro_rules! scenarios {
    ($($name:literal,)*) => {
        &[$(Scenario {
            name: $name,
            text: include_str!(concat!("../../scenarios/", $name, ".json")),
        }),*]
    };
}

pub(crate) const SCENARIOS: &[Scenario] = scenarios![
    "leader-crash",
    "zone-outage",
    // A full cut loses nothing if the leader's last entries have already left. After a one-way cut
    // these are committed, and it acknowledges further ones.
    "isolated-leader",
    "one-way-partition",
    "one-link-cut",
    "gray-link",
    // A restart ends the faults of a node, so the other ends narrow its links.
    "long-outage",
    "paused-leader",
    "split-during-failover",
    "all-nodes-crash",
    // Each zone returns late once, so that a record on only one disk is lost too.
    "power-loss",
    "slow-disk",
    "corrupt-record",
    "lost-disk",
    "archive-outage",
    "blocked-port",
    "torn-write",
    "failed-sync",
    // It begins late, because records stay in memory for up to 16 s.
    "failed-reads",
    "clock-jump",
    "clock-drift",
    "slow-response",
];

impl Scenario {
    /// Its line of `--scenario list --json`.
    pub(crate) fn listed(&self) -> anyhow::Result<Value> {
        let script: Value = serde_json::from_str(self.text)?;
        Ok(json!({
            "name": self.name,
            "shows": script["shows"],
            "expect": script["expect"],
            "script": script,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_listed() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios")).unwrap();
        assert_eq!(files.count(), SCENARIOS.len());
    }
}
