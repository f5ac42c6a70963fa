//! boto3 writes and a KCL worker reads through the one endpoint, while each node in turn is killed
//! and cut off.
//!
//! Both keep their default retries. Invariant: a run passes only if the worker received every
//! record once and each key in order, and lost no lease. Failed calls and pauses depend on the
//! machine, so they are reported and not judged.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::STREAM;
use super::worker::{self, Worker};
use crate::clients::sdk;
use crate::clusters::containers::Containers;
use crate::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use crate::clusters::{admin, ports};
use crate::command;
use crate::runs::client_walks::catalog::{self, Client, STEADY_BOTO3};
use crate::runs::client_walks::process::{self, Servers};
use crate::runs::client_walks::rust_sdk::Walk;
use crate::runs::client_walks::{Outcome, Report, Row, kit};

/// Longer than a lease, so that a worker that stays with the failed node loses its leases.
const FAULT_LENGTH: Duration = super::LEASE_EXPIRY;
/// Long enough for a recovered node to regain its shards.
const REST: Duration = Duration::from_secs(7);

/// What provides the endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Deployment {
    /// The nodes of `tristream up`.
    Up,
    /// HAProxy in docker-compose.yml, with the existing image tristream:latest.
    Compose,
}

/// Runs each of the named workers, or KCL 3 by polling and with fan-out, on a cluster of its own.
pub async fn run(
    deployment: Deployment,
    names: &[String],
    progress: &dyn Fn(&str),
) -> anyhow::Result<Report> {
    let defaults = ["kcl".to_owned(), "kcl-fan-out".to_owned()];
    let mut rows = Vec::new();
    for name in if names.is_empty() { &defaults } else { names } {
        let client = catalog::find(name).filter(|client| client.kcl.is_some());
        let client = client.with_context(|| format!("{name} is not a KCL worker; try kcl"))?;
        progress(&format!("installing boto3 and {name}, and starting a cluster"));
        for client in [&STEADY_BOTO3, client] {
            if let Some(missing) = kit::install_for(client).await? {
                anyhow::bail!("{} cannot run: {missing}", client.name);
            }
        }
        let begun = Instant::now();
        let (outcome, why) = match Box::pin(run_one(deployment, client, progress)).await {
            Ok(measured) => (Outcome::Passed, measured),
            Err(error) => (Outcome::Failed, format!("{error:#}")),
        };
        let version = worker::version(client).unwrap_or_default();
        let node = "endpoint".to_owned();
        let seconds = begun.elapsed().as_secs();
        rows.push(Row { client: client.name, version, node, outcome, why, seconds });
    }
    Ok(Report { rows })
}

async fn run_one(
    deployment: Deployment,
    client: &Client,
    progress: &dyn Fn(&str),
) -> anyhow::Result<String> {
    let port = ports::free(1, None)?;
    let nodes = Nodes::start(deployment, &port.to_string()).await?;
    let endpoint = format!("127.0.0.1:{port}");
    admin::wait_whole(&endpoint, PROCESS_LIMIT).await?;
    let servers = Servers { node: &endpoint, tls: None, login: None };
    let mut stream = Walk::create(sdk::client(&endpoint, 3), STREAM).await?;
    stream.put("first").await?;
    let mut worker = Worker::start(client, &servers, "one-endpoint")?;
    worker.wait_checkpointed(&stream.sent).await?;

    let home = tempfile::tempdir()?;
    let mut boto3 = process::command(&STEADY_BOTO3, &servers, home.path())?;
    boto3.arg(STREAM).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut boto3 = boto3.spawn().context("cannot start boto3")?;
    let mut lines = BufReader::new(boto3.stdout.take().context("no standard output")?).lines();
    let version = timeout(PROCESS_LIMIT, lines.next_line()).await??.context("boto3 failed")?;

    let mut faults = Vec::new();
    sleep(REST).await;
    // In this order, every node has taken over the connections of another before its own fault.
    for fault in ["kill", "partition"] {
        for zone in ZONES {
            progress(&format!("{fault} {zone}"));
            let begun = now()?;
            nodes.suffer(fault, zone).await?;
            faults.push((format!("{fault} {zone}"), begun..now()?));
        }
    }

    drop(boto3.stdin.take());
    let summary = timeout(PROCESS_LIMIT, lines.next_line()).await??.context("boto3 failed")?;
    let puts: Puts = serde_json::from_str(&summary)?;
    for (fault, span) in faults {
        progress(&format!("{fault}: puts paused for {:.1} s", puts.longest_wait(span)));
    }
    puts.failures.iter().for_each(|failure| progress(&format!("a call failed: {failure}")));
    for (key, count) in &puts.counts {
        ensure!(*count > 0, "boto3 put nothing under {key}");
        stream.sent.insert(key.clone(), (0..*count).map(|number| number.to_string()).collect());
    }
    worker.wait_checkpointed(&stream.sent).await?;
    let read_pause = worker.longest_pause().as_secs_f64();
    worker.stop(&stream.sent).await?;
    Ok(format!(
        "{} records of boto3 {version} were read once and in order; {} of {} calls failed; \
         longest pause: {:.1} s for puts, {read_pause:.1} s for reads",
        puts.counts.values().sum::<usize>(),
        puts.failures.len(),
        puts.failures.len() + puts.waits.len(),
        puts.longest_wait(0.0..f64::MAX),
    ))
}

