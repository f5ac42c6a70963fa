//! `tristream stream settings`: shows and changes the settings of a stream.
//!
//! Invariant: a setting that already has the requested value causes no call, because some changes
//! are limited per day.

use clap::ValueEnum;
use serde_json::{Value, json};
use tristream_client::Client;
use tristream_proto::domain::StreamName;

use super::api::{Stream, items, text};
use super::print_fields;
use super::reshard::Mode;
use crate::when;

/// The shard-level metrics of the Kinesis API.
const METRICS: [&str; 7] = [
    "IncomingBytes",
    "IncomingRecords",
    "OutgoingBytes",
    "OutgoingRecords",
    "WriteProvisionedThroughputExceeded",
    "ReadProvisionedThroughputExceeded",
    "IteratorAgeMilliseconds",
];

const HELP: &str = "\
The changes are made one after another. If one fails, the earlier ones remain.

Examples:
  tristream stream settings orders
  tristream stream settings orders --retention 7d --metrics all";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Name of the stream.
    name: StreamName,
    #[command(flatten)]
    settings: Settings,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The flags that change a setting.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(super) struct Settings {
    /// How the number of shards is managed.
    #[arg(long)]
    pub(super) mode: Option<Mode>,
    /// How long records are kept, from 24h to 365d. Shortening it deletes older records.
    #[arg(long, value_name = "TIME", value_parser = hours)]
    retention: Option<u64>,
    /// Largest record in KiB, from 1024 to 10240.
    #[arg(long, value_name = "KIB", value_parser = clap::value_parser!(u32).range(1024..=10_240))]
    max_record_size: Option<u32>,
    /// KMS key ID with which to encrypt new records, or `off`.
    #[arg(long, value_name = "KEY|off")]
    encryption: Option<String>,
    /// Shard-level metrics to report, separated by commas, such as IncomingBytes; or `all` or
    /// `none`.
    #[arg(long, value_name = "LIST", value_parser = metrics)]
    metrics: Option<Metrics>,
    /// What chooses the shard of a record in an on-demand stream.
    #[arg(long)]
    distribution: Option<Distribution>,
    /// MiB per second for which an on-demand stream always has enough shards. Requires `tristream
    /// stream account --commitment on`.
    #[arg(long, value_name = "MIB")]
    warm_throughput: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Distribution {
    /// The record's partition key.
    PartitionKey,
    /// The node, regardless of the key.
    Auto,
}

/// A subset of [`METRICS`], in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Metrics(Vec<&'static str>);

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let stream = Stream::find(client, &args.name, !args.settings.is_empty()).await?;
    let summary = if args.settings.is_empty() {
        stream.summary().await?
    } else {
        args.settings.apply(&stream).await?
    };
    let fields = [
        ("name", json!(stream.name.as_str())),
        ("arn", summary["StreamARN"].clone()),
        ("status", summary["StreamStatus"].clone()),
        ("mode", summary["StreamModeDetails"]["StreamMode"].clone()),
        ("open_shards", summary["OpenShardCount"].clone()),
        ("consumers", summary["ConsumerCount"].clone()),
        ("retention_hours", summary["RetentionPeriodHours"].clone()),
        ("max_record_size_kib", summary["MaxRecordSizeInKiB"].clone()),
        ("encryption_key", summary["KeyId"].clone()),
        ("metrics", json!(enabled_metrics(&summary))),
        ("distribution", summary["RecordDistributionStrategy"].clone()),
        ("warm_throughput_mib", summary["WarmThroughput"]["TargetMiBps"].clone()),
    ];
    print_fields(&fields, args.json)
}

impl Settings {
    pub(super) fn is_empty(&self) -> bool {
        *self == Settings::default()
    }

    /// Makes the changes, each once the stream is ACTIVE. Returns the summary of the stream after
    /// the last one.
    pub(super) async fn apply(&self, stream: &Stream) -> anyhow::Result<Value> {
        let mut summary = stream.wait(&["ACTIVE"]).await?;
        for (operation, mut input) in self.calls(&summary) {
            input["StreamARN"] = summary["StreamARN"].clone();
            stream.api.call(operation, input).await?;
            summary = stream.wait(&["ACTIVE"]).await?;
        }
        Ok(summary)
    }

