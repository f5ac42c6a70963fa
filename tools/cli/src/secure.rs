//! `tristream secure`: secures a running cluster, and rotates its secret.
//!
//! Invariants: the secrets directory changes before any node does, so the command can be repeated
//! after an interruption. A secret travels over unverified TLS only on loopback, and only to a node
//! of an open cluster that has none.

mod report;
mod rules;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, sleep};
use tristream_client::{Access, Client, Options};
use tristream_proto::wire::{DescribeSecurityResponse as State, Posture, Stage};
use tristream_security::Secrets;

use self::rules::Goal;
use crate::endpoints::{Endpoints, connect, explain, root_access, root_key};
use crate::{durable, screen, secrets, when};

/// The time between two descriptions while the command waits.
const STEP: Duration = Duration::from_millis(400);

/// The file that marks a secrets directory whose secret has reached all nodes.
const IN_USE: &str = "in-use";

const HELP: &str = "\
Without a flag, the cluster refuses all calls without a valid key from then on. This cannot be
undone. The command restarts no node, and can be repeated after an interruption.

The secret is created in --secrets DIR, or in the directory of `tristream up`. A node cannot be
verified before it has the secret, so the command sends it only to nodes on loopback. Copy it to the
`secret_file` of each other node, for which the command waits. Without that setting, copy it to
`secret` in the node's data directory, and restart the node.

Examples:
  tristream secure --trial --secrets /etc/tristream/secrets
  tristream secure --secrets /etc/tristream/secrets
  tristream secure --rotate";

/// Arguments of `tristream secure`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Encrypt the traffic between nodes, but only show which calls would be refused.
    #[arg(long, group = "mode")]
    trial: bool,
    /// Switch to a new secret. The old one stays valid until --retire.
    #[arg(long, group = "mode")]
    rotate: bool,
    /// Remove the old secret from the nodes and the directory, which ends a rotation.
    #[arg(long, group = "mode")]
    retire: bool,
    /// Show the state of the cluster, and change nothing.
    #[arg(long, group = "mode")]
    status: bool,
    /// Give up waiting for the nodes after this time.
    #[arg(long, value_name = "TIME", value_parser = when::span, default_value = "5m")]
    timeout: Duration,
    /// Print the resulting state as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let dir = args.endpoints.secrets_dir();
    if dir.is_none() && !args.status && args.endpoints.has_ca() {
        bail!(
            "nothing was changed: --ca (or TRISTREAM_CA) suffices only for --status; specify the \
             cluster's secrets directory with --secrets DIR"
        );
    }

    let known = dir.as_deref().map(secrets::find).transpose()?.flatten();
    let mut state = args.describe(known.as_ref()).await?;

    let mut advice = String::new();
    if !args.status {
        let peers = state.nodes.iter().filter(|node| !node.peer.is_empty());
        let peers = peers.map(|node| crate::http::Port {
            address: node.peer.clone(),
            key: None,
            tls: None,
        });
        if known.is_none() || args.rotate || args.retire {
            crate::reach::any(&Vec::from_iter(peers)).await?;
        }

        let dir = dir.context("specify a directory for the cluster's secret with --secrets DIR")?;
        let goal = match args {
            Args { rotate: true, .. } => Goal::Rotated,
            Args { retire: true, .. } => Goal::Retired,
            Args { trial: true, .. } => Goal::Trial,
            _ => Goal::Enforced,
        };
        rules::check(goal, &state, known.as_ref())?;
        state = args.reach(goal, &dir, &state).await?;

        let text = "All nodes of a cluster have this secret, so it is never again sent to an unverified node.\n";
        // The directory may be read-only, if someone else has put the secret there.
        let _ = durable::write(&dir.join(IN_USE), text.as_bytes(), 0o666);
        let authorities = if goal == Goal::Rotated { args.new_authorities().await } else { vec![] };
        advice = report::next_steps(goal, &state, &dir, &authorities);
    }

    screen::line(if args.json {
        report::as_json(&state).to_string()
    } else {
        report::lines(&state).join("\n")
    })?;
    if !advice.is_empty() {
        screen::say(format!("\n{advice}"));
    }
    Ok(ExitCode::SUCCESS)
}

