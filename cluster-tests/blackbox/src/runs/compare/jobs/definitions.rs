//! The calls that create the jobs of `compare`, and the `worker.toml` that allows them.
//!
//! Each job has the defaults of AWS, except that it buffers for only one second.

use std::path::Path;

use serde_json::{Value, json};

use super::Job;

const STREAM: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/s";
const ROLE: &str = "arn:aws:iam::000000000000:role/jobs";
const BUCKET: &str = "arn:aws:s3:::bucket";

/// One request to a node's Kinesis port.
pub(super) struct Call {
    pub(super) path: &'static str,
    /// None for the Lambda API.
    pub(super) target: Option<&'static str>,
    pub(super) body: Value,
}

/// `url` is that of the receiver, and `handled` is the file to which the handler appends.
pub(super) fn worker_settings(url: &str, handler: &Path, handled: &Path) -> Value {
    json!({
        "bucket_root": "buckets",
        "functions": {
            "process": {"command": [handler], "environment": {"OUT": handled}},
            "remote": {"url": url},
        },
        "urls": {"receiver": {"url": url}},
        "tables": {"db.orders": {"columns": ["id string", "city string", "amount int"]}},
    })
}

/// The call that creates a job. `consume` needs none.
pub(super) fn creation(job: Job, url: &str) -> Option<Call> {
    Some(match job {
        Job::Delivery => delivery_to_bucket(json!({})),
        Job::Partitions => delivery_to_bucket(partitions()),
        Job::Parquet => delivery_to_bucket(parquet()),
        Job::Endpoint => delivery_to_endpoint(url),
        Job::Channel => channel(),
        Job::Mapping => mapping("process"),
        Job::MappingToUrl => mapping("remote"),
        Job::Consume => return None,
    })
}

fn delivery(destination: &str, mut settings: Value) -> Call {
    settings["BufferingHints"] = json!({"SizeInMBs": 5, "IntervalInSeconds": 1});
    let body = json!({
        "DeliveryStreamName": "job",
        "DeliveryStreamType": "KinesisStreamAsSource",
        "KinesisStreamSourceConfiguration": {"KinesisStreamARN": STREAM, "RoleARN": ROLE},
        destination: settings,
    });
    Call { path: "/", target: Some("Firehose_20150804.CreateDeliveryStream"), body }
}

fn delivery_to_bucket(mut settings: Value) -> Call {
    settings["RoleARN"] = ROLE.into();
    settings["BucketARN"] = BUCKET.into();
    delivery("ExtendedS3DestinationConfiguration", settings)
}

fn delivery_to_endpoint(url: &str) -> Call {
    let settings = json!({
        "EndpointConfiguration": {"Url": url},
        "S3Configuration": {"RoleARN": ROLE, "BucketARN": BUCKET},
    });
    delivery("HttpEndpointDestinationConfiguration", settings)
}

fn partitions() -> Value {
    let query = json!({"ParameterName": "MetadataExtractionQuery", "ParameterValue": "{city}"});
    json!({
        "DynamicPartitioningConfiguration": {"Enabled": true},
        "Prefix": "city=!{partitionKeyFromQuery:city}/",
        "ErrorOutputPrefix": "errors/",
        "ProcessingConfiguration": {
            "Enabled": true,
            "Processors": [{"Type": "MetadataExtraction", "Parameters": [query]}],
        },
    })
}

fn parquet() -> Value {
    json!({
        "DataFormatConversionConfiguration": {
            "SchemaConfiguration": {"DatabaseName": "db", "TableName": "orders"},
            "InputFormatConfiguration": {"Deserializer": {"OpenXJsonSerDe": {}}},
            "OutputFormatConfiguration": {"Serializer": {"ParquetSerDe": {}}},
        },
    })
}

fn channel() -> Call {
    let body = json!({
        "ChannelName": "job",
        "ServiceExecutionRoleARN": ROLE,
        "StreamConfigurationList": [
            {"StreamARN": STREAM, "RecordConfiguration": {"RecordFormatType": "JSON"}},
        ],
        "S3DestinationConfiguration": {
            "DataFreshnessInSeconds": 1,
            "StorageConfiguration": {
                "BucketARN": BUCKET,
                "ExpectedBucketOwner": "000000000000",
                "CompressionType": "ZSTD",
            },
        },
    });
    Call { path: "/", target: Some("Kinesis_20131202.CreateChannel"), body }
}

fn mapping(function: &str) -> Call {
    let body = json!({
        "EventSourceArn": STREAM,
        "FunctionName": function,
        "StartingPosition": "TRIM_HORIZON",
    });
    Call { path: "/2015-03-31/event-source-mappings", target: None, body }
}