    /// The operations that give a stream with this summary the requested settings.
    fn calls(&self, now: &Value) -> Vec<(&'static str, Value)> {
        let mut calls = Vec::new();
        let hours_now = now["RetentionPeriodHours"].as_u64().unwrap_or_default();
        if let Some(hours) = self.retention.filter(|hours| *hours != hours_now) {
            let operation = if hours > hours_now {
                "IncreaseStreamRetentionPeriod"
            } else {
                "DecreaseStreamRetentionPeriod"
            };
            calls.push((operation, json!({ "RetentionPeriodHours": hours })));
        }

        if let Some(kib) = self.max_record_size.filter(|kib| now["MaxRecordSizeInKiB"] != *kib) {
            calls.push(("UpdateMaxRecordSize", json!({ "MaxRecordSizeInKiB": kib })));
        }

        let key_now = now["KeyId"].as_str().unwrap_or("off");
        if let Some(key) = self.encryption.as_deref().filter(|key| *key != key_now) {
            let (operation, key) = match key {
                "off" => ("StopStreamEncryption", key_now),
                key => ("StartStreamEncryption", key),
            };
            calls.push((operation, json!({ "EncryptionType": "KMS", "KeyId": key })));
        }

        if let Some(Metrics(wanted)) = &self.metrics {
            let enabled = enabled_metrics(now);
            for (operation, on) in
                [("EnableEnhancedMonitoring", true), ("DisableEnhancedMonitoring", false)]
            {
                let is_on = |name: &str| enabled.iter().any(|other| other == name);
                let changes = |name: &&str| wanted.contains(name) == on && is_on(name) != on;
                let names: Vec<&str> = METRICS.into_iter().filter(changes).collect();
                if !names.is_empty() {
                    calls.push((operation, json!({ "ShardLevelMetrics": names })));
                }
            }
        }

        let strategy_now = now["RecordDistributionStrategy"].as_str();
        let strategy = self.distribution.map(|distribution| match distribution {
            Distribution::PartitionKey => "USER_PARTITION_KEY",
            Distribution::Auto => "AUTO",
        });
        if let Some(new) =
            strategy.filter(|new| *new != strategy_now.unwrap_or("USER_PARTITION_KEY"))
        {
            let input = json!({ "RecordDistributionStrategy": new });
            calls.push(("UpdateStreamRecordDistributionStrategy", input));
        }

        let warm_now = now["WarmThroughput"]["TargetMiBps"].as_u64().unwrap_or_default();
        if let Some(mib) = self.warm_throughput.filter(|mib| u64::from(*mib) != warm_now) {
            calls.push(("UpdateStreamWarmThroughput", json!({ "WarmThroughputMiBps": mib })));
        }

        let mode_now = &now["StreamModeDetails"]["StreamMode"];
        if let Some(mode) = self.mode.filter(|mode| mode_now != mode.api_name()) {
            // The two previous settings can be changed only while the stream is on-demand.
            let at = if mode == Mode::OnDemand { 0 } else { calls.len() };
            let input = json!({ "StreamModeDetails": { "StreamMode": mode.api_name() } });
            calls.insert(at, ("UpdateStreamMode", input));
        }

        calls
    }
}

fn enabled_metrics(summary: &Value) -> Vec<String> {
    items(&summary["EnhancedMonitoring"][0]["ShardLevelMetrics"]).iter().map(text).collect()
}

/// Parses a retention period such as `48h` or `7d` into hours.
fn hours(text: &str) -> Result<u64, String> {
    let seconds = when::duration(text).map(|time| time.as_secs());
    let hours = seconds.filter(|seconds| seconds % 3600 == 0).map(|seconds| seconds / 3600);
    let hours = hours.filter(|hours| (24..=365 * 24).contains(hours));
    hours.ok_or_else(|| "expected whole hours or days from 24h to 365d, such as 48h".to_owned())
}

fn metrics(text: &str) -> Result<Metrics, String> {
    let words: Vec<&str> = text.split(',').map(str::trim).collect();
    let has = |name: &str| words.iter().any(|word| word.eq_ignore_ascii_case(name));
    let is_known = |word: &&str| METRICS.iter().any(|name| word.eq_ignore_ascii_case(name));
    match words.len() {
        1 if has("all") => Ok(Metrics(METRICS.to_vec())),
        1 if has("none") => Ok(Metrics(Vec::new())),
        _ if words.iter().all(is_known) => {
            Ok(Metrics(METRICS.into_iter().filter(|name| has(name)).collect()))
        }
        _ => Err(format!("expected all, none, or some of {}", METRICS.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn settings_that_already_hold_cause_no_call() {
        let now = json!({
            "StreamModeDetails": { "StreamMode": "PROVISIONED" },
            "RetentionPeriodHours": 48,
            "MaxRecordSizeInKiB": 1024,
            "EnhancedMonitoring": [{ "ShardLevelMetrics": ["IncomingBytes"] }],
        });
        let same = Settings {
            mode: Some(Mode::Provisioned),
            retention: Some(48),
            max_record_size: Some(1024),
            encryption: Some("off".to_owned()),
            metrics: metrics("incomingbytes").ok(),
            distribution: Some(Distribution::PartitionKey),
            warm_throughput: Some(0),
        };
        assert_eq!(same.calls(&now), []);
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_retention_period_is_never_rounded(count in 0..12_000u64, unit in 0..3usize) {
            let (unit, minutes) = [('m', 1), ('h', 60), ('d', 1440)][unit];
            let minutes = count * minutes;
            let is_valid = minutes % 60 == 0 && (1440..=525_600).contains(&minutes);
            prop_assert_eq!(hours(&format!("{count}{unit}")).ok(), is_valid.then_some(minutes / 60));
        }

        #[test]
        fn a_list_of_metrics_is_accepted_only_whole(
            names in prop::sample::subsequence(METRICS.to_vec(), 1..=7),
            other in "all|none|[a-z]{0,5}",
        ) {
            let text = names.iter().rev().copied().collect::<Vec<_>>().join(", ");
            let with_other = format!("{text},{other}");
            prop_assert!(metrics(&with_other).is_err());
            prop_assert_eq!(metrics(&text), Ok(Metrics(names)));
        }
    }
}
