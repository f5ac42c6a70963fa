//! Counts the work of a put in three nodes that run under callgrind: instructions, system calls,
//! allocations and messages.
//!
//! Invariant: the counts depend little on the speed of the machine. Calls come one at a time or in
//! waves, the nodes' timers are slowed more than callgrind slows the nodes, and the remaining idle
//! work is measured and subtracted. Must not know how a put is stored.

mod callgrind;
mod counts;
mod workloads;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use self::callgrind::{Callgrind, Profile};
pub use self::counts::{Counts, RISE_PERCENT_MAX};
use self::workloads::{WORKLOADS, Workload};
use crate::clusters::processes::{Cluster, Options, ZONES};
use crate::clusters::{admin, binary, secured};

/// The factor by which the timers of consensus are slowed. A held commit notice must outlast a
/// round over all keys on busy cores, or it is sent and counted. A larger factor delays the start,
/// which waits for pulses.
const SLOWDOWN: i64 = 300;
/// A wave takes seconds under callgrind, and must not time out or be retried.
const PUT_DEADLINE_MS: i64 = 100_000;
/// Every measurement lasts a multiple of this, which the periods of the nodes' own passes divide.
const PERIOD: Duration = Duration::from_secs(5);
/// For how many of them idle work is observed.
const IDLE_PERIODS: u32 = 2;
/// Idle work is steady once two consecutive samples differ by at most this fraction.
const IDLE_TOLERANCE: f64 = 0.05;
const IDLE_SAMPLES_MAX: usize = 20;
/// The slowest follower finishes a call within this time.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const START_LIMIT: Duration = Duration::from_secs(300);
/// How many contributors of each kind a report lists.
const CONTRIBUTORS: usize = 12;

/// What to measure.
pub struct Settings {
    /// The `tristream` to run; by default the one of this build.
    pub binary: Option<PathBuf>,
    /// Where to keep callgrind's files.
    pub profiles: Option<PathBuf>,
    /// Some of the [`workload_names`]; all if it is empty.
    pub workloads: Vec<String>,
    /// The default of the table `raft` in `node.toml`.
    pub raft: toml::Table,
}

/// The cost of one call of a workload.
#[derive(Debug, Serialize, Deserialize)]
pub struct Cost {
    /// The workload's name.
    pub workload: String,
    /// The totals of the three nodes.
    #[serde(flatten)]
    pub counts: Counts,
    /// The crates with the most instructions.
    #[serde(default)]
    pub crates: Vec<(String, f64)>,
    /// The functions with the most instructions, without those of their callees.
    #[serde(default)]
    pub functions: Vec<(String, f64)>,
}

/// The names of all workloads.
pub fn workload_names() -> impl Iterator<Item = &'static str> {
    WORKLOADS.iter().map(|workload| workload.name)
}

/// Measures the workloads, and calls `progress` before each step.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Vec<Cost>> {
    let binary = match &settings.binary {
        Some(path) => std::path::absolute(path)?,
        None => tokio::task::spawn_blocking(binary::tristream).await??,
    };
    let mut chosen = WORKLOADS.to_vec();
    let names = &settings.workloads;
    chosen.retain(|workload| names.is_empty() || names.iter().any(|name| name == workload.name));
    let mut costs = Vec::new();
    for group in chosen.chunk_by(|a, b| (a.shards, a.is_secured) == (b.shards, b.is_secured)) {
        let callgrind = Callgrind::new(&binary, settings.profiles.as_deref())?;
        progress("starting three nodes under callgrind");
        let cluster =
            start(&binary, &callgrind, settings.raft.clone(), group[0].is_secured).await?;
        let measured = measure(group, &cluster, &callgrind, progress).await;
        costs.extend(measured.with_context(|| cluster.last_words())?);
    }
    Ok(costs)
}

/// Measures workloads that share a cluster and its stream.
async fn measure(
    group: &[Workload],
    cluster: &Cluster,
    callgrind: &Callgrind,
    progress: &dyn Fn(&str),
) -> anyhow::Result<Vec<Cost>> {
    group[0].create_stream(cluster).await?;
    let pids = ZONES.iter().map(|zone| cluster.pid(zone)).collect::<anyhow::Result<Vec<_>>>()?;
    callgrind.begin(&pids).await?;
    progress("measuring idle work");
    sleep(SETTLE_TIME).await;
    let idle = steady_idle_work(|| async {
        let began = Instant::now();
        callgrind.take(&pids, None).await?;
        sleep_until(began + PERIOD * IDLE_PERIODS).await;
        callgrind.take(&pids, None).await
    })
    .await?;
    let mut costs = Vec::new();
    for workload in group {
        progress(&format!("measuring {}", workload.name));
        let mut producer = workload.warm_up(cluster).await?;
        sleep(SETTLE_TIME).await;
        let began = Instant::now();
        callgrind.take(&pids, None).await?;
        for _ in 0..workload.waves {
            producer.wave().await?;
        }
        let periods = (began.elapsed() + SETTLE_TIME).div_duration_f64(PERIOD).ceil();
        sleep_until(began + PERIOD.mul_f64(periods)).await;
        let mut profile = callgrind.take(&pids, Some(workload.name)).await?;
        profile.add(&idle, -periods / f64::from(IDLE_PERIODS));
        costs.push(cost(workload, &profile));
    }
    Ok(costs)
}

