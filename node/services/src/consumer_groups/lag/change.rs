//! Moves the checkpoints of a group, and deletes it.
//!
//! Invariant: an error other than `Unknown` means that nothing was changed. Must not know who asks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tristream_boxed::boxed;
use tristream_proto::domain::{ReadFrom, SequenceNumber, Shard, ShardId, Timestamp};
use tristream_proto::wire::{GroupLag, GroupSelector};
use tristream_router::Error;
use tristream_state::metadata::Stream;
use tristream_tables::Call;

use super::find::prefer;
use super::gaps::{self, Sights};
use super::plan::{self, Place, Plan};
use super::progress::{Checkpoint, Group, Lease, Source};
use super::{Lag, MEASURE_TIME, Table, kcl};

/// A KCL lease that is not renewed for this time has expired, with the default settings.
const KCL_FAILOVER_TIME: Duration = Duration::from_secs(10);
/// A running KCL takes a lease that has no owner within this time, with the default settings.
const KCL_TAKE_TIME: Duration = Duration::from_secs(40);
const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// Shards that a seek searches at a time.
const SEARCHES_MAX: usize = 16;

/// Where a seek moves a group.
#[derive(Clone, Copy, Debug)]
pub enum Destination {
    /// The oldest record.
    TrimHorizon,
    /// After the newest record.
    Latest,
    /// The first record that arrived at or after this time.
    Time(Timestamp),
    /// The record with this number.
    At(SequenceNumber),
    /// The record after the one with this number.
    After(SequenceNumber),
}

impl Lag {
    /// Moves the checkpoints of one shard or of all, and returns the group with the shards that
    /// were moved.
    #[boxed]
    pub async fn seek(
        &self,
        selector: &GroupSelector,
        shard: Option<ShardId>,
        to: Destination,
    ) -> Result<GroupLag, Error> {
        let _turn = self.changes.acquire().await;
        self.parts.router.confirmed_view().await?;
        let mut groups = self.select(selector).await?;
        // A multi-stream application may keep the leases of a deleted stream of the same name.
        prefer(&mut groups, |group| !group.streams.is_empty());
        let group = only(&groups)?;
        let stream = group.stream().ok_or_else(|| no_stream(group))?;

        let Plan { moves, crossed } = self.plan(group, stream, shard, to).await?;
        let calls = match &group.source {
            Source::Native { key, items } => {
                [key.fence_cursor(items), key.seek(items.instance.unwrap_or_default(), &moves)]
                    .concat()
            }
            Source::Kcl { table, stream_id } => {
                let now = self.parts.clock.now();
                let owner_removed = |id: ShardId| {
                    if crossed.is_some() {
                        return None;
                    }
                    let lease = group.leases.get(&id)?;
                    if lease.owner.is_some() { Some(now) } else { lease.owner_removed }
                };
                table.seek(stream_id.as_deref(), &moves, stream.map.shards(), owner_removed)
            }
        };

        // The members of a native group follow any seek that is atomic.
        if let Some(closed) = crossed
            && (group.is_kcl() || calls.len() > 1)
            && let Some(worker) = self.active_worker(&groups).await?
        {
            return Err(Error::Invalid(format!(
                "this seek crosses the split or merge that closed {closed}, and worker {worker} of \
                 {} is active: stop the workers, and repeat the command",
                group.name
            )));
        }

        self.write(calls).await?;
        if shard.is_none() && !matches!(to, Destination::At(_) | Destination::After(_)) {
            gaps::forget(&self.parts.tables, gaps::keys(group).collect()).await?;
        }

        let mut moved = group.clone();
        for (shard, target) in &moves {
            let checkpoint = Checkpoint::of_target(shard, *target);
            moved.leases.insert(shard.id, Lease { checkpoint, ..Lease::default() });
        }
        let mut lag = self.measure(&moved, &mut Sights::new(), Instant::now() + MEASURE_TIME).await;
        let indexes: BTreeSet<u32> = moves.iter().map(|(shard, _)| shard.id.index()).collect();
        lag.shards.retain(|shard| indexes.contains(&shard.shard_index));
        Ok(lag)
    }

