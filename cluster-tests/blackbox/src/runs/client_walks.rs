//! Walks unmodified Kinesis clients through the life of a stream, against each node, and while a
//! shard's leader dies.
//!
//! Owns the order of the walks and their report. The walks themselves are programs in
//! `cluster-tests/clients`, one directory a language, and know nothing of the cluster. Invariant:
//! every client but the missing ones has a row for every way in which it was to walk.
//!
//! | part | file |
//! |---|---|
//! | the clients, what each needs and how it is installed and run | `client_walks/catalog.rs` |
//! | installing them below `target/clients` | `client_walks/kit.rs` |
//! | the scenarios of the KCL workers, each on a cluster of its own | `client_walks/kcl.rs` |
//! | the network namespace of clients that might call AWS | `client_walks/isolated.rs` |
//! | one walk as a process | `client_walks/process.rs` |
//! | what each client may do on a secured cluster | `client_walks/rights.rs` |
//! | its user there, and the check of the audit logs | `client_walks/login.rs` |
//! | the walk of the AWS SDK for Rust | `client_walks/rust_sdk.rs` |

pub mod catalog;
mod isolated;
pub mod kcl;
mod kit;
mod login;
mod process;
pub mod rights;
pub mod rust_sdk;

use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use crate::clusters::processes::{Cluster, ZONES};
use crate::clusters::{admin, secured};
use catalog::Client;
use login::Login;
use process::{Servers, Walked};

/// For a killed node to come back on a busy machine.
const RECOVERY_LIMIT: Duration = Duration::from_secs(120);

/// Settings of a run.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Only these clients; all if empty.
    pub clients: Vec<String>,
    /// Each client walks once, through the nodes in turn. Slow clients run only if they are named.
    pub quick: bool,
    /// The clusters are secured, and each client uses TLS and a user with the least privilege.
    pub secure: bool,
}

/// How one walk ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All steps did what they should, but for those that the client does not have.
    Passed,
    /// A step went wrong.
    Failed,
    /// The client could not be tried.
    Skipped,
}

/// One line of the report.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The client's name.
    pub client: &'static str,
    /// What it says of itself; empty if it did not start.
    pub version: String,
    /// The node that it talked to, and whether a leader was killed meanwhile.
    pub node: String,
    /// How it ended.
    pub outcome: Outcome,
    /// Why it failed or was skipped, or which steps it does not have.
    pub why: String,
    /// How long it took.
    pub seconds: u64,
}

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Every walk.
    pub rows: Vec<Row>,
}

impl Report {
    /// Whether no walk failed.
    pub fn is_clean(&self) -> bool {
        self.count(&Outcome::Failed) == 0
    }

    /// How many walks ended so.
    pub fn count(&self, outcome: &Outcome) -> usize {
        self.rows.iter().filter(|row| row.outcome == *outcome).count()
    }
}

/// One way to walk: through this node, and whether the leader of one of the stream's shards dies
/// meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Variant {
    zone: &'static str,
    kill: bool,
}

/// The variants of the walk for the client with this number.
fn variants(number: usize, quick: bool) -> Vec<Variant> {
    let own = ZONES[number % ZONES.len()];
    if quick {
        return vec![Variant { zone: own, kill: false }];
    }
    let calm = ZONES.into_iter().map(|zone| Variant { zone, kill: false });
    calm.chain([Variant { zone: own, kill: true }]).collect()
}

/// Installs the clients, starts a cluster, and lets every client walk. An error means that it could
/// not be tried, or that a node did not come back.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Report> {
    let clients = chosen(settings)?;
    let mut rows = Vec::new();
    let mut ready = Vec::new();
    for (number, client) in clients.into_iter().enumerate() {
        progress(&format!("{} is being installed", client.name));
        let variants = variants(number, settings.quick);
        match kit::install_for(client).await {
            Ok(None) if client.isolated && !isolated::is_inside() => {
                progress(&format!(
                    "{} runs in a network namespace, for a few minutes",
                    client.name
                ));
                rows.extend(isolated::run(client, settings).await?);
            }
            Ok(None) => ready.push((client, variants)),
            Ok(Some(missing)) => rows.push(not_tried(client, Outcome::Skipped, missing)),
            Err(error) => rows.push(not_tried(client, Outcome::Failed, format!("{error:#}"))),
        }
    }

    if ready.is_empty() {
        return Ok(Report { rows });
    }

    let mut report = |row: Row| {
        let why = row.why.lines().next().unwrap_or_default();
        progress(&format!("{} through {}: {:?} {why}", row.client, row.node, row.outcome));
        rows.push(row);
    };

    let mut cluster = Cluster::start(secured::options(settings.secure)).await?;
    for (client, variants) in ready.iter().filter(|(client, _)| client.kcl.is_none()) {
        for variant in variants {
            report(walk(&mut cluster, client, *variant).await?);
        }
    }
    cluster.stop().await?;

    for (client, scenario) in ready.iter().filter_map(|(client, _)| Some((client, client.kcl?))) {
        let (walked, node) = kcl::run(client, scenario, settings.secure).await?;
        report(row(client, node, walked));
    }
    Ok(Report { rows })
}

