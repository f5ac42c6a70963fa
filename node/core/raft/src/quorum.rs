//! The definition of a quorum, for every decision that this layer makes outside openraft. Pure.
//!
//! Invariant: a quorum is a majority of every voter set, of which a joint membership has two.
//! Learners never count. Must not know what is being decided.

use std::collections::BTreeSet;

use openraft::Membership;
use tristream_proto::domain::NodeId;

/// The voter sets of a group. There is none while a replica has no entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Voters(Vec<BTreeSet<NodeId>>);

impl Voters {
    /// A single voter set.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Voters {
        Voters(vec![nodes.into_iter().collect()])
    }

    pub(super) fn of(membership: &Membership<u64, ()>) -> Voters {
        let set = |ids: &BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
        Voters(membership.get_joint_config().iter().map(set).collect())
    }

    /// Whether the nodes for which `counts` is true form a quorum.
    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |set: &BTreeSet<NodeId>| {
            2 * set.iter().filter(|node| counts(**node)).count() > set.len()
        };
        !self.0.is_empty() && self.0.iter().all(has_majority)
    }

    /// The highest value that a quorum has reached, where `value` gives that of each voter.
    pub(super) fn reached<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> T) -> Option<T> {
        let values = self.0.iter().flatten().map(|node| value(*node));
        values.filter(|least| self.is_quorum(|node| value(node) >= *least)).max()
    }

    /// The nodes that vote in any of the sets, in ascending order.
    pub fn ids(&self) -> Vec<NodeId> {
        self.0.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(sets: &[&[u64]], learners: &[u64]) -> Voters {
        let nodes = sets.concat().into_iter().chain(learners.iter().copied());
        let sets = sets.iter().map(|set| set.iter().copied().collect()).collect();
        Voters::of(&Membership::new_with_defaults(sets, nodes))
    }

    fn is_quorum(voters: &Voters, nodes: &[u64]) -> bool {
        voters.is_quorum(|node| nodes.contains(&node.0))
    }

    #[test]
    fn a_learner_does_not_count() {
        let voters = voters(&[&[1, 2, 3]], &[4]);
        assert!(is_quorum(&voters, &[1, 2]));
        assert!(!is_quorum(&voters, &[1, 4]));
        assert!(!is_quorum(&Voters::default(), &[1, 2, 3]));
    }

    #[test]
    fn a_joint_membership_needs_a_majority_of_both_sets() {
        let joint = voters(&[&[1, 2, 3], &[1, 2, 4]], &[]);
        assert!(is_quorum(&joint, &[1, 2]), "two of four, with the old and the new node down");
        assert!(is_quorum(&joint, &[1, 3, 4]));
        assert!(!is_quorum(&joint, &[1, 3]));
        assert!(!is_quorum(&joint, &[1, 4]));
        assert_eq!(joint.reached(|node| [0, 9, 2, 8, 5][node.0 as usize]), Some(5));
    }
}
