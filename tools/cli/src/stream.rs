//! `tristream stream`: creates, lists, describes and deletes streams, changes their shards and
//! settings, and shows the history of their shards.

mod account;
pub(crate) mod api;
mod consumers;
mod create;
mod lineage;
mod picture;
mod policy;
mod receipt;
mod reshard;
mod settings;
mod tags;
mod tree;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use serde_json::{Value, json};
use tristream_client::{Client, Error, StreamDescription, StreamStatus};
use tristream_proto::domain::{HashKey, SequenceNumber, ShardId, StreamName};

use super::endpoints::{Endpoints, explain};
use super::screen::{self, Colours};
use super::text_table::{Align, Table, WIDTH};
use super::{staleness, when};
pub use create::InitialStreams;
use lineage::Lineage;
use reshard::{Mode, WaitFlags};

/// Longest wait of `--wait`.
const WAIT_MAX: Duration = Duration::from_secs(60);
const WAIT_STEP: Duration = Duration::from_millis(100);

/// What `--help` adds to the flags.
const HELP: &str = "\
A stream of another account or region is named ACCOUNT/REGION/NAME. Commands that only read also take
its plain name, if no other stream has it.

Examples:
  tristream stream create orders --shards 4 --wait
  tristream stream settings orders --retention 7d
  tristream stream tags 123456789012/eu-west-1/orders team=billing
  tristream stream split orders 3
  tristream stream shards orders";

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
    /// Create a stream.
    Create(create::Args),
    /// List all streams.
    #[command(after_help = "Example:\n  tristream stream list")]
    List {
        /// If no majority responds, list the streams that one node knows instead of failing.
        #[arg(long)]
        allow_stale: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show a stream's shards and their leaders.
    #[command(after_help = "Example:\n  tristream stream describe orders")]
    Describe {
        /// Name of the stream.
        name: StreamName,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show or change a stream's mode, retention period and other settings.
    Settings(settings::Args),
    /// Show or change the tags of a stream or consumer.
    Tags(tags::Args),
    /// List, register or deregister a stream's consumers.
    Consumers(consumers::Args),
    /// Show or change the resource policy of a stream or consumer.
    Policy(policy::Args),
    /// Show an account's limits, or change its throughput commitment.
    Account(account::Args),
    /// Show the lineage of a stream's shards through splits and merges, and their hash key ranges.
    #[command(after_help = "Example:\n  tristream stream shards orders --svg shards.svg")]
    Shards {
        /// Name of the stream.
        name: StreamName,
        /// Print JSON, with complete ranges and sequence numbers.
        #[arg(long)]
        json: bool,
        /// Write an SVG diagram of the shards' hash key ranges over time to this file.
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// Show a record's receipt: its term and index and, for the newest 256 entries of a shard,
    /// which zones had it on disk when it was acknowledged.
    #[command(
        after_help = "Example:\n  tristream stream record orders 49674026002850188218576229259473476449429298564223254594"
    )]
    Record {
        /// Name of the stream.
        name: StreamName,
        /// Sequence number of the record.
        number: SequenceNumber,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Split a shard in two.
    #[command(after_help = "Example:\n  tristream stream split orders 3")]
    Split {
        /// Name of the stream.
        name: StreamName,
        /// The shard, as 3 or shardId-000000000003.
        #[arg(value_parser = reshard::shard_id)]
        shard: ShardId,
        /// First hash key of the second child, in decimal or in hexadecimal with 0x. By default,
        /// the middle of the range.
        #[arg(long, value_name = "HASH", value_parser = reshard::hash_key)]
        at: Option<HashKey>,
        #[command(flatten)]
        flags: WaitFlags,
    },
    /// Merge two shards with adjacent hash key ranges.
    #[command(after_help = "Example:\n  tristream stream merge orders 4 5")]
    Merge {
        /// Name of the stream.
        name: StreamName,
        /// One shard.
        #[arg(value_parser = reshard::shard_id)]
        shard: ShardId,
        /// The adjacent shard.
        #[arg(value_parser = reshard::shard_id)]
        adjacent: ShardId,
        #[command(flatten)]
        flags: WaitFlags,
    },
    /// Change the number of shards, by splits and merges.
    #[command(after_help = "Example:\n  tristream stream scale orders --shards 8")]
    Scale {
        /// Name of the stream.
        name: StreamName,
        /// New number of open shards.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        shards: u32,
        #[command(flatten)]
        flags: WaitFlags,
    },
    /// Switch between automatic scaling (on-demand) and manual scaling (provisioned).
    #[command(after_help = "Example:\n  tristream stream mode orders on-demand")]
    Mode {
        /// Name of the stream.
        name: StreamName,
        /// The new mode.
        mode: Mode,
        #[command(flatten)]
        flags: WaitFlags,
    },
    /// Delete a stream with all its records.
    #[command(after_help = "Example:\n  tristream stream delete orders")]
    Delete {
        /// Name of the stream.
        name: StreamName,
    },
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.endpoints.client()?;
    if let Command::Describe { name, .. }
    | Command::Shards { name, .. }
    | Command::Record { name, .. } = &args.command
    {
        resolve_and_say(&client, name).await.map_err(|it| explain(it, &args.endpoints))?;
    }

    let done = match args.command {
        Command::Create(args) => create::run(&client, args).await,
        Command::Settings(args) => settings::run(&client, args).await,
        Command::Tags(args) => tags::run(&client, args).await,
        Command::Consumers(args) => consumers::run(&client, args).await,
        Command::Policy(args) => policy::run(&client, args).await,
        Command::Account(args) => account::run(&client, args).await,
        Command::List { allow_stale, json } => list(&client, allow_stale, json).await,
        Command::Describe { name, json } => describe(&client, &name, json).await,
        Command::Shards { name, json, svg } => shards(&client, &name, json, svg.as_deref()).await,
        Command::Record { name, number, json } => receipt::run(&client, &name, number, json).await,
        Command::Split { name, shard, at, flags } => {
            reshard::split(&client, &name, shard, at, flags).await
        }
        Command::Merge { name, shard, adjacent, flags } => {
            reshard::merge(&client, &name, shard, adjacent, flags).await
        }
        Command::Scale { name, shards, flags } => {
            reshard::scale(&client, &name, shards, flags).await
        }
        Command::Mode { name, mode, flags } => reshard::mode(&client, &name, mode, flags).await,
        Command::Delete { name } => delete(&client, &name).await,
    };

    match done {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => match error.downcast::<Error>() {
            Ok(error) => Err(explain(error, &args.endpoints)),
            Err(error) => Err(error),
        },
    }
}

/// The full name of the stream that a name means. A refusal is left to the command's own call,
/// which needs other rights.
async fn meant(client: &Client, name: &StreamName) -> Result<StreamName, Error> {
    match client.describe_stream(name).await {
        Ok(stream) => Ok(stream.name.clone()),
        Err(error @ (Error::Unavailable(_) | Error::Unreachable { .. })) => Err(error),
        Err(_) => Ok(name.clone()),
    }
}

/// Says which stream a command takes, if the user has not named it in full.
pub fn say_meant(name: &StreamName, meant: &StreamName) {
    if name.scope().is_none() && name != meant {
        screen::say(format!("tristream: {name} means the stream {meant}"));
    }
}

/// Binds the name to its stream for the client's later calls, and says which one that is.
pub async fn resolve_and_say(client: &Client, name: &StreamName) -> Result<(), Error> {
    meant(client, name).await.map(|meant| say_meant(name, &meant))
}

async fn delete(client: &Client, name: &StreamName) -> anyhow::Result<()> {
    client.delete_stream(name).await?;
    screen::say(format!("stream {name} is being deleted"));
    Ok(())
}

/// A list changes nothing, so its outcome is never unknown.
fn explain_unconfirmed(error: Error) -> anyhow::Error {
    match error {
        Error::Unavailable(why) | Error::Unknown(why) => anyhow::anyhow!(
            "no majority has confirmed the list: {why} (see `tristream status`, or add \
             --allow-stale to list what one node knows)"
        ),
        error => error.into(),
    }
}

async fn list(client: &Client, allows_stale: bool, json: bool) -> anyhow::Result<()> {
    let streams = if allows_stale {
        client.list_known_streams().await?
    } else {
        client.list_streams().await.map_err(explain_unconfirmed)?
    };
    staleness::warn_if(streams.iter().any(|stream| stream.stale));
    if json {
        let stream = |stream: &tristream_client::StreamSummary| {
            json!({
                "name": stream.name.as_str(),
                "status": word(stream.status),
                "shards": stream.shard_count,
                "created": when::show(stream.created),
            })
        };
        let streams: Vec<_> = streams.iter().map(stream).collect();
        screen::line(json!({ "streams": streams }).to_string())?;
        return Ok(());
    }

    if streams.is_empty() {
        screen::say("no streams yet: create one with `tristream stream create NAME`");
        return Ok(());
    }

    let heads = [
        ("STREAM", Align::Left),
        ("STATUS", Align::Left),
        ("SHARDS", Align::Right),
        ("CREATED", Align::Left),
    ];
    let mut table = Table::new(&heads, 0);
    for stream in streams {
        table.row(vec![
            stream.name.to_string(),
            word(stream.status).to_owned(),
            stream.shard_count.to_string(),
            when::show(stream.created),
        ]);
    }

    print(&table, Colours::of_stdout())
}

async fn describe(client: &Client, name: &StreamName, json: bool) -> anyhow::Result<()> {
    let stream = client.describe_stream(name).await?;
    staleness::warn_if(stream.stale);
    if json {
        screen::line(as_json(&stream).to_string())?;
        return Ok(());
    }
    screen::line(format!(
        "{name}: {}, created {}, map version {}",
        word(stream.status),
        when::show(stream.created),
        stream.map.version()
    ))?;
    print(&shard_table(&stream), Colours::of_stdout())
}

async fn shards(
    client: &Client,
    name: &StreamName,
    json: bool,
    svg: Option<&Path>,
) -> anyhow::Result<()> {
    let stream = client.describe_stream(name).await?;
    staleness::warn_if(stream.stale);
    let lineage = Lineage::new(&stream, &client.cluster_status().await?);
    if let Some(path) = svg {
        let picture = picture::draw(&lineage, when::now());
        std::fs::write(path, picture)
            .with_context(|| format!("cannot write {}", path.display()))?;
        screen::say(format!("wrote {}", path.display()));
    }
    if json {
        screen::line(lineage.as_json().to_string())?;
    } else if svg.is_none() {
        tree::draw(&lineage, Colours::of_stdout()).iter().try_for_each(screen::line)?;
    }
    Ok(())
}

fn shard_table(stream: &StreamDescription) -> Table {
    let heads = [
        ("SHARD", Align::Left),
        ("GROUP", Align::Right),
        ("LEADER", Align::Right),
        ("NODES", Align::Left),
        ("FIRST HASH KEY", Align::Left),
    ];
    let mut table = Table::new(&heads, 4);
    for (shard, leader) in stream.map.shards().iter().zip(&stream.leaders) {
        let nodes: Vec<String> = shard.replicas.iter().map(|node| node.to_string()).collect();
        let closed = if shard.is_open() { "" } else { " closed" };
        table.row(vec![
            format!("{}{closed}", shard.id),
            shard.group.to_string(),
            leader.map_or(if shard.is_open() { "none" } else { "-" }.to_owned(), |leader| {
                leader.to_string()
            }),
            nodes.join(","),
            format!("{:032x}", shard.range.first.0),
        ]);
    }
    table
}

fn as_json(stream: &StreamDescription) -> Value {
    let shard = |(shard, leader): (&tristream_proto::domain::Shard, &Option<_>)| {
        json!({
            "shard": shard.id.to_string(),
            "group": shard.group.0,
            "leader": leader.map(|leader: tristream_proto::domain::NodeId| leader.0),
            "replicas": shard.replicas.iter().map(|node| node.0).collect::<Vec<_>>(),
            "first_hash_key": shard.range.first.to_string(),
            "last_hash_key": shard.range.last.to_string(),
            "open": shard.is_open(),
        })
    };
    let shards: Vec<_> = stream.map.shards().iter().zip(&stream.leaders).map(shard).collect();
    json!({
        "name": stream.name.as_str(),
        "status": word(stream.status),
        "created": when::show(stream.created),
        "incarnation": stream.incarnation.0,
        "map_version": stream.map.version().0,
        "shards": shards,
    })
}

fn word(status: StreamStatus) -> &'static str {
    match status {
        StreamStatus::Creating => "CREATING",
        StreamStatus::Active => "ACTIVE",
        StreamStatus::Updating => "UPDATING",
        StreamStatus::Deleting => "DELETING",
    }
}

