//! `durability`: runs the same faults at each level of durability, and compares what the levels
//! lose.
//!
//! Must not know what happens within a seed.

use anyhow::Context;
use clap::Args;
use tristream_client::domain::Durability;

use super::run::{Faults, PATIENCE, Run, in_a_process};
use super::say;
use crate::{Report, broken};

/// What `--help` adds to the flags.
const HELP: &str = "\
In a simulated cluster all disks stall and the power fails, twice; then each zone is cut off in turn. The exit \
status is 0 if quorum-fsync lost nothing and no level broke another promise that it makes. For other faults, and for \
the page of a run, use `simulate --durability LEVEL`.";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    /// Decides the records and the timing; the faults are always the same.
    #[arg(long, default_value_t = 3)]
    seed: u64,
    /// Print one JSON report per level, instead of text.
    #[arg(long)]
    json: bool,
}

/// Gives whether every level kept what it promises.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let mut table = "LEVEL           ACKED   LOST  ALL ELSE".to_owned();
    let mut is_clean = true;
    for level in Durability::ALL {
        let faults = Faults::EarlyAcks;
        let durability = Some(level);
        let run = Run { faults, durability, patience: PATIENCE, ..Run::default() };
        let report = in_a_process(arguments.seed, &run)?;
        let losses = report.losses.as_ref().with_context(|| report.violations.join("\n"))?;
        let unexpected: String = unexpected(&report).map(|it| format!("\n  {it}")).collect();
        is_clean &= unexpected.is_empty();
        let rest = if unexpected.is_empty() { "holds" } else { "BROKEN" };
        table += &format!("\n{level:<14} {:>6} {:>6}  {rest}", losses.acked, losses.lost);
        say(&if arguments.json {
            serde_json::to_string(&report)?
        } else {
            format!("{losses}{unexpected}\n  again: {}\n", run.command(arguments.seed)?)
        })?;
    }
    if !arguments.json {
        say(&table)?;
    }
    Ok(is_clean)
}

/// The violations of a run, apart from the losses that its level allows.
pub(super) fn unexpected(report: &Report) -> impl Iterator<Item = &String> {
    let is_loss = |promise: &str| report.losses.as_ref().is_some_and(|it| it.explain(promise));
    report.violations.iter().filter(move |violation| {
        !broken(std::slice::from_ref(violation)).iter().any(|promise| is_loss(promise))
    })
}
