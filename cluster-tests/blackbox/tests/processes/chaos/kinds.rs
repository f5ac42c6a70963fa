//! The kinds that a user chooses, and the faults of ports, disks and clocks, on real nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::Cluster;

use super::command::{run, start};
use super::verdicts::{has_all, start_with_endpoint};

const LIMIT: Duration = Duration::from_secs(60);

async fn call(address: &str, operation: &str, body: Value) -> anyhow::Result<Value> {
    raw_http::kinesis(address, operation, &body, LIMIT).await?.json()
}

/// The records of the stream `chaos`, or none if the read fails.
async fn records(address: &str) -> anyhow::Result<Vec<Value>> {
    let from = json!({
        "StreamName": "chaos", "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON",
    });
    let iterator = call(address, "GetShardIterator", from).await?;
    let page = call(address, "GetRecords", iterator).await?;
    Ok(page["Records"].as_array().cloned().unwrap_or_default())
}

async fn counts(cluster: &Cluster, metric: &str) -> anyhow::Result<Vec<f64>> {
    let mut counts = Vec::new();
    for address in cluster.addresses() {
        counts.push(admin::metric(&address, metric).await?);
    }
    Ok(counts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_run_has_the_chosen_kinds_and_no_others() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", Value::Null).await?;
    let kinds = "blocked_port,clock_drift,clock_jump,failed_reads,failed_sync,slow_response";
    let line = format!("chaos --faults {} --minutes 0.01 --json", kinds.replace('_', "-"));
    let [out, err] = run(&cluster, &line, 0).await?;

    let report: Value = out.parse()?;
    let injected = report["faults"].as_object().context("no faults")?.keys().map(String::as_str);
    assert_eq!(BTreeSet::from_iter(injected), kinds.split(',').collect());
    has_all(&err, &["arrival times never go back"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_torn_write_is_found_at_the_next_start() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", Value::Null).await?;
    run(&cluster, "chaos --scenario torn-write", 0).await?;
    assert_ne!(counts(&cluster, "tristream_torn_tails_total").await?, [0.0; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn records_return_after_reads_have_failed_on_every_node() -> anyhow::Result<()> {
    let cluster = start("--enable-faults --no-worker").await?;
    let address = cluster.kinesis("az-a")?;
    run(&cluster, "fault failed-reads --az az-a,az-b,az-c --for 10m", 0).await?;
    admin::wait("a failed read on every node", LIMIT, async || {
        records(&address).await?;
        let failed = counts(&cluster, "tristream_log_failed_reads_total").await?;
        Ok((!failed.contains(&0.0)).then_some(()))
    })
    .await?;

    run(&cluster, "fault heal", 0).await?;
    admin::wait("the record", LIMIT, async || Ok(records(&address).await?.pop())).await?;
    run(&cluster, "put chaos another", 0).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_see_a_wrong_clock_and_a_slow_response() -> anyhow::Result<()> {
    let cluster = start("--enable-faults --no-worker").await?;
    let address = cluster.kinesis("az-a")?;

    let [_, err] = run(&cluster, "fault clock-jump --az az-a,az-b,az-c --by 4m", 0).await?;
    has_all(&err, &["arrival times never go back"])?;
    for line in ["put chaos ahead", "fault heal", "put chaos later"] {
        run(&cluster, line, 0).await?;
    }

    run(&cluster, "fault slow-response --stream chaos --by 700ms", 0).await?;
    let begun = Instant::now();
    let records = records(&address).await?;
    ensure!(begun.elapsed() >= Duration::from_millis(1_400), "two calls were not delayed");

    let times = records.iter().filter_map(|record| record["ApproximateArrivalTimestamp"].as_f64());
    let times = Vec::from_iter(times);
    ensure!(times[1] - times[0] >= 240.0, "{times:?}");
    ensure!(times[2] >= times[1], "{times:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn heal_reaches_a_blocked_port_and_a_node_whose_sync_failed() -> anyhow::Result<()> {
    let cluster = start("--enable-faults --no-worker").await?;
    let address = cluster.kinesis("az-a")?;
    for fault in ["blocked-port", "failed-sync"] {
        run(&cluster, &format!("fault {fault} --az az-a --for 10m"), 0).await?;
        run(&cluster, "put chaos during", 0).await?;
        admin::wait("az-a to leave service", LIMIT, async || {
            let check = raw_http::get(&address, "/readyz", LIMIT).await;
            Ok((!check.is_ok_and(|response| response.status == 200)).then_some(()))
        })
        .await?;

        run(&cluster, "fault heal", 0).await?;
        admin::wait_whole(&address, LIMIT).await?;
    }
    assert_eq!(records(&address).await?.len(), 3);
    Ok(())
}
