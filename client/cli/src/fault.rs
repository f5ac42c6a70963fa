//! `tristream fault`: injects faults by hand, for tests. The nodes inject them through the fault
//! API, except that this command itself pauses, kills, wipes and revives the processes of a local
//! `tristream up`.
//!
//! Invariant: the command reports only what has happened.

mod admin;
pub mod own_halt;
mod process;
mod processes;
mod remote;
mod siblings;
mod token;
mod transport;
mod wake;
mod wipe;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::{Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};

use super::endpoints::Endpoints;
use super::{screen, when};
use admin::Admin;
pub use admin::are_faults_disabled;
pub(super) use admin::{Node, active, listed};
use process::UpDirectory;
pub use process::{heal_command, record_removed};
pub use siblings::{Halt, Siblings};
pub use token::FaultToken;
pub use wake::{end_halt, halt_of};

/// What `--help` adds to the flags.
const HELP: &str = "\
Faults require nodes that run with --enable-faults. They end after one minute, after --for, which is
at most ten minutes, or with heal. If `tristream up` runs the cluster on this machine, pause and
kill signal its processes directly, and by default last until they are healed.
--node (or --az) takes names of nodes. The first node of a zone is named after the zone; to affect a
whole zone, list all its nodes. Messages within a zone are never affected.

Examples:
  tristream fault partition --az az-b --for 30s       isolate az-b from the other nodes
  tristream fault partition --az az-b --from az-a     cut only the link between az-a and az-b
  tristream fault partition --az az-b --direction to  az-b can receive messages, but not send them
  tristream fault delay --az az-b --by 100ms --jitter 50ms
  tristream fault pause --az az-b --for 5s
  tristream fault throttle --stream orders --share 20%
  tristream fault heal";

