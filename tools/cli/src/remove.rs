//! `tristream node remove`: moves the replicas of a node to the other nodes of its zone, and
//! removes it from the cluster.
//!
//! Invariant: it says that the node can be stopped only once the status no longer lists it. The
//! removal continues without the command. Must not know how replicas are moved.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use serde_json::json;
use tristream_boxed::boxed;
use tristream_proto::wire::ClusterStatusResponse as Status;

use crate::endpoints::Endpoints;
use crate::waiting::Waiting;
use crate::{moves, screen, when};

/// A status may come from a node that has not heard of the removal yet, so it counts as cancelled
/// only after this many in a row show the node as staying.
const DENIALS_MAX: u32 = 10;

/// What `--help` adds to the flags.
const HELP: &str = "\
The cluster moves the node's replicas to the other nodes of its zone, and then removes the node.
Keep the node running until then. The last node of a zone cannot be removed. If you interrupt the
command, the removal continues; run it again to wait for the end.

Examples:
  tristream node remove az-b-2
  tristream node remove az-b-2 --no-wait
  tristream node remove az-b-2 --cancel";

/// Arguments of `tristream node remove`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Name or id of the node.
    #[arg(value_name = "NAME")]
    node: String,
    /// Return as soon as the removal has begun.
    #[arg(long)]
    no_wait: bool,
    /// Give up waiting after this time. By default, there is no limit.
    #[arg(long, value_name = "TIME", value_parser = when::span, conflicts_with = "no_wait")]
    timeout: Option<Duration>,
    /// Cancel a removal that has not finished.
    #[arg(long, conflicts_with_all = ["no_wait", "timeout"])]
    cancel: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Runs the command.
#[boxed]
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let mut waiting = Waiting::begin(&args.endpoints, args.timeout).await?;
    let node = waiting.node(&args.node)?;
    let name = node.name();
    let begun = waiting.client.remove_node(name, args.cancel).await;
    begun.map_err(|error| waiting.explain(error, &args.endpoints))?;
    let (state, words) = if args.cancel {
        ("staying", "stays in the cluster".to_owned())
    } else if args.no_wait {
        let words = "is being removed; keep it running until `tristream status` no longer lists it";
        ("leaving", words.to_owned())
    } else {
        let mut denials = 0;
        let gone = waiting.until(|_, now| obstacle(now, name, &mut denials)).await;
        gone.map_err(|error| anyhow!("{name} has not been removed: {error:#}"))?;
        let words = "has been removed; you can stop its process and delete its data directory";
        ("removed", words.to_owned())
    };
    screen::line(if args.json {
        json!({ "node": node.id, "name": name, "az": node.az, "state": state }).to_string()
    } else {
        format!("{name} {words}")
    })?;
    Ok(ExitCode::SUCCESS)
}

/// What remains to be done before the node is gone. Fails if the removal was cancelled.
fn obstacle(now: &Status, name: &str, denials: &mut u32) -> anyhow::Result<Option<String>> {
    let Some(node) = now.nodes.iter().find(|node| node.name() == name) else { return Ok(None) };
    let sees_metadata_leader = now.groups.iter().any(|it| it.group == 0 && it.leader != 0);
    *denials = if sees_metadata_leader && !node.is_leaving { *denials + 1 } else { 0 };
    ensure!(
        *denials < DENIALS_MAX,
        "the removal was cancelled. Run `tristream node remove {name}` to begin again"
    );
    let own = match node.replicas {
        0 => format!("{name} is empty, and is leaving the cluster"),
        count => format!("{name} still has {count} replicas"),
    };
    let moving = now.moves.iter().flat_map(|moving| moves::progress(now, moving));
    Ok(Some(Vec::from_iter(std::iter::once(own).chain(moving)).join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waiting::tests::six_nodes;

    #[test]
    fn the_wait_ends_when_the_node_is_gone_and_fails_when_it_stays() {
        let cut_off = six_nodes();
        let mut staying = six_nodes();
        staying.groups[0].group = 0;
        let mut leaving = staying.clone();
        let mut gone = staying.clone();
        let mut denials = 0;
        leaving.nodes[0].is_leaving = true;
        gone.nodes.remove(0);
        let mut look = |now| obstacle(now, "az-a", &mut denials);
        for now in [[&leaving, &staying].repeat(20), vec![&cut_off; 20]].concat() {
            let why = look(now).expect("a node that lags cancels nothing");
            assert_eq!(why.as_deref(), Some("az-a still has 1 replicas"));
        }
        assert_eq!(look(&gone).expect("removed"), None);
        assert!((0..DENIALS_MAX).any(|_| look(&staying).is_err()));
    }
}
