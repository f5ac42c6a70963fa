//! One seed: its settings, the process that runs it, and the command line that repeats it.
//!
//! Must not know what happens within a seed.

use std::fmt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::str::FromStr;

use anyhow::Context;
use clap::{Args, ValueEnum};
use tristream_client::domain::Durability;

use crate::pinned;
use crate::{Event, Plant, Report, Script, Storm, Workload, broken};

#[derive(Args, Clone, Default)]
pub(super) struct Run {
    /// For how many simulated seconds faults come; by default 20, or as long as the script says.
    #[arg(long)]
    pub(super) seconds: Option<u64>,
    /// Which faults a seed draws.
    #[arg(long, value_enum, default_value_t)]
    pub(super) faults: Faults,
    /// Take the faults from this JSON file instead of from the seed.
    #[arg(long, conflicts_with = "faults")]
    pub(super) script: Option<PathBuf>,
    /// Only some of the faults, by their places in the list, from 0 on: `2,5`, or `none`.
    #[arg(long)]
    pub(super) only: Option<Only>,
    /// How many real seconds one seed may take, apart from waiting for a core.
    #[arg(long, default_value_t = PATIENCE)]
    pub(super) patience: u64,
    /// Log and hash every debug line, which takes several times as long.
    #[arg(long)]
    pub(super) full: bool,
    /// Write the log to this file (one seed only).
    #[arg(long)]
    pub(super) log: Option<PathBuf>,
    /// Write the history and the faults to this file, as a recording, and its page beside it (one
    /// seed only).
    #[arg(long)]
    pub(super) history: Option<PathBuf>,
    /// Switch on this planted bug, which the run should find. `list` names all.
    #[arg(long)]
    pub(super) plant: Option<String>,
    /// Take the faults from the planted bug's own script. `--plant` alone does this, with the seeds
    /// of the script.
    #[arg(long, requires = "plant", conflicts_with_all = ["script", "faults"])]
    pub(super) pinned: bool,
    /// The durability of the cluster: quorum-fsync, quorum-memory, leader-fsync or leader-memory.
    /// The report then names what is lost, and no record expires.
    #[arg(long, value_name = "LEVEL")]
    pub(super) durability: Option<Durability>,
    /// Also write and read a second stream of so many shards. Then no record expires, and no node
    /// runs an older program.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    pub(super) shards: Option<u32>,
    /// How many nodes the cluster has when the faults begin; no fault then adds one. By default
    /// three, or as many as the script says, and one seed of three adds up to six.
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=48), conflicts_with = "durability")]
    pub(super) nodes: Option<u8>,
    /// Whether the cluster has an archive. By default one seed of three has, unless options fix the
    /// cluster or its faults.
    #[arg(long, value_name = "BOOL", conflicts_with_all = ["durability", "script", "pinned"])]
    pub(super) archive: Option<bool>,
}

/// Places in a list of faults.
#[derive(Clone, Debug)]
pub(super) struct Only(pub(super) Vec<usize>);

impl FromStr for Only {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Only, Self::Err> {
        if text == NONE {
            return Ok(Only(vec![]));
        }
        text.split(',').map(|place| place.trim().parse()).collect::<Result<_, _>>().map(Only)
    }
}

impl fmt::Display for Only {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str(NONE);
        }
        let places: Vec<String> = self.0.iter().map(usize::to_string).collect();
        f.write_str(&places.join(","))
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Faults {
    /// Faults of every kind.
    #[default]
    Mixed,
    /// Faults of every kind; in each seed all nodes also lose power at once, two to four times.
    #[value(name = "power_loss_all")]
    PowerLossAll,
    /// The same for every seed: those of the command `durability`.
    #[value(name = "early_acks")]
    EarlyAcks,
}

impl Faults {
    /// The value of `--faults`, unless it is the default.
    fn word(self) -> Option<String> {
        if self == Faults::Mixed {
            return None;
        }
        let value = self.to_possible_value()?;
        Some(value.get_name().to_owned())
    }

    fn storm(self) -> Storm {
        match self {
            Faults::Mixed | Faults::EarlyAcks => Storm::Mixed,
            Faults::PowerLossAll => Storm::PowerLossAll,
        }
    }
}

const NONE: &str = "none";
const SECONDS: u64 = 20;
pub(super) const PATIENCE: u64 = 900;

impl Run {
    pub(super) fn script(&self) -> anyhow::Result<Option<Script>> {
        if let (true, Some(plant)) = (self.pinned, &self.plant) {
            let script = pinned::script(plant)?;
            return script.map(Some).with_context(|| format!("no script is pinned for {plant}"));
        }
        if self.faults == Faults::EarlyAcks {
            return Ok(Some(Script::parse(pinned::EARLY_ACKS)?));
        }
        let Some(path) = &self.script else { return Ok(None) };
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read {}", path.display()))?;
        let script = Script::parse(&text);
        script.map(Some).with_context(|| format!("{} is no script of faults", path.display()))
    }

