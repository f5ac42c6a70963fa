//! The operations of the model and of the code are the same, docs/reference/kinesis-api.md states
//! their number, and none of them sees the internal name of a stream.

use std::collections::BTreeSet;
use std::path::Path;

use super::OPERATIONS;

/// The operations of the service model (botocore 1.45.3, kinesis/2013-12-02).
const MODEL: &str = "
    AcknowledgeDeadLetterQueueRecords AcknowledgeQueueRecords AddTagsToStream CreateChannel
    CreateQueue CreateStream DecreaseStreamRetentionPeriod DeleteChannel DeleteQueue
    DeleteResourcePolicy DeleteStream DeregisterStreamConsumer DescribeAccountSettings
    DescribeChannel DescribeLimits DescribeQueue DescribeStream DescribeStreamConsumer
    DescribeStreamSummary DisableEnhancedMonitoring EnableEnhancedMonitoring GetRecords
    GetResourcePolicy GetShardIterator IncreaseStreamRetentionPeriod ListChannels ListQueues
    ListShards ListStreamConsumers ListStreams ListTagsForResource ListTagsForStream MergeShards
    PutRecord PutRecords PutResourcePolicy ReceiveDeadLetterQueueRecords ReceiveQueueRecords
    RegisterStreamConsumer RemoveTagsFromStream RestoreDeadLetterQueueRecords SplitShard
    StartStreamEncryption StopStreamEncryption SubscribeToShard TagResource UntagResource
    UpdateAccountSettings UpdateChannel UpdateDeadLetterQueueRecordsVisibility UpdateMaxRecordSize
    UpdateQueue UpdateQueueRecordsVisibility UpdateShardCount UpdateStreamMode
    UpdateStreamRecordDistributionStrategy UpdateStreamWarmThroughput
";

#[test]
fn every_operation_of_the_model_is_known() {
    let model: BTreeSet<&str> = MODEL.split_whitespace().collect();
    let known: Vec<&str> = OPERATIONS.iter().map(|(name, ..)| *name).collect();
    assert_eq!(known.len(), model.len(), "an operation has two rows, or none");
    assert_eq!(known.into_iter().collect::<BTreeSet<_>>(), model);
}

#[test]
fn the_page_states_the_number_of_operations() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    if !docs.is_dir() {
        let why = "\nSKIPPED: a package of this crate alone has no manual\n";
        return std::io::Write::write_all(&mut std::io::stderr(), why.as_bytes()).unwrap();
    }
    let page = std::fs::read_to_string(docs.join("reference/kinesis-api.md"))
        .expect("docs/reference/kinesis-api.md");
    let claim = format!("All {} operations are supported", OPERATIONS.len());
    assert!(page.contains(&claim), "kinesis-api.md does not say {claim:?}");
}

/// Whether source code uses one of the types that hold a stream's internal name.
fn mentions_internal_types(code: &str) -> bool {
    let words = |text: &str| -> Vec<String> {
        text.split(|letter: char| !letter.is_alphanumeric()).map(str::to_owned).collect()
    };
    [("domain::", "StreamName"), ("metadata::", "Stream")].iter().any(|(module, name)| {
        code.split(module).skip(1).any(|rest| match rest.strip_prefix('{') {
            Some(group) => words(group.split('}').next().unwrap()).iter().any(|word| word == name),
            None => words(rest)[0] == *name,
        })
    }) || code.contains("view.stream")
}

#[test]
fn operations_cannot_reach_the_internal_name_of_a_stream() {
    for (code, is_found) in [
        ("use tristream_proto::domain::{\n    ShardId, StreamName,\n};", true),
        ("fn f(stream: &tristream_state::metadata::Stream)", true),
        ("view.streams.keys()", true),
        ("use tristream_state::metadata::{StreamMode, View};\nuse super::{Name, Stream};", false),
    ] {
        assert_eq!(mentions_internal_types(code), is_found, "{code}");
    }
    let api = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/services/kinesis");
    let exempt = ["named.rs", "streams.rs", "backends.rs", "fake.rs", "fake", "tests.rs"]
        .map(|it| api.join(it));
    let mut paths = vec![api];
    while let Some(path) = paths.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            paths.extend(entries.map(|it| it.unwrap().path()).filter(|it| !exempt.contains(it)));
        } else {
            let code = std::fs::read_to_string(&path).unwrap();
            assert!(!mentions_internal_types(&code), "{}: use `named.rs`", path.display());
        }
    }
}
