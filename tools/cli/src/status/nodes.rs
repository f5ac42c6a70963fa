//! The part of `tristream status` that is about nodes: the summary and the first table. Pure.
//!
//! Invariant: a cluster with one node in each zone, named after it, is shown without names and
//! sizes.

use std::collections::BTreeSet;

use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use super::size;
use crate::screen::Colours;
use crate::text_table::{Align, Table};
use crate::waiting::has_grown;

/// The first line, and a second one during a replacement.
pub(super) fn summary(status: &wire::ClusterStatusResponse, colours: Colours) -> String {
    let alive = status.nodes.iter().filter(|node| node.alive).count();
    let all = status.running_groups().count();
    let leaderless = status.running_groups().filter(|group| group.leader == 0).count();
    let nodes = format!("{alive} of {} nodes alive", status.nodes.len());
    let groups = match leaderless {
        0 => format!("all {all} groups have a leader"),
        n => format!("{n} of {all} groups without a leader"),
    };
    let zones = BTreeSet::from_iter(status.nodes.iter().map(|node| &node.az));
    let zones_alive =
        BTreeSet::from_iter(status.nodes.iter().filter(|it| it.alive).map(|it| &it.az));
    // A node that has not reported gets a warning only if it is known to be running.
    let is_one_late = status.nodes.iter().any(|it| !it.alive && !it.warnings.is_empty());
    let has_majority = 2 * zones_alive.len() > zones.len();
    let trouble = if has_majority {
        unmoved(status)
    } else if leaderless == 0 || (is_one_late && status.outages.is_empty()) {
        Some(": no majority responds to this node in time, so ask another one".to_owned())
    } else {
        Some(": no majority, so nothing can be stored".to_owned())
    };
    let good = alive == status.nodes.len() && leaderless == 0 && trouble.is_none();
    let health = format!("{nodes}, {groups}{}", trouble.unwrap_or_default());
    format!("cluster {}: {}", status.cluster, if good { health } else { colours.bad(&health) })
}

/// Adds a warning to each node that responds to this command, but not to the majority.
pub(super) fn warn_of_cut_off(status: &mut wire::ClusterStatusResponse, cut_off: &[NodeId]) {
    const WARNING: &str =
        "the node is running, but cut off from the majority: what it says is stale";
    for node in status.nodes.iter_mut().filter(|node| cut_off.contains(&NodeId(node.id))) {
        node.warnings.push(WARNING.to_owned());
        node.warning_kinds.push(wire::WarningKind::Other.into());
    }
}

/// The end of the summary while a replaced node is still a voter. Such groups need both of their
/// other voters.
fn unmoved(status: &wire::ClusterStatusResponse) -> Option<String> {
    let nodes = || status.nodes.iter();
    let is_replaced = |id: &u64| nodes().all(|node| node.id != *id);
    let groups = status.running_groups().chain(&status.dormant_groups);
    let all = groups.clone().count();
    let unmoved = Vec::from_iter(groups.filter(|group| group.members.iter().any(is_replaced)));
    // Without a report of the routes, the successor is the node with the highest id.
    let routes = || status.moves.iter().flat_map(|moves| &moves.routes);
    let receives = |name| routes().any(|it| it.reason == "replacement" && it.to == name);
    if unmoved.is_empty() {
        return None;
    }
    let successor = nodes().max_by_key(|&node| (receives(node.name()), node.id))?;
    let needing = |id| unmoved.iter().filter(|group| group.members.contains(&id)).count();
    Some(match nodes().find(|it| !it.alive && it.id != successor.id && needing(it.id) > 0) {
        Some(down) => {
            let count = needing(down.id);
            let name = down.name();
            format!("\n  no majority in {count} of {all} groups until {name} is back")
        }
        None => {
            let count = unmoved.len();
            let name = successor.name();
            format!("\n  {count} of {all} groups have only two copies until {name} has them")
        }
    })
}

/// One row for each node.
pub(super) fn table(status: &wire::ClusterStatusResponse) -> Table {
    if has_grown(status) {
        return zones(status);
    }
    let heads = [
        ("AZ", Align::Left),
        ("NODE", Align::Right),
        ("ALIVE", Align::Left),
        ("LEADS", Align::Right),
        ("KINESIS", Align::Left),
        ("PEER", Align::Left),
        ("VERSION", Align::Left),
    ];
    let mut table = Table::new(&heads, 4);
    for node in &status.nodes {
        let leads = status.running_groups().filter(|group| group.leader == node.id).count();
        table.row(vec![
            node.az.clone(),
            node.id.to_string(),
            if node.alive { "yes" } else { "no" }.to_owned(),
            leads.to_string(),
            node.kinesis.clone(),
            node.peer.clone(),
            node.version.clone(),
        ]);
    }
    table
}

/// The nodes by zone, with what they hold.
fn zones(status: &wire::ClusterStatusResponse) -> Table {
    let heads = [
        ("AZ", Align::Left),
        ("NAME", Align::Left),
        ("NODE", Align::Right),
        ("STATE", Align::Left),
        ("REPLICAS", Align::Right),
        ("BYTES", Align::Right),
        ("LEADS", Align::Right),
        ("KINESIS", Align::Left),
    ];
    let mut table = Table::new(&heads, 7);

    let mut nodes = Vec::from_iter(&status.nodes);
    // The length puts az-a-10 after az-a-9.
    nodes.sort_by_key(|&node| (&node.az, node.name().len(), node.name()));

    for node in nodes {
        let state = match (node.alive, node.is_leaving) {
            (true, false) => "up",
            (true, true) => "leaving",
            (false, false) => "down",
            (false, true) => "down,leaving",
        };
        table.row(vec![
            node.az.clone(),
            node.name().to_owned(),
            node.id.to_string(),
            state.to_owned(),
            node.replicas.to_string(),
            if node.alive { size(node.log_bytes) } else { "-".to_owned() },
            status.running_groups().filter(|group| group.leader == node.id).count().to_string(),
            node.kinesis.clone(),
        ]);
    }

    table
}
