//! A queue that gets a dead letter.

use serde_json::{Value, json};

use crate::clients::raw_http;
use crate::clusters::admin::{self, PATIENCE};
use crate::clusters::processes::Cluster;
use crate::command;

/// Creates the queue `tasks`, whose records are received only once, on the new stream `work`.
/// Returns its ARN.
pub async fn create(cluster: &Cluster) -> anyhow::Result<Value> {
    command::stdout(&mut cluster.tristream("stream create work --mode on-demand --wait"), PATIENCE)
        .await?;
    let input = json!({
        "QueueName": "tasks",
        "StreamConfigurationList": [{"StreamARN": "arn:aws:kinesis:us-east-1:000000000000:stream/work"}],
        "QueueAttributes": {
            "VisibilityTimeoutSeconds": 3_600,
            "DeadLetterConfiguration": {"TargetType": "BUILT_IN", "MaxReceiveCount": 1},
        },
    });
    let created =
        raw_http::kinesis(&cluster.addresses()[0], "CreateQueue", &input, PATIENCE).await?;
    Ok(created.json()?["QueueDescription"]["QueueARN"].take())
}

/// Puts a record, and makes it a dead letter.
pub async fn fail_one(address: &str, queue: &Value) -> anyhow::Result<()> {
    let put = json!({"StreamName": "work", "PartitionKey": "k", "Data": ""});
    raw_http::kinesis(address, "PutRecord", &put, PATIENCE).await?;
    let input = json!({"QueueARN": queue, "VisibilityTimeoutSeconds": 0});
    admin::wait("a record", PATIENCE, async || {
        let output = raw_http::kinesis(address, "ReceiveQueueRecords", &input, PATIENCE).await?;
        Ok(output.json()?["QueueRecords"].get(0).map(drop))
    })
    .await
}