/// Arguments of `tristream fault`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(flatten)]
    token: FaultToken,
    /// Print a JSON object per node.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    what: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Block the messages between these nodes and the other zones.
    #[command(after_help = "Example:\n  tristream fault partition --az az-b --for 30s")]
    Partition(Between),
    /// Delay the messages between these nodes and the other zones.
    #[command(after_help = "Example:\n  tristream fault delay --az az-b --by 100ms --jitter 50ms")]
    Delay {
        #[command(flatten)]
        between: Between,
        /// Delay of each message, such as 100ms or 2s.
        #[arg(long, value_name = "TIME", value_parser = millis)]
        by: u64,
        /// Maximum random delay to add to each message.
        #[arg(long, value_name = "TIME", value_parser = millis, default_value = "0ms")]
        jitter: u64,
    },
    /// Drop some of the messages between these nodes and the other zones. Each drop breaks the
    /// connection.
    #[command(after_help = "Example:\n  tristream fault loss --az az-b --share 5%")]
    Loss {
        #[command(flatten)]
        between: Between,
        /// Percentage of messages to drop, such as 5%.
        #[arg(long, value_name = "SHARE", value_parser = share)]
        share: f64,
    },
    /// Limit the bandwidth between these nodes and the other zones.
    #[command(after_help = "Example:\n  tristream fault narrow-link --az az-b --kbits 2000")]
    NarrowLink {
        #[command(flatten)]
        between: Between,
        /// Kilobits per second in each direction, which all connections to one zone share.
        #[arg(long, value_name = "RATE")]
        kbits: u64,
    },
    /// Pass only small messages between these nodes and the other zones, as a wrong MTU does. A
    /// connection hangs at its first large message.
    #[command(after_help = "Example:\n  tristream fault gray-link --az az-b --from az-a")]
    GrayLink {
        #[command(flatten)]
        between: Between,
        /// Size of the largest message that passes. At most 16000.
        #[arg(long, value_name = "BYTES", default_value_t = 1_400)]
        bytes_max: u64,
    },
    /// Pause the processes of these nodes (SIGSTOP). Their connections stay open.
    #[command(after_help = "Example:\n  tristream fault pause --az az-b --for 5s")]
    Pause(Nodes),
    /// Resume paused processes (SIGCONT).
    #[command(after_help = "Example:\n  tristream fault resume --az az-b")]
    Resume(Nodes),
    /// Kill the processes of these nodes (SIGKILL).
    #[command(after_help = "Example:\n  tristream fault kill --az az-b")]
    Kill(Nodes),
    /// Kill these nodes and discard the writes that they have not synced. Their disks complete no
    /// sync in the last half second.
    #[command(after_help = "Example:\n  tristream fault power-loss --az az-a,az-b,az-c --for 5s")]
    PowerLoss(Timed),
    /// Stop these nodes gracefully, and keep them down.
    #[command(after_help = "Example:\n  tristream fault stop --az az-b --for 30s")]
    Stop(Timed),
    /// Delete a node's data and kill it, as if its disk had failed. A new node then replaces it.
    /// Requires --enable-faults, and that the other two zones have caught up.
    #[command(after_help = "Example:\n  tristream fault wipe az-b && tristream moves --wait")]
    Wipe {
        /// Name or id of the node.
        node: String,
        /// Data directory of the cluster, as given to `tristream up`.
        #[arg(
            long,
            env = "TRISTREAM_UP_DIR",
            value_name = "DIR",
            default_value = "tristream-data"
        )]
        data_dir: PathBuf,
    },
    /// Delay each disk sync of these nodes.
    #[command(after_help = "Example:\n  tristream fault slow-disk --az az-b --by 50ms")]
    SlowDisk {
        #[command(flatten)]
        nodes: Timed,
        /// Delay of each sync, such as 50ms. At most 1m.
        #[arg(long, value_name = "TIME", value_parser = millis)]
        by: u64,
    },
    /// Keep the disks of these nodes from completing any write.
    #[command(after_help = "Example:\n  tristream fault stalled-disk --az az-b --for 30s")]
    StalledDisk(Timed),
    /// Make the disks of these nodes report no free space.
    #[command(after_help = "Example:\n  tristream fault full-disk --az az-b --for 30s")]
    FullDisk(Timed),
    /// Make the archive unreachable.
    #[command(after_help = "Example:\n  tristream fault archive-outage --for 5m")]
    ArchiveOutage {
        /// Affect only these nodes. By default, all nodes.
        #[arg(long, visible_alias = "node", value_name = "NAME", value_delimiter = ',')]
        az: Vec<String>,
        /// End the fault after this time, such as 30s or 2m. At most 10m.
        #[arg(long = "for", value_name = "TIME", value_parser = millis, default_value = "60s")]
        last: u64,
    },
    /// Corrupt one record on a node's disk. Requires that the other two zones have caught up.
    #[command(after_help = "Example:\n  tristream fault flip-bit az-b --stream orders")]
    FlipBit {
        /// Name of the node.
        node: String,
        /// The stream that has the record.
        #[arg(long)]
        stream: String,
    },
    /// Throttle Kinesis API calls to a stream.
    #[command(after_help = "Example:\n  tristream fault throttle --stream orders --share 20%")]
    Throttle(Calls),
    /// Fail Kinesis API calls to a stream with InternalFailure (500).
    #[command(
        after_help = "Example:\n  tristream fault internal-error --stream orders --share 20%"
    )]
    InternalError(Calls),
    /// Fail Kinesis API calls to a stream with ServiceUnavailable (503).
    #[command(after_help = "Example:\n  tristream fault unavailable --stream orders --share 20%")]
    Unavailable(Calls),
    /// Fail GetRecords calls with ExpiredIteratorException.
    #[command(
        after_help = "Example:\n  tristream fault expired-iterator --stream orders --share 20%"
    )]
    ExpiredIterator(Calls),
    /// Refuse every second record of PutRecords calls.
    #[command(after_help = "Example:\n  tristream fault partial-put --stream orders --share 20%")]
    PartialPut(Calls),
    /// Store the records of puts, and close the connection without a response.
    #[command(after_help = "Example:\n  tristream fault lost-response --stream orders --share 20%")]
    LostResponse(Calls),
    /// End all faults, and bring back paused, killed and stopped nodes.
    #[command(after_help = "Example:\n  tristream fault heal")]
    Heal {
        /// Heal only the nodes with these names.
        #[arg(long, visible_alias = "node", value_name = "NAME", value_delimiter = ',')]
        az: Vec<String>,
        /// Data directory of the cluster, as given to `tristream up`.
        #[arg(
            long,
            env = "TRISTREAM_UP_DIR",
            value_name = "DIR",
            default_value = "tristream-data"
        )]
        data_dir: PathBuf,
    },
    /// List the active faults.
    #[command(after_help = "Example:\n  tristream fault list")]
    List,
    /// Print the fault token, for the console or the HTTP API.
    #[command(after_help = "Example:\n  tristream fault token")]
    Token,
    /// Run by a node that pauses or wipes itself.
    #[command(hide = true)]
    HoldParent,
}

