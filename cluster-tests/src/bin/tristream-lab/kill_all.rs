//! `kill-all` and `power-loss`: options, progress and report of a run of
//! `tristream_cluster_tests::runs::kill_all`.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::command::interruptible;
use tristream_cluster_tests::runs::kill_all::{self, Progress, Report, Settings};
use tristream_cluster_tests::runs::power_loss::Image;

/// Width of the bar in characters.
const BAR: usize = 30;

#[derive(Args)]
pub(super) struct Arguments {
    /// How often all three processes die.
    #[arg(long, default_value_t = 50)]
    rounds: usize,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// How many producers: every second one uses the AWS SDK for Rust, the others the native
    /// client.
    #[arg(long, default_value_t = 8)]
    producers: usize,
    /// Shards of the stream.
    #[arg(long, default_value_t = 4)]
    shards: usize,
    /// Longest time until the next death, in milliseconds, once the nodes have stored some records.
    #[arg(long, default_value_t = 2_000)]
    life: u64,
    /// Decides the moments and the records.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments, cuts_power: bool) -> anyhow::Result<bool> {
    let settings = Settings {
        binary: arguments.binary.clone(),
        rounds: arguments.rounds,
        producers: arguments.producers.max(1),
        shards: arguments.shards.max(1),
        life_ms: 0..arguments.life.max(1),
        seed: arguments.seed,
    };
    let begun = Instant::now();
    let progress = |progress: &Progress| show(progress, arguments.rounds, begun);
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(interruptible(Box::pin(async {
        let image = if cuts_power { Some(Image::create().await?) } else { None };
        kill_all::run_on(image.as_ref(), &settings, &progress).await
    })))?;
    super::print(arguments.json, &report, in_words)?;
    if !report.is_clean() && !arguments.json {
        let name = if cuts_power { "power-loss" } else { "kill-all" };
        super::simulate::say(&format!("again: tristream-lab {name} --seed {}", report.seed))?;
    }
    Ok(report.is_clean())
}

/// Moves a bar on a terminal, and prints a line each time elsewhere.
fn show(progress: &Progress, of: usize, begun: Instant) {
    let full = (BAR * progress.rounds).checked_div(of).unwrap_or(BAR).min(BAR);
    let start = progress
        .start
        .map_or(String::new(), |start| format!(", ready again after {:.1} s", start.as_secs_f64()));
    let line = format!(
        "{:>6.1} s [{}{}] {}/{of} rounds, {} records acked{start}",
        begun.elapsed().as_secs_f64(),
        "#".repeat(full),
        ".".repeat(BAR - full),
        progress.rounds,
        progress.acked,
    );
    let mut err = std::io::stderr();
    let begin = if err.is_terminal() { "\r\x1b[K" } else { "" };
    let is_overwritten = err.is_terminal() && progress.rounds < of;
    let end = if is_overwritten { "" } else { "\n" };
    let _ = write!(err, "{begin}{line}{end}");
    let _ = err.flush();
}

fn in_words(report: &Report) -> String {
    let mut lines = vec![format!(
        "all nodes died {} times, {} of them while starting; {} records acked, {} attempts of unknown outcome; \
         longest start {} ms",
        report.rounds, report.while_starting, report.acked, report.unknown, report.start_ms_max
    )];
    let agree = if report.replicas_agree { "the same" } else { "NOT the same" };
    lines.push(format!("replicas: {} records, {agree} on all three", report.records));
    lines.extend(report.promises.iter().flat_map(super::promise_in_words));
    lines.join("\n")
}
