//! `tristream bench idle`: the processor time of a cluster that nobody uses.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::cost::{Used, addresses};
use super::ground::Ground;
use crate::endpoints::{Endpoints, explain};
use crate::screen;

/// Rest before the measurement, in which the new shards settle.
const SETTLE: Duration = Duration::from_secs(5);

const HELP: &str = "\
The benchmark creates a stream with --shards shards, leaves the cluster idle for --seconds, and
deletes the stream. It reports the total CPU usage of all nodes in cores: 0.5 is half of one core.

Example:
  tristream bench idle --shards 190";

/// Arguments of `tristream bench idle`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Number of shards, in addition to those of existing streams.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    shards: u32,
    /// Seconds to measure.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let bench = async |ground: &Ground<'_>| {
        let nodes = addresses(&ground.control).await;
        let nodes = nodes.map_err(|error| explain(error, &args.endpoints))?;
        crate::reach::any(&nodes).await?;
        sleep(SETTLE).await;
        let before = Used::now(&nodes).await;
        let began = Instant::now();
        sleep(Duration::from_secs(args.seconds.into())).await;
        let cost = Used::now(&nodes).await.since(&before);
        anyhow::Ok(cost.nodes.map(|seconds| seconds / began.elapsed().as_secs_f64()))
    };
    let cores = Ground::with(&args.endpoints, "idle", args.shards, bench).await?;
    let shards = args.shards;
    if args.json {
        let cores = cores.map(|cores| (cores * 1e4).round() / 1e4);
        screen::line(
            json!({ "shards": shards, "seconds": args.seconds, "cores": cores }).to_string(),
        )?;
    } else {
        screen::line(match cores {
            Some(cores) => format!("{cores:.3} cores with {shards} idle shards"),
            None => "a node does not report its CPU time".to_owned(),
        })?;
    }
    Ok(if cores.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