/// Samples the idle work until it is steady. Once counting begins, valgrind translates all code
/// again, and nodes on busy cores fall behind their timers. Idle work that a sample lacks would be
/// charged to the puts.
async fn steady_idle_work<F: Future<Output = anyhow::Result<Profile>>>(
    mut sample: impl FnMut() -> F,
) -> anyhow::Result<Profile> {
    let mut previous = sample().await?.counts.instructions;
    for _ in 1..IDLE_SAMPLES_MAX {
        let idle = sample().await?;
        if (idle.counts.instructions - previous).abs() <= previous * IDLE_TOLERANCE {
            return Ok(idle);
        }
        previous = idle.counts.instructions;
    }
    bail!("the idle work of the nodes did not become steady: retry when the machine is less busy")
}

/// `tristream up` writes the settings. The nodes then found a new cluster, which needs no election
/// timeout.
async fn start(
    binary: &Path,
    callgrind: &Callgrind,
    mut raft: toml::Table,
    is_secured: bool,
) -> anyhow::Result<Cluster> {
    let options = Options { binary: Some(binary.to_owned()), ..secured::options(is_secured) };
    let mut cluster = Cluster::start(options).await?;
    cluster.stop().await?;
    cluster.use_binary(callgrind.program());
    for (_, time) in raft.iter_mut().filter(|(key, _)| !key.starts_with("re")) {
        *time = (time.as_integer().context("a time in milliseconds")? * SLOWDOWN).into();
    }
    for zone in ZONES {
        let dir = cluster.data_dir().join(zone);
        let path = dir.join("node.toml");
        let mut settings: toml::Table = toml::from_str(&std::fs::read_to_string(&path)?)?;
        settings.insert("raft".to_owned(), raft.clone().into());
        settings.insert("put_deadline_ms".to_owned(), PUT_DEADLINE_MS.into());
        std::fs::remove_dir_all(&dir)?;
        std::fs::create_dir(&dir)?;
        std::fs::write(path, toml::to_string(&settings)?)?;
        cluster.restart(zone)?;
    }
    for node in cluster.addresses() {
        let is_ready = async || Ok(admin::is_ready(&node).await.then_some(()));
        let ready = admin::wait(&format!("{node} to be ready"), START_LIMIT, is_ready).await;
        ready.with_context(|| cluster.last_words())?;
    }
    Ok(cluster)
}

fn cost(workload: &Workload, total: &Profile) -> Cost {
    let mut each = Profile::default();
    each.add(total, 1.0 / (workload.waves * workload.connections) as f64);
    let largest = |mut parts: Vec<(String, f64)>| {
        parts.sort_by(|a, b| b.1.total_cmp(&a.1));
        parts.into_iter().take(CONTRIBUTORS).map(|(name, count)| (name, count.round())).collect()
    };
    Cost {
        workload: workload.name.to_owned(),
        counts: each.counts,
        crates: largest(each.crates().into_iter().collect()),
        functions: largest(each.functions.into_iter().collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn steady(samples: impl IntoIterator<Item = f64>) -> anyhow::Result<f64> {
        let mut samples = samples.into_iter();
        let idle = steady_idle_work(|| {
            let counts = Counts { instructions: samples.next().unwrap(), ..Counts::default() };
            std::future::ready(Ok(Profile { counts, ..Profile::default() }))
        });
        Ok(idle.await?.counts.instructions)
    }

    #[tokio::test]
    async fn idle_work_is_taken_after_a_warm_up_of_any_length() {
        assert_eq!(steady([20.5e6, 38.4e6, 37.5e6]).await.unwrap(), 37.5e6);
        for length in 0..10 {
            let warm_up = (0..length).map(|at| f64::from(at) * 10.0);
            assert_eq!(steady(warm_up.chain([100.0; 2])).await.unwrap(), 100.0);
        }
    }

    #[tokio::test]
    async fn idle_work_that_keeps_changing_is_an_error() {
        let error = steady([50.0, 100.0].into_iter().cycle()).await.unwrap_err();
        assert!(error.to_string().contains("did not become steady"), "{error}");
    }
}
