//! `upgrade`: options, progress and report of a run of `tristream_cluster_tests::runs::upgrade`.

use std::path::PathBuf;

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::runs::upgrade::{self, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// The older `tristream`, with which the cluster begins.
    #[arg(long, value_name = "PROGRAM")]
    from: PathBuf,
    /// The newer `tristream`; by default the one of this build.
    #[arg(long, value_name = "PROGRAM")]
    to: Option<PathBuf>,
    /// How many producers: every second one uses the AWS SDK for Rust, the others the native
    /// client.
    #[arg(long, default_value_t = 8)]
    producers: usize,
    /// Shards of the stream.
    #[arg(long, default_value_t = 4)]
    shards: usize,
    /// Then add a node to each zone, and wait until shards have moved there.
    #[arg(long)]
    grow: bool,
    /// Decides the records.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let settings = Settings {
        from: arguments.from.clone(),
        to: arguments.to.clone(),
        producers: arguments.producers.max(1),
        shards: arguments.shards.max(1),
        grows: arguments.grow,
        seed: arguments.seed,
    };
    let begun = Instant::now();
    let progress = |words: &str| {
        let seconds = begun.elapsed().as_secs_f64();
        super::simulate::complain(&format!("{seconds:>6.1} s  {words}"));
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(upgrade::run(&settings, &progress))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let version = report.cluster_version.map_or("none".to_owned(), |version| version.to_string());
    let mut lines = vec![format!(
        "{} restarts with another program; {} records acked, longest time without an ack {} ms; cluster version {version}",
        report.restarts, report.acked, report.silence_ms
    )];
    lines.push(format!("{} calls failed for good", report.errors));
    lines.extend(report.told.iter().map(|told| format!("    {told}")));
    lines.extend(report.promises.iter().flat_map(super::promise_in_words));
    lines.join("\n")
}
