//! Moves back the checkpoints that lie beyond the records of their shards, after a restore or a
//! recovery has lost records.
//!
//! Pure. Invariants: no checkpoint moves forward, and one within its shard's records stays. Jobs
//! and cursors are native groups. Must not know why records were lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::table_group;
use bytes::Bytes;
use serde_json::{Value, json};
use tristream_proto::domain::{GroupId, RecordPosition, SequenceNumber, Shard, ShardId, Timestamp};
use tristream_state::metadata::{Stream, View};
use tristream_tables::{Call, Draft, Request};

use super::find::{list, prefer};
use super::progress::{Checkpoint, Lease, Leases};
use super::{Table, kcl};
use crate::consumer_groups::items::{self, Target};

/// The shards that may have lost records, each with the last record that it still has, if any.
pub type Ends = BTreeMap<GroupId, Option<SequenceNumber>>;

/// The changes to one table.
#[derive(Debug, Default)]
pub struct Clamp {
    /// The writes, to be run in order.
    pub calls: Vec<Call>,
    /// The groups that had read lost records, each as `GROUP on STREAM`.
    pub groups: BTreeSet<String>,
}

/// Clamps all tables in `rows`, which have the form of a backup. In `view`, the shards of `ends`
/// are closed. Returns the new rows, and [`Clamp::groups`] of all tables.
pub fn rows(rows: Bytes, view: &View, ends: &Ends) -> io::Result<(Bytes, BTreeSet<String>)> {
    table_group::offline::edit(rows, |rows| {
        let mut groups = BTreeSet::new();
        let all = run(rows, &items::call("", "", "ListAllTables", &json!({})))?;
        for found in list(&all["Tables"]) {
            let [account, region, name] =
                ["Account", "Region", "TableName"].map(|it| found[it].as_str().unwrap_or_default());
            let keys = list(&found["KeySchema"]).map(|key| &key["AttributeName"]);
            if name != items::TABLE && !keys.eq([kcl::KEY].map(Value::from).iter()) {
                continue;
            }
            let mut scan = json!({ "TableName": name });
            let mut content = Vec::new();
            loop {
                let page = run(rows, &items::call(account, region, "Scan", &scan))?;
                content.extend(list(&page["Items"]).cloned());
                let Some(last) = page.get("LastEvaluatedKey") else { break };
                scan["ExclusiveStartKey"] = last.clone();
            }
            let clamp = table((account, region, name), &content, view, ends);
            clamp.calls.iter().try_for_each(|call| run(rows, call).map(drop))?;
            groups.extend(clamp.groups);
        }
        Ok(groups)
    })
}

fn run(rows: &mut Draft<'_>, call: &Call) -> io::Result<Value> {
    let response = Request::parse(call).map_or_else(Ok, |it| it.run(rows, Timestamp::default()))?;
    if response.status != 200 {
        let why = String::from_utf8_lossy(&response.body);
        return Err(io::Error::other(format!("{} failed: {why}", call.operation)));
    }
    Ok(serde_json::from_slice(&response.body)?)
}

/// The changes to the table of native groups or to a KCL application's lease table, given its items
/// in DynamoDB's JSON.
pub fn table(
    (account, region, name): (&str, &str, &str),
    content: &[Value],
    view: &View,
    ends: &Ends,
) -> Clamp {
    let mut clamp = Clamp::default();
    if name == items::TABLE {
        let mut groups = BTreeMap::<items::Key, items::Group>::new();
        for item in content {
            if let Some(key) = items::Key::of_item(account, region, item) {
                groups.entry(key).or_default().add(item);
            }
        }
        groups.iter().for_each(|(key, group)| clamp.native(key, group, view, ends));
    } else {
        let table = Table { account: account.into(), region: region.into(), name: name.into() };
        let mut streams = kcl::Streams::new();
        content.iter().for_each(|item| kcl::add(&mut streams, item));
        for (id, leases) in &streams {
            if let Some(stream) = stream_of(&table, id.as_deref(), leases, view, ends) {
                clamp.kcl(&table, id.as_deref(), leases, stream, ends);
            }
        }
    }
    clamp
}