impl Action {
    /// The nodes and the body for the fault API, unless the command has more to do than to send
    /// that.
    fn order(&self, endpoints: &[String]) -> Option<(&[String], Value)> {
        fn timed<'a>(fault: &str, az: &'a [String], last: u64) -> (&'a [String], Value) {
            (az, json!({ "fault": fault, "for_ms": last }))
        }

        fn calls<'a>(fault: &str, calls: &'a Calls) -> (&'a [String], Value) {
            let Calls { stream, share, az, last } = calls;
            (az, json!({ "fault": fault, "stream": stream, "share": share, "for_ms": last }))
        }

        let one = std::slice::from_ref;
        Some(match self {
            Action::Pause(Nodes { data_dir, .. })
            | Action::Kill(Nodes { data_dir, .. })
            | Action::Wipe { data_dir, .. }
                if UpDirectory::is_meant(data_dir, endpoints) =>
            {
                return None;
            }
            // Beside a running `up`, another endpoint may be a mistake, which `wipe::run` refuses.
            Action::Wipe { data_dir, .. }
                if UpDirectory::open(data_dir).is_ok_and(|directory| directory.up().is_some()) =>
            {
                return None;
            }
            Action::Pause(it) => timed("pause", &it.az, it.last.unwrap_or(60_000)),
            Action::Kill(it) => timed("kill", &it.az, it.last.unwrap_or(60_000)),
            Action::Wipe { node, .. } => timed("wipe", one(node), 1),
            Action::PowerLoss(it) => {
                (&it.az, json!({ "fault": "power_loss", "after_ms": 500, "for_ms": it.last }))
            }
            Action::Stop(it) => timed("stop", &it.az, it.last),
            Action::StalledDisk(it) => timed("stalled_disk", &it.az, it.last),
            Action::FullDisk(it) => timed("full_disk", &it.az, it.last),
            Action::ArchiveOutage { az, last } => timed("archive_outage", az, *last),
            Action::SlowDisk { nodes, by } => {
                (&nodes.az, json!({ "fault": "slow_disk", "delay_ms": by, "for_ms": nodes.last }))
            }
            Action::FlipBit { node, stream } => {
                (one(node), json!({ "fault": "flip_bit", "stream": stream, "for_ms": 10_000 }))
            }
            Action::Throttle(it) => calls("throttle", it),
            Action::InternalError(it) => calls("internal_error", it),
            Action::Unavailable(it) => calls("unavailable", it),
            Action::ExpiredIterator(it) => calls("expired_iterator", it),
            Action::PartialPut(it) => calls("partial_put", it),
            Action::LostResponse(it) => calls("lost_response", it),
            _ => return None,
        })
    }
}

/// The nodes that get a fault, and for how long.
#[derive(Debug, clap::Args)]
struct Timed {
    /// The names of the nodes.
    #[arg(
        long,
        visible_alias = "node",
        value_name = "NAME",
        value_delimiter = ',',
        required = true
    )]
    az: Vec<String>,
    /// End the fault after this time, such as 30s or 2m. At most 10m.
    #[arg(long = "for", value_name = "TIME", value_parser = millis, default_value = "60s")]
    last: u64,
}

