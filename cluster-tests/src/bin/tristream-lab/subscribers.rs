//! `subscribers`: options, progress and report of a run of
//! `tristream_cluster_tests::runs::subscribers`.

use std::path::PathBuf;

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::runs::subscribers::{self, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// Minutes, in each of which one node is killed and comes back.
    #[arg(long, default_value_t = 10)]
    minutes: usize,
    /// Shards of the stream.
    #[arg(long, default_value_t = 100)]
    shards: usize,
    /// Consumers, each with a subscription to every shard; a stream has up to 20.
    #[arg(long, default_value_t = 10)]
    consumers: usize,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let settings = Settings {
        binary: arguments.binary.clone(),
        shards: arguments.shards,
        consumers: arguments.consumers,
        minutes: arguments.minutes,
    };
    let begun = Instant::now();
    let progress = |words: &str| {
        let seconds = begun.elapsed().as_secs_f64();
        super::simulate::complain(&format!("{seconds:>6.1} s  {words}"));
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(subscribers::run(&settings, &progress))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let Report { subscriptions, acked, pushed, kills, resumed, .. } = report;
    let mut lines = vec![
        format!("{acked} records acked, {pushed} pushed to {subscriptions} subscriptions"),
        format!("{kills} nodes killed; subscriptions begun again {resumed} times"),
    ];
    lines.extend(report.promises.iter().flat_map(super::promise_in_words));
    let memory = match report.flat {
        Some(true) => "the nodes' memory stays as it is",
        Some(false) => "THE NODES' MEMORY GROWS",
        None => "too short to tell whether the nodes' memory grows",
    };
    lines.push(memory.to_owned());
    lines.join("\n")
}
