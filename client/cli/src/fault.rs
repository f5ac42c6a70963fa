//! `tristream fault`: injects faults by hand, for tests. The nodes themselves stop, delay and lose messages if their
//! settings allow it; this command pauses, kills, wipes and revives the processes of a `tristream up`.
//!
//! Invariant: the command reports only what has happened.

mod admin;
mod process;
mod processes;
mod siblings;
mod transport;
mod wipe;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use clap::{Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};

use super::endpoints::Endpoints;
use super::{screen, when};
use admin::Admin;
pub(super) use admin::{Node, active, listed};
use process::Folder;
pub use siblings::{Halt, Siblings};

/// What `--help` adds to the flags.
const HELP: &str = "\
partition, delay and loss affect the messages between nodes, and require nodes that run with
--enable-faults (`tristream up --enable-faults`). Clients can still reach every node. These faults
end automatically after one minute, or after --for, which is at most ten minutes.
pause, resume, kill and wipe affect the nodes started by `tristream up` on this machine. heal ends
all faults; `tristream up` then restarts the killed nodes.
--node (or --az) takes names of nodes. The first node of a zone is named after the zone; to affect a
whole zone, list all its nodes. Messages within a zone are never affected.

Examples:
  tristream fault partition --az az-b --for 30s       isolate az-b from the other nodes
  tristream fault partition --az az-b --from az-a     cut only the link between az-a and az-b
  tristream fault partition --az az-b --direction to  az-b can receive messages, but not send them
  tristream fault delay --az az-b --by 100ms --jitter 50ms
  tristream fault pause --az az-b --for 5s
  tristream fault heal";

/// Arguments of `tristream fault`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// The `fault_token` of the nodes. Not needed on the machine that runs an open cluster.
    #[arg(
        long,
        env = "TRISTREAM_FAULT_TOKEN",
        value_name = "TOKEN",
        hide_env_values = true,
        global = true
    )]
    token: Option<String>,
    /// Print a JSON object per node.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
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
    /// Pause the processes of these nodes (SIGSTOP). Their connections stay open.
    #[command(after_help = "Example:\n  tristream fault pause --az az-b --for 5s")]
    Pause(Nodes),
    /// Resume paused processes (SIGCONT).
    #[command(after_help = "Example:\n  tristream fault resume --az az-b")]
    Resume(Nodes),
    /// Kill the processes of these nodes (SIGKILL).
    #[command(after_help = "Example:\n  tristream fault kill --az az-b")]
    Kill(Nodes),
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
    /// End all faults: network faults, and paused or killed processes.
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
    /// List the active network faults.
    #[command(after_help = "Example:\n  tristream fault list")]
    List,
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
    #[arg(long, value_enum, default_value_t = Way::Both)]
    direction: Way,
    /// End the fault after this time, such as 30s or 2m. At most 10m.
    #[arg(long = "for", value_name = "TIME", value_parser = millis, default_value = "60s")]
    last: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum Way {
    Both,
    To,
    From,
}

/// Nodes of a `tristream up`.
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
    /// End the fault after this time, such as 30s; the command runs until then. By default, the
    /// fault lasts until it is healed.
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
    let admin = Admin::new(&endpoints, token);
    let done = match what {
        What::Partition(between) => transport::partition(&admin, between).await?,
        What::Delay { between, by, jitter } => {
            transport::delay(&admin, between, by, jitter).await?
        }
        What::Loss { between, share } => transport::loss(&admin, between, share).await?,
        What::Pause(nodes) => return process::pause(nodes, json).await,
        What::Resume(nodes) => process::resume(&Folder::open(&nodes.data_dir)?, &nodes.az).await?,
        What::Kill(nodes) => return process::kill(nodes, json).await,
        What::Wipe { node, data_dir } => {
            return wipe::run(&endpoints, &Folder::open(&data_dir)?, &node, json).await;
        }
        What::Heal { az, data_dir } => return heal(&admin, &az, &data_dir, json).await,
        What::List => transport::list(&admin).await?,
    };
    done.iter().try_for_each(|done| done.print(json))?;
    Ok(ExitCode::SUCCESS)
}

/// Heals the processes first, because a paused node does not answer.
async fn heal(
    admin: &Admin<'_>,
    az: &[String],
    data_dir: &std::path::Path,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let mut done = Vec::new();
    // Without this folder no `tristream up` runs the cluster on this machine, so there are no processes to heal.
    if let Ok(folder) = Folder::open(data_dir) {
        done = process::heal(&folder, az).await?;
    }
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
    match are_zones {
        true => anyhow!("no node is in {name:?}: the zones are {}", known.join(", ")),
        false => anyhow!("there is no node {name:?}: name one of {}", known.join(", ")),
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
