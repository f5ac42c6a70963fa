//! `chaos`: the options of a run of `tristream_cluster_tests::runs::chaos`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tristream_chaos::{minutes, report};
use tristream_client::domain::Durability;
use tristream_cluster_tests::command;
use tristream_cluster_tests::runs::chaos::{self, Settings};

use super::simulate::complain;

/// What `--help` adds to the flags.
const HELP: &str = "\
Runs `tristream chaos`, with wipes and more load, on a temporary cluster of three processes. The \
exit status is 0 if every promise held, the cluster recovered and every fault hit; 1 if not; 2 if \
the run failed before the first fault. A killed process leaves its page cache behind, so this \
command shows nothing about fsync: use `simulate` for that.";

#[derive(Args)]
#[command(after_help = HELP)]
pub(super) struct Arguments {
    /// How long faults come, in minutes; each kind comes at least once.
    #[arg(long, default_value_t = 1.0, value_parser = minutes)]
    minutes: f64,
    /// Decides the faults and the records; by default a random one, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Shards of the stream at the beginning.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    shards: u16,
    /// How many producers: every second one uses the native client, the others HTTP.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..=64))]
    producers: u8,
    /// The durability of the cluster: quorum-fsync, quorum-memory, leader-fsync or leader-memory.
    /// The report names what is lost.
    #[arg(long, value_name = "LEVEL", default_value_t)]
    durability: Durability,
    /// Write the history to this file, for `verify`; the history of a broken run is always kept.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write the page of the run to this file; by default beside the history, or among the
    /// temporary files.
    #[arg(long, short, value_name = "PAGE")]
    output: Option<PathBuf>,
    /// Print one JSON report instead of text.
    #[arg(long)]
    json: bool,
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let seed = arguments.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let settings = Settings {
        storm: Duration::from_secs_f64(arguments.minutes * 60.0),
        seed,
        shards: arguments.shards,
        producers: arguments.producers.into(),
        clients: chaos::CLIENTS,
        pace: chaos::PACE,
        durability: arguments.durability,
        history: arguments.history.clone(),
    };
    complain(&format!("seed {seed}"));
    let run = Box::pin(chaos::run(&settings, arguments.output.clone(), &complain));
    let result = tokio::runtime::Runtime::new()?.block_on(command::interruptible(run))?;
    result.print(arguments.json)?;
    result.report.iter().cloned().map(Ok).for_each(report::mention);
    Ok(result.is_clean())
}
