//! What a shard takes and gives in a second, whichever nodes the load comes in through. The limits
//! are a tenth of AWS's or less, so that any machine can exceed them, and what is right follows
//! from the time that passed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_base::quotas::{Figures, Quotas};
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::in_process::reading::{kinesis, read_all};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};

const STREAM: &str = "orders";
const SHARDS: u32 = 4;
/// Records that a shard takes in a second.
const LIMIT: u64 = 100;
/// How often each node gets a call.
const TICK: Duration = Duration::from_millis(300);
const REFUSED: &str = "ProvisionedThroughputExceededException";

async fn start(figures: Figures) -> anyhow::Result<Cluster> {
    let quotas = Quotas::Full(figures);
    let cluster =
        Cluster::start_with(Storage::Simulated, |config| config.quotas = quotas.clone()).await?;
    cluster.create_stream(STREAM, SHARDS).await?;
    Ok(cluster)
}

fn writes() -> Figures {
    let plenty = 1 << 30;
    Figures {
        write_records_per_second: LIMIT,
        read_bytes_per_second: plenty,
        read_calls_per_second: plenty,
        calls_per_second: BTreeMap::from([("GetShardIterator".to_owned(), plenty)]),
        ..Figures::default()
    }
}

/// PutRecords with as many records for each shard.
fn call(records_per_shard: usize) -> Value {
    let width = (u128::MAX / u128::from(SHARDS)) + 1;
    let record = |at: usize| {
        let key = width * (at as u128 % u128::from(SHARDS));
        json!({ "PartitionKey": "k", "ExplicitHashKey": key.to_string(), "Data": "eA==" })
    };
    let records: Vec<Value> = (0..records_per_shard * SHARDS as usize).map(record).collect();
    json!({ "StreamName": STREAM, "Records": records })
}

/// Sends calls to a node for so long. Returns how many records were refused for the quota, and for
/// how long the shards were certainly under load.
async fn load(address: &str, call: &Value, time: Duration) -> anyhow::Result<(usize, Duration)> {
    let mut ticks = tokio::time::interval(TICK);
    let begun = Instant::now();
    let mut refused = 0;
    let mut calls = Vec::new();
    while begun.elapsed() < time {
        ticks.tick().await;
        let sent = Instant::now();
        // A node that was killed answers nothing.
        let Ok(answer) = kinesis(address, "PutRecords", call, PATIENCE).await else { continue };
        calls.push((sent, Instant::now()));
        ensure!(answer.status == 200, "{answer:?}");
        let records = answer.body["Records"].as_array().context("records")?;
        refused += records.iter().filter(|record| record["ErrorCode"] == REFUSED).count();
    }
    // A call arrives at some time before its response, and a shard saves up no more than a second
    // between two calls.
    let (first, last) = calls.first().zip(calls.last()).context("no call was answered")?;
    let stall = |pair: &[(Instant, Instant)]| (pair[1].1 - pair[0].0).saturating_sub(3 * TICK);
    Ok((refused, (last.0 - first.1).saturating_sub(calls.windows(2).map(stall).sum())))
}

