//! Collects the state of every Raft group from its leader.
//!
//! Invariant: a report never replaces one of a later term. Must not know who asks, or why.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_raft::Status;
use tristream_router::forward::{Forward, bounded, repeatable};
use tristream_router::{AttemptError, Router};
use tristream_state::metadata::View;

use crate::shard_load::{on_demand, with_load};

/// A node that does not answer within this time counts as not alive.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The responses of the other nodes that arrive within a second, without their groups; and
/// every group as its leader reports it.
#[boxed]
pub async fn all_groups(
    router: &Router,
) -> (BTreeMap<NodeId, wire::LedGroupsResponse>, Vec<wire::GroupStatus>) {
    let members = router.members();
    let ask = members.others().map(|member| async move {
        let answer = led_groups_of(router.forward(), member.node, ANSWER_TIME).await;
        (member.node, answer.ok(), Instant::now())
    });
    let mut answers = BTreeMap::new();
    let mut told = vec![];
    for (node, answer, arrival) in join_all(ask).await {
        let Some(mut answer) = answer else { continue };
        add_to_ages(&mut answer.health_changes, arrival.elapsed());
        let groups = std::mem::take(&mut answer.groups);
        answers.insert(node, answer);
        // A node reports only the groups that it leads.
        told.extend(groups.into_iter().filter(|group| group.leader == node.0));
    }
    (answers, merge(known_groups(router), told.into_iter()))
}

/// Makes `changes` as old as they are after a wait for something else.
pub fn add_to_ages(changes: &mut [wire::HealthChange], waited: Duration) {
    for change in changes {
        change.age_ms += waited.as_millis() as u64;
    }
}

/// Every group of the view, as this node sees it.
pub fn known_groups(router: &Router) -> Vec<wire::GroupStatus> {
    let view = router.view();
    let outline = outline(&view, &router.members().ids());
    let groups = router.groups();
    let on_demand = on_demand(&view);
    outline
        .into_iter()
        .map(|group| match groups.status(GroupId(group.group)) {
            Some(status) => with_status(group, &status),
            None => group,
        })
        .map(|group| with_records(router, group))
        .map(
            |group| {
                if on_demand.contains(&group.group) { with_load(router, group) } else { group }
            },
        )
        .collect()
}

/// Adds the number of records and the last sequence number, as this node's replica has them.
fn with_records(router: &Router, group: wire::GroupStatus) -> wire::GroupStatus {
    let Some(shard) = router.local_shard(GroupId(group.group)) else { return group };
    let last = shard.last_sequence_number();
    wire::GroupStatus {
        records: shard.records(),
        last_sequence_number: last.map(|number| number.to_string()).unwrap_or_default(),
        ..group
    }
}

/// Asks a node for the groups that it leads.
async fn led_groups_of(
    forward: &Forward,
    node: NodeId,
    left: Duration,
) -> Result<wire::LedGroupsResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    let request = wire::LedGroupsRequest {};
    repeatable(forward.zone(node), client.led_groups(bounded(request, left)), left).await
}

/// The groups that the metadata view requires, without leaders: the metadata group, the tables, and
/// one per shard, also for the children of reshards under way.
fn outline(view: &View, nodes: &[NodeId]) -> Vec<wire::GroupStatus> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let mut groups =
        vec![wire::GroupStatus { group: 0, members: ids(nodes), ..Default::default() }];
    for stream in view.streams.values() {
        groups.extend(stream.all_shards().map(|shard| wire::GroupStatus {
            group: shard.group.0,
            stream: stream.name.to_string(),
            shard_index: shard.id.index(),
            members: ids(&shard.replicas),
            ..Default::default()
        }));
    }
    groups.extend(view.tables.iter().map(|tables| wire::GroupStatus {
        group: GroupId::TABLES.0,
        members: ids(&tables.replicas),
        ..Default::default()
    }));
    groups.sort_by_key(|group| group.group);
    groups
}

fn with_status(group: wire::GroupStatus, status: &Status) -> wire::GroupStatus {
    let replicas = status.matched.iter().map(|&(node, matched)| wire::ReplicaStatus {
        node: node.0,
        matched: matched.unwrap_or(0),
        lag: after(status.last_index).saturating_sub(after(matched)),
    });
    wire::GroupStatus {
        leader: status.led_by().map_or(0, |leader| leader.0),
        term: status.term,
        members: if status.members.is_empty() {
            group.members
        } else {
            status.members.iter().map(|node| node.0).collect()
        },
        committed: status.committed.unwrap_or(0),
        replicas: replicas.collect(),
        ..group
    }
}

/// How many entries there are up to an index.
fn after(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// The groups as this node knows them, each replaced by the report of its leader with the highest
/// term. A report of an older term than this node knows of is ignored, because that leader was
/// replaced.
fn merge(
    known: Vec<wire::GroupStatus>,
    told: impl Iterator<Item = wire::GroupStatus>,
) -> Vec<wire::GroupStatus> {
    let mut groups: BTreeMap<u64, wire::GroupStatus> =
        known.into_iter().map(|group| (group.group, group)).collect();
    for told in told {
        match groups.get_mut(&told.group) {
            Some(known) if known.term > told.term => {}
            Some(known) => *known = told,
            // The group of a stream that this node does not know yet, or that was deleted.
            None => {
                groups.insert(told.group, told);
            }
        }
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(group: u64, term: u64, leader: u64, committed: u64) -> wire::GroupStatus {
        wire::GroupStatus { group, term, leader, committed, ..Default::default() }
    }

    #[test]
    fn the_leader_of_the_highest_term_is_believed() {
        let known = vec![group(0, 5, 1, 50), group(1, 3, 2, 10), group(2, 7, 0, 10)];
        let told =
            vec![group(1, 3, 2, 12), group(2, 6, 3, 99), group(1, 2, 3, 99), group(9, 1, 3, 1)];
        let merged = merge(known, told.into_iter());
        let expected =
            [group(0, 5, 1, 50), group(1, 3, 2, 12), group(2, 7, 0, 10), group(9, 1, 3, 1)];
        assert_eq!(merged, expected);
    }

    #[test]
    fn lag_counts_the_entries_that_a_replica_lacks() {
        let status = Status {
            leader: Some(NodeId(1)),
            proof_age_ms: Some(0),
            term: 4,
            members: [1, 2, 3].map(NodeId).to_vec(),
            last_index: Some(9),
            committed: Some(8),
            matched: vec![(NodeId(1), Some(9)), (NodeId(2), Some(7)), (NodeId(3), None)],
            ..Status::default()
        };
        let seen = with_status(group(3, 0, 0, 0), &status);
        let lags: Vec<u64> = seen.replicas.iter().map(|replica| replica.lag).collect();
        assert_eq!(lags, [0, 2, 10]);
        assert_eq!((seen.leader, seen.term, seen.committed), (1, 4, 8));
        assert_eq!(seen.members, [1, 2, 3]);
    }

    #[test]
    fn a_group_that_is_not_initialised_keeps_its_planned_members() {
        let planned = wire::GroupStatus { members: vec![1, 2, 3], ..group(3, 0, 0, 0) };
        assert_eq!(with_status(planned, &Status::default()).members, [1, 2, 3]);
    }
}
