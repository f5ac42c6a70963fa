//! Channels, the deliveries to S3 that the Kinesis API defines.
//!
//! A channel is stored as a delivery with a destination of its own, whose configuration is the
//! input of CreateChannel with its defaults.

mod template;

use std::time::Duration;

use serde_json::value::RawValue;
use serde_json::{Value, json};
use tristream_proto::domain::{Incarnation, Timestamp};

pub use self::template::Template;
use crate::delivery::kms_arn;
use crate::delivery::{Bucket, Delivery, Target, bucket_name};
use crate::prefix::Prefix;
use crate::processing::Processing;
use crate::{Fields, Invalid, Job, Kind, unsupported};

pub(crate) const DESTINATION: &str = "Channel";
const S3: &str = "S3DestinationConfiguration";
const STORAGE: &str = "StorageConfiguration";
const DEAD_LETTERS: &str = "DeadLetterQueueS3Configuration";
const FRESHNESS: &str = "DataFreshnessInSeconds";
const STREAMS: &str = "StreamConfigurationList";
const LOGGING: &str = "LoggingConfiguration";
const TEMPLATE: &str = "kinesis-channel/!{channel-name}/!{channel-id}/!{yyyy}/!{MM}/!{dd}/!{HH}/\
                        !{channel-name}-!{channel-id}-!{yyyy}-!{MM}-!{dd}-!{HH}-!{mm}!{extension}";
const BUFFER_BYTES: usize = 64 << 20;

/// What a channel does beyond its [`Delivery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channel {
    /// `JSON`, `STRING` or `BYTE_ARRAY`.
    pub format: &'static str,
    /// `NONE`, `GZIP` or `ZSTD`.
    pub compression: &'static str,
    /// The storage class of its objects, unless that is the standard one.
    pub storage_class: Option<&'static str>,
    /// The keys of its objects.
    pub template: Template,
    /// The account that must own the bucket.
    pub owner: String,
    /// The bucket for invalid records.
    pub error_bucket: String,
    /// The account that must own that bucket.
    pub error_owner: String,
    /// The prefix of error objects.
    pub error_prefix: Prefix,
}

impl Channel {
    /// Says why a record does not have the channel's format.
    pub fn check(&self, data: &[u8]) -> Result<(), String> {
        if self.format == "BYTE_ARRAY" {
            return Ok(());
        }
        let text = str::from_utf8(data).map_err(|why| format!("the record is not UTF-8: {why}"))?;
        if self.format == "JSON" {
            serde_json::from_str::<&RawValue>(text)
                .map_err(|why| format!("the record is not JSON: {why}"))?;
        }
        Ok(())
    }
}

/// Refuses what the input of CreateChannel or UpdateChannel may not ask for.
pub fn check_input(input: &Value, has_quotas: bool) -> Result<(), Invalid> {
    let fields = Fields::new(input);
    if fields.at("S3TablesDestinationConfiguration").is_set() {
        return unsupported(format!("Iceberg tables (S3TablesDestinationConfiguration): use {S3}"));
    }
    for stream in fields.at(STREAMS).items(1)? {
        let records = stream.at("RecordConfiguration");
        if records.at("RecordFormatType").text()? == Some("GSR_JSON")
            || records.at("GSRSchemaARN").is_set()
        {
            return unsupported("the Glue Schema Registry (GSR_JSON and GSRSchemaARN): use JSON");
        }
    }
    let seconds_min = if has_quotas { 300 } else { 0 };
    fields.at(S3).at(FRESHNESS).number(seconds_min..=900, 300).map(drop)
}

/// A new channel, from an input that conforms to the model, and the ARN, incarnation and creation
/// time of its stream.
pub fn define(
    input: &Value,
    id: &str,
    (arn, incarnation, created): (&str, Incarnation, Timestamp),
) -> Result<Kind, Invalid> {
    let fields = Fields::new(input);
    let storage = &input[S3][STORAGE];
    if !fields.at(S3).is_set() {
        return Err(fields.at(S3).invalid("is required"));
    }

    let name = fields.at("ChannelName").required()?;
    let mut configuration = json!({
        "ChannelId": id,
        S3: {
            FRESHNESS: 300,
            STORAGE: {"OutputKeyTemplate": TEMPLATE, "StorageClass": "STANDARD"},
            DEAD_LETTERS: {
                "BucketARN": storage["BucketARN"],
                "ExpectedBucketOwner": storage["ExpectedBucketOwner"],
                "ErrorOutputPrefix": format!("kinesis-channel-errors/{id}/"),
            },
        },
        LOGGING: {"CloudWatchLogs": {
            "Enabled": false,
            "LogGroupName": format!("/aws/kinesis/{name}/{id}"),
            "LogStreamName": "DestinationDelivery",
        }},
    });
    merge(&mut configuration, input);
    configuration[STREAMS] = json!([{
        "StreamARN": arn,
        "StreamCreationTimestamp": created.0,
        "RecordConfiguration": input[STREAMS][0]["RecordConfiguration"],
    }]);

    let source = json!({"Incarnation": incarnation.0});
    let destination = DESTINATION.to_owned();
    Ok(Kind::Delivery { source, destination, configuration, encryption: Value::Null })
}