    /// Deletes a group, and returns the names of the tables that were deleted. If the selector
    /// names one stream of a multi-stream KCL application, only the leases of that stream are
    /// deleted.
    #[boxed]
    pub async fn delete(
        &self,
        selector: &GroupSelector,
        force: bool,
    ) -> Result<Vec<String>, Error> {
        let _turn = self.changes.acquire().await;
        self.parts.router.confirmed_view().await?;
        let groups = self.select(selector).await?;
        let is_one_table = groups.iter().all(|it| it.is_kcl() && it.name == groups[0].name);
        let group = if is_one_table { &groups[0] } else { only(&groups)? };
        if !force && let Some(worker) = self.active_worker(&groups).await? {
            return Err(Error::Invalid(format!(
                "worker {worker} of {} is active: stop the workers first, or use --force",
                group.name
            )));
        }
        gaps::forget(&self.parts.tables, groups.iter().flat_map(gaps::keys).collect()).await?;
        let mut calls = Vec::new();
        for Group { source, leases, .. } in &groups {
            match source {
                Source::Native { key, items } => calls.extend(key.delete(items)),
                Source::Kcl { table, stream_id } => {
                    if selector.stream.is_empty() || !self.is_multi_stream(table).await? {
                        return self.delete_tables(table).await;
                    }
                    calls.extend(table.delete(stream_id.as_deref(), leases));
                }
            }
        }
        self.write(calls).await.map(|()| Vec::new())
    }

    async fn is_multi_stream(&self, table: &Table) -> Result<bool, Error> {
        Ok(self.kcl_leases(table).await?.unwrap_or_default().keys().any(Option::is_some))
    }

    /// The lease table goes first, so that its deletion protection also covers the others.
    async fn delete_tables(&self, leases: &Table) -> Result<Vec<String>, Error> {
        let all = self.tables().await?;
        let auxiliary = kcl::AUXILIARY.into_iter().filter_map(|(suffix, key)| {
            let table = Table { name: format!("{}{suffix}", leases.name), ..leases.clone() };
            all.iter().any(|it| it.0 == table && it.1 == key).then_some(table.name)
        });
        let names: Vec<String> = [leases.name.clone()].into_iter().chain(auxiliary).collect();
        for (at, name) in names.iter().enumerate() {
            let call = leases.call("DeleteTable", &json!({ "TableName": name }));
            match self.call(call, Some(&self.call_id())).await {
                Err(error) if at > 0 => {
                    let left = names[at..].join(" and ");
                    let why =
                        format!("the lease table was deleted, but {left} may remain: {error}");
                    return Err(Error::Unknown(why));
                }
                result => result?,
            };
        }
        Ok(names)
    }

