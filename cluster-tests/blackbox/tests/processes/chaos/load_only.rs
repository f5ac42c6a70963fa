//! `tristream chaos --load-only` measures the faults that a test causes.

use anyhow::{Context, ensure};
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::{Duration, Instant, sleep};
use tristream_blackbox::clusters::processes::{Cluster, ZONES};

use super::command::{Running, has_only_the_users_stream, run, start, tristream};
use super::endpoint::Endpoint;
use super::lies;
use super::verdicts::has_all;

async fn under_load(cluster: &Cluster, flags: &str) -> anyhow::Result<Running> {
    let mut chaos = Running::start(tristream(cluster, &format!("chaos --load-only{flags}")))?;
    chaos.until("cause your faults now").await?;
    sleep(Duration::from_secs(3)).await;
    Ok(chaos)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn neither_two_zones_out_nor_a_node_left_down_is_blamed_on_the_cluster() -> anyhow::Result<()>
{
    let mut cluster = start("--no-worker").await?;
    let mut chaos = under_load(&cluster, " --json").await?;
    cluster.kill("az-a").await?;
    chaos.until("az-a: the node does not respond").await?;
    sleep(Duration::from_secs(5)).await;
    cluster.pause("az-b")?;
    sleep(Duration::from_secs(20)).await;
    cluster.resume("az-b")?;
    chaos.until("az-b is back").await?;
    chaos.signal(Signal::INT)?;
    let out = chaos.finish(0).await?;
    let result: Value = serde_json::from_str(&out)?;
    let outages = result["foreign_faults"].as_array().context("no outages")?;
    let killed = outages.iter().rfind(|it| it["node"] == "az-a").context("no kill")?;
    let columns = ["precision_ms", "failover_ms", "pause_ms", "wait_ms", "failed_calls"];
    ensure!(columns.iter().all(|it| killed[it].is_u64()) && killed["ended"] == false, "{out}");
    ensure!(result["events"][0].is_null() && result["wait_ms"].as_u64() > Some(15_000), "{out}");
    has_all(&result["untested"]["three_copies_again"].to_string(), &["az-a"])?;

    ensure!(outages.iter().all(|it| it["node"] != "az-c"), "the survivor has a row: {out}");
    let in_rows: u64 = outages.iter().filter_map(|it| it["failed_calls"].as_u64()).sum();
    ensure!(Some(in_rows) <= result["failed_calls"].as_u64(), "a call counts twice: {out}");
    cluster.restart("az-a")?;
    has_only_the_users_stream(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn without_a_majority_at_the_end_there_is_no_verdict() -> anyhow::Result<()> {
    let mut cluster = start("--no-worker --secure").await?;
    let mut chaos = under_load(&cluster, "").await?;
    for zone in &ZONES[1..] {
        cluster.kill(zone).await?;
        chaos.until(&format!("{zone}: the node does not respond")).await?;
    }
    chaos.signal(Signal::INT)?;
    let out = chaos.finish(2).await?;
    ensure!(!out.contains("BROKEN"), "{out}");
    has_all(&out, &["INCONCLUSIVE", "heals_when_calm          not tested"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn it_fails_when_records_are_lost() -> anyhow::Result<()> {
    let cluster = start("--no-worker --enable-faults --durability leader-memory").await?;
    let mut chaos = under_load(&cluster, "").await?;
    for zone in ZONES {
        run(&cluster, &format!("fault partition --az {zone} --direction to --for 5s"), 0).await?;
        chaos.until(&format!("{zone} is back")).await?;
        sleep(Duration::from_secs(3)).await;
    }
    chaos.signal(Signal::INT)?;
    let out = chaos.finish(1).await?;
    let (_, rest) = out.split_once("FAILED: leader-memory lost ").context(out.clone())?;
    let lost = rest.split(' ').next().unwrap_or_default();
    has_all(&out, &[&format!("acked_records_survive    BROKEN: {lost} record")])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_slow_period_and_a_dead_endpoint_get_rows_and_the_cluster_no_blame() -> anyhow::Result<()>
{
    let cluster = start("--no-worker").await?;
    let endpoint = Endpoint::start(cluster.kinesis("az-a")?).await?;
    let flags = format!(" --json --url http://{}", endpoint.address);
    let mut chaos = under_load(&cluster, &flags).await?;

    *endpoint.delay.lock() = Duration::from_millis(400);
    sleep(Duration::from_secs(6)).await;
    drop(endpoint);
    sleep(Duration::from_secs(17)).await;
    chaos.signal(Signal::INT)?;
    chaos.until("checking every record").await?;

    let out = chaos.finish(0).await?;
    let result: Value = serde_json::from_str(&out)?;
    let rows = result["foreign_faults"].as_array().context("no rows")?;
    let row = |subject| rows.iter().rfind(|it| it["subject"] == subject).context(out.clone());
    ensure!(row("clients")?["wait_ms"].as_u64() >= Some(400), "{out}");
    ensure!(row("endpoint")?["wait_ms"].as_u64() > Some(15_000), "{out}");
    ensure!(row("endpoint")?["failed_calls"].as_u64() > Some(0), "{out}");
    has_all(&result["costs"].to_string(), &["slow period", "the endpoint"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_that_falls_silent_within_a_probe_gets_its_row_on_time() -> anyhow::Result<()> {
    let (cluster, liar) = Box::pin(lies::start("")).await?;
    let mut chaos = Running::start(tristream(&cluster, "chaos --load-only --json"))?;
    let line = chaos.until("cause your faults now").await?;
    let told = Instant::now();
    let told_seconds: f64 = line.split_whitespace().next().context("no time")?.parse()?;

    // The health check of that probe gets its response first.
    sleep(Duration::from_secs(3)).await;
    liar.drop_a_listing().await?;
    sleep(Duration::from_millis(100)).await;
    cluster.pause("az-b")?;
    let paused_seconds = told_seconds + told.elapsed().as_secs_f64();

    chaos.until("az-b: the node does not respond").await?;
    cluster.resume("az-b")?;
    chaos.until("az-b is back").await?;
    chaos.signal(Signal::INT)?;

    let out = chaos.finish(0).await?;
    let result: Value = serde_json::from_str(&out)?;
    let rows = result["foreign_faults"].as_array().context("no rows")?;
    let row = rows.iter().rfind(|it| it["node"] == "az-b").context(out.clone())?;
    let late_seconds = row["at_ms"].as_f64().context("no time")? / 1e3 - paused_seconds;
    ensure!(late_seconds < 1.0, "the row begins {late_seconds:.1} s late: {out}");
    Ok(())
}
