//! Finds the groups in the tables of all accounts and regions, and the stream of each.
//!
//! Invariant: a search never creates the tables in a cluster that has none. Must not know what is
//! done with a group.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_proto::domain::StreamName;
use tristream_proto::wire::GroupSelector;
use tristream_router::Error;
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_tables::Call;

use super::progress::{Checkpoint, Group, Source, native_leases};
use super::{Lag, MEASURE_TIME, Table, kcl};
use crate::consumer_groups::items;

/// Items of one Scan. Writes to the tables wait while a page is read.
const PAGE_ITEMS: usize = 500;
/// Checkpoints that are looked up in each stream, if the leases fit several.
const PROBES_MAX: usize = 4;
/// The ids under which one table may name a stream, by account and creation time. Each costs a row
/// for every shard.
const IDS_PER_STREAM_MAX: usize = 8;

/// Which groups to find. The default is all.
#[derive(Default)]
pub(super) struct Filter<'a> {
    name: Option<&'a str>,
    /// The account and region.
    scope: Option<(&'a str, &'a str)>,
    kind: Option<&'a str>,
    stream: Option<StreamName>,
}

impl<'a> Filter<'a> {
    fn of(selector: &'a GroupSelector, home: (&str, &str)) -> Result<Filter<'a>, Error> {
        let (scope, name) = match selector.name.rsplit_once('/') {
            Some((scope, name)) => (Some(scope.split_once('/').unwrap_or((scope, ""))), name),
            None => (None, selector.name.as_str()),
        };
        let stream = Some(&selector.stream).filter(|it| !it.is_empty()).map(|it| it.parse());
        let stream: Option<StreamName> =
            stream.transpose().map_err(|error| Error::Invalid(format!("{error}")))?;
        let stream = stream.map(|it| if it.scope() == Some(home) { it.at_home() } else { it });
        let kind = Some(selector.kind.as_str()).filter(|kind| !kind.is_empty());
        Ok(Filter { name: Some(name), scope, kind, stream })
    }

    fn admits(&self, kind: &str, table: &Table, name: &str) -> bool {
        self.kind.is_none_or(|it| it == kind)
            && self.scope.is_none_or(|it| it == (&*table.account, &*table.region))
            && self.name.is_none_or(|it| it == name)
    }

    fn admits_stream(&self, name: &StreamName) -> bool {
        self.stream.as_ref().is_none_or(|it| it == name || it.as_str() == name.plain())
    }
}

impl Lag {
    /// The groups that match an operator's selector: at least one, and those of the cluster's own
    /// account and region if there are any.
    pub(super) async fn select(&self, selector: &GroupSelector) -> Result<Vec<Group>, Error> {
        let filter = Filter::of(selector, self.home(&self.parts.router.view()))?;
        self.parts.router.fresh_view().await;
        let mut groups = self.find(&filter).await?;
        prefer(&mut groups, |group| group.name == selector.name);
        if groups.is_empty() {
            let name: String = selector.name.chars().take(300).collect();
            let on = filter.stream.map(|it| format!(" on stream {it}")).unwrap_or_default();
            let kind = filter.kind.map(|it| format!(" of kind {it:.8}")).unwrap_or_default();
            let why = format!("there is no group {name}{kind}{on} (see `tristream group list`)");
            return Err(Error::Invalid(why));
        }
        Ok(groups)
    }

    /// The groups that pass the filter, by name and stream.
    pub(super) async fn find(&self, filter: &Filter<'_>) -> Result<Vec<Group>, Error> {
        let mut groups = Vec::new();
        for (table, key) in self.tables().await? {
            if table.name == items::TABLE {
                groups.extend(self.native_groups(&table, filter).await?);
            } else if key == kcl::KEY && filter.admits("kcl", &table, &table.name) {
                groups.extend(self.kcl_groups(&table, filter).await?);
            }
        }
        let until = Instant::now() + MEASURE_TIME / 4;
        for group in groups.iter_mut().filter(|group| group.streams.len() > 1) {
            self.narrow(group, until).await;
        }
        groups.sort_by_cached_key(|it| (it.name.clone(), it.stream().map(|it| it.name.clone())));
        Ok(groups)
    }

