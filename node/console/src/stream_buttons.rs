//! What the console's buttons do to streams: create, delete, put, split, merge, scale.
//!
//! Invariants: each does what the command beside the button does, under the same limits, and once
//! for each click. Must not decide what may be changed: the metadata group does.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_proto::domain::limits::{PARTITION_KEY_CHARS_MAX, RECORD_BYTES_DEFAULT};
use tristream_proto::domain::{
    CallId, HashKey, Incarnation, Origin, PartitionKey, Record, SequenceNumber, Shard, ShardId,
    StreamName,
};
use tristream_router::{Error, judge};
use tristream_services::stream_admin::{NewStream, StreamAdmin};
use tristream_state::metadata::{self, Attempt, Command, Stream, StreamMode, View};

use super::{Click, Console};

const DEADLINE: Duration = Duration::from_secs(10);

/// A change of a stream.
#[derive(Debug, Deserialize)]
pub struct Change {
    stream: StreamName,
    /// That of the stream which the page showed. A later stream of this name is left alone.
    incarnation: Option<Incarnation>,
    #[serde(flatten)]
    what: Action,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
enum Action {
    Create { shards: NonZeroU32 },
    Delete,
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
            Action::Delete => "kinesis:DeleteStream",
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
            Action::Delete | Action::Put { .. } => json!({}),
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

    /// The same on every node and in every attempt of the click.
    fn call(&self, click: &Click) -> CallId {
        let content = format!("{self:?}");
        CallId::of_invocation("console", Incarnation(0), click.as_str(), content.as_bytes())
    }

    /// Its stream, if that is what was `found` under its name.
    fn meant(&self, found: Option<&Arc<Stream>>) -> Result<Arc<Stream>, Error> {
        let is_meant = |stream: &&Arc<Stream>| {
            self.incarnation.is_none_or(|incarnation| incarnation == stream.incarnation)
        };
        found.filter(is_meant).cloned().ok_or_else(|| Error::StreamNotFound(self.stream.clone()))
    }

    fn stream_in(&self, view: &View) -> Result<Arc<Stream>, Error> {
        self.meant(view.streams.get(&self.stream))
    }
}

impl Console {
    /// Makes a change, or begins it. A put gives the number of its record. Any request may be a
    /// repetition, because a browser does not mark those.
    #[boxed]
    pub async fn change(
        &self,
        change: Change,
        click: &Click,
    ) -> Result<Option<SequenceNumber>, Error> {
        let call = change.call(click);
        if let Action::Put { key, data } = &change.what {
            return self.put(&change, record(key, data, call)?).await;
        }

        let attempt = Attempt { call, is_retry: true, number: None, has_unique_id: false };
        let admin = self.parts.handles.admin.for_attempt(attempt);
        let result = self.change_metadata(&admin, &change).await;

        // What an earlier attempt has changed can make this one fail before it is proposed.
        let router = &self.parts.handles.router;
        let was_done = router.view().recent.call(call, router.now()).is_some();
        if was_done { Ok(None) } else { result.map(|()| None) }
    }

    /// Fails if the cluster would refuse this split or merge now. Changes nothing.
    #[boxed]
    pub async fn check_reshard(&self, change: &Change) -> Result<(), Error> {
        let router = &self.parts.handles.router;
        let view = router.confirmed_view().await?;
        let stream = change.stream_in(&view)?;

        let name = stream.name.clone();
        let incarnation = stream.incarnation;
        let now = router.now();
        let while_updating = false;
        let command = match change.what {
            Action::Split { shard } => {
                let at = middle_of(&stream, shard)?;
                Command::SplitShard { name, incarnation, shard, at, now, while_updating }
            }
            Action::Merge { shard, adjacent } => {
                let [shard, adjacent] = lower_first(&stream, shard, adjacent)?;
                Command::MergeShards { name, incarnation, shard, adjacent, now, while_updating }
            }
            _ => return Err(Error::Invalid("only a split or a merge can be checked".to_owned())),
        };

        let (_, outcome) = metadata::apply(&view, &command);
        judge(outcome, stream.name.clone())
    }

    async fn change_metadata(&self, admin: &StreamAdmin, change: &Change) -> Result<(), Error> {
        let view = self.parts.handles.router.confirmed_view().await?;
        match change.what {
            Action::Create { shards } => {
                let stream = NewStream {
                    name: change.stream.clone(),
                    shard_count: shards.get(),
                    mode: StreamMode::Provisioned,
                    record_bytes_max: RECORD_BYTES_DEFAULT,
                    tags: BTreeMap::new(),
                    settings: admin.settings_at_first(),
                };
                admin.create_stream(stream, DEADLINE).await
            }
            Action::Delete => {
                let stream = change.stream_in(&view)?;
                check_no_queue(&view, &stream)?;
                admin.delete_stream(&stream, DEADLINE).await
            }
            Action::Split { shard } => {
                let stream = change.stream_in(&view)?;
                admin.split_shard(&stream, shard, middle_of(&stream, shard)?, DEADLINE).await
            }
            Action::Merge { shard, adjacent } => {
                let stream = change.stream_in(&view)?;
                let [lower, upper] = lower_first(&stream, shard, adjacent)?;
                admin.merge_shards(&stream, lower, upper, DEADLINE).await
            }
            Action::Scale { shards } => {
                let stream = change.stream_in(&view)?;
                admin.update_shard_count(&stream, shards.get(), DEADLINE).await
            }
            Action::Put { .. } => unreachable!("a put does not change the metadata"),
        }
    }

    async fn put(&self, change: &Change, record: Record) -> Result<Option<SequenceNumber>, Error> {
        let handles = &self.parts.handles;
        let found = handles.router.stream(&change.stream).await?;
        let stream = change.meant(found.as_ref())?;

        let mut outcomes = handles.puts.put_again(&stream, vec![record], DEADLINE, false).await;
        let number = outcomes.pop().transpose()?;
        if let Some(number) = number
            && let Ok(replica) = self.replica(&stream, number.shard).await
        {
            // The page shows it next, probably from this replica.
            replica.wait_applied(number.position().index, DEADLINE).await;
        }
        Ok(number)
    }
}

fn record(key: &str, data: &str, call: CallId) -> Result<Record, Error> {
    let partition_key = PartitionKey::new(key).ok_or_else(|| {
        Error::Invalid(format!("a partition key has 1 to {PARTITION_KEY_CHARS_MAX} characters"))
    })?;
    let origin = Some(Origin::new(call, 0));
    Ok(Record { partition_key, explicit_hash_key: None, data: data.to_owned().into(), origin })
}

fn shard_of(stream: &Stream, id: ShardId) -> Result<&Shard, Error> {
    stream.map.get(id).ok_or(Error::NoShard(id))
}

fn middle_of(stream: &Stream, id: ShardId) -> Result<HashKey, Error> {
    Ok(shard_of(stream, id)?.range.middle())
}

/// A merge names the shard with the lower hash keys first.
fn lower_first(stream: &Stream, one: ShardId, other: ShardId) -> Result<[ShardId; 2], Error> {
    let mut shards = [shard_of(stream, one)?, shard_of(stream, other)?];
    shards.sort_by_key(|shard| shard.range.first);
    Ok(shards.map(|shard| shard.id))
}

/// The metadata group refuses this too, but without naming the queue.
fn check_no_queue(view: &View, stream: &Stream) -> Result<(), Error> {
    let Some(queue) = view.queues_of(&stream.name).next() else { return Ok(()) };
    Err(Error::Invalid(format!(
        "stream {} has the queue {}: delete that first with DeleteQueue",
        stream.name, queue.name
    )))
}