/// The calls that a fault affects.
#[derive(Debug, clap::Args)]
struct Calls {
    /// The stream whose calls are affected.
    #[arg(long)]
    stream: String,
    /// Percentage of the calls, such as 20%.
    #[arg(long, value_name = "SHARE", value_parser = share, default_value = "100%")]
    share: f64,
    /// Affect only the calls to these nodes. By default, all nodes.
    #[arg(long, visible_alias = "node", value_name = "NAME", value_delimiter = ',')]
    az: Vec<String>,
    /// End the fault after this time, such as 30s or 2m. At most 10m.
    #[arg(long = "for", value_name = "TIME", value_parser = millis, default_value = "60s")]
    last: u64,
}

/// The nodes that get a fault, and the messages that it affects.
#[derive(Debug, clap::Args)]
struct Between {
    /// The names of the nodes that get the fault.
    #[arg(
        long,
        visible_alias = "node",
        value_name = "NAME",
        value_delimiter = ',',
        required = true
    )]
    az: Vec<String>,
    /// Affect only messages between --az and these zones. By default, all other zones.
    #[arg(long, value_name = "ZONE", value_delimiter = ',')]
    from: Vec<String>,
    /// Affect only messages that the nodes in --az send (to) or receive (from).
    #[arg(long, value_enum, default_value_t = Direction::Both)]
    direction: Direction,
    /// End the fault after this time, such as 30s or 2m. At most 10m.
    #[arg(long = "for", value_name = "TIME", value_parser = millis, default_value = "60s")]
    last: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum Direction {
    Both,
    To,
    From,
}

/// Nodes whose processes get a fault.
#[derive(Debug, clap::Args)]
struct Nodes {
    /// The names of the nodes.
    #[arg(
        long,
        visible_alias = "node",
        value_name = "NAME",
        value_delimiter = ',',
        required = true
    )]
    az: Vec<String>,
    /// End the fault after this time, such as 30s; by default 60s. With a local `tristream up`, the
    /// command runs until then, and by default the fault lasts until it is healed.
    #[arg(long = "for", value_name = "TIME", value_parser = millis)]
    last: Option<u64>,
    /// Data directory of the cluster, as given to `tristream up`.
    #[arg(long, env = "TRISTREAM_UP_DIR", value_name = "DIR", default_value = "tristream-data")]
    data_dir: PathBuf,
}

/// What the command did at one node, as text and as JSON.
struct Done {
    words: String,
    json: Value,
}

impl Done {
    fn new(name: &str, words: impl Into<String>, what: &str) -> Done {
        let az = process::zone_of(name).unwrap_or(name);
        Done { words: words.into(), json: json!({ "az": az, "name": name, "done": what }) }
    }

