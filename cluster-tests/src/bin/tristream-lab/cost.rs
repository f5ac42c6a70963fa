//! `cost`: options, progress and table of a run of `tristream_cluster_tests::runs::cost`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use tristream_cluster_tests::runs::cost::{self, Cost, Counts, Settings};

use super::simulate::complain;

#[derive(Args)]
pub(super) struct Arguments {
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Fail if a count exceeds the one in this earlier JSON report by more than 10 %.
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
    let settings =
        Settings { binary: arguments.binary.clone(), profiles: arguments.profiles.clone() };
    let costs = tokio::runtime::Runtime::new()?.block_on(cost::run(&settings, &complain))?;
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
    let parse = || anyhow::Ok(serde_json::from_slice(&std::fs::read(path)?)?);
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
    lines
        .push("one call, in 3 nodes  instructions  system calls  allocations  messages".to_owned());
    for Cost { workload, counts, .. } in costs {
        let Counts { instructions, system_calls, allocations, messages } = counts;
        lines.push(format!(
            "{workload:<20} {instructions:>13.0} {system_calls:>13.0} {allocations:>12.0} {messages:>9.1}"
        ));
    }
    lines.join("\n")
}
