//! `tristream recover`: shows what the loss of nodes costs, and after a confirmation has the
//! survivors recover.
//!
//! Invariant: nothing changes without the confirmation. After it, the survivors finish even if the
//! command ends.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tristream_client::{Client, Error, Options};
use tristream_proto::domain::Timestamp;
use tristream_proto::wire::{RecoverResponse, RecoveredShard};

use crate::endpoints::{Endpoints, connect, explain};
use crate::{screen, when};

const PAUSE: Duration = Duration::from_millis(500);

/// What `--help` adds to the flags.
const HELP: &str = "\
Use this only if the nodes and their disks are gone for good: records that only they held are lost,
and they can never return. All other nodes must be running, and each of them restarts once.

The command first shows what may be lost, and changes nothing until you confirm.

Examples:
  tristream recover az-a-2 az-b-2 --dry-run
  tristream recover az-a-2 az-b-2";

/// Arguments of `tristream recover`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// The names of all lost nodes.
    #[arg(required = true, value_name = "NODE")]
    lost: Vec<String>,
    /// Only show what may be lost.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Confirm that the nodes are gone for good, without being asked.
    #[arg(long)]
    yes: bool,
    /// Stop waiting after this time. A recovery that has begun goes on.
    #[arg(long, value_name = "TIME", value_parser = when::span, default_value = "10m")]
    timeout: Duration,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (address, client) = survivor(&args).await?;
    let failed = |error: Error| match error {
        Error::Invalid(why) | Error::Unavailable(why) => anyhow!("{why}. Nothing was changed"),
        Error::Unreachable { .. } | Error::Denied(_) | Error::Untimely(_) => {
            anyhow!("{error}. Nothing was changed")
        }
        error => explain(error, &args.endpoints),
    };
    screen::say(format!("Asking the survivors through {address}"));
    let mut plan = client.recover(&args.lost, false).await.map_err(failed)?;
    check_other_endpoints(&args, address).await?;
    if args.json {
        screen::say(describe(&plan))
    } else {
        screen::line(describe(&plan))?
    }
    if !args.dry_run {
        confirm(&args)?;
        plan = client.recover(&args.lost, true).await.map_err(failed)?;
        wait(&client, args.timeout).await?;
        screen::say(
            "Recovered. `tristream moves --wait` returns when every record has three copies again.\n\
             Earlier backups and the lost nodes' directories may hold lost records: keep them, and back up into a new \
             directory. An archive keeps its earlier contents until you release them, as `tristream status` explains.",
        );
    }
    if args.json {
        screen::line(serde_json::to_string(&plan)?)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A call is not repeated, so a busy survivor must have time to accept it.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// The first endpoint that responds, and a client that makes one long attempt for each call.
async fn survivor(args: &Args) -> anyhow::Result<(&String, Client)> {
    let access = args.endpoints.access()?;
    let mut errors = Vec::new();
    for address in &args.endpoints.endpoints {
        let client = |deadline| {
            let options = Options { deadline, connect_timeout: CONNECT_TIME, ..Options::default() };
            connect(std::slice::from_ref(address), options, access.clone())
        };
        match client(Options::default().deadline)?.recover(&[], false).await {
            Ok(_) => return Ok((address, client(args.timeout)?)),
            Err(error) if error.is_denied() => return Err(explain(error, &args.endpoints)),
            Err(error) => errors.push(format!("{address}: {error}")),
        }
    }
    bail!(
        "no survivor responds, so nothing was changed. Name one with --endpoint ({})",
        errors.join("; ")
    )
}

/// Fails if a node that is named as lost runs at another endpoint. The coordinator cannot see it
/// behind a cut link.
async fn check_other_endpoints(args: &Args, coordinator: &String) -> anyhow::Result<()> {
    let ask = async |address: &String| {
        let connect_timeout = CONNECT_TIME;
        let access = args.endpoints.access().ok()?;
        let options = Options { deadline: CONNECT_TIME, connect_timeout, ..Options::default() };
        let client = connect(std::slice::from_ref(address), options, access).ok()?;
        // During a recovery, the node may be the one that replaces the lost one.
        client.recover(&[], false).await.ok().filter(|it| it.waits_for.is_empty())?;
        let status = client.unconfirmed_status().await.ok()?;
        let name = &status.nodes.iter().find(|node| node.id == status.collected_by)?.name;
        args.lost.contains(name).then(|| format!("{name} is running at {address}"))
    };
    let others = args.endpoints.endpoints.iter().filter(|address| *address != coordinator);
    if let Some(found) = join_all(others.map(ask)).await.into_iter().flatten().next() {
        bail!(
            "{found}, so it is not lost. Repair the links to it, or stop it first to give it up. Nothing was changed"
        );
    }
    Ok(())
}

fn describe(plan: &RecoverResponse) -> String {
    let shard = |it: &RecoveredShard| {
        let RecoveredShard { stream, shard, source, last_sequence_number: number, warning, .. } =
            it;
        let time = when::show(Timestamp(it.last_arrival_ms));
        let lost = if number.is_empty() {
            "all records".to_owned()
        } else {
            format!("records after {time} ({source} has them up to {number})")
        };
        format!("  {stream} {shard}: {lost}{}{warning}", if warning.is_empty() { "" } else { "; " })
    };

    let mut lines = vec!["May be lost:".to_owned()];
    lines.extend(plan.shards.iter().map(shard));
    if plan.metadata_lost_majority {
        lines.push(
            "  The metadata: changes that no survivor had received, such as new streams and shards, a longer retention \
             or revoked keys."
                .to_owned(),
        );
    }
    if plan.tables_lost_majority {
        lines.push(
            "  The lease tables: recent checkpoints and changes of jobs. Consumers and jobs may get records again."
                .to_owned(),
        );
    }
    if lines.len() == 1 {
        lines.push("  Nothing.".to_owned());
    }

    lines.push(format!(
        "Open shards that are sealed and continue in a child: {}",
        plan.sealed_shards
    ));
    for (names, fate) in [
        (&plan.removed, "Removed from the cluster"),
        (&plan.replaced, "Replaced by the empty node that waits"),
        (&plan.vacant, "To be replaced later, by an empty node with --join"),
    ] {
        lines.extend((!names.is_empty()).then(|| format!("{fate}: {}", names.join(", "))));
    }
    lines.join("\n")
}

fn confirm(args: &Args) -> anyhow::Result<()> {
    if args.yes {
        return Ok(());
    }
    let input = std::io::stdin();
    let mut answer = String::new();
    ensure!(
        input.is_terminal(),
        "nothing was changed. If these nodes are gone for good, add --yes"
    );
    screen::say(format!("Type `yes` if these nodes are gone for good: {}", args.lost.join(", ")));
    input.read_line(&mut answer)?;
    ensure!(answer.trim() == "yes", "not confirmed, so nothing was changed");
    Ok(())
}

async fn wait(coordinator: &Client, time: Duration) -> anyhow::Result<()> {
    let until = Instant::now() + time;
    let mut shown = String::new();
    loop {
        let why = match coordinator.recover(&[], false).await {
            Ok(response) if response.waits_for.is_empty() => return Ok(()),
            Ok(response) => response.waits_for,
            Err(error) if error.is_denied() => return Err(error.into()),
            Err(_) => "the coordinating node has not restarted yet".to_owned(),
        };
        ensure!(
            Instant::now() < until,
            "the recovery has begun and goes on by itself, but {why}. If another node is lost, run this command again \
             with all lost nodes"
        );
        if why != shown {
            screen::say(format!("Waiting: {why}"));
            shown = why;
        }
        sleep(PAUSE).await;
    }
}
