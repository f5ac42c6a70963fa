//! `calm`: options, progress and report of a run of `tristream_cluster_tests::runs::chaos::calm`.

use clap::Args;
use tristream_cluster_tests::runs::chaos::calm::{self, Report, UNLED_MAX};

#[derive(Args)]
pub(super) struct Arguments {
    /// Shards of the stream.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    shards: u16,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let run = calm::run(arguments.shards.into(), &super::simulate::complain);
    let report = tokio::runtime::Runtime::new()?.block_on(run)?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let most = UNLED_MAX.as_millis();
    let mut lines = vec![format!("longest time without a leader ({most} ms are allowed), after")];
    lines
        .extend(report.calms.iter().map(|calm| format!("{:>6} ms  {}", calm.unled_ms, calm.after)));
    lines.push(format!("{} records acked", report.acked));
    lines.extend(report.promises.iter().flat_map(super::promise_in_words));
    lines.join("\n")
}
