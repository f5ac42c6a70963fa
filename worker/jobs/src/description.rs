//! A destination's configuration as Firehose's API receives, updates and describes it.
//!
//! Invariant: secrets are removed before a configuration is stored. Workers have their own.

use serde_json::{Map, Value, json};

use crate::{Invalid, unsupported};

/// The supported destinations. The API has the members `…DestinationConfiguration`, `…Update` and
/// `…Description`.
pub(crate) const DESTINATIONS: [&str; 7] = [
    "ExtendedS3",
    "S3",
    "Amazonopensearchservice",
    "Elasticsearch",
    "Redshift",
    "Splunk",
    "HttpEndpoint",
];
/// The ID of the one destination of a delivery.
pub const DESTINATION_ID: &str = "destinationId-000000000001";
const SECRETS: [&str; 3] = ["Password", "HECToken", "AccessKey"];
/// Members for buckets in a configuration, an update and a description.
const BUCKETS: [[&str; 3]; 2] = [
    ["S3Configuration", "S3Update", "S3DestinationDescription"],
    ["S3BackupConfiguration", "S3BackupUpdate", "S3BackupDescription"],
];
/// The structures that an update changes member by member. Lists, maps and the structures of
/// mappings are replaced.
const MERGED: [&str; 19] = [
    "BufferingHints",
    "CloudWatchLoggingOptions",
    "CopyCommand",
    "DataFormatConversionConfiguration",
    "DocumentIdOptions",
    "DynamicPartitioningConfiguration",
    "EndpointConfiguration",
    "HiveJsonSerDe",
    "InputFormatConfiguration",
    "OpenXJsonSerDe",
    "OutputFormatConfiguration",
    "ParquetSerDe",
    "ProcessingConfiguration",
    "RequestConfiguration",
    "RetryOptions",
    "S3BackupConfiguration",
    "S3Configuration",
    "SchemaConfiguration",
    "SecretsManagerConfiguration",
];
/// Structures that hold one of two alternatives, and are merged too.
const CHOICES: [&str; 2] = ["Deserializer", "Serializer"];
/// An update that sets one of these removes the other.
const ALTERNATIVES: [[&str; 2]; 3] = [
    ["ClusterEndpoint", "DomainARN"],
    ["HiveJsonSerDe", "OpenXJsonSerDe"],
    ["OrcSerDe", "ParquetSerDe"],
];

/// The one destination of a request, without secrets. `suffix` is `Configuration` or `Update`.
pub fn destination(request: &Value, suffix: &str) -> Result<(String, Value), Invalid> {
    let suffix = format!("Destination{suffix}");
    let members = request.as_object().into_iter().flatten().filter(|(_, it)| !it.is_null());
    let found: Vec<_> =
        members.filter_map(|(name, it)| Some((name.strip_suffix(&suffix)?, it))).collect();
    let [(kind, Value::Object(members))] = found[..] else {
        return Err(Invalid("A delivery needs exactly one destination.".to_owned()));
    };
    if !DESTINATIONS.contains(&kind) {
        return unsupported(format!("the destination {kind}"));
    }
    let mut members = members.clone();
    BUCKETS.iter().for_each(|[stored, update, _]| rename(&mut members, update, stored));
    let mut configuration = Value::Object(members);
    remove_secrets(&mut configuration);
    // The plain S3 destination is a subset of the extended one.
    Ok((if kind == "S3" { "ExtendedS3" } else { kind }.to_owned(), configuration))
}

/// Applies an update, which keeps the members that it does not name.
pub fn update(configuration: &mut Value, update: Value) {
    let (Value::Object(members), Value::Object(changes)) = (configuration, update) else { return };
    for (one, other) in ALTERNATIVES.into_iter().flat_map(|[a, b]| [(a, b), (b, a)]) {
        if changes.get(one).is_some_and(|value| !value.is_null() && *value != "") {
            members.remove(other);
        }
    }
    for (name, value) in changes.into_iter().filter(|(_, value)| !value.is_null()) {
        let is_merged = value.is_object() && MERGED.iter().chain(&CHOICES).any(|it| *it == name);
        match members.get_mut(&name).filter(|old| is_merged && old.is_object()) {
            Some(old) => self::update(old, value),
            None => drop(members.insert(name, value)),
        }
    }
}

/// The `DestinationDescription`, with the defaults that AWS fills in.
pub fn describe(kind: &str, configuration: &Value) -> Value {
    let mut members = configuration.as_object().cloned().unwrap_or_default();
    for [stored, _, described] in BUCKETS {
        if let Some(Value::Object(bucket)) = members.remove(stored) {
            members.insert(described.to_owned(), with_defaults(bucket, "S3").into());
        }
    }
    let members = with_defaults(members, kind);
    let mut description = json!({"DestinationId": DESTINATION_ID});
    if kind == "ExtendedS3" {
        let plain = ["RoleARN", "BucketARN", "Prefix", "ErrorOutputPrefix"];
        let mut subset = members.clone();
        let defaults = defaults("S3");
        subset.retain(|name, _| plain.contains(&name.as_str()) || defaults.get(name).is_some());
        description["S3DestinationDescription"] = subset.into();
    }
    description[format!("{kind}DestinationDescription")] = members.into();
    description
}

/// The members that have a default.
pub(crate) fn defaults(kind: &str) -> Value {
    let hints = |seconds| json!({"SizeInMBs": 5, "IntervalInSeconds": seconds});
    let retry = |seconds| json!({"DurationInSeconds": seconds});
    let mut defaults = match kind {
        "S3" | "ExtendedS3" => json!({
            "BufferingHints": hints(300),
            "CompressionFormat": "UNCOMPRESSED",
            "EncryptionConfiguration": {"NoEncryptionConfig": "NoEncryption"},
        }),
        "Redshift" => json!({"RetryOptions": retry(3600), "S3BackupMode": "Disabled"}),
        "Splunk" => json!({
            "BufferingHints": hints(60),
            "RetryOptions": retry(300),
            "HECAcknowledgmentTimeoutInSeconds": 180,
            "S3BackupMode": "FailedEventsOnly",
        }),
        "HttpEndpoint" => json!({
            "BufferingHints": hints(300),
            "RetryOptions": retry(300),
            "S3BackupMode": "FailedDataOnly",
        }),
        _ => json!({
            "BufferingHints": hints(300),
            "RetryOptions": retry(300),
            "IndexRotationPeriod": "OneDay",
            "S3BackupMode": "FailedDocumentsOnly",
        }),
    };

    defaults["CloudWatchLoggingOptions"] = json!({"Enabled": false});
    if kind == "ExtendedS3" {
        defaults["S3BackupMode"] = "Disabled".into();
    }
    defaults
}

fn with_defaults(members: Map<String, Value>, kind: &str) -> Map<String, Value> {
    let mut all = defaults(kind);
    update(&mut all, members.into());
    all.as_object().cloned().unwrap_or_default()
}

fn rename(members: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = members.remove(from) {
        members.insert(to.to_owned(), value);
    }
}

fn remove_secrets(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|name, _| !SECRETS.contains(&name.as_str()));
        members.values_mut().for_each(remove_secrets);
    }
}
