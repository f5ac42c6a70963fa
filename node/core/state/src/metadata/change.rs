//! The changes of a stream's settings, as `Command::ChangeStream` carries them.
//!
//! An on-disk format like the commands (`command.rs`). Each change says what becomes different, not
//! what the whole is then: so two users who change different tags at the same time both get what
//! they asked for.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::data_keys::StoredKey;
use super::settings::{Distribution, ShardMetric};
use super::view::Stream;

/// A change of a stream's settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// Adds, replaces and removes tags.
    Tags {
        /// Id of the consumer whose tags they are; those of the stream when absent.
        consumer: Option<u64>,
        /// The tags to add or replace.
        set: BTreeMap<String, String>,
        /// The keys to remove. Those that are not there are left out.
        remove: BTreeSet<String>,
    },
    /// Sets or removes the resource policy.
    Policy {
        /// Id of the consumer whose policy it is; that of the stream when absent.
        consumer: Option<u64>,
        /// The policy, or `None` to remove it.
        text: Option<String>,
    },
    /// Keeps records for this long.
    Retention {
        /// 24 to 8,760.
        hours: u32,
    },
    /// Like `Retention`, but refused if it would shorten the period.
    IncreaseRetention {
        /// 24 to 8,760.
        hours: u32,
    },
    /// Like `Retention`, but refused if it would lengthen the period.
    DecreaseRetention {
        /// 24 to 8,760.
        hours: u32,
    },
    /// Sets the size of the largest record.
    RecordSize {
        /// Data and key.
        bytes_max: usize,
    },
    /// Tells more or fewer metrics of each shard.
    ShardMetrics {
        /// From now on told.
        enable: BTreeSet<ShardMetric>,
        /// From now on not told.
        disable: BTreeSet<ShardMetric>,
    },
    /// Notes whether users want records encrypted.
    Encryption {
        /// With which key; `None` for not at all.
        key: Option<String>,
    },
    /// Encrypts new records with a new data key. Refused unless its epoch is the next one.
    AddDataKey {
        /// The key as users name it.
        key_id: String,
        /// The data key.
        key: StoredKey,
        /// The epochs that no record needs any more.
        drop: Vec<u32>,
        /// Whether it only serves a setting that was noted earlier. Then it has no effect if that
        /// was changed since.
        is_automatic: bool,
    },
    /// Lets leaders store records in the clear, because every node has seen that encryption is off.
    EndEncryption {
        /// The newest epoch at that time. The change has no effect if there is a newer one.
        epoch: u32,
    },
    /// Changes who decides the shard of a record.
    Distribution {
        /// Who.
        distribution: Distribution,
    },
    /// Sets the throughput that the stream is to take at once.
    WarmThroughput {
        /// MiB per second.
        mib_per_second: u32,
    },
    /// Registers a consumer.
    Register {
        /// Its name: of no other consumer of the stream.
        consumer: String,
        /// Its labels.
        tags: BTreeMap<String, String>,
    },
    /// Removes a consumer.
    Deregister {
        /// Its id.
        consumer: u64,
    },
}

impl Change {
    /// Refuses, in AWS's words, a retention period that is on the wrong side of the stream's
    /// current one.
    pub fn check_direction(&self, stream: &Stream) -> Result<(), String> {
        let current = stream.retention_hours;
        let (hours, side, other) = match *self {
            Change::IncreaseRetention { hours } if hours < current => {
                (hours, "shorter", "Decrease")
            }
            Change::DecreaseRetention { hours } if hours > current => (hours, "longer", "Increase"),
            _ => return Ok(()),
        };
        Err(format!(
            "Requested retention period ({hours} hours) for stream {} can not be {side} than existing retention period \
             ({current} hours). Use {other}RetentionPeriod API.",
            stream.name.plain()
        ))
    }
}
