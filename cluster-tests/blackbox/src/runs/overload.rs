//! Offers the shards of a stream more than their limit per second, or just less, and counts what
//! they take.
//!
//! Owns the load and the phases. Invariant: each shard is offered the same, at a steady rate,
//! whatever the nodes answer. Must not know how a node counts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::clients::{raw_http, sdk};
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};

const STREAM: &str = "overload";
/// Records that a shard takes in a second: a tenth of AWS's limit.
const LIMIT: u64 = 100;
/// Records that one call has for each shard.
const PER_CALL: usize = 10;
/// Before the count begins: a shard that was idle takes a second's worth at once.
const WARM_UP: Duration = Duration::from_secs(3);
/// How long a load above the limit lasts.
const PHASE: Duration = Duration::from_secs(20);
/// For one call.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// How far what a shard takes may be from its limit, in hundredths.
const TOLERANCE: f64 = 2.0;
const REFUSED: &str = "ProvisionedThroughputExceededException";

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The binary; by default the one of this build.
    pub binary: Option<PathBuf>,
    /// Shards of the stream.
    pub shards: usize,
    /// How long the load stays just below the limit.
    pub minutes: u64,
}

/// What the shards took of one load.
#[derive(Clone, Debug, Serialize)]
pub struct Phase {
    /// The load, in words.
    pub load: &'static str,
    /// Records offered to each shard in a second.
    pub offered: u64,
    /// Fewest records that a shard took in a second.
    pub least: f64,
    /// Most of them.
    pub most: f64,
    /// Records refused for the limit.
    pub refused: u64,
    /// Calls without an answer.
    pub unanswered: u64,
    /// Whether that is what the limit says.
    pub right: bool,
}

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Records that a shard may take in a second.
    pub limit: u64,
    /// Shards under load.
    pub shards: usize,
    /// The loads, one after the other.
    pub phases: Vec<Phase>,
}

impl Report {
    /// Whether every shard took what the limit says.
    pub fn is_clean(&self) -> bool {
        self.phases.iter().all(|phase| phase.right)
    }
}

/// Runs it all. An error means that it could not be tried, or that a call got an answer that cannot
/// be right.
pub async fn run(settings: &Settings, progress: &dyn Fn(&Phase)) -> anyhow::Result<Report> {
    ensure!((1..=500 / PER_CALL).contains(&settings.shards), "1 to {} shards", 500 / PER_CALL);
    let quotas = tempfile::NamedTempFile::with_suffix(".toml")?;
    std::fs::write(&quotas, format!("write_records_per_second = {LIMIT}\n"))?;
    let up_arguments = vec!["--quotas".to_owned(), quotas.path().display().to_string()];
    let options = Options { binary: settings.binary.clone(), up_arguments, ..Options::default() };
    let mut cluster = Cluster::start(options).await?;
    let phases = phases(&mut cluster, settings, progress).await;
    let phases = phases.with_context(|| cluster.last_words())?;
    cluster.stop().await?;
    Ok(Report { limit: LIMIT, shards: settings.shards, phases })
}

async fn phases(
    cluster: &mut Cluster,
    settings: &Settings,
    progress: &dyn Fn(&Phase),
) -> anyhow::Result<Vec<Phase>> {
    let nodes = cluster.addresses();
    let shards = settings.shards;
    sdk::create_stream(&sdk::client(&nodes[0], 3), STREAM, i32::try_from(shards)?).await?;
    admin::wait_all_led(&nodes[0], STREAM, shards, PROCESS_LIMIT).await?;
    let mut phases = Vec::new();
    let mut note = |phase: Phase| {
        progress(&phase);
        phases.push(phase);
    };

    let much = 3 * LIMIT;
    let taken = offer(&nodes[..1], shards, much, PHASE).await?;
    note(taken.judge("three times the limit, through one node", much, TOLERANCE));
    let taken = offer(&nodes, shards, much, PHASE).await?;
    note(taken.judge("the same through all nodes", much, TOLERANCE));

    let leaders = admin::view(&nodes[0]).await?.leaders(STREAM);
    let killing = async {
        tokio::time::sleep(WARM_UP + PHASE / 2).await;
        cluster.kill(ZONES[2]).await
    };
    let (taken, ()) = tokio::try_join!(offer(&nodes[..2], shards, much, PHASE), killing)?;
    // While it has no leader, a shard takes nothing; of that time one second at most is granted
    // later.
    note(taken.judge("the same while a third of the leaders die", much, TOLERANCE));
    cluster.restart(ZONES[2])?;
    cluster.wait_ready(ZONES[2]).await?;
    admin::wait_caught_up(&nodes[0], ZONES[2], PROCESS_LIMIT).await?;
    // A new leader has saved nothing up, so it refuses a call that comes a little early.
    let are_back =
        async || Ok((admin::view(&nodes[0]).await?.leaders(STREAM) == leaders).then_some(()));
    admin::wait("the leaders to move back", PROCESS_LIMIT, are_back).await?;

    let less = LIMIT * 98 / 100;
    let time = Duration::from_secs(60 * settings.minutes);
    let taken = offer(&nodes, shards, less, time).await?;
    let mut phase = taken.judge("just below the limit", less, TOLERANCE);
    phase.right = phase.refused == 0 && phase.unanswered == 0;
    note(phase);
    Ok(phases)
}

