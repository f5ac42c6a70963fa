//! The lease table of a KCL application, from KCL 1 to 3.5: decodes its items, and makes the calls
//! that change them.
//!
//! Pure. Items come from applications and may contain anything. Must not know who makes the calls.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tristream_proto::domain::{HashKeyRange, Shard, ShardId, Timestamp};
use tristream_state::metadata::Stream;
use tristream_tables::Call;

use super::Table;
use super::progress::{Checkpoint, Lease, Leases};
use crate::consumer_groups::items::Target;

/// The hash key by which a lease table is recognized.
pub(super) const KEY: &str = "leaseKey";
/// The tables that KCL 3 creates beside the lease table: the suffix of each name, and its hash key.
pub(super) const AUXILIARY: [(&str, &str); 2] =
    [("-WorkerMetricStats", "wid"), ("-CoordinatorState", "key")];
/// An attribute of our own, which the KCL ignores: see `Lease::owner_removed`.
const OWNER_REMOVED: &str = "tristreamOwnerRemovedAt";
/// Longer owners and checkpoints are truncated.
const TEXT_CHARS_MAX: usize = 256;
const TRANSACTION_ITEMS_MAX: usize = 100;

/// The leases of a table, by the stream that they name.
pub(super) type Streams = BTreeMap<Option<String>, Leases>;

/// Adds an item, unless it is not the lease of a shard. KCL 3.5 keeps other entities in the same
/// table.
pub(super) fn add(streams: &mut Streams, item: &Value) {
    let text = |name: &str| item[name]["S"].as_str().filter(|text| !text.is_empty());
    let number = |name: &str| item[name]["N"].as_str()?.parse::<u64>().ok();
    let cut = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect::<String>();
    let Some(key) = text(KEY) else { return };
    let is_lease = text("entityType").is_none_or(|it| it == "LEASE");
    if !is_lease {
        return;
    }

    let (stream_id, shard) = key.rsplit_once(':').map_or((None, key), |(id, it)| (Some(id), it));
    let Some(id) = ShardId::parse_lenient(shard).filter(|id| id.to_string() == shard) else {
        return;
    };
    let hash_key = |name| text(name)?.parse().ok();
    let range = hash_key("startingHashKey").zip(hash_key("endingHashKey"));
    let lease = Lease {
        // During a handoff, `leaseOwner` already names the next owner.
        owner: text("checkpointOwner").or(text("leaseOwner")).map(cut),
        checkpoint: cut(text("checkpoint").unwrap_or("?")).as_str().into(),
        sub_sequence_number: number("checkpointSubSequenceNumber").unwrap_or(0),
        counter: number("leaseCounter").unwrap_or(0),
        range: range.map(|(first, last)| HashKeyRange { first, last }),
        owner_removed: number(OWNER_REMOVED).map(Timestamp),
    };
    streams.entry(stream_id.map(str::to_owned)).or_default().insert(id, lease);
}

