//! Runs a worker of the Kinesis Client Library (KCL) on a cluster of its own, through a failover, a
//! restore or growth.
//!
//! The lab puts the records and the worker only reads. Invariant: a run passes only if every record
//! was delivered once, each key in order, and checkpointed, and no running worker lost a lease.

mod delivery;
pub mod one_endpoint;
mod progress;
mod worker;

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::catalog::Client;
use super::login::Login;
use super::process::{Servers, Walked};
use super::rust_sdk::Walk;
use crate::clients::sdk;
use crate::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};
use crate::clusters::{admin, secured};
use crate::command;
use delivery::Delivery;
use worker::Worker;

/// The stream that every worker reads.
const STREAM: &str = "orders";
/// The application of every worker, which also names its lease table.
pub(super) const APPLICATION: &str = "billing";
/// The node that the workers and the puts use. The first leader of the tables is usually in the
/// first zone.
const WORKER_ZONE: &str = ZONES[1];
/// The KCL's default lease duration, which all workers keep, plus the time that they need to notice
/// an expired lease.
const LEASE_EXPIRY: Duration = Duration::from_secs(12);
/// Between two rounds of puts. Each round causes a checkpoint on every shard.
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// Rounds that precede the kill, so that it interrupts a steady flow of checkpoints.
const ROUNDS_BEFORE_KILL: usize = 4;

/// What happens to the cluster while the application reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The tables' leader is killed, and a shard is split.
    Failover,
    /// The worker and the cluster are lost, and a new worker continues on a cluster that is
    /// restored from a backup.
    Restore,
    /// The cluster grows to six nodes and shrinks to three, while a delivery reads too and a shard
    /// is split.
    Growth,
}

/// Runs the scenario. Also returns what the report says about the nodes.
pub(super) async fn run(
    client: &Client,
    scenario: Scenario,
    is_secure: bool,
) -> anyhow::Result<(Walked, String)> {
    let begun = Instant::now();
    let cluster = Cluster::start(secured::options(is_secure)).await?;
    let login = Login::create(&cluster, client, STREAM).await?;
    let mut run = Run { client, cluster, login, step: "start", nodes: WORKER_ZONE.to_owned() };
    let ended = match scenario {
        Scenario::Failover => Box::pin(run.failover()).await,
        Scenario::Restore => Box::pin(run.restore()).await,
        Scenario::Growth => Box::pin(run.growth()).await,
    };
    let audited = run.check_audit().await;
    run.cluster.kill_all().await?;
    let mut walked = Walked {
        version: worker::version(client).unwrap_or_default(),
        skipped: Vec::new(),
        failure: ended.err().map(|error| format!("{}: {error:#}", run.step)),
        took: begun.elapsed(),
    };
    walked.add(audited);
    Ok((walked, run.nodes))
}

struct Run<'a> {
    client: &'a Client,
    cluster: Cluster,
    /// The workers' user, if the cluster is secured.
    login: Option<Login>,
    /// The current step, which a failure names.
    step: &'static str,
    nodes: String,
}