    /// All tables, each with the names of its key attributes, separated by commas.
    pub(super) async fn tables(&self) -> Result<Vec<(Table, String)>, Error> {
        if self.parts.router.view().tables.is_none() {
            return Ok(Vec::new());
        }
        let view = self.parts.router.view();
        let (account, region) = self.home(&view);
        let account = account.into();
        let region = region.into();
        let operation = "ListAllTables".into();
        let call = Call { account, region, operation, body: "{}".into(), is_internal: true };
        let all = self.call(call, None).await?.unwrap_or_default();
        let table = |table: &Value| {
            let text = |name: &str| table[name].as_str().unwrap_or_default().to_owned();
            let keys = list(&table["KeySchema"]).filter_map(|key| key["AttributeName"].as_str());
            let account = text("Account");
            let region = text("Region");
            let name = text("TableName");
            (Table { account, region, name }, keys.collect::<Vec<_>>().join(","))
        };
        Ok(list(&all["Tables"]).map(table).collect())
    }

    /// The output of a call, or `None` if its table does not exist.
    pub(super) async fn call(&self, call: Call, id: Option<&str>) -> Result<Option<Value>, Error> {
        let operation = call.operation.clone();
        let response = Box::pin(self.parts.tables.call(call, id, None)).await?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status == 200 {
            return Ok(Some(body));
        }
        if response.code() == "ResourceNotFoundException" {
            return Ok(None);
        }
        let message = body["message"].as_str().or(body["Message"].as_str()).unwrap_or_default();
        let why = format!("{operation} failed with {}: {message}", response.code());
        Err(if response.status < 500 { Error::Invalid(why) } else { Error::Unavailable(why) })
    }

    /// Passes each item of a table to `add`, and returns whether the table exists.
    async fn scan(&self, table: &Table, mut add: impl FnMut(&Value)) -> Result<bool, Error> {
        let mut scan = json!({ "TableName": table.name, "Limit": PAGE_ITEMS });
        loop {
            let Some(mut page) = self.call(table.call("Scan", &scan), None).await? else {
                return Ok(false);
            };
            list(&page["Items"]).for_each(&mut add);
            match page.get_mut("LastEvaluatedKey") {
                Some(key) if !key.is_null() => scan["ExclusiveStartKey"] = key.take(),
                _ => return Ok(true),
            }
        }
    }

    /// The leases in a table, or `None` if it does not exist.
    pub(super) async fn kcl_leases(&self, table: &Table) -> Result<Option<kcl::Streams>, Error> {
        let mut streams = kcl::Streams::new();
        let exists = self.scan(table, |item| kcl::add(&mut streams, item)).await?;
        Ok(exists.then_some(streams))
    }

    async fn native_groups(&self, table: &Table, filter: &Filter<'_>) -> Result<Vec<Group>, Error> {
        let mut found = BTreeMap::<items::Key, items::Group>::new();
        let add = |item: &Value| {
            if let Some(key) = items::Key::of_item(&table.account, &table.region, item)
                && filter.admits("native", table, &key.name)
                && filter.admits_stream(&key.stream)
            {
                found.entry(key).or_default().add(item);
            }
        };
        self.scan(table, add).await?;
        let view = self.parts.router.view();
        let group = |(key, items): (items::Key, items::Group)| {
            if key.stream_in(&view).is_none() || !items.is_ready {
                return None;
            }
            Some(Group {
                name: self.scoped(table, &key.name),
                streams: vec![view.streams.get(&key.stream)?.clone()],
                leases: native_leases(&items),
                source: Source::Native { key, items },
            })
        };
        Ok(found.into_iter().filter_map(group).collect())
    }

    async fn kcl_groups(&self, table: &Table, filter: &Filter<'_>) -> Result<Vec<Group>, Error> {
        let Some(mut streams) = self.kcl_leases(table).await? else { return Ok(Vec::new()) };
        if streams.is_empty() {
            streams.entry(None).or_default();
        }
        let view = self.parts.router.view();
        let mut groups = Vec::new();
        let mut ids = BTreeMap::<String, usize>::new();
        for (stream_id, leases) in streams {
            // The leases of a deleted stream can still be selected by its name.
            let named = stream_id.as_deref().map(|id| kcl::named_stream(id).1);
            let count = ids.entry(named.unwrap_or_default().to_owned()).or_default();
            *count += 1;
            if *count > IDS_PER_STREAM_MAX {
                continue;
            }
            let is_wanted = filter.stream.as_ref().is_none_or(|it| named == Some(it.as_str()));
            let source = Source::Kcl { table: table.clone(), stream_id };
            let name = self.scoped(table, &table.name);
            let mut group = Group { name, source, streams: Vec::new(), leases };
            group.streams = candidates(&group, &view, filter, self.home(&view));
            if is_wanted || !group.streams.is_empty() {
                groups.push(group);
            }
            tokio::task::yield_now().await;
        }
        Ok(groups)
    }

