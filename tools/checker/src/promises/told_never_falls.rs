//! The block number that a node id reports to its peers never falls: no crash takes a durable
//! block, and no process on a stale or copied directory gets to talk to a peer.
//!
//! Only the simulation watches these numbers.

use std::collections::BTreeMap;

use super::Verdict;
use crate::history::History;

/// Judges a history whose nodes were watched.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("told_never_falls");
    let mut newest = BTreeMap::new();
    for &(node, block) in &history.replicas.told {
        if let Some(before) = newest.insert(node, block) {
            verdict.check(block >= before, || {
                format!("node {node} reported block {block} after block {before}")
            });
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use tristream_client::domain::NodeId;

    use super::*;

    fn judge(told: &[(u64, u64)]) -> Verdict {
        let mut history = History::new();
        history.replicas.told = told.iter().map(|&(node, block)| (NodeId(node), block)).collect();
        check(&history)
    }

    #[test]
    fn only_a_new_id_may_begin_again() {
        assert!(judge(&[(3, 7), (1, 2), (3, 9), (4, 0), (4, 1)]).holds());
        let verdict = judge(&[(3, 7), (1, 2), (3, 9), (3, 8), (3, 10)]);
        assert_eq!(verdict.told, ["node 3 reported block 8 after block 9"]);
    }

    #[test]
    fn one_report_of_each_node_shows_nothing() {
        assert!(!judge(&[(1, 5), (2, 4)]).holds());
    }
}
