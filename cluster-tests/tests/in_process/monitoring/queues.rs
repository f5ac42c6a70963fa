//! Causes the conditions of the alert rules for queues.

use anyhow::ensure;
use futures::future::try_join_all;
use serde_json::{Value, json};
use tristream_cluster_tests::clients::queues::{create, fail_one};
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::processes::{Cluster, Options};
use tristream_cluster_tests::command;

use super::LIMIT;
use super::prometheus::Expected::{Fires, Silent};
use super::prometheus::{Prometheus, page};

const IN_FLIGHT_MAX: usize = 120_000;
const QUEUE: &str = r#"queue="tasks",stream="work""#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool: .ci/run alerts"]
async fn a_queue_gets_a_dead_letter_fills_up_and_expires() -> anyhow::Result<()> {
    let up_arguments = ["--retention-override", "2s"].map(str::to_owned).to_vec();
    let variables = vec![("TRISTREAM_QUOTAS", "off")];
    let cluster = Cluster::start(Options { up_arguments, variables, ..Options::default() }).await?;
    let run = async |line: &str| command::stdout(&mut cluster.tristream(line), LIMIT).await;
    let queue = create(&cluster).await?;
    let mut prometheus = Prometheus::new(cluster.addresses());
    run("stream settings work --retention 365d").await?;
    let leader = exporter(&cluster, "full", 0).await?;
    prometheus.wait(&[Silent("TristreamQueue.+")]).await?;
    fail_one(&leader, &queue).await?;
    prometheus.wait(&[Fires("TristreamQueueHasDeadLetters", QUEUE)]).await?;

    let call = async |operation: &str, input: &Value| {
        raw_http::kinesis(&leader, operation, input, LIMIT).await?.json()
    };
    let put = json!({"StreamName": "work", "Records": vec![json!({"PartitionKey": "k", "Data": ""}); 500]});
    for _ in 0..=IN_FLIGHT_MAX / 500 {
        ensure!(call("PutRecords", &put).await?["FailedRecordCount"] == 0);
    }
    let receive = json!({"QueueARN": queue, "WaitTimeSeconds": 1});
    let until_throttled = async |_| loop {
        let output = call("ReceiveQueueRecords", &receive).await?;
        if output["__type"] == "ThrottlingException" {
            return anyhow::Ok(());
        }
    };
    tokio::time::timeout(5 * LIMIT, try_join_all((0..64).map(until_throttled))).await??;
    exporter(&cluster, "in_flight_records", IN_FLIGHT_MAX).await?;
    exporter(&cluster, "waiting_records", 500).await?;
    prometheus
        .wait(&[Fires("TristreamQueueFull", QUEUE), Silent("TristreamQueueRecordsExpire")])
        .await?;

    exporter(&cluster, "expired_records", 0).await?;
    prometheus.scrape().await?;
    run("stream settings work --retention 1d").await?;
    exporter(&cluster, "expired_records", IN_FLIGHT_MAX + 501).await?;
    // The records expire only once, so every attempt keeps the scrapes from before.
    let expected = [
        Fires("TristreamQueueRecordsExpire", QUEUE),
        Silent("TristreamQueue(Full|HasDeadLetters)"),
    ];
    let mut result = Ok(());
    for _ in 0..8 {
        prometheus.scrape().await?;
        result = Prometheus::evaluate_at(14, &prometheus.series(), &expected).await;
        if result.is_ok() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    }
    result
}

/// Only the leader exports the count, so the series of no single node rises here.
#[tokio::test]
#[ignore = "needs promtool: .ci/run alerts"]
async fn records_that_expire_during_a_change_of_leader_raise_the_alert() -> anyhow::Result<()> {
    let alert = "TristreamQueueRecordsExpire";
    let series = |node: &str, values: &str| {
        let labels = format!(r#"job="tristream",instance="{node}",{QUEUE}"#);
        json!({"series": format!("tristream_queue_expired_records{{{labels}}}"), "values": values})
    };
    for gap in [0, 1, 8] {
        for (count, expected) in [(5, Silent(alert)), (6, Fires(alert, QUEUE))] {
            let successor = format!("{}{count}+0x5", "_ ".repeat(3 + gap));
            let both = [series("az-a", "5 5 5 stale"), series("az-b", &successor)];
            Prometheus::evaluate_at(6 + gap, &both, &[expected]).await?;
        }
    }
    Ok(())
}

/// Waits for the node that exports this value.
async fn exporter(cluster: &Cluster, metric: &str, value: usize) -> anyhow::Result<String> {
    let sample = format!("tristream_queue_{metric}{{{QUEUE}}} {value}\n");
    admin::wait(&sample, LIMIT, async || {
        for address in cluster.addresses() {
            if page(&address).await?.contains(&sample) {
                return Ok(Some(address));
            }
        }
        Ok(None)
    })
    .await
}
