//! Remembers that records expired before a group had processed them, because its checkpoints show
//! that only until they move on.
//!
//! Each group with a gap has one note, in a table that belongs to no account. The tables' leader
//! writes it after a measurement, and a member of a native group with its next step. Invariants: a
//! note is replaced only by that of a later record, and a cluster without gaps writes nothing. Must
//! not know how a gap is shown.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use tristream_boxed::boxed;
use tristream_proto::domain::{Incarnation, SequenceNumber, ShardId};
use tristream_proto::wire::GroupLag;
use tristream_router::Error;
use tristream_state::shard::Summary;

use super::progress::{Checkpoint, Group, Source};
use crate::consumer_groups::items::{self, number, text};
use crate::consumer_groups::{ConsumerGroups, Member, store};
use crate::tables::Tables;

const TABLE: &str = "tristream.gaps";
/// The placeholder for the table's account and region.
const SCOPE: (&str, &str) = ("cluster", "cluster");
/// How often the session of a member looks for a note that no member has received.
const LOOK_PERIOD: Duration = Duration::from_secs(10);

/// By [`key`]: the last record that expired unread, and when that was noticed.
pub(super) type Notes = BTreeMap<String, (SequenceNumber, u64)>;

/// What one measurement saw of a group's unfinished shards.
pub(super) type Sights = BTreeMap<ShardId, Sight>;

#[derive(Clone, Debug, Default)]
pub(super) struct Sight {
    checkpoint: Checkpoint,
    last: Option<SequenceNumber>,
    last_expired: Option<SequenceNumber>,
}

impl Sight {
    pub(super) fn new(checkpoint: Option<&Checkpoint>, summary: &Summary) -> Sight {
        Sight {
            checkpoint: checkpoint.cloned().unwrap_or_default(),
            last: summary.last_sequence_number(),
            last_expired: summary.last_expired(),
        }
    }

    /// The last expired record after the checkpoint. A group at the trim horizon may be younger
    /// than the last expiry, so it has missed only what expired since it was seen there `before`.
    pub(super) fn missed(&self, before: Option<&Sight>) -> Option<SequenceNumber> {
        self.last_expired.filter(|last| match &self.checkpoint {
            Checkpoint::After(done) => done.position_after() <= last.position(),
            Checkpoint::TrimHorizon => before.is_some_and(|it| {
                it.checkpoint == self.checkpoint && it.last_expired < self.last_expired
            }),
            _ => false,
        })
    }
}

/// The newest record that a group has missed, including those of shards that expired between two
/// measurements.
pub(super) fn missed(group: &Group, before: &Sights, now: &Sights) -> Option<SequenceNumber> {
    let map = &group.stream()?.map;
    let gone = before.iter().filter(|(id, _)| map.get(**id).is_none()).filter_map(|(id, seen)| {
        let checkpoint = group.leases.get(id).map_or(&seen.checkpoint, |it| &it.checkpoint).clone();
        Sight { checkpoint, last: seen.last, last_expired: seen.last }.missed(Some(seen))
    });
    let present = now.iter().filter_map(|(id, sight)| sight.missed(before.get(id)));
    gone.chain(present).max_by_key(|last| last.record_second)
}

fn key(kind: &str, incarnation: Incarnation, name: &str) -> String {
    format!("{kind}/{incarnation}/{name}")
}

/// The key of the group's note, for each stream to which it may belong.
pub(super) fn keys(group: &Group) -> impl Iterator<Item = String> {
    let name = match &group.source {
        Source::Native { key, .. } => &key.name,
        Source::Kcl { .. } => &group.name,
    };
    group.streams.iter().map(|stream| key(group.kind(), stream.incarnation, name))
}

/// Adds the group's note to its measurement, unless that has found a later gap.
pub(super) fn with_note(mut lag: GroupLag, group: &Group, notes: &Notes) -> GroupLag {
    let found = lag.expired_unread.parse::<SequenceNumber>().map_or(0, |it| it.record_second);
    if let Some((last, time_ms)) = keys(group).find_map(|key| notes.get(&key))
        && last.record_second >= found
    {
        lag.expired_unread = last.to_string();
        lag.expired_unread_ms = *time_ms;
    }
    lag
}