    fn print(&self, json: bool) -> std::io::Result<()> {
        screen::line(if json { self.json.to_string() } else { self.words.clone() })
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { endpoints, token, json, what } = args;
    if matches!(what, Action::HoldParent) {
        return own_halt::hold_parent().await;
    }

    let token = token.read()?;
    let admin = Admin::new(&endpoints, token.clone());
    if let Some((names, order)) = what.order(&endpoints.endpoints) {
        return Box::pin(remote::inject(&admin, names, order, json)).await;
    }

    let done = match what {
        Action::Partition(between) => transport::partition(&admin, between).await?,
        Action::Delay { between, by, jitter } => {
            transport::delay(&admin, between, by, jitter).await?
        }
        Action::NarrowLink { between, kbits } => transport::narrow(&admin, between, kbits).await?,
        Action::GrayLink { between, bytes_max } => {
            transport::gray(&admin, between, bytes_max).await?
        }
        Action::Loss { between, share } => transport::loss(&admin, between, share).await?,
        Action::Pause(nodes) => return process::pause(nodes, json).await,
        Action::Resume(nodes) if !UpDirectory::is_meant(&nodes.data_dir, &endpoints.endpoints) => {
            let pause = Some(tristream_proto::processes::Halt::Pause);
            let done = Box::pin(remote::end_halts(&admin, &nodes.az, pause)).await?;
            ensure!(
                !done.is_empty(),
                "no such node reports a pause. A paused node needs the fault token and UDP access to its peer \
                 port; otherwise it resumes when its time is over"
            );
            done
        }
        Action::Resume(nodes) => {
            process::resume(&UpDirectory::open(&nodes.data_dir)?, &nodes.az).await?
        }
        Action::Kill(nodes) => return process::kill(nodes, json).await,
        Action::Wipe { node, data_dir } => {
            return wipe::run(&endpoints, &UpDirectory::open(&data_dir)?, &node, json).await;
        }
        Action::Heal { az, data_dir } => {
            return heal(&endpoints, token, &az, &data_dir, json).await;
        }
        Action::List => transport::list(&admin).await?,
        Action::Token => {
            let words = token.context(
                "there is no fault token: start the nodes with TRISTREAM_ENABLE_FAULTS=1, and give them and \
                 this command the same TRISTREAM_FAULT_TOKEN_FILE (with compose, run it in `docker compose run \
                 --rm shell`)",
            )?;
            vec![Done { json: json!({ "token": words }), words }]
        }
        _ => unreachable!("`Action::order` covers the other commands"),
    };

    done.iter().try_for_each(|done| done.print(json))?;
    Ok(ExitCode::SUCCESS)
}

/// Heals the processes first, because a paused node does not answer.
async fn heal(
    endpoints: &Endpoints,
    token: Option<String>,
    az: &[String],
    data_dir: &std::path::Path,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let directory = UpDirectory::open(data_dir).ok();
    let directory =
        if UpDirectory::is_meant(data_dir, &endpoints.endpoints) { directory } else { None };
    let endpoints = match &directory {
        Some(directory) if !directory.is_stopped() => endpoints.within_up(data_dir),
        _ => endpoints.clone(),
    };
    let admin = &Admin::new(&endpoints, token);
    let mut done = match &directory {
        Some(directory) => process::heal(directory, az).await?,
        None => Box::pin(remote::end_halts(admin, az, None)).await?,
    };
    let (healed, unreached) = transport::heal(admin, az).await?;
    done.extend(healed);
    if done.is_empty() && unreached.is_empty() && !json {
        screen::line("no fault was active")?;
    }
    done.iter().try_for_each(|done| done.print(json))?;
    unreached.iter().for_each(|why| screen::say(format!("tristream: {why}")));
    Ok(if unreached.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The error for a name that is not among the `known` ones, which may all be names of zones.
fn unknown_node(name: &str, known: &[String], are_zones: bool) -> anyhow::Error {
    if are_zones {
        anyhow!("no node is in {name:?}: the zones are {}", known.join(", "))
    } else {
        anyhow!("there is no node {name:?}: name one of {}", known.join(", "))
    }
}

/// Reads a time such as `100ms`, `30s` or `2m`, in milliseconds.
fn millis(text: &str) -> Result<u64, String> {
    let digits = text.strip_suffix("ms");
    let time = match digits {
        Some(digits) if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) => {
            digits.parse().ok().map(Duration::from_millis)
        }
        Some(_) => None,
        None => when::duration(text),
    };
    let time = time.and_then(|time| u64::try_from(time.as_millis()).ok());
    time.ok_or_else(|| "expected a number with ms, s or m, such as 100ms".to_owned())
}

/// Reads `5%`, or a number up to 1.
fn share(text: &str) -> Result<f64, String> {
    let number = |text: &str| text.parse::<f64>().ok();
    let share = match text.strip_suffix('%') {
        Some(percent) => number(percent).map(|percent| percent / 100.0),
        None => number(text),
    };
    share
        .filter(|share| *share > 0.0 && *share <= 1.0)
        .ok_or_else(|| "expected a percentage such as 5%: more than 0%, at most 100%".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_shares_are_read() {
        assert_eq!(millis("100ms"), Ok(100));
        assert_eq!(millis("2s"), Ok(2_000));
        assert_eq!(millis("0ms"), Ok(0));
        for bad in ["ms", "1.5ms", "100", "-1ms", ""] {
            assert!(millis(bad).is_err(), "{bad}");
        }
        assert_eq!(share("5%"), Ok(0.05));
        assert_eq!(share("1"), Ok(1.0));
        for bad in ["0%", "101%", "2", "", "%", "NaN", "-1%"] {
            assert!(share(bad).is_err(), "{bad}");
        }
    }
}