    pub(super) fn seconds(&self) -> anyhow::Result<u64> {
        let written = || Ok::<_, anyhow::Error>(self.script()?.and_then(|script| script.seconds));
        Ok(self.seconds.map_or_else(written, |seconds| Ok(Some(seconds)))?.unwrap_or(SECONDS))
    }

    /// Whether options fix the cluster or its faults.
    fn is_fixed(&self) -> bool {
        self.script.is_some()
            || self.plant.is_some()
            || self.durability.is_some()
            || self.shards.is_some()
            || self.nodes.is_some()
            || self.faults != Faults::Mixed
    }

    /// Whether the seed loses a majority.
    fn recovers(&self, seed: u64) -> bool {
        !self.is_fixed() && crate::recovers(seed)
    }

    /// Whether the seed draws disk faults in several zones at once, and a restart before its audit.
    /// A lower level of durability may lose records in both.
    fn has_disk_faults(&self, seed: u64) -> anyhow::Result<bool> {
        let is_drawn = self.script()?.is_none() && !self.recovers(seed);
        Ok(is_drawn && self.durability.is_none() && crate::has_disk_faults(seed))
    }

    /// Whether the seed draws an archive. Every seed does for a planted bug that needs one.
    fn has_archive(&self, seed: u64) -> anyhow::Result<bool> {
        let pinned = self.plant.as_deref().map(pinned::script).transpose()?.flatten();
        let is_needed = pinned.is_some_and(|script| script.workloads.contains(&Workload::Archive));
        let by_default = is_needed || !self.is_fixed() && crate::has_archive(seed);
        Ok(self.script()?.is_none() && self.archive.unwrap_or(by_default))
    }

    /// A script's, or the seed's where there is none.
    pub(super) fn retention_seconds(&self, seed: u64) -> anyhow::Result<Option<u64>> {
        // A record that has expired could not be told from one that was lost.
        if self.durability.is_some() || self.shards.is_some() || self.recovers(seed) {
            return Ok(None);
        }
        let script = self.script()?;
        Ok(script.map_or_else(|| crate::retention_seconds(seed), |script| script.retention_seconds))
    }

    /// The number of nodes at the beginning, if the option or the script gives one.
    pub(super) fn nodes(&self) -> anyhow::Result<Option<usize>> {
        Ok(self.nodes.map(usize::from).or(self.script()?.and_then(|script| script.nodes)))
    }

    /// A script's, or the seed's where there is none.
    pub(super) fn older(&self, seed: u64) -> anyhow::Result<Vec<usize>> {
        if self.shards.is_some() || self.nodes > Some(3) || self.recovers(seed) {
            return Ok(Vec::new());
        }
        let script = self.script()?;
        Ok(script.map_or_else(|| crate::older_nodes(seed), |script| script.older))
    }

    /// A script's, or the seed's where there is none.
    pub(super) fn workloads(&self, seed: u64) -> anyhow::Result<Vec<Workload>> {
        let mut workloads =
            self.script()?.map_or_else(|| crate::workloads(seed), |script| script.workloads);
        // A group cannot be handed a record that its shard has lost. The tables are durable at
        // every level.
        let loses_records = self.durability.is_some_and(|level| !level.is_full());
        workloads.retain(|workload| !(loses_records && *workload == Workload::Group));
        workloads.extend(self.has_archive(seed)?.then(|| crate::archive_workload(seed)));
        if self.has_disk_faults(seed)? {
            workloads.push(Workload::Restart);
        }
        Ok(workloads)
    }

    pub(super) fn plant(&self) -> anyhow::Result<Option<Plant>> {
        self.plant.as_deref().map(|name| name.parse().map_err(anyhow::Error::msg)).transpose()
    }

    /// The faults of a seed.
    pub(super) fn faults(&self, seed: u64) -> anyhow::Result<Vec<Event>> {
        let mut all = match self.script()? {
            Some(script) => script.events,
            None if self.recovers(seed) => crate::with_recovery(seed, self.seconds()? * 1000),
            None => {
                let span_ms = self.seconds()? * 1000;
                let events = crate::schedule(seed, span_ms, self.faults.storm());
                // Planted bugs and lower levels of durability are measured on three nodes.
                let is_fixed = self.plant.is_some() || self.durability.is_some();
                let nodes = self.nodes()?.or(is_fixed.then_some(3));
                crate::with_growth(events, seed, span_ms, nodes)
            }
        };
        if self.has_disk_faults(seed)? {
            let nodes = self.nodes()?.unwrap_or(3);
            all = crate::with_disk_faults(all, seed, self.seconds()? * 1000, nodes);
        }
        if self.has_archive(seed)? {
            all = crate::with_troubles(all, seed, self.seconds()? * 1000);
        }
        let Some(Only(places)) = &self.only else { return Ok(all) };
        let found = places.iter().map(|place| all.get(*place).cloned());
        let found: Option<Vec<Event>> = found.collect();
        found.with_context(|| format!("--only: there are {} faults", all.len()))
    }

