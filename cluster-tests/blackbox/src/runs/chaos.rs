//! `tristream chaos` on three processes of its own, with wipes, more load, and any of the lab's
//! clients.
//!
//! A killed process leaves its page cache, so nothing is shown about fsync. The simulation covers
//! that.

pub mod calm;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
pub use tristream_chaos::{Count, Report};
use tristream_chaos::{Load, Plan, Run};
use tristream_client::Client;
use tristream_client::domain::Durability;

use crate::clients;
use crate::clients::producers::Pace;
use crate::clusters::processes::{Cluster, Options};

/// The clients of `tristream-lab chaos`.
pub const CLIENTS: [clients::Kind; 2] = [clients::Kind::Native, clients::Kind::Http];
/// Their pace.
pub const PACE: Pace = Pace { batch_max: 10, pause: Duration::from_millis(10), again: false };

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long faults come; each kind comes at least once.
    pub storm: Duration,
    /// Decides the faults and the records.
    pub seed: u64,
    /// How many producers write.
    pub producers: usize,
    /// The clients of the even and of the odd producers.
    pub clients: [clients::Kind; 2],
    /// How fast they write.
    pub pace: Pace,
    /// Shards of the stream at the beginning.
    pub shards: u16,
    /// The level of the cluster.
    pub durability: Durability,
    /// The file for the history, for `verify`. Without it only the history of a broken run is kept.
    pub history: Option<PathBuf>,
}

/// Runs it all, and writes the HTML report to `page` or beside the history. An error means that no
/// fault came.
pub async fn run(
    settings: &Settings,
    page: Option<PathBuf>,
    progress: &dyn Fn(&str),
) -> anyhow::Result<Report> {
    let Settings { storm, seed, producers, shards, durability, .. } = *settings;
    if let Some(path) = &settings.history {
        // A path that cannot be written fails before the run, not after it.
        std::fs::File::create(path).with_context(|| path.display().to_string())?;
    }

    let up_arguments = ["--enable-faults", "--quotas", "off", "--durability", durability.name()];
    let up_arguments = up_arguments.map(str::to_owned).to_vec();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let mut clients = Vec::new();
    for (number, kind) in (0..producers).zip(settings.clients.iter().cycle()) {
        clients.push((format!("{}{number}", kind.prefix()), kind.start(&cluster, number).await?));
    }

    let command = format!(
        "tristream-lab chaos --minutes {} --seed {seed} --shards {shards} --producers {producers} \
         --durability {durability}",
        storm.as_secs_f64() / 60.0
    );
    let temporary = std::env::temp_dir().join(format!("tristream-chaos-{seed}.jsonl"));
    let mut load =
        Load::new("chaos".parse()?, settings.history.clone().unwrap_or(temporary), command);
    load.shards = shards;
    load.pace = settings.pace;
    load.keeps_history = settings.history.is_some();
    load.report = page;

    let target = connect(&cluster).await?;
    let run = Run::new(&target, Plan::RandomWithWipes, seed, storm, progress);
    let mut report = run.under_load(&load, clients).await.with_context(|| cluster.last_words())?;

    report.failures.extend(cluster.stop().await.err().map(|error| format!("{error:#}")));
    if !report.has_only_lost() && !report.is_clean() {
        progress(&cluster.last_words());
    }
    Ok(report)
}

async fn connect(cluster: &Cluster) -> anyhow::Result<tristream_chaos::Cluster> {
    let client = Client::connect(cluster.peers(), Default::default())?;
    tristream_chaos::Cluster::connect(client, None).await
}
