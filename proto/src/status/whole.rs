//! Whether a node is *whole*: it votes in every group that belongs on it, each of its replicas
//! keeps up with the leader, and it has the storage keys that other replicas have. Pure.
//!
//! Under load no replica ever has the newest entry, so a replica keeps up if it has what was
//! committed at an earlier look. Must not know how a status is fetched.

use std::collections::BTreeMap;

use crate::wire::{ClusterStatusResponse, GroupStatus, MoveRoute, MoveStatus};

/// Why the node with the id `node` is not whole, as the end of a sentence about it; `None` if it
/// is. `earlier` is a status from a moment before `now`, or the same one.
pub fn shortfall(
    earlier: &ClusterStatusResponse,
    now: &ClusterStatusResponse,
    node: u64,
) -> Option<String> {
    let own = now.nodes.iter().find(|known| known.id == node);
    if own.is_some_and(|own| own.missing_key().is_some()) {
        return Some("lacks the storage key of an encrypted stream".to_owned());
    }
    replica_shortfall(earlier, now, node)
}

/// Like [`shortfall`], for the replicas alone. These count toward a quorum even without a key.
pub fn replica_shortfall(
    earlier: &ClusterStatusResponse,
    now: &ClusterStatusResponse,
    node: u64,
) -> Option<String> {
    let Some(own) = now.nodes.iter().find(|known| known.id == node && known.alive) else {
        return Some("does not respond".to_owned());
    };
    // The only node of a zone has every group. Of several, each has those that name it, and a move
    // to it endangers none.
    let is_alone = now.nodes.iter().filter(|known| known.az == own.az).count() == 1;
    let is_replacing = |it: &MoveRoute| it.to == own.name() && it.reason == "replacement";
    let awaits = |moves: &&MoveStatus| {
        (is_alone && moves.node == node) || moves.routes.iter().any(is_replacing)
    };
    if let Some(moves) = now.moves.as_ref().filter(awaits) {
        return Some(format!(
            "has yet to receive {} of {} groups",
            moves.groups_left, moves.groups
        ));
    }
    let goals: BTreeMap<u64, u64> =
        earlier.running_groups().map(|it| (it.group, it.committed)).collect();
    let keeps_up = |group: &&GroupStatus| {
        let goal = goals.get(&group.group).copied().unwrap_or(group.committed);
        let replica = group.replicas.iter().find(|replica| replica.node == node);
        group.leader != 0
            && group.members.contains(&node)
            && replica.is_some_and(|replica| replica.matched >= goal.max(1))
    };
    let groups = now.running_groups().filter(|it| is_alone || it.members.contains(&node));
    let all = groups.clone().count();
    let behind = all - groups.filter(keeps_up).count();
    (behind > 0).then(|| format!("lags or has no leader in {behind} of {all} groups"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{MoveStatus, NodeStatus, ReplicaStatus};

    /// One group, in which node 2 has the log as far as `matched`.
    fn status(committed: u64, matched: u64) -> ClusterStatusResponse {
        let group = GroupStatus {
            leader: 1,
            members: vec![1, 2, 3],
            committed,
            replicas: vec![ReplicaStatus { node: 2, matched, lag: committed - matched }],
            ..Default::default()
        };
        let nodes = vec![NodeStatus { id: 2, alive: true, ..Default::default() }];
        ClusterStatusResponse { nodes, groups: vec![group], ..Default::default() }
    }

    #[test]
    fn a_replica_keeps_up_if_it_has_what_was_committed_a_moment_ago() {
        assert_eq!(shortfall(&status(10, 9), &status(20, 19), 2), None);
        assert!(shortfall(&status(10, 5), &status(20, 9), 2).is_some());
    }

    #[test]
    fn a_node_that_is_silent_or_has_no_vote_or_no_leader_is_not_whole() {
        let changes: [fn(&mut ClusterStatusResponse); 5] = [
            |it| it.tables = Some(GroupStatus::default()),
            |it| it.nodes[0].alive = false,
            |it| it.groups[0].members = vec![1, 3, 4],
            |it| it.groups[0].leader = 0,
            |it| it.moves = Some(MoveStatus { node: 2, ..Default::default() }),
        ];
        for change in changes {
            let mut now = status(10, 10);
            change(&mut now);
            assert!(shortfall(&now, &now, 2).is_some(), "{now:?}");
        }
    }
}