/// The account and the name in the stream id of a multi-stream lease.
pub(super) fn named_stream(stream_id: &str) -> (&str, &str) {
    let mut parts = stream_id.split(':');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// Whether the leases can belong to the stream, by their shards' indexes, ranges and creation
/// seconds.
pub(super) fn fit(leases: &Leases, stream: &Stream) -> bool {
    let free_index = std::cell::LazyCell::new(|| stream.free_index());
    leases.iter().all(|(id, lease)| {
        let created = match lease.checkpoint {
            Checkpoint::After(number) => Some(number.creation_second),
            _ => None,
        };
        match stream.map.get(*id) {
            Some(shard) => {
                lease.range.is_none_or(|range| range == shard.range)
                    && created.is_none_or(|second| second == shard.creation_second)
            }
            // The shard may have expired.
            None => {
                id.index() < *free_index
                    && created.is_none_or(|second| second + 1 >= stream.created.seconds())
            }
        }
    })
}

impl Table {
    pub(super) fn call(&self, operation: &str, body: &Value) -> Call {
        Call {
            account: self.account.clone(),
            region: self.region.clone(),
            operation: operation.to_owned(),
            body: body.to_string().into(),
            is_internal: false,
        }
    }

    /// The transactions that move checkpoints, to be run in order. Each lease loses its owners, and
    /// its counter rises, so that the worker that held it can neither renew it nor write a
    /// checkpoint. Missing leases are created.
    pub(super) fn seek(
        &self,
        stream_id: Option<&str>,
        moves: &[(&Shard, Target)],
        shards: &[Shard],
        owner_removed: impl Fn(ShardId) -> Option<Timestamp>,
    ) -> Vec<Call> {
        let mut children = BTreeMap::<ShardId, Vec<ShardId>>::new();
        for shard in shards {
            shard.parents.iter().for_each(|it| children.entry(*it).or_default().push(shard.id));
        }
        let update = |&(shard, target): &(&Shard, Target)| {
            let children = if target == Target::Ended { children.get(&shard.id) } else { None };
            let attributes = [
                ("checkpoint", Some(text(Checkpoint::of_target(shard, target)))),
                ("checkpointSubSequenceNumber", Some(number(0))),
                ("ownerSwitchesSinceCheckpoint", Some(number(0))),
                ("startingHashKey", Some(text(shard.range.first))),
                ("endingHashKey", Some(text(shard.range.last))),
                ("parentShardId", id_set(&shard.parents)),
                ("childShardIds", children.and_then(|ids| id_set(ids))),
                ("streamName", stream_id.map(text)),
                ("shardId", stream_id.map(|_| text(shard.id))),
                (OWNER_REMOVED, owner_removed(shard.id).map(|time| number(time.0))),
                ("leaseOwner", None),
                ("checkpointOwner", None),
                ("pendingCheckpoint", None),
                ("pendingCheckpointSubSequenceNumber", None),
                ("pendingCheckpointState", None),
            ];
            json!({ "Update": self.update(key(stream_id, shard.id), attributes) })
        };
        self.transactions(&moves.iter().map(update).collect::<Vec<_>>())
    }

    /// The transactions that delete the leases of one stream.
    pub(super) fn delete(&self, stream_id: Option<&str>, leases: &Leases) -> Vec<Call> {
        let delete =
            |id| json!({ "Delete": { "TableName": self.name, "Key": key(stream_id, id) } });
        self.transactions(&leases.keys().copied().map(delete).collect::<Vec<_>>())
    }

    /// Sets or removes attributes, and raises the counter.
    fn update(
        &self,
        key: Value,
        attributes: impl IntoIterator<Item = (&'static str, Option<Value>)>,
    ) -> Value {
        let mut set = Vec::new();
        let mut remove = Vec::new();
        let mut names = json!({});
        let mut values = json!({ ":one": number(1) });
        for (name, value) in attributes {
            names[format!("#{name}")] = name.into();
            match value {
                Some(value) => {
                    set.push(format!("#{name} = :{name}"));
                    values[format!(":{name}")] = value;
                }
                None => remove.push(format!("#{name}")),
            }
        }
        let set = set.join(", ");
        let remove = remove.join(", ");
        json!({
            "TableName": self.name,
            "Key": key,
            "UpdateExpression": format!("SET {set} REMOVE {remove} ADD leaseCounter :one"),
            "ExpressionAttributeNames": names,
            "ExpressionAttributeValues": values,
        })
    }

    fn transactions(&self, actions: &[Value]) -> Vec<Call> {
        let call = |items| self.call("TransactWriteItems", &json!({ "TransactItems": items }));
        actions.chunks(TRANSACTION_ITEMS_MAX).map(call).collect()
    }
}

fn key(stream_id: Option<&str>, shard: ShardId) -> Value {
    json!({ KEY: text(stream_id.map_or_else(|| shard.to_string(), |id| format!("{id}:{shard}"))) })
}

fn text(value: impl ToString) -> Value {
    json!({ "S": value.to_string() })
}

fn number(value: u64) -> Value {
    json!({ "N": value.to_string() })
}

/// DynamoDB has no empty sets.
fn id_set(ids: &[ShardId]) -> Option<Value> {
    let ids: Vec<String> = ids.iter().map(ShardId::to_string).collect();
    (!ids.is_empty()).then(|| json!({ "SS": ids }))
}
