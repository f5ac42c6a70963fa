//! What the console's buttons do to streams: create, put, split, merge, scale.
//!
//! Invariant: each does what the command beside the button does, under the same limits. Must not
//! decide what may be changed: the metadata group does.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_proto::domain::limits::{PARTITION_KEY_CHARS_MAX, RECORD_BYTES_DEFAULT};
use tristream_proto::domain::{PartitionKey, Record, SequenceNumber, ShardId, StreamName};
use tristream_router::Error;
use tristream_services::stream_admin::NewStream;
use tristream_state::metadata::{Stream, StreamMode};

use super::Console;

const DEADLINE: Duration = Duration::from_secs(10);

/// A change of a stream.
#[derive(Debug, Deserialize)]
pub struct Change {
    stream: StreamName,
    #[serde(flatten)]
    what: Action,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
enum Action {
    Create { shards: NonZeroU32 },
    Put { key: String, data: String },
    Split { shard: ShardId },
    Merge { shard: ShardId, adjacent: ShardId },
    Scale { shards: NonZeroU32 },
}

impl Change {
    /// The action that it needs, and on which stream.
    pub fn permission(&self) -> (&'static str, &StreamName) {
        let action = match self.what {
            Action::Create { .. } => "kinesis:CreateStream",
            Action::Put { .. } => "kinesis:PutRecord",
            Action::Split { .. } => "kinesis:SplitShard",
            Action::Merge { .. } => "kinesis:MergeShards",
            Action::Scale { .. } => "kinesis:UpdateShardCount",
        };
        (action, &self.stream)
    }

    /// What the audit log says of it. That is never the key or the data of a record.
    pub fn parameters(&self) -> Value {
        let mut parameters = match self.what {
            Action::Create { shards } => json!({ "shardCount": shards }),
            Action::Put { .. } => json!({}),
            Action::Split { shard } => json!({ "shardToSplit": shard.to_string() }),
            Action::Merge { shard, adjacent } => json!({
                "shardToMerge": shard.to_string(),
                "adjacentShardToMerge": adjacent.to_string(),
            }),
            Action::Scale { shards } => json!({ "targetShardCount": shards }),
        };

        let (action, stream) = self.permission();
        parameters["action"] = json!(action);
        parameters["streamName"] = json!(stream);
        parameters
    }
}

impl Console {
    /// Makes a change, or begins it. A put gives the number of its record.
    #[boxed]
    pub async fn change(&self, change: Change) -> Result<Option<SequenceNumber>, Error> {
        let admin = &self.parts.handles.admin;
        let Change { stream: name, what } = change;
        match what {
            Action::Put { key, data } => return self.put(&name, &key, data).await,
            Action::Create { shards } => {
                let stream = NewStream {
                    name,
                    shard_count: shards.get(),
                    mode: StreamMode::Provisioned,
                    record_bytes_max: RECORD_BYTES_DEFAULT,
                    tags: BTreeMap::new(),
                    settings: admin.settings_at_first(),
                };
                admin.create_stream(stream, DEADLINE).await?;
            }
            Action::Split { shard } => {
                let stream = self.confirmed(name).await?;
                let at = stream.map.get(shard).ok_or(Error::NoShard(shard))?.range.middle();
                admin.split_shard(&stream, shard, at, DEADLINE).await?;
            }
            Action::Merge { shard, adjacent } => {
                let stream = self.confirmed(name).await?;
                admin.merge_shards(&stream, shard, adjacent, DEADLINE).await?;
            }
            Action::Scale { shards } => {
                let stream = self.confirmed(name).await?;
                admin.update_shard_count(&stream, shards.get(), DEADLINE).await?;
            }
        }
        Ok(None)
    }

    async fn confirmed(&self, name: StreamName) -> Result<Arc<Stream>, Error> {
        let view = self.parts.handles.router.confirmed_view().await?;
        view.streams.get(&name).cloned().ok_or(Error::StreamNotFound(name))
    }

    async fn put(
        &self,
        name: &StreamName,
        key: &str,
        data: String,
    ) -> Result<Option<SequenceNumber>, Error> {
        let partition_key = PartitionKey::new(key).ok_or_else(|| {
            Error::Invalid(format!("a partition key has 1 to {PARTITION_KEY_CHARS_MAX} characters"))
        })?;
        let record =
            Record { partition_key, explicit_hash_key: None, data: data.into(), origin: None };
        let stream = self.known_stream(name)?;
        let number =
            self.parts.handles.puts.put(&stream, vec![record], DEADLINE).await.pop().transpose()?;
        if let Some(number) = number
            && let Ok(replica) = self.replica(&stream, number.shard).await
        {
            // The page shows it next, from this replica.
            replica.wait_applied(number.position().index, DEADLINE).await;
        }
        Ok(number)
    }
}
