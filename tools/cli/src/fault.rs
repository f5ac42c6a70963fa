//! `tristream fault`: injects faults by hand, for tests. The nodes inject them through the fault
//! API, except that this command itself pauses, kills, wipes and revives the processes of a local
//! `tristream up`.
//!
//! Invariant: the command reports only what has happened.

mod admin;
mod for_console;
mod halt_end;
mod heal;
mod injection;
mod order_record;
pub mod own_halt;
mod process;
mod remote;
mod siblings;
mod token;
mod transport;
mod wake;
mod wipe;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use clap::Subcommand;
use serde_json::{Value, json};
use tristream_faults::{Fault, Kind, Scope};

use super::endpoints::Endpoints;
use super::screen;
use admin::Admin;
pub use admin::are_faults_disabled;
pub(super) use admin::{Node, active, listed};
use injection::{Injection, millis};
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
    #[command(flatten)]
    Inject(Injection),
    #[command(about = Kind::Pause.spec().summary)]
    #[command(after_help = "Example:\n  tristream fault pause --az az-b --for 5s")]
    Pause(Nodes),
    /// Resume paused processes (SIGCONT).
    #[command(after_help = "Example:\n  tristream fault resume --az az-b")]
    Resume(Nodes),
    #[command(about = Kind::Kill.spec().summary)]
    #[command(after_help = "Example:\n  tristream fault kill --az az-b")]
    Kill(Nodes),
    #[command(about = Kind::Wipe.spec().summary)]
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
    /// The nodes and the request of a pause, kill or wipe, unless this command itself must signal
    /// the processes.
    fn remote_halt(&self, endpoints: &[String]) -> Option<(&[String], Fault)> {
        let (kind, nodes, for_ms) = match self {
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
            Action::Pause(nodes) => (Kind::Pause, &nodes.az[..], nodes.last),
            Action::Kill(nodes) => (Kind::Kill, &nodes.az[..], nodes.last),
            Action::Wipe { node, .. } => (Kind::Wipe, std::slice::from_ref(node), Some(1)),
            _ => return None,
        };

        let mut fault = Fault::new(kind);
        fault.for_ms = for_ms;
        Some((nodes, fault))
    }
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
    if let Some((names, order)) = what.remote_halt(&endpoints.endpoints) {
        return Box::pin(remote::inject(&admin, names, &order, json)).await;
    }

    let done = match what {
        Action::Inject(Injection { nodes, fault }) if fault.fault.spec().scope == Scope::Links => {
            transport::impose(&admin, &nodes, &fault).await?
        }
        Action::Inject(Injection { nodes, fault }) => {
            return Box::pin(remote::inject(&admin, &nodes, &fault, json)).await;
        }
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
            return heal::run(&endpoints, token, &az, &data_dir, json).await;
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
        Action::HoldParent => unreachable!("it has returned above"),
    };

    done.iter().try_for_each(|done| done.print(json))?;
    Ok(ExitCode::SUCCESS)
}

/// The error for a name that is not among the `known` ones, which may all be names of zones.
fn unknown_node(name: &str, known: &[String], are_zones: bool) -> anyhow::Error {
    if are_zones {
        anyhow!("no node is in {name:?}: the zones are {}", known.join(", "))
    } else {
        anyhow!("there is no node {name:?}: name one of {}", known.join(", "))
    }
}