/// The configuration after an UpdateChannel whose input conforms to the model.
pub fn updated(job: &Job, input: &Value) -> Result<Kind, Invalid> {
    if input[S3].is_null() && input[LOGGING].is_null() {
        return Err(Invalid(format!("Either {S3} or {LOGGING} is required.")));
    }
    let mut kind = job.kind.clone();
    if let Kind::Delivery { configuration, .. } = &mut kind {
        merge(configuration, &json!({S3: input[S3], LOGGING: input[LOGGING]}));
    }
    Ok(kind)
}

/// The `ChannelDescription`, with its times in milliseconds.
pub fn describe(job: &Job, status: &str) -> Value {
    let (Kind::Delivery { configuration, .. } | Kind::Mapping { configuration }) = &job.kind;
    let reason = "The stream was deleted. Delete this channel and create a new one.";
    let mut description = json!({
        "ChannelARN": job.arn,
        "ChannelStatus": status,
        "ChannelStatusReason": (status == "FAILED").then_some(reason),
        "ChannelCreationTimestamp": job.created.0,
    });
    merge(&mut description, configuration);
    description
}

/// The `ChannelSummary`, with its times in milliseconds.
pub fn summarize(job: &Job, status: &str) -> Value {
    let description = describe(job, status);
    let only = |all: &Value, prefix: &str| {
        let members = all.as_object().cloned().unwrap_or_default().into_iter();
        members.filter(|(name, _)| name.starts_with(prefix)).collect::<Value>()
    };
    let mut summary = only(&description, "Channel");
    summary["ChannelDestinationType"] = "S3".into();
    summary["Streams"] = json!([only(&description[STREAMS][0], "Stream")]);
    summary
}

/// Whether a channel passes a `StreamFilter`, which may be null. Some SDKs send only the whole
/// seconds of a time.
pub fn passes(job: &Job, filter: &Value) -> bool {
    fn identity(stream: &Value) -> (Option<&str>, Option<u64>) {
        let arn = stream["StreamARN"].as_str().and_then(|it| it.splitn(3, ':').last());
        (arn, stream["StreamCreationTimestamp"].as_u64().map(|ms| ms / 1000))
    }
    let (Kind::Delivery { configuration, .. } | Kind::Mapping { configuration }) = &job.kind;
    let own = identity(&configuration[STREAMS][0]);
    filter
        .as_array()
        .is_none_or(|all| all.iter().map(identity).any(|it| it == own || it == (own.0, None)))
}

/// What a stored configuration means.
pub(crate) fn plan(configuration: &Value) -> Result<Delivery, Invalid> {
    let fields = Fields::new(configuration);
    let stream = Fields::new(&configuration[STREAMS][0]);
    let storage = fields.at(S3).at(STORAGE);
    let errors = fields.at(S3).at(DEAD_LETTERS);

    let last = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let source = stream.at("StreamARN").required()?;
    let role = last(fields.at("ServiceExecutionRoleARN").required()?);
    let stream_name = last(source);
    let names = [
        ("channel-name", fields.at("ChannelName").required()?),
        ("channel-id", fields.at("ChannelId").required()?),
        ("stream-name", stream_name.as_str()),
    ];

    let compression = storage.at("CompressionType").choice(&["NONE", "GZIP", "ZSTD"])?;
    let extension = match compression {
        "GZIP" => ".gz",
        "ZSTD" => ".zst",
        _ => "",
    };
    let class =
        storage.at("StorageClass").choice(&["STANDARD", "INTELLIGENT_TIERING", "GLACIER_IR"])?;
    let format = stream.at("RecordConfiguration").at("RecordFormatType");

    let channel = Channel {
        format: format.choice(&["JSON", "STRING", "BYTE_ARRAY"])?,
        compression,
        storage_class: (class != "STANDARD").then_some(class),
        template: Template::new(storage.at("OutputKeyTemplate").required()?, &names, extension)?,
        owner: storage.at("ExpectedBucketOwner").required()?.to_owned(),
        error_bucket: bucket_name(&errors.at("BucketARN"))?,
        error_owner: errors.at("ExpectedBucketOwner").required()?.to_owned(),
        error_prefix: Prefix::pair("", errors.at("ErrorOutputPrefix").required()?)?.1,
    };

    let key = fields.at("EncryptionConfiguration").at("KeyId");
    if key.text()?.is_some_and(|it| it.ends_with("aws/kinesis")) {
        return Err(key.invalid("must be a customer managed key, not aws/kinesis"));
    }
    let kms_key = key.is_set().then(|| kms_arn(&key)).transpose()?;

    let prefix = Prefix::literal(channel.template.fixed_part());
    Ok(Delivery {
        source: Some((source.to_owned(), role.clone())),
        role,
        buffer_bytes: BUFFER_BYTES,
        buffer_time: Duration::from_secs(fields.at(S3).at(FRESHNESS).number(0..=900, 300)? as u64),
        transform: None,
        delimiter: if channel.format == "BYTE_ARRAY" { Vec::new() } else { vec![b'\n'] },
        target: Target::Bucket(None),
        bucket: Bucket {
            name: bucket_name(&storage.at("BucketARN"))?,
            error_prefix: prefix.clone(),
            prefix,
            is_gzip: compression == "GZIP",
            extension: None,
            kms_key,
        },
        backup: None,
        processing: Processing::default(),
        channel: Some(channel),
    })
}

/// Sets the members of `changes`, at any depth, and keeps the others.
fn merge(value: &mut Value, changes: &Value) {
    match changes {
        Value::Null => {}
        Value::Object(members) if value.is_object() => {
            members.iter().for_each(|(name, change)| merge(&mut value[name], change));
        }
        _ => *value = changes.clone(),
    }
}
