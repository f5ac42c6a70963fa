//! Causes the conditions of the alert rules for queues.

use anyhow::ensure;
use futures::future::try_join_all;
use serde_json::{Value, json};
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::processes::{Cluster, Options};
use tristream_cluster_tests::command;

use super::LIMIT;
use super::prometheus::Expected::{Fires, Silent};
use super::prometheus::{Prometheus, has_promtool, page};

const IN_FLIGHT_MAX: usize = 120_000;
const QUEUE: &str = r#"queue="tasks",stream="work""#;

/// Creates the queue `tasks`, whose records are received only once, on the new stream `work`. Returns its ARN.
pub(crate) async fn create(cluster: &Cluster) -> anyhow::Result<Value> {
    command::stdout(&mut cluster.tristream("stream create work --mode on-demand --wait"), LIMIT)
        .await?;
    let input = json!({
        "QueueName": "tasks",
        "StreamConfigurationList": [{"StreamARN": "arn:aws:kinesis:us-east-1:000000000000:stream/work"}],
        "QueueAttributes": {
            "VisibilityTimeoutSeconds": 3_600,
            "DeadLetterConfiguration": {"TargetType": "BUILT_IN", "MaxReceiveCount": 1},
        },
    });
    let created = raw_http::kinesis(&cluster.addresses()[0], "CreateQueue", &input, LIMIT).await?;
    Ok(created.json()?["QueueDescription"]["QueueARN"].take())
}

/// Puts a record, and makes it a dead letter.
pub(crate) async fn fail_one(address: &str, queue: &Value) -> anyhow::Result<()> {
    let put = json!({"StreamName": "work", "PartitionKey": "k", "Data": ""});
    raw_http::kinesis(address, "PutRecord", &put, LIMIT).await?;
    let input = json!({"QueueARN": queue, "VisibilityTimeoutSeconds": 0});
    admin::wait("a record", LIMIT, async || {
        let output = raw_http::kinesis(address, "ReceiveQueueRecords", &input, LIMIT).await?;
        Ok(output.json()?["QueueRecords"].get(0).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_gets_a_dead_letter_fills_up_and_expires() -> anyhow::Result<()> {
    if !has_promtool() {
        return Ok(());
    }
    let up_arguments = ["--retention-override", "2s"].map(str::to_owned).to_vec();
    let variables = vec![("TRISTREAM_QUOTAS", "off")];
    let cluster = Cluster::start(Options { up_arguments, variables, ..Options::default() }).await?;
    let run = async |line: &str| command::stdout(&mut cluster.tristream(line), LIMIT).await;
    let (queue, mut prometheus) = (create(&cluster).await?, Prometheus::new(cluster.addresses()));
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

    prometheus.rising = Some("tristream_queue_expired_records");
    let expire = async || {
        run("stream settings work --retention 1d").await?;
        exporter(&cluster, "expired_records", IN_FLIGHT_MAX + 501).await.map(drop)
    };
    let others = Silent("TristreamQueue(Full|HasDeadLetters)");
    prometheus.during(expire, &[Fires("TristreamQueueRecordsExpire", QUEUE), others]).await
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
