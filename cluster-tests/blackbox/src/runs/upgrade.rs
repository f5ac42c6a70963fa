//! A cluster of an older program is upgraded node by node, while producers write without pause.
//!
//! Owns the order of the restarts; `scenario.rs` does the rest. The first node is taken back to the
//! older program once before the others follow. No client that repeats its calls may see an error.
//! Must not know what changed between the programs.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use tristream_checker::history::with;

use crate::clients::Kind;
use crate::clients::producers::Pace;
use crate::clusters::processes::{Cluster, Options, ZONES};
use crate::clusters::{admin, binary};
use crate::runs::scenario::{Load, Promise, Run};

/// Records acked between two restarts.
const ACKS_BETWEEN: usize = 200;
/// For those, and for the replicas to catch up, on a busy machine.
const STEP_LIMIT: Duration = Duration::from_secs(120);
/// Attempts of the AWS SDK: with its pauses they last for longer than a node's restart.
const ATTEMPTS: u32 = 10;
/// Errors that the report shows.
const TOLD_MAX: usize = 10;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The older program.
    pub from: PathBuf,
    /// The newer program; by default the one of this build.
    pub to: Option<PathBuf>,
    /// How many producers: every second one uses the AWS SDK for Rust, the others the native
    /// client.
    pub producers: usize,
    /// Shards of the stream.
    pub shards: usize,
    /// Whether three nodes are added after the upgrade. The records are then read back through
    /// these.
    pub grows: bool,
    /// Decides the records.
    pub seed: u64,
}

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Nodes restarted with another program.
    pub restarts: usize,
    /// The cluster version at the end, if the newer program has one.
    pub cluster_version: Option<u32>,
    /// Records acked.
    pub acked: usize,
    /// Longest time without an acked record.
    pub silence_ms: u128,
    /// Calls that failed for good.
    pub errors: usize,
    /// The first errors.
    pub told: Vec<String>,
    /// The promises.
    pub promises: Vec<Promise>,
}

impl Report {
    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.errors == 0 && self.promises.iter().all(|promise| promise.holds)
    }
}

/// Runs it all. An error means that it could not be tried, or that a node did not come back.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Report> {
    let newer = match &settings.to {
        Some(path) => std::path::absolute(path)?,
        None => tokio::task::spawn_blocking(binary::tristream).await??,
    };
    let older = std::path::absolute(&settings.from)?;

    let options = Options { binary: Some(older.clone()), ..Options::default() };
    let load = Load {
        stream: "upgrade",
        shards: settings.shards,
        producers: settings.producers,
        clients: [Kind::RustSdk(ATTEMPTS), Kind::Native],
        pace: Pace { batch_max: 20, pause: Duration::from_millis(2), again: false },
        seed: settings.seed,
    };
    let mut run = Run::start(Cluster::start(options).await?, &load).await?;

    let [first, second, third] = ZONES;
    let steps =
        [(first, &newer), (first, &older), (first, &newer), (second, &newer), (third, &newer)];

    let restarts = async |run: &mut Run| {
        for (zone, program) in steps {
            let to = if *program == newer { "newer" } else { "older" };
            progress(&format!("{zone} gets the {to} program"));
            restart(run, zone, program.clone(), load.shards)
                .await
                .with_context(|| format!("{zone} with the {to} program"))?;
        }

        progress("all nodes have the newer program");
        let version = cluster_version(&run.addresses[0]).await?;
        let mut added = Vec::new();
        if settings.grows {
            progress("three nodes are added");
            added = run.cluster.grow(&[]).await?;
            run.addresses = added.iter().map(|node| node.kinesis.clone()).collect();
        }
        Ok((version, added))
    };

    let cluster_version = run.finish(progress, restarts).await.and_then(|(version, _)| version);
    run.demand_recovery().with_context(|| format!("seed {}", settings.seed))?;

    let complaints = run.producers.complaints();
    let told = complaints.iter().take(TOLD_MAX);
    let told = told.map(|complaint| format!("{}: {}", complaint.producer, complaint.failure.why));
    Ok(Report {
        seed: settings.seed,
        restarts: steps.len(),
        cluster_version,
        acked: with(&run.history, |history| history.acked()),
        silence_ms: with(&run.history, |history| history.longest_silence(None).as_millis()),
        errors: complaints.len(),
        told: told.collect(),
        promises: run.promises(),
    })
}

/// Stops a node as an operator does, starts it with `program`, and waits until it has caught up.
async fn restart(
    run: &mut Run,
    zone: &'static str,
    program: PathBuf,
    shards: usize,
) -> anyhow::Result<()> {
    run.cluster.terminate(zone).await?;
    run.cluster.use_binary(program);
    run.cluster.restart(zone)?;
    run.cluster.wait_ready(zone).await?;
    for address in &run.addresses {
        admin::wait_all_led(address, run.stream, shards, STEP_LIMIT).await?;
    }
    admin::wait_caught_up(&run.addresses[0], zone, STEP_LIMIT).await?;
    run.producers.wait_acks(ACKS_BETWEEN, STEP_LIMIT).await
}

/// The cluster version, once it is the newest that all nodes speak; none if they know of no such
/// thing.
async fn cluster_version(address: &str) -> anyhow::Result<Option<u32>> {
    admin::wait("the cluster version to rise", STEP_LIMIT, async || {
        let view = admin::view(address).await?;
        let newest = view.nodes.iter().filter_map(|node| node.cluster_version_max).min();
        Ok((view.cluster_version >= newest).then_some(view.cluster_version))
    })
    .await
}
