//! Begins moves of replicas within a zone, and records those that have finished.
//!
//! Invariants: a group moves in one zone at a time. The replicas of a new shard do not change,
//! because its first entry names them. Must not know how a replica is moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use tristream_base::members::succession;
use tristream_proto::domain::{GroupId, NodeId, ShardMap};

use super::nodes::with_layout;
use super::{Applied, invalid};
use crate::metadata::placement::{Move, Order};
use crate::metadata::view::{StreamStatus, Tables, View};

/// At a lower rate, a single replication message would take a minute.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The groups whose replicas may change, with their replicas.
fn movable(view: &View) -> BTreeMap<GroupId, &[NodeId]> {
    let serves = |status| matches!(status, StreamStatus::Active | StreamStatus::Updating);
    let streams = view.streams.values().filter(|stream| serves(stream.status));
    let shards = streams.flat_map(|it| it.map.shards()).map(|it| (it.group, &it.replicas[..]));
    shards.chain(view.tables.iter().map(|it| (GroupId::TABLES, &it.replicas[..]))).collect()
}

pub(super) fn begin(view: &View, orders: &[Order]) -> Option<View> {
    let movable = movable(view);
    let planned = |&Order { group, to, reason }: &Order| {
        let replicas = *movable.get(&group)?;
        let row = view.layout.nodes.get(&to)?;
        let former = match view.move_of(group, replicas).map(|order| order.to) {
            None if replicas.contains(&to) => return None,
            None => Vec::new(),
            Some(before) if before == to || view.node(before)?.az != row.az => return None,
            Some(before) => {
                let earlier = view.layout.moves.get(&group).into_iter().flat_map(|it| &it.former);
                earlier
                    .copied()
                    .filter(|node| ![to, before].contains(node))
                    .chain([before])
                    .collect()
            }
        };
        Some((group, Move { to, former, reason }))
    };
    with_layout(view, |layout| {
        layout.moves.retain(|group, _| movable.contains_key(group));
        layout.moves.extend(orders.iter().filter_map(planned));
    })
}

pub(super) fn finish(view: &View, to: NodeId, groups: &[GroupId]) -> Applied {
    let movable = movable(view);
    // Without a plan, `to` is a successor, which may have been replaced in turn.
    let precedes = |it: &NodeId| succession(&view.successors, *it).skip(1).any(|next| next == to);
    let source = |group: &GroupId| {
        let replicas = *movable.get(group)?;
        let from = match view.move_of(*group, replicas)? {
            _ if !view.layout.moves.contains_key(group) => replicas.iter().copied().find(precedes),
            order if order.to == to => view.replica_beside(replicas, to),
            _ => None,
        };
        Some((*group, from?))
    };
    let sources: BTreeMap<GroupId, NodeId> = groups.iter().filter_map(source).collect();
    if sources.is_empty() {
        return Ok(None);
    }

    let replace = |group: GroupId, replicas: &mut Vec<NodeId>| {
        replicas.iter_mut().filter(|it| sources.get(&group) == Some(it)).for_each(|it| *it = to);
    };
    let mut after = view.clone();
    let moves = &mut Arc::make_mut(&mut after.layout).moves;
    moves.retain(|group, _| movable.contains_key(group) && !sources.contains_key(group));
    if let Some(Tables { replicas, .. }) = &mut after.tables {
        replace(GroupId::TABLES, replicas);
    }

    for stream in after.streams.values_mut() {
        if stream.map.shards().iter().any(|shard| sources.contains_key(&shard.group)) {
            let mut shards = stream.map.shards().to_vec();
            shards.iter_mut().for_each(|shard| replace(shard.group, &mut shard.replicas));
            // The map keeps its version, because every key keeps its shard.
            let map = ShardMap::new(stream.map_version(), shards).map_err(invalid)?;
            Arc::make_mut(stream).map = map;
        }
    }
    Ok(Some(after))
}

pub(super) fn set_rate(view: &View, bytes_per_second: Option<u64>) -> Applied {
    if bytes_per_second.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN) {
        return Err(invalid("the rate of moves must be at least 1 MiB per second"));
    }
    let changed = || View { move_bytes_per_second: bytes_per_second, ..view.clone() };
    Ok((bytes_per_second != view.move_bytes_per_second).then(changed))
}
