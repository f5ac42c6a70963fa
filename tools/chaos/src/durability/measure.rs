//! The three experiments on one cluster: single puts, a power loss, and an isolated leader.
//!
//! Invariant: a loss is counted, even as 0, only after a fault that hit and a complete reading of
//! the stream.

use std::time::Duration;

use anyhow::{bail, ensure};
use futures::future::try_join_all;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tristream_checker::history::with;
use tristream_checker::losses::Losses;
use tristream_cli::{endpoints, screen};
use tristream_client::Options;
use tristream_client::domain::{Durability, HashKey, PartitionKey, Record, StreamName};

use super::{Loss, Row};
use crate::cluster::{Cluster, eventually};
use crate::load::native::Native;
use crate::load::producers::{Pace, Producers};
use crate::load::{PutClient, phases};
use crate::plan::schedule::Plan;
use crate::plan::script::Script;
use crate::run::Run;

const SHARDS: u32 = 9;
/// Each shard gets one put in this time. It exceeds a round trip, so no put waits for the commit of
/// an earlier one.
const PERIOD: Duration = Duration::from_millis(135);
/// The puts to each shard that are not timed, and those that are.
const WARM_UP: usize = 4;
const TIMED: usize = 60;
const PRODUCERS: usize = 8;
const PACE: Pace = Pace { batch_max: 4, pause: Duration::from_millis(20), again: false };

/// One zone returns late, so that a record on only its disk is lost too.
const POWER_LOSS: &str =
    r#"[{"at_ms": 1000, "fault": "power-loss", "node": "all", "for_ms": [4000, 1000, 1000]}]"#;
/// The leader still hears the others, as in the scenario `isolated-leader`.
const ISOLATION: &str = r#"[
    {"at_ms": 500, "fault": "partition", "node": "leader", "direction": "to", "for_ms": 4000}]"#;

pub(super) async fn row(
    peers: &[String],
    durability: Durability,
    zone_delay_ms: u64,
) -> anyhow::Result<Row> {
    let client = endpoints::connect(peers, Options::default(), None)?;
    let cluster = eventually(async || {
        let cluster = Cluster::connect(client.clone(), None).await?;
        ensure!(cluster.durability == durability, "the level is still {}", cluster.durability);
        Ok(cluster)
    });
    let cluster = Box::pin(cluster).await?;
    let stream = "durability".parse()?;
    client.create_stream(&stream, Some(SHARDS)).await?;
    cluster.wait_active(&stream).await?;
    cluster.wait_whole(None).await?;

    let shards = (0..SHARDS).map(|shard| time_puts(&cluster, &stream, shard));
    let mut times = try_join_all(shards).await?.concat();
    times.sort_unstable();
    let percentile =
        |it: usize| times[(times.len() * it).div_ceil(100) - 1].as_micros() as f64 / 1e3;
    let median_ms = percentile(50);
    let p99_ms = percentile(99);
    screen::say(format!("  {} puts: median {median_ms:.2} ms, p99 {p99_ms:.2} ms", times.len()));

    let power_loss = Box::pin(loss(&cluster, &stream, "power loss", POWER_LOSS)).await?;
    let isolated_leader = Box::pin(loss(&cluster, &stream, "isolated leader", ISOLATION)).await?;
    Ok(Row { durability, zone_delay_ms, median_ms, p99_ms, power_loss, isolated_leader })
}

async fn time_puts(
    cluster: &Cluster,
    stream: &StreamName,
    shard: u32,
) -> anyhow::Result<Vec<Duration>> {
    let middle = u128::MAX / u128::from(2 * SHARDS) * u128::from(2 * shard + 1);
    let record = Record {
        partition_key: PartitionKey::new("timed").expect("a legal key"),
        explicit_hash_key: Some(HashKey(middle)),
        origin: None,
        data: vec![b'x'; 100].into(),
    };
    let mut turns = interval_at(Instant::now() + PERIOD * shard / SHARDS, PERIOD);
    turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut times = Vec::new();
    for _ in 0..WARM_UP + TIMED {
        turns.tick().await;
        let begun = Instant::now();
        cluster.client.put(stream, record.clone()).await?;
        times.push(begun.elapsed());
    }
    Ok(times.split_off(WARM_UP))
}

async fn loss(
    cluster: &Cluster,
    stream: &StreamName,
    name: &str,
    script: &str,
) -> anyhow::Result<Loss> {
    let plan = Plan::Script(Script::parse(script)?);
    let stream = stream.as_str();
    let run = Run::new(cluster, plan, 0, Duration::ZERO, &|_| {});
    let mut clients = Vec::<(String, Box<dyn PutClient>)>::new();
    for number in 0..PRODUCERS {
        clients.push((format!("{name} {number}"), Box::new(Native(cluster.new_client()?))));
    }
    let mut producers = Producers::start(clients, stream, run.seed, PACE, &run.observed.history);
    phases::warm_up(&mut producers).await?;
    if let Some(failure) = run.faults_only().await.failures.first() {
        bail!("{failure}");
    }
    producers.stop().await?;
    run.recover().await?;
    cluster.wait_committed(stream, None).await?;
    phases::read_back([("reader", cluster.nodes[0].port.clone())], stream, &run.observed.history)
        .await?;
    let Losses { acked, lost, .. } =
        with(&run.observed.history, |it| Losses::of(it, cluster.durability));
    screen::say(format!("  {name}: {lost} of {acked} acknowledged records lost"));
    Ok(Loss { acked, lost })
}
