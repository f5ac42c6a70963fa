//! `overload`: options, progress and table of a run of `tristream_cluster_tests::runs::overload`.

use std::path::PathBuf;

use clap::Args;
use tristream_cluster_tests::runs::overload::{self, Phase, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// Shards of the stream, up to 50.
    #[arg(long, default_value_t = 50)]
    shards: usize,
    /// Minutes in which the load stays just below the limit.
    #[arg(long, default_value_t = 1)]
    minutes: u64,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether every shard took what its limit says.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let settings = Settings {
        binary: arguments.binary.clone(),
        shards: arguments.shards,
        minutes: arguments.minutes,
    };
    let progress = |phase: &Phase| super::simulate::complain(&format!("done: {}", phase.load));
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(overload::run(&settings, &progress))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let mut lines = vec![
        format!("{} shards, each limited to {} records a second", report.shards, report.limit),
        "offered   taken, least and most    refused  load".to_owned(),
    ];
    for phase in &report.phases {
        let Phase { load, offered, least, most, refused, unanswered, right } = phase;
        let wrong = if *right { "" } else { ": WRONG" };
        let unanswered = match unanswered {
            0 => String::new(),
            calls => format!(" ({calls} calls without an answer)"),
        };
        lines.push(format!(
            "{offered:>7} {least:>13.1} {most:>9.1} {refused:>10}  {load}{unanswered}{wrong}"
        ));
    }
    lines.join("\n")
}
