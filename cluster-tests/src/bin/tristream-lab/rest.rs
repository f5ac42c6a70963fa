//! `rest`: options, progress and report of a run of `tristream_cluster_tests::runs::idle_memory`.

use std::path::PathBuf;

use clap::{Args, value_parser};
use tristream_cluster_tests::runs::idle_memory::{self, REPLICA_BYTES_MAX, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// Shards of the stream. The load also adds about 30 MiB to each node, which distorts the
    /// result for few.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..=9_000))]
    shards: u32,
    /// Entries for each shard.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u64).range(256..))]
    entries: u64,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. Returns whether the replicas gave their memory back.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let Arguments { shards, entries, .. } = *arguments;
    let settings = Settings { binary: arguments.binary.clone(), shards, entries };
    let run = idle_memory::run(&settings, &super::simulate::complain);
    let report = tokio::runtime::Runtime::new()?.block_on(run)?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.at_rest < REPLICA_BYTES_MAX)
}

fn in_words(report: &Report) -> String {
    let [new, used, at_rest, max] =
        [report.new, report.used, report.at_rest, REPLICA_BYTES_MAX].map(|bytes| bytes >> 10);
    format!("KiB per replica: {new} new, {used} after the load, {at_rest} at rest (limit: {max})")
}