impl Run<'_> {
    fn start_worker(&self, role: &str) -> anyhow::Result<Worker> {
        let node = self.cluster.kinesis(WORKER_ZONE)?;
        let tls = self.cluster.tls(WORKER_ZONE)?;
        let servers = Servers { node: &node, tls: tls.as_deref(), login: self.login.as_ref() };
        Worker::start(self.client, &servers, role)
    }

    async fn check_audit(&self) -> anyhow::Result<()> {
        let Some(login) = &self.login else { return Ok(()) };
        login.check_audit(&self.cluster).await
    }

    async fn failover(&mut self) -> anyhow::Result<()> {
        self.step = "read the first records";
        let mut stream = Walk::create(secured::sdk(&self.cluster, WORKER_ZONE)?, STREAM).await?;
        stream.put("first").await?;
        let mut worker = self.start_worker("worker")?;
        worker.wait_checkpointed(&stream.sent).await?;

        self.step = "read while the tables' leader is killed";
        for round in 0..ROUNDS_BEFORE_KILL {
            tokio::time::sleep(ROUND_PAUSE).await;
            stream.put(&format!("before the kill {round}")).await?;
        }
        let leader = self.leader_elsewhere().await?;
        self.cluster.strike(leader)?;
        let killed = Instant::now();
        self.nodes = format!("{WORKER_ZONE}, tables' leader in {leader} killed");
        stream.put("during the election").await?;

        self.step = "read through a split";
        stream.split().await?;
        for round in (0..).take_while(|_| killed.elapsed() < LEASE_EXPIRY) {
            stream.put(&format!("after the split {round}")).await?;
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        stream.put("last").await?;
        worker.wait_checkpointed(&stream.sent).await?;
        worker.wait_took(&sdk::shards(&stream.kinesis, STREAM).await?).await?;

        self.step = "stop the worker";
        worker.stop(&stream.sent).await
    }

    async fn restore(&mut self) -> anyhow::Result<()> {
        self.step = "read before the backup";
        let mut stream = Walk::create(secured::sdk(&self.cluster, WORKER_ZONE)?, STREAM).await?;
        stream.put("first").await?;
        stream.split().await?;
        stream.put("second").await?;
        let mut worker = self.start_worker("worker")?;
        worker.wait_checkpointed(&stream.sent).await?;
        // As in a backup of a running application, the leases and the leader's lock still have an
        // owner.
        worker.kill().await?;
        stream.sent.clear();
        self.check_audit().await?;

        self.step = "back up and restore";
        stream.put("not read before the backup").await?;
        let backup = tempfile::Builder::new().prefix("tristream-backup-").tempdir()?;
        command::stdout(self.cluster.tristream("backup").arg(backup.path()), PROCESS_LIMIT).await?;
        self.cluster.kill_all().await?;
        let data = self.cluster.data_dir();
        let mut restore = self.cluster.tristream("restore");
        let secret = tempfile::NamedTempFile::new()?;
        if let Some(secrets) = secured::secrets_dir(&self.cluster) {
            std::fs::copy(secrets.join("secret"), secret.path())?;
            restore.arg("--secret-file").arg(secret.path());
        }
        std::fs::remove_dir_all(&data)?;
        command::stdout(restore.arg(backup.path()).arg("--data-dir").arg(data), PROCESS_LIMIT)
            .await?;
        self.cluster.up().await?;
        if let Some(login) = &self.login {
            login.import_authority().await?;
        }
        self.nodes = format!("{WORKER_ZONE}, restored from a backup");

        self.step = "continue from the checkpoints";
        stream.put("after the restore").await?;
        let mut worker = self.start_worker("successor")?;
        worker.wait_checkpointed(&stream.sent).await?;
        stream.put("last").await?;
        worker.wait_checkpointed(&stream.sent).await?;

        self.step = "stop the worker";
        worker.stop(&stream.sent).await
    }

    async fn growth(&mut self) -> anyhow::Result<()> {
        self.step = "read the first records";
        let kinesis = secured::sdk(&self.cluster, WORKER_ZONE)?;
        let mut stream = Walk::create(kinesis.clone(), STREAM).await?;
        let delivery = Delivery::create(&self.cluster, STREAM).await?;
        stream.put("first").await?;
        let mut worker = self.start_worker("worker")?;
        worker.wait_checkpointed(&stream.sent).await?;

        self.step = "read while three nodes become six";
        let added = under_load(&mut stream, "growing", self.cluster.grow(&[])).await?;
        stream.split().await?;
        stream.put("after the split").await?;

        self.step = "read while six nodes become three";
        let shrink = async {
            for node in added {
                self.cluster.remove(node).await?;
            }
            Ok(())
        };
        under_load(&mut stream, "shrinking", shrink).await?;
        worker.wait_checkpointed(&stream.sent).await?;
        worker.wait_took(&sdk::shards(&kinesis, STREAM).await?).await?;
        delivery.wait_delivered(&stream.sent).await?;
        let records: usize = stream.sent.values().map(Vec::len).sum();
        self.nodes = format!("{WORKER_ZONE}, {records} records with 3, 6 and 3 nodes");

        self.step = "stop the worker";
        worker.stop(&stream.sent).await
    }

    /// The zone that leads the tables. If that is the worker's node, it is paused until another has
    /// taken over, because a worker cannot survive the loss of its only endpoint.
    async fn leader_elsewhere(&self) -> anyhow::Result<&'static str> {
        let leader = tables_leader(&self.cluster, None).await?;
        if leader != WORKER_ZONE {
            return Ok(leader);
        }
        self.cluster.pause(WORKER_ZONE)?;
        let successor = tables_leader(&self.cluster, Some(WORKER_ZONE)).await;
        self.cluster.resume(WORKER_ZONE)?;
        successor
    }
}

/// Puts records without pause until `change` has ended.
async fn under_load<T>(
    stream: &mut Walk<'_>,
    label: &str,
    change: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let has_ended = Cell::new(false);
    let load = async {
        for round in (0..).take_while(|_| !has_ended.get()) {
            stream.put(&format!("{label} {round}")).await?;
        }
        Ok(())
    };
    let change = async { change.await.inspect(|_| has_ended.set(true)) };
    Ok(tokio::try_join!(change, load)?.0)
}

/// Waits until a zone other than `not` leads the tables, and returns it.
async fn tables_leader(cluster: &Cluster, not: Option<&str>) -> anyhow::Result<&'static str> {
    admin::wait(&format!("a leader of the tables that is not {not:?}"), PROCESS_LIMIT, async || {
        let view = secured::view(cluster, ZONES[0]).await?;
        let leader = view.tables.as_ref().and_then(|tables| view.az(tables.leader?));
        Ok(ZONES.into_iter().find(|zone| Some(*zone) == leader && leader != not))
    })
    .await
}