    async fn plan<'a>(
        &self,
        group: &Group,
        stream: &'a Stream,
        shard: Option<ShardId>,
        to: Destination,
    ) -> Result<Plan<'a>, Error> {
        let (from, number) = match to {
            Destination::TrimHorizon => (ReadFrom::TrimHorizon, None),
            Destination::Latest => (ReadFrom::Latest, None),
            Destination::Time(time) => (ReadFrom::Time(time), None),
            Destination::At(number) => (ReadFrom::At(number.position()), Some(number)),
            Destination::After(number) => (ReadFrom::At(number.position_after()), Some(number)),
        };
        let Some(id) = shard.or(number.map(|number| number.shard)) else {
            let mut places = Vec::new();
            for shards in stream.map.shards().chunks(SEARCHES_MAX) {
                places.extend(try_join_all(shards.iter().map(|it| self.place(it, from))).await?);
            }
            return Ok(plan::whole(group, &stream.map, &places));
        };
        let shard = stream.map.get(id).ok_or(Error::NoShard(id))?;
        if let Some(number) = number {
            let tip = self.place(shard, ReadFrom::Latest).await?.position;
            let is_own = (number.shard, number.creation_second) == (id, shard.creation_second);
            if !is_own || number.position_after() > tip {
                let why = format!("{number} is not a sequence number of {id} in {}", stream.name);
                return Err(Error::Invalid(why));
            }
        }
        plan::one(group, &stream.map, id, self.place(shard, from).await?)
    }

    async fn place(&self, shard: &Shard, from: ReadFrom) -> Result<Place, Error> {
        let reads = &self.parts.reads;
        let position = Box::pin(reads.seek(shard, from)).await?;
        let is_end = match from {
            ReadFrom::Latest => !shard.is_open(),
            ReadFrom::Time(_) if !shard.is_open() => {
                let (page, _) = Box::pin(reads.read(shard, position, 1, 1)).await?;
                page.records.is_empty() && page.at_end
            }
            _ => false,
        };
        Ok(Place { position, is_end })
    }

    /// A worker of these groups, which share a table, that is alive. A KCL lease keeps the name of
    /// a dead worker, so this watches for a renewal.
    async fn active_worker(&self, groups: &[Group]) -> Result<Option<String>, Error> {
        let table = match &groups[0].source {
            Source::Native { items, .. } => return Ok(items.members.first().cloned()),
            Source::Kcl { table, .. } => table,
        };
        let now = self.parts.clock.now();
        let wait = |lease: &Lease| match (&lease.owner, lease.owner_removed) {
            (Some(_), _) => Some(KCL_FAILOVER_TIME),
            (None, removed) => KCL_TAKE_TIME.checked_sub(now.since(removed?)),
        };
        let waits = groups.iter().flat_map(|group| group.leases.values()).filter_map(wait);
        let until = Instant::now() + waits.max().unwrap_or_default();
        let mut is_last = Instant::now() >= until;
        while !is_last {
            sleep(WATCH_PAUSE).await;
            is_last = Instant::now() >= until;
            let streams = self.kcl_leases(table).await?.unwrap_or_default();
            for group in groups {
                let Source::Kcl { stream_id, .. } = &group.source else { continue };
                for (id, lease) in streams.get(stream_id).into_iter().flatten() {
                    let is_renewed =
                        group.leases.get(id).is_none_or(|it| it.counter != lease.counter);
                    if is_renewed && lease.owner.is_some() {
                        return Ok(lease.owner.clone());
                    }
                }
            }
        }
        Ok(None)
    }

    async fn write(&self, calls: Vec<Call>) -> Result<(), Error> {
        let count = calls.len();
        for (done, call) in calls.into_iter().enumerate() {
            let error = match self.call(call, Some(&self.call_id())).await {
                Ok(Some(_)) => continue,
                Ok(None) => Error::Invalid("the group was deleted meanwhile".to_owned()),
                Err(error) => error,
            };
            return Err(match done {
                0 => error,
                _ => Error::Unknown(format!("only {done} of {count} steps are confirmed: {error}")),
            });
        }
        Ok(())
    }

    fn call_id(&self) -> String {
        self.parts.entropy.uuid()
    }
}

fn only(groups: &[Group]) -> Result<&Group, Error> {
    let describe = |group: &Group| {
        let stream = group.stream().map_or("?", |stream| stream.name.as_str());
        format!("{} --kind {} --stream {stream}", group.name, group.kind())
    };
    match groups {
        [group] => Ok(group),
        _ => {
            let choices: Vec<String> = groups.iter().take(8).map(describe).collect();
            let count = groups.len();
            let choices = choices.join("`, `");
            Err(Error::Invalid(format!(
                "{count} groups have this name: specify one of `{choices}`"
            )))
        }
    }
}

fn no_stream(Group { name, streams, .. }: &Group) -> Error {
    let names: Vec<&str> = streams.iter().take(8).map(|stream| stream.name.as_str()).collect();
    Error::Invalid(match names.join(", ").as_str() {
        "" => format!("{name} has no leases of an existing stream, so there is nothing to move"),
        names => format!("the leases of {name} fit several streams ({names}): use --stream"),
    })
}