pub(super) async fn load(tables: &Tables) -> Result<Notes, Error> {
    let mut notes = Notes::new();
    let add = |item: &Value| {
        let note = (last_of(item)?, item["time"]["N"].as_str()?.parse().ok()?);
        notes.insert(item["group"]["S"].as_str()?.to_owned(), note);
        Some(())
    };
    store::read(tables, SCOPE, "Scan", json!({ "TableName": TABLE }), add).await?;
    Ok(notes)
}

/// Writes a note. `is_told` means that a member knows of the gap. A failure must not stop the
/// group, so it is only logged.
pub(super) async fn note(tables: &Tables, key: &str, last: SequenceNumber, is_told: bool) -> bool {
    let table = json!({
        "TableName": TABLE,
        "AttributeDefinitions": [{ "AttributeName": "group", "AttributeType": "S" }],
        "KeySchema": [{ "AttributeName": "group", "KeyType": "HASH" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    let update = json!({
        "UpdateExpression": "SET #last = :last, #second = :second, #time = :time, #told = :told",
        "ConditionExpression": "attribute_not_exists(#second) OR #second < :second",
    });
    let values = json!({
        ":last": text(last),
        ":second": number(last.record_second),
        ":time": number(tables.router.now().0),
        ":told": { "BOOL": is_told },
    });
    let write = async {
        store::run(tables, items::call(SCOPE.0, SCOPE.1, "CreateTable", &table)).await?;
        call(tables, "UpdateItem", key, items::bind(update, &values)).await
    };
    let failed =
        |error: &Error| tracing::info!(key, %error, "cannot note that records expired unread");
    write.await.inspect_err(failed).is_ok()
}

pub(super) async fn forget(tables: &Tables, keys: Vec<String>) -> Result<(), Error> {
    for key in keys {
        call(tables, "DeleteItem", &key, json!({})).await?;
    }
    Ok(())
}

async fn call(
    tables: &Tables,
    operation: &str,
    key: &str,
    mut request: Value,
) -> Result<Option<Value>, Error> {
    request["TableName"] = TABLE.into();
    request["Key"] = json!({ "group": text(key) });
    store::run(tables, items::call(SCOPE.0, SCOPE.1, operation, &request)).await
}

/// Marks the note of this record as known to a member.
async fn mark_told(tables: &Tables, key: &str, last: SequenceNumber) -> Result<(), Error> {
    let update = json!({
        "UpdateExpression": "SET #told = :told",
        "ConditionExpression": "#last = :last",
    });
    let values = json!({ ":told": { "BOOL": true }, ":last": text(last) });
    call(tables, "UpdateItem", key, items::bind(update, &values)).await.map(drop)
}

fn last_of(item: &Value) -> Option<SequenceNumber> {
    item["last"]["S"].as_str()?.parse().ok()
}

impl ConsumerGroups {
    /// Notes that a member has skipped records up to `last`, because they had expired.
    #[boxed]
    pub async fn note_gap(&self, member: &Member, last: SequenceNumber) {
        let key = key("native", member.incarnation, &member.group);
        note(&self.inner.tables, &key, last, true).await;

        // The leader may have noted this gap first. After a failure, it is only reported again.
        let _ = mark_told(&self.inner.tables, &key, last).await;
    }

    /// Waits for a gap of which no member of the group has been told, and returns its last record.
    #[boxed]
    pub async fn untold_gap(&self, member: &Member) -> SequenceNumber {
        let tables = &self.inner.tables;
        let key = key("native", member.incarnation, &member.group);
        loop {
            if let Ok(Some(found)) = call(tables, "GetItem", &key, json!({})).await
                && found["Item"]["told"]["BOOL"] == false
                && let Some(last) = last_of(&found["Item"])
                && mark_told(tables, &key, last).await.is_ok()
            {
                return last;
            }
            sleep(LOOK_PERIOD).await;
        }
    }
}
