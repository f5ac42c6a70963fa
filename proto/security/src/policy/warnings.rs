//! Finds the parts of a valid policy that cannot work as their author intends.

use super::Policy;
use super::facts::SERVICES;
use super::pattern::Pattern;

/// The services that a node serves, with the actions of their operations. The others are only the
/// destinations of jobs, whose policies from AWS's guides name many more actions.
const ACTIONS: [(&str, &str); 8] = [
    ("cloudwatch", "GetMetricData GetMetricStatistics ListMetrics PutMetricData"),
    (
        "dynamodb",
        "BatchGetItem BatchWriteItem ConditionCheckItem CreateTable DeleteItem DeleteTable DescribeContinuousBackups
        DescribeLimits DescribeTable DescribeTimeToLive GetItem ListTables ListTagsOfResource PutItem Query Scan
        TagResource UntagResource UpdateContinuousBackups UpdateItem UpdateTable UpdateTimeToLive",
    ),
    (
        "iam",
        "AttachUserPolicy CreateAccessKey CreatePolicy CreateUser DeleteAccessKey DeletePolicy DeleteUser
        DetachUserPolicy PassRole UpdateAccessKey",
    ),
    (
        "lambda",
        "CreateEventSourceMapping DeleteEventSourceMapping GetEventSourceMapping InvokeFunction ListEventSourceMappings
        ListTags TagResource UntagResource UpdateEventSourceMapping",
    ),
    ("sts", "AssumeRole GetCallerIdentity"),
    (
        "kinesis",
        "AssociateStreamsWithChannel AssociateStreamsWithQueue InjectApiError
        AcknowledgeDeadLetterQueueRecords AcknowledgeQueueRecords AddTagsToStream CreateChannel CreateQueue CreateStream
        DecreaseStreamRetentionPeriod DeleteChannel DeleteQueue DeleteResourcePolicy DeleteStream
        DeregisterStreamConsumer DescribeAccountSettings DescribeChannel DescribeLimits DescribeQueue DescribeStream
        DescribeStreamConsumer DescribeStreamSummary DisableEnhancedMonitoring EnableEnhancedMonitoring GetRecords
        GetResourcePolicy GetShardIterator IncreaseStreamRetentionPeriod ListChannels ListQueues ListShards
        ListStreamConsumers ListStreams ListTagsForResource ListTagsForStream MergeShards PutRecord PutRecords
        PutResourcePolicy ReceiveDeadLetterQueueRecords ReceiveQueueRecords RegisterStreamConsumer RemoveTagsFromStream
        RestoreDeadLetterQueueRecords SplitShard StartStreamEncryption StopStreamEncryption SubscribeToShard TagResource
        UntagResource UpdateAccountSettings UpdateChannel UpdateDeadLetterQueueRecordsVisibility UpdateMaxRecordSize
        UpdateQueue UpdateQueueRecordsVisibility UpdateShardCount UpdateStreamMode
        UpdateStreamRecordDistributionStrategy UpdateStreamWarmThroughput",
    ),
    (
        "firehose",
        "CreateDeliveryStream DeleteDeliveryStream DescribeDeliveryStream ListDeliveryStreams ListTagsForDeliveryStream
        PutRecord PutRecordBatch StartDeliveryStreamEncryption StopDeliveryStreamEncryption TagDeliveryStream
        UntagDeliveryStream UpdateDestination",
    ),
    ("tristream", "Admin Deliver Faults Observe UseGroup Work"),
];

impl Policy {
    /// One sentence for each unknown action, and for each condition that cannot be evaluated.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for statement in self.statements.iter().flatten() {
            let label = &statement.label;
            for action in statement.action_names.iter().filter(|it| !is_known(it)) {
                warnings.push(format!(
                    "in {label}, {action} is no action that Tristream knows, so it matches nothing"
                ));
            }
            let effect = if statement.denies {
                "the Deny applies as if it always held"
            } else {
                "the statement allows nothing"
            };
            for condition in statement.conditions.iter().filter(|it| it.is_never_evaluated()) {
                warnings.push(format!(
                    "in {label}, {} cannot be evaluated, so {effect}",
                    condition.label
                ));
            }
        }
        warnings
    }
}

fn is_known(action: &str) -> bool {
    let (Some((service, _)), Ok(pattern)) = (action.split_once(':'), Pattern::parse(action)) else {
        return true;
    };
    let matches = |name| pattern.matches_ignoring_case(&format!("{service}:{name}"));
    match ACTIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(service)) {
        Some((_, names)) => names.split_whitespace().any(matches),
        None => SERVICES.split(' ').any(|known| known.eq_ignore_ascii_case(service)),
    }
}
