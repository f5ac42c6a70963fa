//! Admits the successors of lost nodes, records the replicas that have moved to them, and places the lease tables.
//!
//! Invariant: no shard ever has two replicas on replaced nodes, so an admission never takes a group's majority away.
//! Must not know how a replica is moved.

use std::collections::BTreeSet;
use std::sync::Arc;

use tristream_proto::domain::{GroupId, NodeId, Shard, ShardMap};

use super::{Applied, invalid};
use crate::members::{NODE_IDS_MAX, Successor, succession};
use crate::metadata::view::{StreamStatus, Tables, View};

/// At a lower rate, a single replication message would take a minute.
const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

pub(super) fn admit(view: &View, new: &Successor) -> Applied {
    if view.successors.iter().any(|known| known.nonce == new.nonce) {
        return Ok(None);
    }
    let is_fresh = view.successors.iter().all(|known| known.node < new.node);
    if !is_fresh || new.node <= new.replaces || view.in_place_of(new.replaces) != new.replaces {
        return Err(invalid("another node was admitted in the meantime"));
    }
    if new.node.0 >= NODE_IDS_MAX {
        return Err(invalid(
            "the cluster has used up its node ids: restore a backup into a new cluster",
        ));
    }
    let unfinished = view.moves().filter(|(_, to)| *to != new.replaces).count();
    if unfinished > 0 {
        return Err(invalid(format!(
            "another zone's new node has yet to receive {unfinished} groups, which need the node in {} until then",
            new.az
        )));
    }
    let mut after = view.clone();
    after.successors.push(new.clone());
    Ok(Some(after))
}

pub(super) fn finish_moves(view: &View, to: NodeId, groups: &[GroupId]) -> Applied {
    let groups: BTreeSet<GroupId> = groups.iter().copied().collect();
    let gives_way =
        |node: NodeId| succession(&view.successors, node).skip(1).any(|next| next == to);
    let moves = |shard: &Shard| {
        groups.contains(&shard.group) && shard.replicas.iter().copied().any(gives_way)
    };
    let mut after = None;
    if let Some(mut tables) = view.tables.clone()
        && groups.contains(&GroupId::TABLES)
        && let Some(lost) = tables.replicas.iter_mut().find(|node| gives_way(**node))
    {
        *lost = to;
        after = Some(View { tables: Some(tables), ..view.clone() });
    }
    for stream in view.streams.values().filter(|stream| stream.status != StreamStatus::Creating) {
        if !stream.map.shards().iter().any(moves) {
            continue;
        }
        let mut shards = stream.map.shards().to_vec();
        let replicas = shards.iter_mut().filter(|it| moves(it)).flat_map(|it| &mut it.replicas);
        replicas.filter(|node| gives_way(**node)).for_each(|node| *node = to);
        // The map keeps its version, because every key keeps its shard.
        let map = ShardMap::new(stream.map_version(), shards).map_err(invalid)?;
        let after = after.get_or_insert_with(|| view.clone());
        if let Some(stream) = after.streams.get_mut(&stream.name) {
            Arc::make_mut(stream).map = map;
        }
    }
    Ok(after)
}

pub(super) fn set_move_rate(view: &View, bytes_per_second: Option<u64>) -> Applied {
    if bytes_per_second.is_some_and(|rate| rate < MOVE_BYTES_PER_SECOND_MIN) {
        return Err(invalid("the rate of moves must be at least 1 MiB per second"));
    }
    let changed = || View { move_bytes_per_second: bytes_per_second, ..view.clone() };
    Ok((bytes_per_second != view.move_bytes_per_second).then(changed))
}

pub(super) fn create_tables(view: &View, nodes: &[NodeId]) -> Option<View> {
    let replicas: Vec<NodeId> = nodes.iter().map(|node| view.in_place_of(*node)).collect();
    let tables = Some(Tables { founders: replicas.clone(), replicas });
    view.tables.is_none().then(|| View { tables, ..view.clone() })
}
