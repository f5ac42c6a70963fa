//! `tristream group`: lists KCL applications and native consumer groups with their lag, and moves
//! or deletes their checkpoints.

pub(crate) mod job;
pub(crate) mod show;

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use serde_json::json;
use tokio::time::timeout;
use tristream_client::wire::{GroupLag, GroupSelector};
use tristream_client::{Client, Error};
use tristream_proto::domain::{ShardId, StreamName};

use super::StartArg;
use super::endpoints::{Endpoints, explain};
use super::screen::{self, Colours};
use super::stream::print;
use super::tail::shard_id;

/// Deadline of a change, which may include the wait for a KCL worker to renew a lease.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(60);
/// After this time a change says why it takes so long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// What `--help` adds to the flags.
const HELP: &str = "\
A KCL application has the name of its lease table. A group of another account or region is named
ACCOUNT/REGION/NAME. Its plain name also works if no other group has it.

The lag of a shard is the age of the first record after its checkpoint.

Examples:
  tristream group list
  tristream group show billing
  tristream group seek billing --to 2h
  tristream group delete billing";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List all groups with their highest lag.
    #[command(after_help = "Example:\n  tristream group list")]
    List {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show the owner, checkpoint and lag of each shard.
    #[command(after_help = "Example:\n  tristream group show billing")]
    Show {
        #[command(flatten)]
        group: Selector,
        /// Print JSON, with complete owners and sequence numbers.
        #[arg(long)]
        json: bool,
    },
    /// Move checkpoints, so that the group repeats or skips records. To seek across a split or
    /// merge, stop the workers first.
    #[command(after_help = "Example:\n  tristream group seek billing --to trim-horizon")]
    Seek {
        #[command(flatten)]
        group: Selector,
        /// Where to continue: `latest`, `trim-horizon` (the oldest record), a time such as
        /// `2026-11-21T10:00:00Z` or `5m` (5 minutes ago), or `at:NUMBER` or `after:NUMBER` (a
        /// sequence number, which moves only its shard).
        #[arg(long, value_name = "POSITION")]
        to: StartArg,
        /// Move only this shard (`3` or `shardId-000000000003`).
        #[arg(long, value_parser = shard_id)]
        shard: Option<ShardId>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Let workers run the deliveries, channels and mappings that a restore has paused.
    #[command(after_help = "Example:\n  tristream group resume")]
    Resume,
    /// Delete a group's checkpoints, and the tables of a KCL application.
    #[command(after_help = "Example:\n  tristream group delete billing")]
    Delete {
        #[command(flatten)]
        group: Selector,
        /// Delete it even if its workers are active.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Selector {
    /// Name of the group.
    name: String,
    /// The group's stream, if the name is ambiguous or the leases fit several streams.
    #[arg(long)]
    stream: Option<StreamName>,
    /// The kind of group, if a KCL application and a native group have the same name.
    #[arg(long, value_parser = ["kcl", "native"])]
    kind: Option<String>,
}

impl From<Selector> for GroupSelector {
    fn from(Selector { name, stream, kind }: Selector) -> GroupSelector {
        let stream = stream.map(String::from).unwrap_or_default();
        GroupSelector { name, stream, kind: kind.unwrap_or_default() }
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = match args.command {
        Command::List { .. } | Command::Show { .. } => args.endpoints.client()?,
        _ => args.endpoints.patient_client(CHANGE_TIME_MAX)?,
    };
    match execute(&client, args.command).await.map_err(anyhow::Error::downcast::<Error>) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        // These contain their own advice.
        Err(Ok(Error::Invalid(why))) => Err(anyhow!(screen::harmless(&why))),
        Err(Ok(error)) => Err(explain(error, &args.endpoints)),
        Err(Err(error)) => Err(error),
    }
}

async fn execute(client: &Client, command: Command) -> anyhow::Result<()> {
    match command {
        Command::List { json } => list(&client.group_lags().await?, json),
        Command::Show { group, json } => describe(&client.group_lag(&group.into()).await?, json),
        Command::Resume => {
            client.resume_jobs().await?;
            screen::say("no job is paused now: see `tristream group list`");
            Ok(())
        }
        Command::Seek { group, to, shard, json } => {
            let to = to.resolve(client).await?;
            let moved = patiently(client.seek_group(&group.into(), shard, to)).await?;
            screen::say(format!("moved {}", show::several(moved.shards.len(), "checkpoint")));
            if moved.kind == "kcl" {
                screen::say("workers continue there when they next take the leases");
            }
            if json {
                describe(&[moved], json)
            } else {
                print(&show::shards(&moved), Colours::of_stdout())
            }
        }
        Command::Delete { group, force } => {
            let group = group.into();
            let tables = patiently(client.delete_group(&group, force)).await?;
            screen::say(format!("deleted the checkpoints of {}", group.name));
            tables.iter().for_each(|table| screen::say(format!("deleted table {table}")));
            Ok(())
        }
    }
}

async fn patiently<T>(change: impl Future<Output = T>) -> T {
    let mut change = pin!(change);
    if let Ok(result) = timeout(SILENCE_MAX, &mut change).await {
        return result;
    }
    screen::say("waiting: it can take 10 to 40 s to confirm that no KCL worker is active");
    change.await
}

fn list(groups: &[GroupLag], json: bool) -> anyhow::Result<()> {
    if json {
        let groups: Vec<_> = groups.iter().map(show::summary_json).collect();
        return Ok(screen::line(json!({ "groups": groups }).to_string())?);
    }
    if groups.is_empty() {
        screen::say(
            "no groups yet: start a KCL application, or `tristream tail STREAM --group NAME`",
        );
        return Ok(());
    }
    print(&show::groups(groups), Colours::of_stdout())?;
    groups.iter().filter_map(job::failure).for_each(screen::say);
    groups.iter().filter_map(show::gap).for_each(screen::say);
    groups.iter().filter_map(show::missing_stream).for_each(screen::say);
    Ok(())
}

fn describe(groups: &[GroupLag], json: bool) -> anyhow::Result<()> {
    if json {
        let groups: Vec<_> = groups.iter().map(show::full_json).collect();
        return Ok(screen::line(json!({ "groups": groups }).to_string())?);
    }
    for (at, group) in groups.iter().enumerate() {
        screen::line(format!("{}{}", if at == 0 { "" } else { "\n" }, show::headline(group)))?;
        show::gap(group).iter().try_for_each(screen::line)?;
        job::lines(group, Colours::of_stdout()).iter().try_for_each(screen::line)?;
        print(&show::shards(group), Colours::of_stdout())?;
        show::missing_stream(group).into_iter().for_each(screen::say);
    }
    Ok(())
}
