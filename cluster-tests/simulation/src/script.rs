//! Faults as a JSON script: a list of events, or such a list with the settings of its run.
//!
//! ```json
//! {
//!   "plant": "ack-before-quorum", "breaks": "acked_records_survive",
//!   "seed": 17, "seeds": 3, "seconds": 6,
//!   "events": [
//!     {"at": 1200, "fault": "isolate", "node": 0, "clients": false, "lasts": 2500}
//!   ]
//! }
//! ```
//!
//! Pure. Must not know how a run goes.

use std::fmt::Write;
use std::num::NonZeroU32;

use serde::de::Error;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tristream_faults::Kind;
use tristream_faults::script::{self, Expect};

use super::fault::{Event, Fault};

/// The shards of the stream in `tristream chaos`.
const SCENARIO_SHARDS: u32 = 4;

/// A script.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Script {
    /// The planted bug that it finds.
    #[serde(default)]
    pub plant: Option<String>,
    /// Which promise the bug breaks, as [`broken`](super::broken) names it.
    #[serde(default)]
    pub breaks: Option<String>,
    /// The seed that it was written for; with [`Script::seeds`] the first one.
    #[serde(default)]
    pub seed: Option<u64>,
    /// How many seeds may be tried: a change of code makes every seed another run.
    #[serde(default)]
    pub seeds: Option<u64>,
    /// How many simulated seconds faults come.
    #[serde(default)]
    pub seconds: Option<u64>,
    /// For how many seconds records are kept; none: for longer than a run takes.
    #[serde(default)]
    pub retention_seconds: Option<u64>,
    /// How many nodes the cluster has when the faults begin; none: three.
    #[serde(default)]
    pub nodes: Option<usize>,
    /// How many shards the main stream begins with. If it is set, only the events reshard while
    /// faults come.
    #[serde(default)]
    pub shards: Option<NonZeroU32>,
    /// The nodes that run an older program until they restart.
    #[serde(default)]
    pub older: Vec<usize>,
    /// The clients that run besides those of streams.
    #[serde(default)]
    pub workloads: Vec<Workload>,
    /// The counterexample from which the script was made. Only `model --replay` uses it.
    #[serde(default)]
    pub model: Option<ModelRun>,
    /// What a script of version 2 expects.
    #[serde(default)]
    pub expect: Expect,
    /// The faults, by rising time.
    pub events: Vec<Event>,
}

/// Steps of the model of resharding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelRun {
    pub(crate) bounds: tristream_model::Bounds,
    pub(crate) steps: Vec<String>,
}

/// Clients that not every run has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Workload {
    /// Clients of a lease table.
    Table,
    /// Members of a native consumer group.
    Group,
    /// Receivers of a queue. They do not run when a majority is lost.
    Queue,
    /// An operator who gives the nodes a secret, and starts, rotates and stops encryption.
    Encryption,
    /// Has no effect. Saved scripts may name it.
    Renewal,
    /// The nodes have an archive, and a client reads old records.
    Archive,
    /// The same, but the nodes are restarted with that setting when the faults begin.
    LateArchive,
    /// A client of each node, which must be served while the last faults stay.
    Availability,
    /// Producers that lose responses, and so retry calls that are stored.
    LostResponses,
    /// A producer whose transport sends a request again without counting it, as PHP's does.
    Resends,
    /// A client whose first attempts to create and delete streams arrive after their retries.
    LateChanges,
    /// Copies of one process, which send the same calls with the same IDs.
    RepeatedIds,
    /// A producer that fills the queue of a shard once, and meanwhile retries a call that is
    /// stored.
    Flood,
    /// Readers that poll the tip of each shard in each zone, all the time.
    Pollers,
    /// All nodes lose power between the calm and the audit, which then sees only what their disks
    /// have kept.
    Restart,
}

/// Whether a script has a version or the times of version 2, which mark a plain list.
fn is_version_2(json: &Value) -> bool {
    let events = json.get("events").unwrap_or(json);
    !json["version"].is_null() || events[0].get("at_ms").is_some()
}

impl Script {
    /// Reads one; a plain list of events is one, too.
    ///
    /// # Errors
    /// The text is neither.
    pub fn parse(text: &str) -> Result<Script, serde_json::Error> {
        let json = serde_json::from_str(text)?;
        if is_version_2(&json) {
            return Script::of_version_2(&json).map_err(|why| Error::custom(format!("{why:#}")));
        }

        let mut script = match serde_json::from_str::<Vec<Event>>(text) {
            Ok(events) => Script { events, ..Script::default() },
            // An error in a list is reported as one of a list.
            Err(error) if text.trim_start().starts_with('[') => return Err(error),
            Err(_) => serde_json::from_str(text)?,
        };

        let is_scenario = script.events.iter().all(|it| matches!(it.fault, Fault::Scenario { .. }));
        if !is_scenario && script.expect != Expect::default() {
            return Err(Error::custom("\"expect\" needs a script of version 2"));
        }
        script.events.sort_by_key(|event| event.at);
        Ok(script)
    }

