//! `expiry`: options, progress and report of a run of `tristream_cluster_tests::runs::expiry`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::runs::expiry::{self, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// For how many retention periods the load continues.
    #[arg(long, default_value_t = 20)]
    periods: usize,
    /// Seconds for which records are kept.
    #[arg(long, default_value_t = 10)]
    period: u64,
    /// Load in KiB per second.
    #[arg(long, default_value_t = 4096)]
    rate: u64,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether the logs stopped growing.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let settings = Settings {
        binary: arguments.binary.clone(),
        period: Duration::from_secs(arguments.period),
        periods: arguments.periods,
        bytes_per_second: arguments.rate << 10,
    };
    let begun = Instant::now();
    let progress = |period: usize, peaks: [u64; 3]| {
        let seconds = begun.elapsed().as_secs_f64();
        let [a, b, c] = peaks.map(mib);
        super::simulate::complain(&format!(
            "{seconds:>6.1} s  period {period:>2}: logs take up to {a:.0}, {b:.0} and {c:.0} MiB"
        ));
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(expiry::run(&settings, &progress))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.flat)
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn in_words(report: &Report) -> String {
    let mut lines = vec![
        format!(
            "{:.0} MiB acked in {} periods of {} s",
            mib(report.acked_bytes),
            report.peaks.len(),
            report.period_seconds
        ),
        "most that a log took, MiB".to_owned(),
        "period     az-a     az-b     az-c".to_owned(),
    ];
    for (period, peaks) in (1..).zip(&report.peaks) {
        let [a, b, c] = peaks.map(mib);
        lines.push(format!("{period:>6} {a:>8.1} {b:>8.1} {c:>8.1}"));
    }
    let flat = if report.flat { "the logs stay as large as they are" } else { "THE LOGS GROW" };
    lines.push(flat.to_owned());
    lines.join("\n")
}
