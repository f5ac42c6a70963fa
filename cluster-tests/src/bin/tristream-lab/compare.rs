//! `compare`: options and table of a run of `tristream_cluster_tests::runs::compare`.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use clap::builder::PossibleValuesParser;
use tristream_cluster_tests::command::interruptible;
use tristream_cluster_tests::runs::compare::{
    self, COMMANDS, Figures, JOBS, Load, QUEUES, QUIET_AND_SMALL, READS, Row, Settings, TABLE,
};

use super::simulate::complain;

/// The rows that time a task, and the name that selects all of a kind.
const TASKS: [(&str, &[Load]); 2] = [("commands", &COMMANDS), ("jobs", &JOBS)];
const NOTES: &str = "
Records have 1 KiB, and are acknowledged once two of three servers have synced them to disk.
CPU is the time of all three servers per record. A put-records call carries 500 records.
put-record-used follows twelve seconds of such calls to another stream, which is then deleted.
The quiet-beside rows have the rate and CPU time of such calls, and the median of a single writer
to another stream. In the small rows, the native client puts 500 records of 100 bytes at a time.
drain reads 150,000 records for each of --seconds from the disk, and has the median of a live
writer beside it. drain-large reads as many bytes in records of 10 KiB. With --json, both have the
disk's operations. idle-polls reads each shard five times a second, and counts calls as records.
NATS has one stream for each shard. It multiplexes all calls on one connection, so its equal is
the native client: in the other rows, Tristream serves HTTP with one connection for each call.
The queue rows receive and acknowledge ten records at a time; on NATS, from one work queue.
A row whose name ends in its size times one command, a worker that starts with that backlog, or
all pages of ten records in small-pages. Its records have 50 bytes, and 1 KB in small-pages. Its
median is the whole time, and its memory is the peak of the command or the worker.";

#[derive(Args)]
pub(super) struct Arguments {
    /// A release build of `tristream`. Repeat the flag to compare builds; the first one generates
    /// the load for all.
    #[arg(long, value_name = "PATH", default_value = "target/release/tristream")]
    binary: Vec<PathBuf>,
    /// The `nats-server` to run; by default NATS 2.15 is built in target/compare. Go is needed
    /// either way.
    #[arg(long, value_name = "PATH")]
    nats: Option<PathBuf>,
    /// Measure only this row. Repeat the flag, or separate names with commas. The queue rows run
    /// only if named, and receive 50,000 records for each of --seconds; queue-backlog stores ten
    /// times as many. `commands` and `jobs` select all rows that time a command or a worker, which
    /// also run only if named.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = PossibleValuesParser::new(workload_names()))]
    workload: Vec<String>,
    /// Report the medians of this many runs.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Seconds of each measurement, after a two-second warm-up. Its records are kept in TMPDIR
    /// until it ends.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Measure single puts at several concurrencies instead, and draw the first binary and NATS in
    /// this SVG file.
    #[arg(long, value_name = "FILE", conflicts_with = "workload")]
    chart: Option<PathBuf>,
    /// Print one JSON report, which includes every run; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs it. A put that fails is an error.
pub(super) fn run(arguments: Arguments) -> anyhow::Result<bool> {
    let Arguments { binary, nats, workload, runs, seconds, chart, json } = arguments;
    let loads = if chart.is_some() {
        compare::chart_loads()
    } else if workload.is_empty() {
        [&TABLE[..], &QUIET_AND_SMALL, &READS].concat()
    } else {
        all_loads().filter(|load| workload.iter().any(|name| selects(name, load))).collect()
    };

    let settings = Settings { binaries: binary, nats, loads, runs, seconds };
    let work = interruptible(Box::pin(compare::run(&settings, &complain)));
    let rows = tokio::runtime::Runtime::new()?.block_on(work)?;
    let printed = super::print(json, &rows, |rows| in_words(rows));
    if let Some(path) = chart {
        let written = std::fs::write(&path, compare::chart(&rows));
        written.with_context(|| format!("cannot write the chart to {}", path.display()))?;
    }
    printed.map(|()| true)
}

fn all_loads() -> impl Iterator<Item = Load> {
    [&TABLE[..], &QUIET_AND_SMALL, &READS, &QUEUES, &COMMANDS, &JOBS].concat().into_iter()
}

fn workload_names() -> impl Iterator<Item = &'static str> {
    all_loads().map(|load| load.name).chain(TASKS.map(|(name, _)| name))
}

fn selects(workload: &str, load: &Load) -> bool {
    let kind = TASKS.iter().find(|(name, _)| *name == workload);
    match kind {
        Some((_, loads)) => loads.iter().any(|listed| listed.name == load.name),
        None => workload == load.name,
    }
}

fn in_words(rows: &[Row]) -> String {
    let mut text =
        "workload            calls  shards  records/s   CPU µs  median ms  system\n".to_owned();
    for Row { load: Load { name, calls, shards, task, .. }, system, median, .. } in rows {
        let Figures {
            records_per_second: rate,
            cpu_us,
            p50_ms,
            memory_mib,
            rested_mib,
            read_per_returned,
        } = median;
        let memory = if *read_per_returned > 0.0 {
            format!(" (reads {read_per_returned:.1} times what it returns)")
        } else if task.is_some() {
            format!(" ({memory_mib:.0} MiB)")
        } else if *memory_mib > 0.0 {
            format!(" ({memory_mib:.0} MiB resident, {rested_mib:.0} MiB 30 s later)")
        } else {
            String::new()
        };
        text += &format!(
            "{name:<18} {calls:>6} {shards:>7} {rate:>10.0} {cpu_us:>8.1} {p50_ms:>10.2}  {system}{memory}\n"
        );
    }
    text + NOTES
}
