//! `reshard-soak`: options, progress and report of a run of `tristream_cluster_tests::runs::soak`.

use std::time::Duration;

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::runs::soak::{self, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// How many producers: every second one uses boto3, the others the native client.
    #[arg(long, default_value_t = 20)]
    producers: usize,
    /// The numbers of shards, in order; the stream begins with one shard.
    #[arg(long, value_delimiter = ',', default_values_t = [2, 4, 8, 16, 8, 5, 3, 2, 1])]
    steps: Vec<i32>,
    /// Seconds to stay at each number.
    #[arg(long, default_value_t = 3)]
    hold: u64,
    /// Kill and restart nodes at random meanwhile.
    #[arg(long)]
    kills: bool,
    /// A call may fail if it begins within so many milliseconds after a death.
    #[arg(long, default_value_t = 2_000)]
    grace: u64,
    /// Decides the deaths and the records.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let settings = Settings {
        producers: arguments.producers,
        steps: arguments.steps.clone(),
        hold: Duration::from_secs(arguments.hold),
        kills: arguments.kills,
        grace: Duration::from_millis(arguments.grace),
        pause: Duration::ZERO,
        seed: arguments.seed,
    };
    let begun = Instant::now();
    let progress = |words: &str| {
        super::simulate::complain(&format!("{:>6.1} s  {words}", begun.elapsed().as_secs_f64()));
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(soak::run(&settings, &progress))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let mut lines = vec![format!(
        "{} records acked, longest time without an ack {} ms, {} nodes died, {} errors seen, {} of them unallowed",
        report.acked, report.silence_ms, report.kills, report.errors, report.errors_unallowed
    )];
    lines.extend(report.told.iter().map(|told| format!("    {told}")));
    lines.extend(report.promises.iter().flat_map(super::promise_in_words));
    lines.join("\n")
}
