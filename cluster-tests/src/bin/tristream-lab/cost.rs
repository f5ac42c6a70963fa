//! `cost`: options, progress and table of a run of `tristream_cluster_tests::runs::cost`.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use tristream_cluster_tests::command::interruptible;
use tristream_cluster_tests::runs::cost::{self, Cost, Counts, Settings};

use super::simulate::complain;

#[derive(Args)]
pub(super) struct Arguments {
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Measure only this workload. Repeat the flag, or separate names with commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "check")]
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(cost::workload_names()))]
    workload: Vec<String>,
    /// Measure the workloads of this earlier JSON report, and fail if one of its counts has risen
    /// by more than 10 %.
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
    /// Keep callgrind's profiles in this directory, for callgrind_annotate or KCachegrind.
    #[arg(long, value_name = "DIR")]
    profiles: Option<PathBuf>,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Returns whether every count is within its recorded value.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let recorded = arguments.check.as_deref().map(read).transpose()?.unwrap_or_default();
    let workloads = recorded.iter().map(|cost| &cost.workload).chain(&arguments.workload);
    let settings = Settings {
        binary: arguments.binary.clone(),
        profiles: arguments.profiles.clone(),
        workloads: workloads.cloned().collect(),
        raft: toml::Table::try_from(tristream_server::config::Raft::default())?,
    };
    let work = interruptible(Box::pin(cost::run(&settings, &complain)));
    let costs = tokio::runtime::Runtime::new()?.block_on(work)?;
    super::print(arguments.json, &costs, |costs| in_words(costs))?;
    let mut is_clean = true;
    for Cost { workload, counts, .. } in &recorded {
        let now = costs.iter().find(|cost| cost.workload == *workload);
        let now = now.with_context(|| format!("there is no workload {workload}"))?;
        for regression in now.counts.regressions(counts) {
            complain(&format!("{workload}: {regression}"));
            is_clean = false;
        }
    }
    Ok(is_clean)
}

fn read(path: &Path) -> anyhow::Result<Vec<Cost>> {
    let parse = || {
        let costs: Vec<Cost> = serde_json::from_slice(&std::fs::read(path)?)?;
        for Cost { workload, counts, .. } in &costs {
            ensure!(
                cost::workload_names().any(|name| name == workload),
                "there is no workload {workload}"
            );
            let sum = counts.instructions + counts.allocations + counts.messages;
            ensure!(sum > 0.0, "{workload} has no instructions, allocations or messages");
        }
        Ok(costs)
    };
    parse().with_context(|| format!("cannot read the report {}", path.display()))
}

fn in_words(costs: &[Cost]) -> String {
    let mut lines = Vec::new();
    for Cost { workload, crates, functions, .. } in costs {
        lines.push(format!("{workload}: instructions by crate, and by function"));
        for ((krate, in_crate), (function, in_function)) in crates.iter().zip(functions) {
            lines.push(format!("{in_crate:>10} {krate:<17.17} {in_function:>9} {function:.41}"));
        }
        lines.push(String::new());
    }
    lines.push(
        "one call, in 3 nodes    instructions  system calls  allocations  messages".to_owned(),
    );
    for Cost { workload, counts, .. } in costs {
        let Counts { instructions, system_calls, allocations, messages } = counts;
        lines.push(format!(
            "{workload:<22} {instructions:>13.0} {system_calls:>13.1} {allocations:>12.0} {messages:>9.2}"
        ));
    }
    lines.join("\n")
}
