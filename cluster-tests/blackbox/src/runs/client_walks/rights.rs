//! What each client may do on a secured cluster: the actions that its smoke test uses, and nothing
//! else.
//!
//! Must not know about clusters. Invariant: every policy that is written here denies calls without
//! TLS.

use serde_json::{Value, json};

/// The actions of one smoke test, by resource. Names are separated by spaces.
#[derive(Clone, Copy, Debug)]
pub struct Actions {
    /// On its stream.
    stream: &'static [&'static str],
    /// On the consumers of that stream.
    consumer: &'static str,
    /// On the stream `missing`, which does not exist.
    missing: &'static str,
    /// On the table that is named like its stream, also with `-locks` appended.
    table: &'static str,
    /// Those that have no resource.
    account: &'static str,
    /// Those of CloudWatch.
    metrics: &'static str,
}

/// The policy of a client's user.
#[derive(Clone, Copy, Debug)]
pub enum Rights {
    /// Only these actions.
    Listed(Actions),
    /// The KPL has the ready-made producer policy. A second user prepares and reads the stream with
    /// these actions.
    Producer(Actions),
    /// The ready-made consumer policy.
    Consumer,
}

/// What the smoke tests of all SDKs use.
const COMMON: &str = "CreateStream DescribeStreamSummary PutRecord PutRecords ListShards \
    GetShardIterator GetRecords SplitShard AddTagsToStream RemoveTagsFromStream ListTagsForStream \
    IncreaseStreamRetentionPeriod RegisterStreamConsumer DeleteStream";
/// What the SDKs' waiters call.
const WAITER: &str = "DescribeStream";

const NONE: Actions =
    Actions { stream: &[], consumer: "", missing: "", table: "", account: "", metrics: "" };

pub(super) const SDK: Actions = Actions {
    stream: &[COMMON, WAITER],
    consumer: "DescribeStreamConsumer SubscribeToShard",
    missing: "DescribeStreamSummary",
    ..NONE
};

pub(super) const AWS_CLI: Actions =
    Actions { stream: &[COMMON, WAITER, "ListStreamConsumers"], consumer: "", ..SDK };

pub(super) const BOTO3: Actions = Actions {
    stream: AWS_CLI.stream,
    table: "CreateTable DescribeTable PutItem UpdateItem GetItem Query DeleteTable",
    ..SDK
};

pub(super) const JAVA_BLOCKING: Actions = Actions { consumer: "DescribeStreamConsumer", ..SDK };

pub(super) const RUST: Actions = Actions {
    stream: &[COMMON],
    consumer: "DescribeStreamConsumer SubscribeToShard DeregisterStreamConsumer",
    ..SDK
};

/// It cannot put, so every record proves the KPL's own key.
pub(super) const AROUND_KPL: Actions = Actions {
    stream: &[
        "CreateStream ListShards SplitShard GetShardIterator GetRecords DeleteStream",
        WAITER,
    ],
    ..NONE
};

pub(super) const CONNECTOR: Actions = Actions {
    stream: &[AROUND_KPL.stream[0], WAITER, "DescribeStreamSummary PutRecords"],
    table: "CreateTable DescribeTable UpdateTimeToLive GetItem PutItem UpdateItem DeleteItem Query Scan",
    metrics: "PutMetricData",
    ..NONE
};

pub(super) const OPENTOFU: Actions = Actions {
    stream: &["CreateStream DescribeStreamSummary AddTagsToStream RemoveTagsFromStream \
        ListTagsForStream IncreaseStreamRetentionPeriod UpdateShardCount RegisterStreamConsumer \
        StartStreamEncryption DeleteStream"],
    consumer: "DescribeStreamConsumer ListTagsForResource TagResource UntagResource \
        DeregisterStreamConsumer",
    account: "DescribeLimits",
    ..NONE
};

impl Actions {
    /// The policy that allows them for a smoke test of this stream, over TLS only.
    pub(super) fn policy(&self, stream: &str) -> Value {
        let arn = |service, name| format!("arn:aws:{service}:us-east-1:000000000000:{name}");
        let grants = [
            ("kinesis", &*self.stream.join(" "), arn("kinesis", format!("stream/{stream}"))),
            ("kinesis", self.consumer, arn("kinesis", format!("stream/{stream}/consumer/*"))),
            ("kinesis", self.missing, arn("kinesis", "stream/missing".to_owned())),
            ("dynamodb", self.table, arn("dynamodb", format!("table/{stream}"))),
            ("dynamodb", self.table, arn("dynamodb", format!("table/{stream}-locks"))),
            ("cloudwatch", self.metrics, "*".to_owned()),
            ("kinesis", self.account, "*".to_owned()),
        ]
        .map(|(service, names, resource)| {
            let actions = names.split_whitespace().map(|name| format!("{service}:{name}"));
            let actions: Vec<String> = actions.collect();
            let allow = json!({"Effect": "Allow", "Action": actions, "Resource": resource});
            (!actions.is_empty()).then_some(allow)
        });
        let only_tls = json!({
            "Effect": "Deny",
            "Action": "*",
            "Resource": "*",
            "Condition": {"Bool": {"aws:SecureTransport": "false"}},
        });
        let statements: Vec<Value> = grants.into_iter().flatten().chain([only_tls]).collect();
        json!({"Version": "2012-10-17", "Statement": statements})
    }
}