    /// The command that runs a seed again.
    pub(super) fn command(&self, seed: u64) -> anyhow::Result<String> {
        let script = self.script.as_ref().map(|path| ("script", path.display().to_string()));
        let plant = self.plant.as_ref().map(|plant| ("plant", plant.clone()));
        let only = self.only.as_ref().map(|only| ("only", only.to_string()));
        let pinned = if self.pinned { " --pinned" } else { "" };
        let faults = self.faults.word().map(|word| ("faults", word));
        let durability = self.durability.map(|level| ("durability", level.to_string()));
        let shards = self.shards.map(|count| ("shards", count.to_string()));
        let nodes = self.nodes.map(|count| ("nodes", count.to_string()));
        let archive = self.archive.map(|is_on| ("archive", is_on.to_string()));
        let options =
            [faults, script, plant, only, durability, shards, nodes, archive].into_iter().flatten();
        let options = options.map(|(name, value)| format!(" --{name} {value}"));
        let seconds = self.seconds()?;
        let options = options.collect::<String>();
        Ok(format!(
            "tristream-lab simulate --seed {seed} --seeds 1 --seconds {seconds}{options}{pinned}"
        ))
    }
}

/// What is broken if two runs of a seed differ.
pub(super) const RUNS_DIFFER: &str = "runs_differ";

/// Runs a seed in two processes, whose debug logs must be equal.
pub(super) fn twice(seed: u64, run: &Run) -> anyhow::Result<Report> {
    let run = Run { full: true, ..run.clone() };
    let mut first = in_a_process(seed, &run)?;
    let second = in_a_process(seed, &run)?;
    if first != second {
        first.violations.push(not_the_same(&first.hash, &second.hash));
    }
    Ok(first)
}

/// A violation in the form that promises use.
fn not_the_same(one: &str, other: &str) -> String {
    format!("{RUNS_DIFFER} BROKEN: two runs of the seed, {one} and {other}")
}

/// Whether it takes two runs to see what is broken.
pub(super) fn differs(report: &Report) -> bool {
    broken(&report.violations).contains(RUNS_DIFFER)
}

/// A process that dies without a report is a violation too.
pub(super) fn in_a_process(seed: u64, run: &Run) -> anyhow::Result<Report> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["seed", "--seed", &seed.to_string(), "--seconds", &run.seconds()?.to_string()]);
    command.args(["--patience", &run.patience.to_string()]);

    if run.full {
        command.arg("--full");
    }
    if let Some(plant) = &run.plant {
        command.args(["--plant", plant]);
    }
    if run.pinned {
        command.arg("--pinned");
    }
    if let Some(only) = &run.only {
        command.args(["--only", &only.to_string()]);
    }
    if let Some(word) = run.faults.word() {
        command.args(["--faults", &word]);
    }
    if let Some(count) = run.shards {
        command.args(["--shards", &count.to_string()]);
    }
    if let Some(count) = run.nodes {
        command.args(["--nodes", &count.to_string()]);
    }
    if let Some(is_on) = run.archive {
        command.args(["--archive", &is_on.to_string()]);
    }
    if let Some(level) = run.durability {
        command.args(["--durability", level.name()]);
    }

    for (name, path) in
        [("--script", &run.script), ("--log", &run.log), ("--history", &run.history)]
    {
        if let Some(path) = path {
            command.arg(name).arg(path);
        }
    }

    let output = command.stdin(Stdio::null()).output().context("cannot start a process")?;
    let died = || Report {
        seed,
        hash: String::new(),
        log_lines: 0,
        simulated_ms: 0,
        violations: vec![format!(
            "the process ended with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        )],
        stories: Vec::new(),
        losses: None,
        coverage: Default::default(),
    };
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| died()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_only_two_runs_show_is_told_from_the_rest() {
        let report = |violation: String| Report {
            seed: 1,
            hash: String::new(),
            log_lines: 0,
            simulated_ms: 1,
            violations: vec![violation],
            stories: Vec::new(),
            losses: None,
            coverage: Default::default(),
        };
        assert!(differs(&report(not_the_same("a", "b"))));
        assert!(!differs(&report("acked_records_survive BROKEN: 2 checked".to_owned())));
    }
}
