//! `tristream bench failover`: how long puts wait when a node is killed or paused.
//!
//! Invariant: the fault ends by itself, also when the bench is interrupted.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use tokio::time::sleep;

use super::ground::Ground;
use super::put;
use crate::endpoints::Endpoints;
use crate::fault::{Halt, Siblings};

/// Longer than the deadline of a put, so that each one that meets the fault is counted.
const SECONDS: u32 = 11;

const HELP: &str = "\
The benchmark creates a stream, puts single records at --rate, halts the node in --az for 11 seconds,
and deletes the stream. MAX MS is the longest time that a put waited, measured from its scheduled
time. The cluster must have been started by `tristream up` on this machine. The exit code is 0 only
if every record was acknowledged.

Examples:
  tristream bench failover
  tristream bench failover --pause --shards 1000";

/// Arguments of `tristream bench failover`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Name of the node.
    #[arg(long, visible_alias = "node", value_name = "NAME", default_value = "az-b")]
    az: String,
    /// Pause the node (SIGSTOP) instead of killing it (SIGKILL).
    #[arg(long)]
    pause: bool,
    /// Data directory of the cluster, as given to `tristream up`.
    #[arg(long, env = "TRISTREAM_UP_DIR", value_name = "DIR", default_value = "tristream-data")]
    data_dir: PathBuf,
    /// Records per second.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Number of shards.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    shards: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { endpoints, az, pause, data_dir, rate, shards, json } = args;
    let nodes = Siblings::of(&data_dir.join(&az)).with_context(|| {
        format!(
            "no `tristream up` is running node {az} in {}: check --az and --data-dir",
            data_dir.display()
        )
    })?;
    let load = put::Args::steady(endpoints, shards, rate, SECONDS, json);
    let bench = async |ground: &Ground<'_>| {
        let halt = async {
            sleep(put::WARM_UP + Duration::from_millis(500)).await;
            let how = if pause { Halt::Pause } else { Halt::Kill };
            let order = format!("bench-{}", rand::random::<u64>());
            nodes.halt(&order, &az, how, Some(Duration::from_secs(SECONDS.into()))).await
        };
        Ok(tokio::try_join!(put::measure(ground, &load), halt)?.0)
    };
    Ground::with(&load.endpoints, "failover", shards, bench).await?.print(&load)
}