impl Args {
    /// Asks a node that has the secret, or else one that has none. Only the latter accepts a call
    /// in the clear.
    async fn describe(&self, known: Option<&Secrets>) -> anyhow::Result<State> {
        let endpoints = &self.endpoints;
        let ask = async |access| {
            let options = Options { deadline: endpoints.quick_deadline(), ..Options::default() };
            connect(&endpoints.endpoints, options, access)?.describe_security().await
        };
        let access = known.map_or_else(|| endpoints.access(), |it| root_access(it).map(Some))?;
        let mut described = ask(access).await;
        // Whoever sits on the network could pretend that a secured cluster is open, in order to be
        // sent its secret.
        let is_in_use = endpoints.secrets_dir().is_some_and(|dir| dir.join(IN_USE).exists());
        if known.is_some()
            && !is_in_use
            && described.as_ref().is_err_and(|error| !error.is_denied())
        {
            let clear = ask(None).await.ok().filter(|state| state.stage() == Stage::Open);
            described = clear.map_or(described, Ok);
        }
        described.map_err(|error| explain(error, endpoints))
    }

    /// What the nodes say whose TLS port is about to get another authority.
    async fn new_authorities(&self) -> Vec<String> {
        let Ok(client) = self.endpoints.quick_client() else { return Vec::new() };
        let nodes = client.cluster_status().await.unwrap_or_default().nodes;
        nodes
            .iter()
            .filter_map(|it| Some(format!("{}: {}", it.name(), it.new_authority()?)))
            .collect()
    }

    /// Changes the directory and then the nodes, and returns the state that results.
    async fn reach(&self, goal: Goal, dir: &Path, state: &State) -> anyhow::Result<State> {
        let mut secrets = secrets::ensure(dir)?;
        secrets = match (goal, secrets.all().len()) {
            (Goal::Rotated, 1) => secrets::replace(dir, secrets.rotated(secrets::random()?))?,
            (Goal::Retired, 2) => secrets::replace(dir, secrets.newest().clone().into())?,
            _ => secrets,
        };
        for node in state.nodes.iter().filter(|node| rules::needs_secrets(goal, state, node)) {
            send(node, &secrets).await.with_context(|| {
                format!("cannot send the secret to {}; repeat this command to continue", node.az)
            })?;
        }
        if state.stage() == Stage::Open {
            self.wait_for_copies(dir, &secrets).await?;
        }

        let endpoints = &self.endpoints;
        let access = Some(root_access(&secrets)?);
        let client = connect(&endpoints.endpoints, Options::default(), access)?;
        if goal == Goal::Enforced {
            let state = self.wait(&client, Goal::Trial, &secrets).await?;
            if state.stage() != Stage::Enforced {
                let listing = client.list_access().await.map_err(|it| explain(it, endpoints))?;
                report::before_enforcing(&state, &listing.users).iter().for_each(screen::say);
                client.enforce().await.map_err(|error| explain(error, endpoints))?;
            }
        }
        self.wait(&client, goal, &secrets).await
    }

    /// Waits until the operator has given the secret to the nodes that cannot be sent it.
    async fn wait_for_copies(&self, dir: &Path, secrets: &Secrets) -> anyhow::Result<()> {
        let file = dir.join(secrets::SECRET);
        self.wait_until(async || {
            Ok(match self.describe(Some(secrets)).await {
                Ok(state) => rules::missing_copies(&state, &file).map_or(Ok(()), Err),
                Err(error) => Err(format!("{error:#}")),
            })
        })
        .await
    }

    async fn wait(&self, client: &Client, goal: Goal, secrets: &Secrets) -> anyhow::Result<State> {
        self.wait_until(async || match client.describe_security().await {
            Ok(state) => Ok(rules::obstacle(goal, &state, secrets).map_or(Ok(state), Err)),
            Err(error) if error.is_denied() => Err(explain(error, &self.endpoints)),
            Err(error) => Ok(Err(error.to_string())),
        })
        .await
    }

    /// Repeats `check` while it returns a reason to wait, and shows each new reason.
    async fn wait_until<T>(
        &self,
        check: impl AsyncFn() -> anyhow::Result<Result<T, String>>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        let limit = when::lasting(self.timeout.as_secs());
        let mut said = String::new();
        loop {
            let why = match check().await? {
                Ok(result) => return Ok(result),
                Err(why) => why,
            };
            if began.elapsed() >= self.timeout {
                bail!("after {limit}, {why} (see `tristream status`, and repeat this command)");
            }
            if why != said {
                screen::say(format!("waiting up to {limit}: {why}"));
                said = why;
            }
            sleep(STEP).await;
        }
    }
}

/// Sends the secrets to one node. It may have read them from a shared directory in the meantime, so
/// the call is signed.
async fn send(node: &Posture, secrets: &Secrets) -> anyhow::Result<()> {
    let access = if node.secret_ids.is_empty() {
        Access::unverified(root_key(secrets))?
    } else {
        root_access(secrets)?
    };
    let client = Client::connect_secure([&node.peer], Options::default(), access)?;
    Ok(client.set_secrets(secrets.text()).await?)
}
