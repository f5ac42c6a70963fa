//! `slow-readers`: options and report of a run of `tristream_cluster_tests::runs::slow_readers`.

use std::path::PathBuf;

use clap::Args;
use tristream_cluster_tests::runs::slow_readers::{self, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// Slow readers of 10 MB pages, spread over the nodes.
    #[arg(long, default_value_t = 500)]
    readers: usize,
    /// Writers that put batches of 1 MB without a pause.
    #[arg(long, default_value_t = 32)]
    writers: usize,
    /// How long the load lasts. A shard iterator is used for all of this time.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=240))]
    seconds: u64,
    /// The memory that each node may use.
    #[arg(long, default_value_t = 1024)]
    limit_mib: u32,
    /// Do not tell the nodes the limit: `--binary` is a script that starts each node in a cgroup
    /// with this limit.
    #[arg(long, requires = "binary")]
    cgroups: bool,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Print one JSON report instead of text.
    #[arg(long)]
    json: bool,
}

/// Runs it. Returns whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let &Arguments { readers, writers, seconds, limit_mib, cgroups, json, ref binary } = arguments;
    let binary = binary.clone();
    let tells_limit = !cgroups;
    let settings = Settings { binary, readers, writers, seconds, limit_mib, tells_limit };
    super::simulate::complain(&format!(
        "{readers} slow readers and {writers} writers for {seconds} s"
    ));
    let report = tokio::runtime::Runtime::new()?.block_on(slow_readers::run(&settings))?;
    super::print(json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let Report { limit_mib, peak_mib, pages, refused, read_quickly, acked } = report;
    let peaks = peak_mib.map(|peak| peak.map_or("DIED".to_owned(), |mib| format!("{mib} MiB")));
    format!(
        "{pages} pages for slow readers, {refused} calls refused\n\
         {read_quickly} records for a fast reader, {acked} records acknowledged\n\
         peak memory of the nodes: {} (limit: {limit_mib} MiB)",
        peaks.join(", ")
    )
}