/// Seconds since 1970, as Python counts them.
fn now() -> anyhow::Result<f64> {
    Ok(UNIX_EPOCH.elapsed()?.as_secs_f64())
}

/// What `boto3_steady.py` prints at its end.
#[derive(Deserialize)]
struct Puts {
    counts: BTreeMap<String, usize>,
    failures: Vec<String>,
    /// When each put was acknowledged, and after how many seconds.
    waits: Vec<(f64, f64)>,
}

impl Puts {
    fn longest_wait(&self, span: Range<f64>) -> f64 {
        let within = self.waits.iter().filter(|(ended, _)| span.contains(ended));
        within.map(|(_, waited)| *waited).fold(0.0, f64::max)
    }
}

enum Nodes {
    Up(Box<Cluster>),
    Compose(Containers),
}

impl Nodes {
    async fn start(deployment: Deployment, port: &str) -> anyhow::Result<Nodes> {
        if deployment == Deployment::Compose {
            let variables = [("TRISTREAM_ENABLE_FAULTS", "1"), ("TRISTREAM_ENDPOINT_PORT", port)];
            return Ok(Nodes::Compose(Containers::start(&variables).await?));
        }
        let up_arguments = ["--enable-faults", "--endpoint-port", port].map(str::to_owned).into();
        let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
        Ok(Nodes::Up(Box::new(cluster)))
    }

    /// Injects a fault, checks that it took the node out, and waits until the node has recovered.
    async fn suffer(&self, fault: &str, zone: &str) -> anyhow::Result<()> {
        let address = match self {
            Nodes::Up(cluster) => cluster.kinesis(zone)?,
            Nodes::Compose(containers) => containers.kinesis(zone)?,
        };
        self.tristream(&format!("fault {fault} --az {zone}"), zone).await?;
        sleep(FAULT_LENGTH).await;
        ensure!(!admin::is_ready(&address).await, "{zone} is still ready after the {fault}");
        self.tristream("fault heal", zone).await?;
        admin::wait_whole(&address, PROCESS_LIMIT).await?;
        sleep(REST).await;
        Ok(())
    }

    /// Runs a command outside the container of `victim`.
    async fn tristream(&self, line: &str, victim: &str) -> anyhow::Result<()> {
        let mut command = match self {
            Nodes::Up(cluster) => cluster.tristream(line),
            Nodes::Compose(containers) => {
                let other = ZONES[usize::from(victim == ZONES[0])];
                let mut command = containers.exec(other, "tristream").await?;
                command.args(line.split(' '));
                command
            }
        };
        command::stdout(&mut command, PROCESS_LIMIT).await.map(drop)
    }
}
