//! Once faults are over, every group has three voters, on the current nodes of three zones, and
//! each holds everything that is committed. No successor is called a voter before it holds what was
//! committed when it was admitted, and no move ends before the successor knows that it votes.
//!
//! A replica of a closed shard is complete with the seal: it may be dormant, and miss later
//! entries, which hold no records. Only the simulation sees replicas.

use std::collections::BTreeSet;

use super::Verdict;
use crate::history::{Census, History, Promotion, Replica};

const COPIES: usize = 3;

/// Judges a history whose replicas were watched.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("three_copies_again");
    for Promotion { node, group, by, committed, held, is_unaware } in &history.replicas.promotions {
        verdict.check(held >= committed, || {
            let held = entries(*held);
            let committed = entries(*committed);
            format!("group {group}: {by} called node {node} a voter when it had {held} of {committed} committed entries")
        });
        verdict.check(!is_unaware, || {
            format!("group {group}: the move ended before node {node} knew that it votes")
        });
    }
    for census in &history.replicas.census {
        let flaw = flaw(census);
        verdict.check(flaw.is_none(), || {
            format!("group {}: {}", census.group, flaw.unwrap_or_default())
        });
    }
    verdict
}

/// Why a group does not have three complete voters.
pub fn flaw(Census { listed, replicas, .. }: &Census) -> Option<String> {
    let mut nodes = Vec::from_iter(replicas.iter().map(|it| it.node));
    let mut listed = listed.clone();
    nodes.sort_unstable();
    listed.sort_unstable();
    if nodes.len() != COPIES || nodes != listed {
        return Some(format!("its replicas are on {nodes:?}, and the view lists {listed:?}"));
    }
    let zones = BTreeSet::from_iter(replicas.iter().map(|it| it.zone));
    if zones.len() != COPIES {
        return Some(format!("its replicas are only in the zones {zones:?}"));
    }
    // A dormant replica may have missed the last membership, which is committed on two.
    let mut outdated = replicas.iter().filter(|it| it.voters != nodes);
    if let Some(Replica { voters, .. }) = outdated.nth(1) {
        return Some(format!("its voters are {voters:?}, not {nodes:?}"));
    }
    let committed = entries(replicas.iter().filter_map(|it| it.committed).max());
    replicas.iter().find_map(|Replica { node, voters, last, is_sealed, .. }| {
        if !voters.contains(node) {
            return Some(format!("node {node} does not know that it votes"));
        }
        let held = entries(*last);
        (held < committed && !is_sealed)
            .then(|| format!("node {node} has {held} of {committed} committed entries"))
    })
}

/// How many entries there are up to this index.
fn entries(last: Option<u64>) -> u64 {
    last.map_or(0, |index| index + 1)
}

#[cfg(test)]
mod tests {
    use tristream_client::domain::{GroupId, NodeId};

    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// The breaches in a group on nodes 1, 2 and 4, after `change`.
    fn told(change: impl FnOnce(&mut Census)) -> String {
        let voters = ids(&[1, 2, 4]);
        let last = Some(9);
        let replica = |(node, zone)| Replica {
            node,
            zone,
            voters: voters.clone(),
            last,
            committed: last,
            is_sealed: false,
        };
        let replicas = ids(&[1, 2, 4]).into_iter().zip(["a", "b", "c"]).map(replica).collect();
        let mut census = Census { group: GroupId(7), listed: ids(&[4, 1, 2]), replicas };
        change(&mut census);
        let mut history = History::new();
        history.replicas.census.push(census);
        check(&history).told.concat()
    }

    #[test]
    fn a_replica_that_is_missing_or_not_listed_is_a_breach() {
        assert_eq!(told(|_| {}), "");
        assert!(told(|it| it.replicas.truncate(2)).contains("its replicas are on"));
        assert!(told(|it| it.listed = ids(&[1, 2, 3])).contains("the view lists"));
        assert!(told(|it| it.replicas[2].zone = "a").contains("only in the zones"));
    }

    #[test]
    fn a_joint_membership_or_a_learner_that_remains_is_a_breach() {
        let joint = |replica: &mut Replica| replica.voters = ids(&[1, 2, 3, 4]);
        assert!(
            told(|it| it.replicas.iter_mut().take(2).for_each(joint)).contains("its voters are")
        );
        let learner = told(|it| {
            it.replicas[2].voters = ids(&[1, 2, 3]);
            it.replicas[2].committed = Some(8);
        });
        assert_eq!(learner, "group 7: node 4 does not know that it votes");
    }

    #[test]
    fn only_a_sealed_replica_may_lack_entries() {
        let lagging = |is_sealed| {
            told(|it| {
                let replica = &mut it.replicas[1];
                replica.last = Some(8);
                replica.committed = Some(8);
                replica.is_sealed = is_sealed;
            })
        };
        assert_eq!(lagging(false), "group 7: node 2 has 9 of 10 committed entries");
        assert_eq!(lagging(true), "");
    }

    #[test]
    fn a_successor_that_is_promoted_without_the_committed_entries_or_its_knowledge_is_a_breach() {
        let mut history = History::new();
        let node = NodeId(4);
        let group = GroupId(7);
        let committed = Some(5);
        let promotion = |(held, is_unaware)| Promotion {
            node,
            group,
            by: "the view",
            committed,
            held,
            is_unaware,
        };
        history.replicas.promotions =
            [(None, false), (Some(4), false), (Some(5), false), (Some(5), true)]
                .map(promotion)
                .into();
        let verdict = check(&history);
        assert_eq!((verdict.checked, verdict.broken), (8, 3));
    }
}
