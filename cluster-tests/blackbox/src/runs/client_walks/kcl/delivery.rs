//! A Firehose delivery of a stream to a directory, which the worker of `tristream up` runs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::json;

use crate::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};
use crate::clusters::{admin, secured};
use crate::runs::client_walks::rust_sdk::Records;

const BUCKET: &str = "archive";
const ROLE: &str = "arn:aws:iam::000000000000:role/delivery";

pub(super) struct Delivery {
    bucket: PathBuf,
}

impl Delivery {
    pub(super) async fn create(cluster: &Cluster, stream: &str) -> anyhow::Result<Delivery> {
        let source = format!("arn:aws:kinesis:us-east-1:000000000000:stream/{stream}");
        let newlines = json!([{ "Type": "AppendDelimiterToRecord" }]);
        let delivery = json!({
            "DeliveryStreamName": BUCKET,
            "DeliveryStreamType": "KinesisStreamAsSource",
            "KinesisStreamSourceConfiguration": { "KinesisStreamARN": source, "RoleARN": ROLE },
            "ExtendedS3DestinationConfiguration": {
                "RoleARN": ROLE,
                "BucketARN": format!("arn:aws:s3:::{BUCKET}"),
                "BufferingHints": { "IntervalInSeconds": 0, "SizeInMBs": 1 },
                "ProcessingConfiguration": { "Enabled": true, "Processors": newlines },
            },
        });
        let target = "Firehose_20150804.CreateDeliveryStream";
        // The cluster refuses the bucket until the worker has announced itself.
        admin::wait("the delivery to be created", PROCESS_LIMIT, async || {
            secured::call(cluster, ZONES[0], "firehose", target, &delivery).await.map(Some)
        })
        .await?;
        Ok(Delivery { bucket: cluster.data_dir().join("buckets").join(BUCKET) })
    }

    /// Waits until the objects hold exactly the records of `sent`. Objects have no keys and no
    /// order.
    pub(super) async fn wait_delivered(&self, sent: &Records) -> anyhow::Result<()> {
        let mut expected: Vec<String> = sent.values().flatten().cloned().collect();
        expected.sort();
        admin::wait("the delivery of every record, once", PROCESS_LIMIT, async || {
            let mut found = lines(&self.bucket)?;
            found.sort();
            ensure!(found == expected, "it has {} of {} records", found.len(), expected.len());
            Ok(Some(()))
        })
        .await
    }
}

/// The lines of all objects below `path`. A name that begins with a period is no object yet.
fn lines(path: &Path) -> anyhow::Result<Vec<String>> {
    if path.is_file() {
        return Ok(fs::read_to_string(path)?.lines().map(str::to_owned).collect());
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with('.') {
            found.extend(lines(&entry.path())?);
        }
    }
    Ok(found)
}