fn chosen(settings: &Settings) -> anyhow::Result<Vec<&'static Client>> {
    let names = &settings.clients;
    if let Some(unknown) = names.iter().find(|name| catalog::find(name).is_none()) {
        let known: Vec<&str> = catalog::CLIENTS.iter().map(|client| client.name).collect();
        bail!("no client is called {unknown}; there are {}", known.join(", "));
    }
    let wanted = |client: &&Client| {
        if names.is_empty() {
            client.quick || !settings.quick
        } else {
            names.iter().any(|name| name == client.name)
        }
    };
    Ok(catalog::CLIENTS.iter().filter(wanted).collect())
}

fn not_tried(client: &Client, outcome: Outcome, why: String) -> Row {
    let version = String::new();
    let node = String::new();
    Row { client: client.name, version, node, outcome, why, seconds: 0 }
}

async fn walk(
    cluster: &mut Cluster,
    client: &'static Client,
    variant: Variant,
) -> anyhow::Result<Row> {
    let address = cluster.kinesis(variant.zone)?;
    let tls = cluster.tls(variant.zone)?;
    if tls.is_none() && secured::secrets_dir(cluster).is_some() {
        bail!("the nodes have no TLS port");
    }
    if client.tls && tls.is_none() {
        return Ok(not_tried(client, Outcome::Skipped, "the nodes have no TLS port".to_owned()));
    }

    let stream =
        format!("{}-{}-{}", client.name, variant.zone, if variant.kill { "kill" } else { "calm" });
    let login = Login::create(cluster, client, &stream).await?;
    let servers = Servers { node: &address, tls: tls.as_deref(), login: login.as_ref() };

    let mut killed = None;
    // The client goes on at once, while the other nodes take over.
    let halfway = async || {
        if variant.kill {
            let zone = leader_elsewhere(cluster, &stream, variant.zone).await?;
            cluster.strike(zone)?;
            killed = Some(zone);
        }
        Ok(())
    };
    let mut walked = process::walk(client, &servers, &stream, halfway).await;

    let mut node = variant.zone.to_owned();
    if let Some(zone) = killed {
        node = format!("{node}, leader in {zone} killed");
        cluster.wait_gone(zone).await?;
        cluster.restart(zone)?;
        cluster.wait_ready(zone).await?;
        admin::wait(&format!("{zone} to catch up"), RECOVERY_LIMIT, async || {
            Ok(secured::view(cluster, variant.zone).await?.has_caught_up(zone).then_some(()))
        })
        .await?;
    }

    if let Some(login) = &login {
        walked.add(login.check_audit(cluster).await);
    }
    Ok(row(client, node, walked))
}

fn row(client: &Client, node: String, walked: Walked) -> Row {
    Row {
        client: client.name,
        version: walked.version,
        node,
        outcome: if walked.failure.is_none() { Outcome::Passed } else { Outcome::Failed },
        why: walked.failure.unwrap_or_else(|| walked.skipped.join("; ")),
        seconds: walked.took.as_secs(),
    }
}

/// A zone that leads a shard of the stream and is not `own`, through which the client talks.
async fn leader_elsewhere(
    cluster: &Cluster,
    stream: &str,
    own: &str,
) -> anyhow::Result<&'static str> {
    let view = secured::view(cluster, own).await?;
    let leaders = view.leaders(stream);
    let mut leaders = leaders.iter().filter_map(|(_, zone)| zone.as_deref());
    let other = leaders.find(|zone| *zone != own).context("one node leads all shards")?;
    ZONES.into_iter().find(|zone| *zone == other).context("a leader in an unknown zone")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_run_takes_the_nodes_in_turn() {
        let zones: Vec<&str> =
            (0..4).flat_map(|number| variants(number, true)).map(|w| w.zone).collect();
        assert_eq!(zones, ["az-a", "az-b", "az-c", "az-a"]);
    }

    #[test]
    fn a_full_run_meets_every_node_and_one_kill() {
        let variants = variants(1, false);
        assert_eq!(variants.iter().filter(|variant| !variant.kill).count(), 3);
        assert_eq!(variants.iter().filter(|variant| variant.kill).count(), 1);
    }

    #[test]
    fn an_unknown_client_is_refused_by_name() {
        let only = |name: &str| {
            chosen(&Settings { clients: vec![name.to_owned()], ..Settings::default() })
        };
        assert!(only("boto4").unwrap_err().to_string().contains("boto4"));
        assert_eq!(only("boto3").unwrap().len(), 1);
    }

    #[test]
    fn a_quick_run_includes_a_slow_client_only_if_it_is_named() {
        let includes = |clients: Vec<String>, quick| {
            let chosen = chosen(&Settings { clients, quick, secure: false }).unwrap();
            chosen.iter().any(|client| client.name == "kcl-1")
        };
        assert!(!includes(Vec::new(), true));
        assert!(includes(Vec::new(), false));
        assert!(includes(vec!["kcl-1".to_owned()], true));
    }
}
