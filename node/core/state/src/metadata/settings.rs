//! What users set on a stream beside its shards and its mode: tags of consumers, metrics, policies
//! and the like.
//!
//! An on-disk format, as a part of each stream (`view.rs`): fields are only ever added, with a
//! default. Must not know how they are changed (`apply/settings.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_proto::domain::Timestamp;

use super::data_keys::DataKeys;

/// The settings of a stream. The default is what a stream of an older program has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Whether only callers of its own account and region find the stream. Older programs told
    /// neither apart.
    pub regional: bool,
    /// Who decides the shard of a record.
    pub distribution: Distribution,
    /// The metrics that are told for each shard.
    pub shard_metrics: BTreeSet<ShardMetric>,
    /// The key with which users want records encrypted, as they named it.
    pub encryption_key: Option<String>,
    /// When encryption was changed, within the last 24 hours.
    pub encryption_changed: Vec<Timestamp>,
    /// The keys with which records are and were encrypted.
    #[serde(skip_serializing_if = "DataKeys::is_empty")]
    pub data_keys: DataKeys,
    /// The resource policy, as it was put.
    pub policy: Option<String>,
    /// The MiB per second that the stream is to take at once, if it was told.
    pub warm_mib_per_second: Option<u32>,
    /// The registered consumers, by name.
    pub consumers: Vec<Consumer>,
    /// Whether the stream holds the records of a DirectPut delivery. If this is absent, its name
    /// decides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_of_delivery: Option<bool>,
}

/// Who decides the shard of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Distribution {
    /// Its producer, by the partition key.
    #[default]
    UserPartitionKey,
    /// The node that gets the record.
    Auto,
}

/// A metric of a shard, under the name that CloudWatch gives it. In the order of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/operating/monitoring.md explains them")]
pub enum ShardMetric {
    IncomingBytes,
    IncomingRecords,
    OutgoingBytes,
    OutgoingRecords,
    WriteProvisionedThroughputExceeded,
    ReadProvisionedThroughputExceeded,
    IteratorAgeMilliseconds,
}

impl ShardMetric {
    /// All of them, in the order of the model.
    pub const ALL: [ShardMetric; 7] = [
        ShardMetric::IncomingBytes,
        ShardMetric::IncomingRecords,
        ShardMetric::OutgoingBytes,
        ShardMetric::OutgoingRecords,
        ShardMetric::WriteProvisionedThroughputExceeded,
        ShardMetric::ReadProvisionedThroughputExceeded,
        ShardMetric::IteratorAgeMilliseconds,
    ];

    /// CloudWatch's name.
    pub fn name(self) -> &'static str {
        match self {
            ShardMetric::IncomingBytes => "IncomingBytes",
            ShardMetric::IncomingRecords => "IncomingRecords",
            ShardMetric::OutgoingBytes => "OutgoingBytes",
            ShardMetric::OutgoingRecords => "OutgoingRecords",
            ShardMetric::WriteProvisionedThroughputExceeded => "WriteProvisionedThroughputExceeded",
            ShardMetric::ReadProvisionedThroughputExceeded => "ReadProvisionedThroughputExceeded",
            ShardMetric::IteratorAgeMilliseconds => "IteratorAgeMilliseconds",
        }
    }
}

/// A registered consumer of a stream, which may subscribe to its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// Its name: unique in the stream.
    pub name: String,
    /// Distinguishes it from earlier ones of the same name.
    pub id: u64,
    /// When it was registered.
    pub created: Timestamp,
    /// The user's labels.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Its resource policy, as it was put.
    #[serde(default)]
    pub policy: Option<String>,
}

impl Consumer {
    /// How far the clock of the node that registers a successor may be behind.
    const CLOCK_SKEW_MAX: Duration = Duration::from_millis(250);

    /// How long the consumer must still exist, if at all. Its ARN ends in the second of its
    /// registration, and the metadata forgets removed consumers. So it keeps its name until that
    /// second is over on every node, which gives a successor of the same name another ARN.
    pub fn removable_in(&self, now: Timestamp) -> Option<Duration> {
        let life_min = Duration::from_secs(1) + Consumer::CLOCK_SKEW_MAX;
        let removable = Timestamp(self.created.seconds() * 1000).after(life_min);
        // A clock that was set back must not prolong the wait.
        (now < removable).then(|| removable.since(now).min(life_min))
    }
}

/// An account's commitment to pay for a minimum throughput, on which AWS makes some settings
/// depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commitment {
    /// When it began.
    pub started: Timestamp,
    /// When it ends or ended, if the user has ended it.
    pub ends: Option<Timestamp>,
}

impl Commitment {
    /// The shortest commitment.
    pub const SHORTEST: Duration = Duration::from_secs(24 * 60 * 60);

    /// Whether it holds at this time.
    pub fn holds(&self, now: Timestamp) -> bool {
        self.ends.is_none_or(|ends| now < ends)
    }

    /// The earliest time at which it can end.
    pub fn earliest_end(&self) -> Timestamp {
        self.started.after(Commitment::SHORTEST)
    }
}

impl Settings {
    /// The consumer of this name.
    pub fn consumer(&self, name: &str) -> Option<&Consumer> {
        self.consumers.iter().find(|consumer| consumer.name == name)
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Settings::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_outlasts_the_second_in_its_arn() {
        let name = "c".to_owned();
        let tags = BTreeMap::new();
        let consumer = Consumer { name, id: 1, created: Timestamp(70_400), tags, policy: None };
        for (now, millis) in [
            (70_400, Some(850)),
            (71_000, Some(250)),
            (71_250, None),
            (99_000, None),
            (5_000, Some(1_250)),
        ] {
            let wait = consumer.removable_in(Timestamp(now));
            assert_eq!(wait, millis.map(Duration::from_millis), "at {now}");
        }
    }
}