/// What became of a load.
#[derive(Debug, Default)]
struct Taken {
    seconds: f64,
    /// Records that each shard took.
    shards: Vec<u64>,
    refused: u64,
    unanswered: u64,
}

/// Offers each shard so many records a second for `time`, through `nodes` in turn.
async fn offer(
    nodes: &[String],
    shards: usize,
    rate: u64,
    time: Duration,
) -> anyhow::Result<Taken> {
    let call = Arc::new(call(shards));
    let mut ticks = interval(Duration::from_secs(PER_CALL as u64) / u32::try_from(rate)?);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut taken = Taken { shards: vec![0; shards], ..Taken::default() };
    let mut calls = JoinSet::new();
    let begun = Instant::now();
    for number in 0.. {
        ticks.tick().await;
        let counts = begun.elapsed() >= WARM_UP;
        if begun.elapsed() >= WARM_UP + time {
            break;
        }
        let node = nodes[number % nodes.len()].clone();
        let call = Arc::clone(&call);
        calls.spawn(async move {
            (counts, raw_http::kinesis(&node, "PutRecords", &call, CALL_LIMIT).await)
        });
        while let Some(answered) = calls.try_join_next() {
            taken.count(answered?)?;
        }
    }
    while let Some(answered) = calls.join_next().await {
        taken.count(answered?)?;
    }
    taken.seconds = time.as_secs_f64();
    Ok(taken)
}

/// PutRecords with the same number of records for each shard.
fn call(shards: usize) -> Value {
    let width = u128::MAX / shards as u128 + 1;
    let record = |at: usize| {
        let key = width * (at % shards) as u128 + width / 2;
        json!({ "PartitionKey": "k", "ExplicitHashKey": key.to_string(), "Data": "eA==" })
    };
    let records: Vec<Value> = (0..PER_CALL * shards).map(record).collect();
    json!({ "StreamName": STREAM, "Records": records })
}

impl Taken {
    fn count(
        &mut self,
        (counts, answer): (bool, anyhow::Result<raw_http::Answer>),
    ) -> anyhow::Result<()> {
        if !counts {
            return Ok(());
        }
        let Ok(answer) = answer else {
            self.unanswered += 1;
            return Ok(());
        };
        ensure!(
            answer.status == 200,
            "{} {}",
            answer.status,
            String::from_utf8_lossy(&answer.body)
        );
        for record in answer.json()?["Records"].as_array().context("no Records")? {
            match record["ShardId"].as_str().and_then(|id| id.rsplit('-').next()?.parse().ok()) {
                Some(shard) => *self.shards.get_mut::<usize>(shard).context("a new shard")? += 1,
                None if record["ErrorCode"] == REFUSED => self.refused += 1,
                None => {}
            }
        }
        Ok(())
    }

    fn judge(&self, load: &'static str, offered: u64, below: f64) -> Phase {
        let per_second = |count: Option<&u64>| *count.unwrap_or(&0) as f64 / self.seconds;
        let least = per_second(self.shards.iter().min());
        let most = per_second(self.shards.iter().max());
        let limit = LIMIT as f64;
        let right =
            most <= limit * (1.0 + TOLERANCE / 100.0) && least >= limit * (1.0 - below / 100.0);
        Phase {
            load,
            offered,
            least,
            most,
            refused: self.refused,
            unanswered: self.unanswered,
            right,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase(shards: &[u64]) -> Phase {
        let taken = Taken { seconds: 10.0, shards: shards.to_vec(), refused: 1, unanswered: 0 };
        taken.judge("load", 300, TOLERANCE)
    }

    #[test]
    fn every_shard_has_to_take_its_limit_and_no_more() {
        assert!(phase(&[1_000, 981, 1_019]).right);
        assert!(!phase(&[1_000, 979]).right);
        assert!(!phase(&[1_000, 1_021]).right);
    }

    #[test]
    fn a_call_has_as_many_records_for_each_shard() {
        let call = call(3);
        let records = call["Records"].as_array().unwrap();
        assert_eq!(records.len(), 3 * PER_CALL);
        let keys: std::collections::BTreeSet<&str> =
            records.iter().map(|record| record["ExplicitHashKey"].as_str().unwrap()).collect();
        assert_eq!(keys.len(), 3);
    }
}