    /// Gives a script the stream and the clients that it has in `tristream chaos`.
    fn of_version_2(json: &Value) -> anyhow::Result<Script> {
        tristream_chaos::Script::parse(&json.to_string())?;
        let parsed = script::Script::parse(json)?;

        let mut workloads = vec![Workload::Table, Workload::Group];
        if parsed.events.iter().any(|event| event.kind() == Some(Kind::ArchiveOutage)) {
            workloads.push(Workload::Archive);
        }

        let written = json.get("events").unwrap_or(json);
        let events = parsed.events.iter().enumerate().map(|(index, event)| Event {
            at: event.at.as_millis() as u64,
            fault: Fault::Scenario { event: written[index].clone() },
        });
        Ok(Script {
            seed: parsed.seed,
            shards: NonZeroU32::new(SCENARIO_SHARDS),
            workloads,
            events: events.collect(),
            expect: parsed.expect,
            ..Script::default()
        })
    }

    /// As [`Script::parse`] reads it, an event a line.
    ///
    /// # Errors
    /// None that a script can have.
    pub fn print(&self) -> Result<String, serde_json::Error> {
        let mut text = "{\n".to_owned();
        let words = [("plant", &self.plant), ("breaks", &self.breaks)];
        for (name, word) in
            words.into_iter().filter_map(|(name, word)| Some((name, word.as_ref()?)))
        {
            let _ = writeln!(text, "  \"{name}\": {},", serde_json::to_string(word)?);
        }

        let numbers = [
            ("seed", self.seed),
            ("seeds", self.seeds),
            ("seconds", self.seconds),
            ("retention_seconds", self.retention_seconds),
            ("nodes", self.nodes.map(|nodes| nodes as u64)),
            ("shards", self.shards.map(|shards| shards.get().into())),
        ];
        for (name, number) in numbers.into_iter().filter_map(|(name, n)| Some((name, n?))) {
            let _ = writeln!(text, "  \"{name}\": {number},");
        }

        if !self.older.is_empty() {
            let _ = writeln!(text, "  \"older\": {},", serde_json::to_string(&self.older)?);
        }
        if !self.workloads.is_empty() {
            let _ = writeln!(text, "  \"workloads\": {},", serde_json::to_string(&self.workloads)?);
        }
        if self.expect != Expect::default() {
            let _ = writeln!(text, "  \"expect\": {},", serde_json::to_string(&self.expect)?);
        }
        if let Some(model) = &self.model {
            let model = serde_json::to_string_pretty(model)?.replace('\n', "\n  ");
            let _ = writeln!(text, "  \"model\": {model},");
        }

        let events = self.events.iter().map(serde_json::to_string);
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let _ = if events.is_empty() {
            write!(text, "  \"events\": []\n}}\n")
        } else {
            write!(text, "  \"events\": [\n    {}\n  ]\n}}\n", events.join(",\n    "))
        };
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fault::{Storm, schedule};
    use super::*;

    #[test]
    fn what_is_printed_is_read_again() {
        let script = Script {
            plant: Some("no-dedupe".to_owned()),
            breaks: Some("nothing_stored_twice".to_owned()),
            seed: Some(7),
            seeds: Some(2),
            seconds: Some(5),
            retention_seconds: Some(6),
            nodes: Some(6),
            shards: NonZeroU32::new(2),
            older: vec![0, 2],
            workloads: vec![Workload::Table, Workload::Group],
            model: None,
            expect: Expect::default(),
            events: schedule(3, 10_000, Storm::Mixed),
        };
        let text = script.print().unwrap();
        assert_eq!(Script::parse(&text).unwrap(), script);
        assert_eq!(text.lines().count(), script.events.len() + 14, "{text}");
        let empty = Script::default();
        assert_eq!(Script::parse(&empty.print().unwrap()).unwrap(), empty);
    }

    #[test]
    fn a_plain_list_is_a_script_by_rising_time() {
        let text = r#"[{"at": 9, "fault": "failed_sync", "node": 1},
            {"at": 4, "fault": "process_crash", "node": 0, "back_after": 1}]"#;
        let script = Script::parse(text).unwrap();
        assert_eq!(script.events.iter().map(|event| event.at).collect::<Vec<_>>(), [4, 9]);
        assert_eq!(script.events[1].fault, Fault::FailedSync { node: 1, folder: false });
    }

    #[test]
    fn what_is_no_script_is_refused() {
        for text in ["", "{}", "[{}]", r#"{"events": [], "sed": 1}"#, r#"{"events": [{"at": 1}]}"#]
        {
            assert!(Script::parse(text).is_err(), "{text}");
        }
        let error = Script::parse(r#"[{"at": 1, "fault": "flood"}]"#).unwrap_err().to_string();
        assert!(error.contains("flood"), "{error}");
    }
}