/// Sends so many times the limit through these nodes, has `meanwhile` happen, and holds what each
/// shard stored against the limit.
async fn overload(
    cluster: &mut Cluster,
    seats: &[usize],
    kill: Option<usize>,
) -> anyhow::Result<()> {
    let time = Duration::from_secs(12);
    let per_call = 3 * LIMIT as usize * TICK.as_millis() as usize / 1_000 / seats.len();
    let call = call(per_call);
    let begun = Instant::now();
    let addresses: Vec<String> = seats.iter().map(|&it| cluster.kinesis(it).to_owned()).collect();
    let loads = try_join_all(addresses.iter().map(|address| load(address, &call, time)));
    let killing = async {
        if let Some(seat) = kill {
            tokio::time::sleep(time / 2).await;
            cluster.crash(seat).await?;
        }
        Ok(())
    };
    let (loads, ()) = tokio::try_join!(loads, killing)?;
    let seconds = begun.elapsed().as_secs_f64();
    ensure!(loads.iter().all(|(refused, _)| *refused > 0), "nothing was refused: {loads:?}");
    let loaded = loads.iter().map(|(_, loaded)| *loaded).max().unwrap_or_default();

    let alive = (0..3).find(|seat| Some(*seat) != kill).context("a node that runs")?;
    let mut stored = BTreeMap::<String, f64>::new();
    for record in read_all(cluster.kinesis(alive), STREAM).await?.records {
        *stored.entry(record.shard).or_default() += 1.0;
    }
    // A shard that was idle takes a second's worth at once.
    let most = LIMIT as f64 * (seconds + 1.0);
    ensure!(stored.len() == SHARDS as usize, "{stored:?}");
    for count in stored.values() {
        ensure!(*count <= most * 1.02, "{stored:?} in {seconds} s");
        // While no leader is there, only a second's worth is kept for later.
        let least = match kill {
            Some(_) => 0.8 * most,
            None => 0.96 * LIMIT as f64 * (loaded.as_secs_f64() + 1.0),
        };
        ensure!(*count >= least, "{stored:?} in {seconds} s, with {loaded:?} under load");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_times_the_limit_is_stored_at_the_limit_through_one_node() -> anyhow::Result<()> {
    overload(&mut start(writes()).await?, &[1], None).await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_times_the_limit_is_stored_at_the_limit_through_all_nodes() -> anyhow::Result<()> {
    overload(&mut start(writes()).await?, &[0, 1, 2], None).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_holds_through_the_death_of_a_leader() -> anyhow::Result<()> {
    let mut cluster = start(writes()).await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    overload(&mut cluster, &[0, 1, 2], Some(leader)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_of_all_nodes_share_the_limit_and_metrics_tell_what_was_refused()
-> anyhow::Result<()> {
    let figures = Figures { read_calls_per_second: 1, ..writes() };
    let cluster = start(figures).await?;
    let ask = async |seat: usize, operation: &str, body: Value| {
        kinesis(cluster.kinesis(seat), operation, &body, PATIENCE).await
    };
    let monitored = json!({ "StreamName": STREAM, "ShardLevelMetrics": ["ALL"] });
    ensure!(ask(0, "EnableEnhancedMonitoring", monitored).await?.status == 200);
    let first = json!({
        "StreamName": STREAM, "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"
    });
    let iterator = ask(0, "GetShardIterator", first).await?.body["ShardIterator"].clone();

    let begun = Instant::now();
    let mut answered = 0;
    let mut refused = 0;
    for call in 0..12 {
        let read = ask(call % 3, "GetRecords", json!({ "ShardIterator": iterator })).await?;
        match read.status {
            200 => answered += 1,
            _ => {
                refused += 1;
                let text =
                    format!("Rate exceeded for Shard - 000000000000/{STREAM}/shardId-000000000000");
                ensure!(read.body == json!({ "__type": REFUSED, "message": text }), "{read:?}");
            }
        }
    }

    // A second's worth at once, and one more as soon as any of it is paid for.
    let most = 2.0 + begun.elapsed().as_secs_f64();
    ensure!((1.0..=most).contains(&f64::from(answered)), "{answered} in {most} s");

    let mut told = 0;
    let metric = format!(
        "tristream_shard_read_provisioned_throughput_exceeded_total{{stream=\"{STREAM}\",shard=\"shardId-000000000000\"}} "
    );
    for seat in 0..3 {
        let page = raw_http::get(cluster.kinesis(seat), "/metrics", PATIENCE).await?;
        let page = String::from_utf8(page.body)?;
        let line = page.lines().find_map(|line| line.strip_prefix(&metric)).context("a metric")?;
        told += line.parse::<u32>()?;
    }
    ensure!(told == refused, "{told} of {refused} refusals are told");
    Ok(())
}
