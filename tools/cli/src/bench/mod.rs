//! `tristream bench`: measures a running cluster under load, from outside.
//!
//! Each bench creates a stream (`ground.rs`) or a table of its own and deletes it. Must not know
//! more of the cluster than its clients do.

mod cost;
mod failover;
mod ground;
mod idle;
mod latency;
mod load;
mod put;
mod read;
mod report;
mod reshard;
mod subscribe;
mod tables;
mod tally;

use std::process::ExitCode;

use clap::Subcommand;

pub use cost::reported_cpu_seconds;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  tristream bench reshard --rate 1000 --seconds 5")]
pub struct Args {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Debug, Subcommand)]
enum Bench {
    /// Kill or pause a node under load, and measure how long puts wait.
    Failover(failover::Args),
    /// Measure the CPU usage of an idle cluster.
    Idle(idle::Args),
    /// Measure write throughput, latency and CPU cost.
    Put(put::Args),
    /// Measure read throughput and CPU cost.
    Read(read::Args),
    /// Split and merge shards under load, and measure how long puts wait and how long each step
    /// takes.
    Reshard(reshard::Args),
    /// Measure the time from the acknowledgment of a record to its delivery to subscribers.
    Subscribe(subscribe::Args),
    /// Measure the rate and latency of conditional writes to the lease tables.
    Tables(tables::Args),
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    match args.bench {
        Bench::Failover(args) => failover::run(args).await,
        Bench::Idle(args) => idle::run(args).await,
        Bench::Put(args) => put::run(args).await,
        Bench::Read(args) => read::run(args).await,
        Bench::Reshard(args) => reshard::run(args).await,
        Bench::Subscribe(args) => subscribe::run(args).await,
        Bench::Tables(args) => tables::run(args).await,
    }
}
