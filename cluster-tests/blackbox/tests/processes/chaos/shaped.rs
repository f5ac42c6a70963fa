//! `tristream chaos` under a load that the user has shaped, which it checks in rounds.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::command::{run, start};
use super::verdicts::has_all;

const CLUSTER: &str = "--enable-faults --no-worker";

#[tokio::test(flavor = "multi_thread")]
async fn a_script_shapes_the_load_and_a_flag_overrides_it() -> anyhow::Result<()> {
    let _turn = super::LOADED_RUNS.acquire().await?;
    let cluster = start(CLUSTER).await?;
    let script = json!({
        "load": {"rate": 5_000, "bytes": 64, "batch": 2, "shards": 6},
        "events": [{"at_ms": 0, "fault": "delay", "node": 0, "delay_ms": 5, "for_ms": 1_000}]
    });
    std::fs::write(cluster.data_dir().join("script.json"), script.to_string())?;

    let line = "chaos --scenario script.json --rate 16 --history run.jsonl --json";
    let [out, _] = run(&cluster, line, 0).await?;
    let load = &serde_json::from_str::<Value>(&out)?["load"];
    ensure!([&load["rate"], &load["bytes"], &load["batch"]] == [16, 64, 2], "{load}");

    let text = std::fs::read_to_string(cluster.data_dir().join("run.jsonl"))?;
    let lines = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let first =
        |event: &'static str| lines.iter().find(|line| line["event"] == event).context(event);
    ensure!(first("invoke")?["data"].as_str().map(str::len) == Some(64));
    ensure!(first("shards")?["shards"].as_array().map(Vec::len) == Some(6));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_the_disks_cannot_hold_is_refused_with_one_that_fits() -> anyhow::Result<()> {
    let cluster = start(CLUSTER).await?;
    let [_, err] = run(&cluster, "chaos --rate 10000000 --batch 1 --minutes 1440", 2).await?;
    has_all(&err, &["nothing was changed", "A rate of up to", "pass that as --rate"])
}

/// Each shard takes 1,000 records per second.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_rate_beyond_the_quota_is_an_overload_and_breaks_no_promise() -> anyhow::Result<()> {
    let cluster = start(&format!("{CLUSTER} --quotas aws")).await?;
    let line = "chaos --load-only --minutes 0.2 --rate 3000 --shards 1 --json";
    let [out, _] = run(&cluster, line, 3).await?;

    let result: Value = serde_json::from_str(&out)?;
    ensure!(result["load"]["overload"].as_str().is_some_and(|it| it.contains("behind")), "{out}");
    for promise in result["promises"].as_array().context("no promises")? {
        ensure!(promise["holds"] == true, "{promise}");
    }

    // Latency counts from the planned start, so it shows the backlog.
    let p99 = &result["costs"]["without_faults"]["put_p99"]["ms"];
    ensure!(p99.is_null() || p99.as_u64() > Some(5_000), "{p99}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn random_faults_at_a_high_rate_are_checked_in_rounds() -> anyhow::Result<()> {
    let cluster = start(CLUSTER).await?;
    // A fixed rate would be an overload on a busy machine.
    let [out, _] = run(&cluster, "chaos --rate max --history run.jsonl --json", 0).await?;
    let result: Value = serde_json::from_str(&out)?;
    ensure!(result["rounds"].as_u64() > Some(1), "{out}");

    let [verified, _] = run(&cluster, "verify run.jsonl --json", 0).await?;
    let verified: Value = serde_json::from_str(&verified)?;
    ensure!(verified["is_excerpt"] == true);
    ensure!(verified["acked"].as_u64() < result["acked"].as_u64());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn at_leader_memory_the_losses_are_reported_at_full_load() -> anyhow::Result<()> {
    let cluster = start(&format!("{CLUSTER} --durability leader-memory")).await?;
    // A fault loses nothing if the producers happen to wait for another shard or for the readers.
    let line = "chaos --scenario isolated-leader --minutes 1 --rate max --shards 1 \
                --history run.jsonl --json";
    let [out, _] = run(&cluster, line, 1).await?;

    let result: Value = serde_json::from_str(&out)?;
    let lost = &result["losses"]["lost"];
    ensure!(lost.as_u64() > Some(0));
    ensure!(result["affected_records"]["acked_records_survive"] == *lost);
    for promise in result["promises"].as_array().context("no promises")? {
        ensure!(promise["holds"] == (promise["promise"] != "acked_records_survive"), "{promise}");
    }

    let fault = result["losses"]["by_fault"][0]["fault"].as_str().context("no fault")?;
    ensure!(fault.contains("cut off") || fault.contains("blocked"), "{fault}");
    has_all(&run(&cluster, "verify run.jsonl", 1).await?[0], &["BROKEN", "is acked at"])
}
