//! Admits and removes nodes, records their health, and places the lease tables.
//!
//! Invariants: no shard ever has two replicas on replaced nodes, so an admission never takes a
//! group's majority away. Every zone keeps a node, and only an empty node is removed. Must not know
//! how a replica is moved.

use std::sync::Arc;

use tristream_base::members::{NODE_IDS_MAX, NODES_MAX, Successor};
use tristream_proto::domain::{GroupId, NodeId};

use super::{Applied, invalid};
use crate::metadata::command::Outcome;
use crate::metadata::placement::{Health, Layout, Node, Placer};
use crate::metadata::view::{Tables, View};

const OVERTAKEN: &str = "another node was admitted in the meantime";

/// The view with `new` as its newest node, or `None` if that was admitted before.
fn with_successor(view: &View, new: &Successor) -> Applied {
    if view.successors.iter().any(|known| known.nonce == new.nonce) {
        return Ok(None);
    }
    if view.successors.iter().any(|known| known.node >= new.node) {
        return Err(invalid(OVERTAKEN));
    }
    if new.node.0 >= NODE_IDS_MAX {
        return Err(invalid(
            "the cluster has used up its node ids: restore a backup into a new cluster",
        ));
    }
    let mut after = view.clone();
    after.successors.push(new.clone());
    Ok(Some(after))
}

/// The view after `change`, or `None` if that leaves the layout as it is.
pub(super) fn with_layout(view: &View, change: impl FnOnce(&mut Layout)) -> Option<View> {
    let mut layout = Layout::clone(&view.layout);
    change(&mut layout);
    (layout != *view.layout).then(|| View { layout: Arc::new(layout), ..view.clone() })
}

pub(super) fn admit(view: &View, new: &Successor) -> Applied {
    let Some(mut after) = with_successor(view, new)? else { return Ok(None) };
    let is_current = |lost: &NodeId| {
        *lost < new.node && view.in_place_of(*lost) == *lost && !view.layout.removed.contains(lost)
    };
    let lost = new.replaces.filter(is_current).ok_or_else(|| invalid(OVERTAKEN))?;
    let awaits_other = |node: &NodeId| ![*node, lost].contains(&view.in_place_of(*node));
    let unfinished =
        view.groups_of(lost).filter(|(_, nodes)| nodes.iter().any(awaits_other)).count();
    if unfinished > 0 {
        return Err(invalid(format!(
            "another zone's new node has yet to receive {unfinished} groups, which need the node in {} until then",
            new.az
        )));
    }
    let nodes = &mut Arc::make_mut(&mut after.layout).nodes;
    if let Some(row) = nodes.remove(&lost) {
        nodes.insert(new.node, Node { health: Health::Active, ..row });
    }
    Ok(Some(after))
}

pub(super) fn add(view: &View, new: &Successor, zones: &[(NodeId, String)]) -> Applied {
    let Some(mut after) = with_successor(view, new)? else { return Ok(None) };
    let row = |az: &String| Node { az: az.clone(), health: Health::Active, is_leaving: false };
    let nodes = &mut Arc::make_mut(&mut after.layout).nodes;
    if nodes.is_empty() {
        nodes.extend(zones.iter().map(|(node, az)| (view.in_place_of(*node), row(az))));
    }
    if new.replaces.is_some() || !nodes.values().any(|node| node.az == new.az) {
        return Err(invalid(format!("the cluster has no zone {:?}", new.az)));
    }
    if nodes.len() >= NODES_MAX {
        return Err(invalid(format!("a cluster has at most {NODES_MAX} nodes: remove one first")));
    }
    nodes.insert(new.node, row(&new.az));
    Ok(Some(after))
}

pub(super) fn set_health(view: &View, nodes: &[(NodeId, Health)]) -> Option<View> {
    with_layout(view, |layout| {
        for (node, health) in nodes {
            layout.nodes.entry(*node).and_modify(|row| row.health = *health);
        }
    })
}

fn last_of_zone() -> Outcome {
    invalid("it is the last node of its zone, and every zone needs one: add another one first")
}

pub(super) fn set_leaving(view: &View, node: NodeId, is_leaving: bool) -> Applied {
    if view.layout.is_empty() {
        return if is_leaving { Err(last_of_zone()) } else { Ok(None) };
    }
    if !view.layout.nodes.contains_key(&node) {
        return Err(invalid(format!("node {node} is not a current node of this cluster")));
    }
    let set = |layout: &mut Layout| {
        layout.nodes.entry(node).and_modify(|row| row.is_leaving = is_leaving);
    };
    let Some(after) = with_layout(view, set) else { return Ok(None) };
    let held = after.shards_held();
    let limit = after.shards_max();
    match after.layout.nodes_per_zone() {
        0 => Err(last_of_zone()),
        _ if is_leaving && held > limit => Err(invalid(format!(
            "{held} shards are open, and without this node the limit is {limit}: merge or delete some first"
        ))),
        _ => Ok(Some(after)),
    }
}

pub(super) fn remove(view: &View, node: NodeId) -> Applied {
    let Some(row) = view.layout.nodes.get(&node) else { return Ok(None) };
    if !row.is_leaving || !view.is_vacant(node) {
        return Err(invalid("the node is not leaving, or still holds replicas"));
    }
    Ok(with_layout(view, |layout| {
        layout.nodes.remove(&node);
        layout.removed.push(node);
    }))
}

pub(super) fn create_tables(view: &View, nodes: &[NodeId]) -> Option<View> {
    let named = || nodes.iter().map(|node| view.in_place_of(*node)).collect();
    let replicas = Placer::new(view, &[]).place(GroupId::TABLES).unwrap_or_else(named);
    let tables = Some(Tables { founders: replicas.clone(), replicas });
    view.tables.is_none().then(|| View { tables, ..view.clone() })
}
