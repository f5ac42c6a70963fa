//! `tristream drain`: moves all leaders off a node once the other two zones can do without it.
//!
//! Invariants: the command succeeds only while the node leads nothing and the other zones are
//! whole; if it fails, it ends the drain that it began.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use serde_json::json;
use tristream_proto::domain::NodeId;
use tristream_proto::wire::{ClusterStatusResponse as Status, NodeStatus};

use crate::endpoints::{Endpoints, explain};
use crate::waiting::{Waiting, first_shortfall};
use crate::{screen, when};

const TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// What `--help` adds to the flags.
const HELP: &str = "\
The command waits until the other two zones have caught up, and then until the node leads nothing.
When it succeeds, you can stop the node without interrupting puts. A drained node still stores
records and serves requests. The drain ends after --for, or when the node restarts.

Examples:
  tristream drain az-b
  tristream drain az-b --for 1h
  tristream drain az-b --end";

/// Arguments of `tristream drain`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Name or id of the node.
    node: String,
    /// How long the node refuses leadership, at most 24h.
    #[arg(long = "for", value_name = "TIME", value_parser = time, default_value = "10m")]
    time: Duration,
    /// Give up after this time.
    #[arg(long, value_name = "TIME", value_parser = when::span, default_value = "5m")]
    timeout: Duration,
    /// End the node's drain.
    #[arg(long, conflicts_with_all = ["time", "timeout"])]
    end: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

fn time(text: &str) -> Result<Duration, String> {
    let time = when::span(text)?;
    if time > TIME_MAX { Err("a drain lasts at most 24h".to_owned()) } else { Ok(time) }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let mut waiting = Waiting::begin(&args.endpoints, Some(args.timeout)).await?;
    let node = waiting.node(&args.node)?;
    let id = node.id;
    let name = node.name();
    let az = node.az.as_str();
    let client = waiting.client.clone();

    let set = async |time| {
        client.drain(NodeId(id), time).await.map_err(|error| explain(error, &args.endpoints))
    };
    let not_drained = |error| anyhow!("{name} was not drained: {error:#}");

    if !args.end {
        let others = waiting.until(|earlier, now| obstacle(earlier, now, az));
        others.await.map_err(not_drained)?;
    }

    ensure!(
        waiting.node(name)?.alive,
        "{name} does not respond: see `tristream status`. A stopped node has no drain"
    );
    set(if args.end { Duration::ZERO } else { args.time }).await?;

    let mut seconds = 0;
    if !args.end {
        let handed_over = waiting.until(|earlier, now| {
            Ok(obstacle(earlier, now, az)?.or_else(|| leaderships(now, &node)))
        });
        if let Err(error) = handed_over.await {
            // If this fails too, the drain ends with its time.
            let _ = set(Duration::ZERO).await;
            return Err(not_drained(error));
        }
        seconds = waiting.node(name)?.drained_seconds;
    }

    screen::line(match (args.json, args.end) {
        (true, _) => {
            json!({ "node": id, "name": name, "az": az, "drained_seconds": seconds }).to_string()
        }
        (false, true) => format!("{name} is not drained, and takes its leaderships back"),
        (false, false) => {
            let time = when::lasting(seconds);
            format!("{name} leads nothing and can be stopped; its drain ends in {time}")
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// What a node still leads, with the missing keys that keep other nodes from taking over.
fn leaderships(status: &Status, node: &NodeStatus) -> Option<String> {
    let count = status.running_groups().filter(|group| group.leader == node.id).count();
    if count == 0 {
        return None;
    }

    let mut words = format!("{} still leads {count} groups", node.name());
    for other in status.nodes.iter().filter(|other| other.id != node.id) {
        if let Some(warning) = other.missing_key() {
            words += &format!("\n{}: {warning}", other.name());
        }
    }
    Some(words)
}

/// Why the other zones cannot do without a node in `az` yet. Fails if one of their nodes is
/// drained.
fn obstacle(earlier: &Status, now: &Status, az: &str) -> anyhow::Result<Option<String>> {
    if let Some(other) = now.nodes.iter().find(|node| node.az != az && node.drained_seconds > 0) {
        bail!(
            "{0} is drained for another {1}, and only one node may stop at a time. Restart {0}, or run \
             `tristream drain {0} --end`",
            other.name(),
            when::lasting(other.drained_seconds)
        );
    }
    Ok(first_shortfall(earlier, now, Some(az)))
}