pub(super) fn print(table: &Table, colours: Colours) -> anyhow::Result<()> {
    for (at, line) in table.lines(WIDTH).iter().enumerate() {
        screen::line(if at == 0 { colours.bold(line) } else { line.clone() })?;
    }
    Ok(())
}

/// Prints named values, as one JSON object or one per line.
pub(super) fn print_fields(fields: &[(&str, Value)], json: bool) -> anyhow::Result<()> {
    if json {
        return Ok(screen::line(Value::from_iter(fields.iter().cloned()).to_string())?);
    }
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    for (name, value) in fields {
        let value = match value {
            Value::Array(items) if items.is_empty() => "-".to_owned(),
            Value::Array(items) => items.iter().map(api::text).collect::<Vec<_>>().join(","),
            other => api::text(other),
        };
        screen::line(format!("{name:width$}  {}", screen::harmless(&value)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::*;

    #[test]
    fn a_description_fits_eighty_columns() {
        let shard = |(i, range): (usize, HashKeyRange)| Shard {
            id: ShardId::from(i as u32),
            group: GroupId(i as u64 + 1),
            range,
            creation_second: 1,
            parents: vec![],
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            closed_second: None,
        };
        let all = HashKeyRange::uniform(2).into_iter().enumerate().map(shard).collect();
        let stream = StreamDescription {
            name: "orders".parse().expect("a name"),
            incarnation: Incarnation(1),
            status: StreamStatus::Active,
            created: Timestamp(0),
            map: ShardMap::new(MapVersion(1), all).expect("tiles"),
            leaders: vec![Some(NodeId(3)), None],
            record_bytes_max: 0,
            stale: false,
        };
        assert_eq!(
            shard_table(&stream).lines(WIDTH),
            [
                "SHARD                 GROUP  LEADER  NODES  FIRST HASH KEY",
                "shardId-000000000000      1       3  1,2,3  00000000000000000000000000000000",
                "shardId-000000000001      2    none  1,2,3  80000000000000000000000000000000",
            ]
        );
    }
}
