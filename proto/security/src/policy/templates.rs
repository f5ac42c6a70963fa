//! Ready-made identity policies with the least privilege for their purpose.
//!
//! The actions of a consumer follow "IAM permissions required for KCL consumer applications" in
//! AWS's guide.

use serde_json::{Value, json};

use super::pattern::escape;
use super::statement::VERSION;

/// A policy that allows everything.
pub fn administrator() -> String {
    document(&[json!({"Sid": "Everything", "Effect": "Allow", "Action": "*", "Resource": "*"})])
}

/// A policy that allows `tristream:Observe`.
pub fn observer() -> String {
    document(&[allow("Observe", "tristream", "Observe", &["*"])])
}

/// The least that a producer needs, with any SDK, the KPL or the native client. `stream_arn` may
/// have wildcards.
pub fn producer(stream_arn: &str) -> String {
    let actions = "PutRecord PutRecords ListShards DescribeStreamSummary";
    document(&[allow("Write", "kinesis", actions, &[stream_arn]), metrics()])
}

/// The least that a consumer needs. With an `application`, it may also keep the checkpoints of that
/// KCL application or native consumer group. Wildcards in `application` are ordinary characters.
pub fn consumer(stream_arn: &str, application: Option<&str>) -> String {
    let stream_arn = if stream_arn == "*" { "arn:aws:kinesis:*:*:stream/*" } else { stream_arn };
    let read = "GetRecords GetShardIterator ListShards DescribeStream DescribeStreamSummary \
                RegisterStreamConsumer ListStreamConsumers";
    let consumers = format!("{stream_arn}/consumer/*");
    let mut statements = vec![
        allow("Read", "kinesis", read, &[stream_arn]),
        allow("FanOut", "kinesis", "SubscribeToShard DescribeStreamConsumer", &[&consumers]),
        metrics(),
    ];
    if let Some(name) = application.map(escape) {
        let segment = |index| stream_arn.split(':').nth(index).unwrap_or("*");
        let table =
            format!("arn:{}:dynamodb:{}:{}:table/{name}", segment(1), segment(3), segment(4));
        let workers = format!("{table}-WorkerMetricStats");
        let coordinator = format!("{table}-CoordinatorState");
        let state = "CreateTable DescribeTable Scan GetItem PutItem UpdateItem DeleteItem";
        statements.extend([
            allow("Leases", "dynamodb", &format!("{state} UpdateTable"), &[&table]),
            allow("LeaseIndex", "dynamodb", "Query", &[&format!("{table}/index/*")]),
            allow("Coordination", "dynamodb", state, &[&workers, &coordinator]),
            allow("Group", "tristream", "UseGroup", &[&format!("{stream_arn}/group/{name}")]),
        ]);
    }
    document(&statements)
}

fn metrics() -> Value {
    allow("Metrics", "cloudwatch", "PutMetricData", &["*"])
}

/// `actions` are separated by spaces.
fn allow(sid: &str, service: &str, actions: &str, resources: &[&str]) -> Value {
    let actions: Vec<_> = actions.split(' ').map(|action| format!("{service}:{action}")).collect();
    json!({"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": resources})
}

fn document(statements: &[Value]) -> String {
    format!("{:#}", json!({"Version": VERSION, "Statement": statements}))
}
