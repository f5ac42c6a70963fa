//! Many subscriptions of registered consumers, which stand while nodes are killed.
//!
//! Owns the consumers, their subscriptions and the deaths; `scenario.rs` does the rest. Each
//! consumer is a reader of the history, so the promises judge it: every record, once, in its order.
//! Must not know how a node pushes.

mod reader;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::clients::Kind;
use crate::clients::producers::Pace;
use crate::clients::sdk;
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use crate::runs::scenario::{Load, Promise, Run};
use crate::runs::{churn, leaks};
pub use reader::Subscribers;

const STREAM: &str = "subscribers";
/// Enough that nearly every one of a hundred shards has keys.
const PRODUCERS: usize = 48;
const PACE: Pace = Pace { batch_max: 10, pause: Duration::from_millis(500), again: false };
/// How long a killed node stays away.
const AWAY: Duration = Duration::from_secs(5);
/// Between two looks at the memory.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Minutes in which caches fill.
const WARM_UP: usize = 2;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The binary; by default the one of this build.
    pub binary: Option<PathBuf>,
    /// Shards of the stream.
    pub shards: usize,
    /// Consumers, each with a subscription to every shard.
    pub consumers: usize,
    /// How long nodes are killed.
    pub minutes: usize,
}

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Subscriptions at a time.
    pub subscriptions: usize,
    /// Records acked.
    pub acked: usize,
    /// Records pushed to all consumers.
    pub pushed: usize,
    /// Killed nodes.
    pub kills: usize,
    /// How often a subscription was begun again where another had ended.
    pub resumed: usize,
    /// Most anonymous memory of each node, in each minute.
    pub memory: Vec<[u64; 3]>,
    /// Whether the nodes took no more memory at the end than at the beginning, the first minutes
    /// aside. None if the run was too short to tell.
    pub flat: Option<bool>,
    /// The promises.
    pub promises: Vec<Promise>,
}

impl Report {
    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.flat != Some(false) && self.promises.iter().all(|promise| promise.holds)
    }
}

/// Runs it all. An error means that it could not be tried, or that the cluster did not recover.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Report> {
    ensure!(settings.consumers > 0 && settings.shards > 0, "no subscription");
    let options = Options { binary: settings.binary.clone(), ..Options::default() };
    let load = Load {
        stream: STREAM,
        shards: settings.shards,
        producers: PRODUCERS,
        clients: [Kind::Native, Kind::Native],
        pace: PACE,
        seed: 1,
    };

    let mut run = Run::start(Cluster::start(options).await?, &load).await?;
    let consumers = register(&run.addresses[0], settings.consumers).await;
    let consumers = consumers.with_context(|| run.cluster.last_words())?;
    let subscriptions = settings.shards * settings.consumers;
    progress(&format!("{subscriptions} subscriptions begin"));
    run.subscribers = Some(Subscribers::start(&run, &consumers, settings.shards));

    let mut memory = Vec::new();
    let deaths = async |run: &mut Run| {
        for minute in 0..settings.minutes {
            memory.push(minute_of_deaths(run, minute).await?);
            let pushed = run.subscribers.as_ref().map_or(0, Subscribers::pushed);
            let [a, b, c] = memory[minute].map(|bytes| bytes >> 20);
            progress(&format!(
                "minute {}: {pushed} records pushed; nodes take {a}, {b} and {c} MiB",
                minute + 1
            ));
        }
        Ok(())
    };

    run.finish(progress, deaths).await;
    run.demand_recovery()?;

    let (pushed, resumed) = run.pushed;
    Ok(Report {
        subscriptions,
        acked: run.producers.acks(),
        pushed,
        kills: memory.len(),
        resumed,
        flat: (memory.len() > WARM_UP + 1).then(|| leaks::is_flat(&memory, WARM_UP)),
        memory,
        promises: run.promises(),
    })
}

/// The ARNs of new consumers.
async fn register(address: &str, count: usize) -> anyhow::Result<Vec<String>> {
    let client = sdk::client(address, 3);
    let summary = client.describe_stream_summary().stream_name(STREAM).send().await?;
    let stream = summary.stream_description_summary().context("no summary")?.stream_arn();
    let mut consumers = Vec::new();
    for number in 0..count {
        let name = format!("consumer-{number}");
        let register = client.register_stream_consumer().stream_arn(stream).consumer_name(name);
        let registered = register.send().await?;
        consumers.push(registered.consumer().context("no consumer")?.consumer_arn().to_owned());
    }
    Ok(consumers)
}

/// Kills one node, brings it back, and gives the most memory that each took until the minute is
/// over.
async fn minute_of_deaths(run: &mut Run, minute: usize) -> anyhow::Result<[u64; 3]> {
    let begun = Instant::now();
    let mut most = [0; 3];
    let zone = ZONES[minute % ZONES.len()];
    run.cluster.kill(zone).await?;
    watch(&run.cluster, begun + AWAY, &mut most).await;
    run.cluster.restart(zone)?;
    run.cluster.wait_ready(zone).await?;
    let other = run.cluster.kinesis(ZONES[(minute + 1) % ZONES.len()])?;
    admin::wait_caught_up(&other, zone, PROCESS_LIMIT).await?;
    watch(&run.cluster, begun + Duration::from_secs(60), &mut most).await;
    Ok(most)
}

async fn watch(cluster: &Cluster, until: Instant, most: &mut [u64; 3]) {
    while Instant::now() < until {
        for (zone, most) in ZONES.into_iter().zip(&mut *most) {
            // A killed node takes none.
            *most = (*most).max(churn::anonymous_bytes(cluster, zone).unwrap_or_default());
        }
        sleep(LOOK_EVERY).await;
    }
}