impl Clamp {
    /// The group's coordinator removes the items of unknown shards and streams by itself.
    fn native(&mut self, key: &items::Key, group: &items::Group, view: &View, ends: &Ends) {
        let (Some(stream), Some(instance)) = (key.stream_in(view), group.instance) else { return };
        let mut moves = Vec::new();
        let mut has_read = false;
        for (id, lease) in &group.leases {
            let furthest = lease.upto.map_or(lease.position, |(upto, _)| upto);
            if let Some((shard, end)) = end_of(stream, *id, ends)
                && furthest.position_after() > end
            {
                let at = Target::At(end.min(lease.position.position_after()));
                moves.push((shard, if lease.ended { Target::Ended } else { at }));
                has_read |= is_record(furthest);
            }
        }
        if has_read {
            self.groups.insert(format!("{} on {}", key.name, stream.name));
            self.calls.extend(key.fence_cursor(group));
        }
        self.calls.extend(key.seek(instance, &moves));
    }

    fn kcl(
        &mut self,
        table: &Table,
        id: Option<&str>,
        leases: &Leases,
        stream: &Stream,
        ends: &Ends,
    ) {
        // The metadata may have lost a reshard. The KCL then has to finish its parents again, to
        // find their new children.
        let closed = stream.map.shards().iter().filter(|it| !it.is_open()).map(|it| it.id).max();
        let mut lost = leases.clone();
        lost.retain(|id, _| stream.map.get(*id).is_none() && closed.is_some_and(|it| it < *id));
        let mut moves = Vec::new();
        let mut has_read = !lost.is_empty();
        for (id, lease) in leases {
            let Some((shard, end)) = end_of(stream, *id, ends) else { continue };
            let is_unleased = |child: &Shard| child.is_open() && !leases.contains_key(&child.id);
            match lease.checkpoint {
                Checkpoint::After(done) if done.position_after() > end => {
                    has_read |= is_record(done)
                }
                Checkpoint::ShardEnd
                    if !lost.is_empty() && stream.children_of(*id).all(is_unleased) => {}
                _ => continue,
            }
            moves.push((shard, Target::At(end)));
        }
        if has_read {
            self.groups.insert(format!("{} on {}", table.name, stream.name));
        }
        self.calls.extend(table.delete(id, &lost));
        self.calls.extend(table.seek(id, &moves, stream.map.shards(), |_| None));
    }
}

/// The stream whose ends apply to a KCL application. Single-stream leases can fit several streams
/// that were created in the same second. One that has records up to the checkpoints is then
/// preferred, and after it one that may have lost records, because repeating records does less harm
/// than a checkpoint beyond them.
fn stream_of<'a>(
    table: &Table,
    stream_id: Option<&str>,
    leases: &Leases,
    view: &'a View,
    ends: &Ends,
) -> Option<&'a Stream> {
    let named = stream_id.map(kcl::named_stream);
    let fits = |stream: &&Stream| {
        named.is_none_or(|(_, name)| name == stream.name.plain())
            && leases.keys().any(|id| stream.map.get(*id).is_some())
            && kcl::fit(leases, stream)
    };
    let mut streams: Vec<&Stream> = view.streams.values().map(|it| &**it).filter(fits).collect();
    let scope = (named.map_or(&*table.account, |(account, _)| account), &*table.region);
    prefer(&mut streams, |it| it.name.scope() == Some(scope));
    prefer(&mut streams, |it| it.name.scope().is_none());
    prefer(&mut streams, |it| it.settings.consumer(&table.name).is_some());
    prefer(&mut streams, |it| leases.keys().all(|id| it.map.get(*id).is_some()));
    let reaches = |stream: &Stream, (id, lease): (&ShardId, &Lease)| {
        let (Checkpoint::After(done), Some(shard)) = (&lease.checkpoint, stream.map.get(*id))
        else {
            return true;
        };
        let last = ends.get(&shard.group).copied().flatten();
        last.is_some_and(|it| it.counter >= done.counter && it.record_second >= done.record_second)
    };
    prefer(&mut streams, |it| leases.iter().all(|lease| reaches(it, lease)));
    prefer(&mut streams, |it| leases.keys().any(|id| end_of(it, *id, ends).is_some()));
    streams.first().copied()
}

/// A shard that may have lost records, and the position after its last one.
fn end_of<'a>(stream: &'a Stream, id: ShardId, ends: &Ends) -> Option<(&'a Shard, RecordPosition)> {
    let shard = stream.map.get(id)?;
    Some((shard, ends.get(&shard.group)?.map(SequenceNumber::position_after).unwrap_or_default()))
}

/// Whether `number` belongs to a record. A seek stores the number of a position instead, which may
/// follow the last record even if nothing was lost.
fn is_record(number: SequenceNumber) -> bool {
    number.record_second > 0
}