    /// Keeps the streams that have records at the group's checkpoints. Streams that were created in
    /// the same second cannot be distinguished by their sequence numbers alone.
    async fn narrow(&self, group: &mut Group, until: Instant) {
        let numbers = group.leases.iter().filter_map(|(id, lease)| match lease.checkpoint {
            Checkpoint::After(number) if number.record_second > 0 => Some((*id, number)),
            _ => None,
        });
        let numbers: Vec<_> = numbers.take(PROBES_MAX).collect();
        let mut scores = BTreeMap::new();
        for stream in &group.streams {
            let mut score = 0;
            for (id, number) in &numbers {
                let Some(shard) = stream.map.get(*id) else { continue };
                let Ok(replica) = self.parts.reads.replica_of(shard).await else { return };
                let Some(arrival) = self.arrival(&replica, number.position(), until).await else {
                    return;
                };
                score +=
                    usize::from(arrival.is_some_and(|it| it.seconds() == number.record_second));
            }
            scores.insert(stream.name.clone(), score);
        }
        let best = scores.values().max();
        prefer(&mut group.streams, |stream| scores.get(&stream.name) == best);
        // For enhanced fan-out, the KCL registers a consumer with the name of the application.
        let name = group.name.rsplit('/').next().unwrap_or_default();
        prefer(&mut group.streams, |stream| stream.settings.consumer(name).is_some());
    }

    fn scoped(&self, Table { account, region, .. }: &Table, name: &str) -> String {
        if (account.as_str(), region.as_str()) == self.home(&self.parts.router.view()) {
            name.to_owned()
        } else {
            format!("{account}/{region}/{name}")
        }
    }
}

/// The streams that the leases of a KCL application fit. One of another account or region counts
/// only if no other fits, and if a lease or the operator points to it.
pub(super) fn candidates(
    group: &Group,
    view: &View,
    filter: &Filter<'_>,
    home: (&str, &str),
) -> Vec<Arc<Stream>> {
    let Source::Kcl { table, stream_id } = &group.source else { return Vec::new() };
    if group.leases.is_empty() && filter.stream.is_none() {
        return Vec::new();
    }
    let named = stream_id.as_deref().map(kcl::named_stream);
    let fits = |stream: &&Arc<Stream>| {
        stream.status != StreamStatus::Deleting
            && filter.admits_stream(&stream.name)
            && named.is_none_or(|(_, name)| name == stream.name.plain())
            && kcl::fit(&group.leases, stream)
    };
    let mut streams: Vec<_> = view.streams.values().filter(fits).cloned().collect();
    let scope = (named.map_or(&*table.account, |(account, _)| account), &*table.region);
    let is_in_scope = |stream: &Arc<Stream>| stream.name.scope().unwrap_or(home) == scope;
    let has_numbers = group.leases.values().any(|it| matches!(it.checkpoint, Checkpoint::After(_)));
    if !has_numbers && named.is_none() && filter.stream.is_none() {
        streams.retain(|stream| is_in_scope(stream) || !stream.settings.regional);
    }
    // Prefer streams that still have a leased shard, because the leases also fit any older stream
    // in which the shards with these indexes have expired.
    prefer(&mut streams, |stream| group.leases.keys().any(|id| stream.map.get(*id).is_some()));
    prefer(&mut streams, is_in_scope);
    streams
}

/// Keeps only the preferred ones, if there are any.
pub(super) fn prefer<T>(all: &mut Vec<T>, is_preferred: impl Fn(&T) -> bool) {
    if all.iter().any(&is_preferred) {
        all.retain(is_preferred);
    }
}

pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
