//! Decides which node to ask next in the search for the leader of a group.
//!
//! Pure. Invariant: within a round no node is asked twice, so stale hints that point at each other
//! cannot trap a request. Must not know what is asked, nor the time.

use tristream_proto::domain::NodeId;

/// Where the next attempt goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node.
    Here,
    /// Another node, to which the request is forwarded.
    There(NodeId),
}

/// The search for a group's leader.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    me: NodeId,
    /// This node first, when it has a replica: asking it costs nothing.
    replicas: Vec<NodeId>,
    /// The nodes that were asked in this round.
    asked: Vec<NodeId>,
    /// The node that was last named as the leader.
    hint: Option<NodeId>,
}

impl Search {
    /// A search among the group's replicas.
    pub(crate) fn new(me: NodeId, replicas: &[NodeId]) -> Search {
        let mut replicas = replicas.to_vec();
        replicas.sort_by_key(|&node| node != me);
        Search { me, replicas, asked: vec![], hint: None }
    }

    /// Begins a round. `leader` is the one that this node knows of.
    pub(crate) fn begin(&mut self, leader: Option<NodeId>) {
        self.asked.clear();
        // The hint of the last round is used only while this node itself knows of no leader.
        self.hint = leader.or(self.hint);
    }

    /// The next node: the newest hint, or else any replica that was not asked in this round.
    /// `None` ends the round.
    pub(crate) fn next(&mut self) -> Option<Route> {
        let is_new = |node: &NodeId| !self.asked.contains(node);

        // A hint need not be among the replicas: a successor may lead before the metadata shows its
        // replica.
        let hinted = self.hint.filter(is_new);
        let node = hinted.or_else(|| self.replicas.iter().copied().find(is_new))?;

        self.asked.push(node);
        Some(if node == self.me { Route::Here } else { Route::There(node) })
    }

    /// Notes which leader, if any, the node that was just asked has named.
    pub(crate) fn learn(&mut self, leader: Option<NodeId>) {
        self.hint = leader;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script of pairs: "begin" with the leader that this node knows, or "ask" with the
    /// leader that the asked node names. Returns the nodes that were asked.
    fn play(me: u64, replicas: &[u64], script: &[(&str, u64)]) -> Vec<String> {
        let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
        let mut search = Search::new(NodeId(me), &replicas);
        let known = |node: u64| (node != 0).then_some(NodeId(node));
        let mut asked = vec![];
        for &(what, leader) in script {
            match what {
                "begin" => search.begin(known(leader)),
                _ => {
                    asked.push(match search.next() {
                        Some(Route::Here) => "here".to_owned(),
                        Some(Route::There(node)) => node.to_string(),
                        None => "nobody".to_owned(),
                    });
                    search.learn(known(leader));
                }
            }
        }
        asked
    }

    #[test]
    fn the_leader_is_asked_first() {
        assert_eq!(play(1, &[1, 2, 3], &[("begin", 1), ("ask", 0)]), ["here"]);
        assert_eq!(play(1, &[1, 2, 3], &[("begin", 3), ("ask", 0)]), ["3"]);
        assert_eq!(play(4, &[1, 2, 3], &[("begin", 2), ("ask", 0)]), ["2"]);
    }

    #[test]
    fn a_hint_goes_before_the_others() {
        let script = [("begin", 2), ("ask", 3), ("ask", 0), ("ask", 0), ("ask", 0)];
        assert_eq!(play(1, &[1, 2, 3], &script), ["2", "3", "here", "nobody"]);
    }

    #[test]
    fn hints_in_a_circle_end_the_round() {
        let script = [("begin", 2), ("ask", 3), ("ask", 2), ("ask", 2), ("ask", 1)];
        assert_eq!(play(1, &[1, 2, 3], &script), ["2", "3", "here", "nobody"]);
    }

    #[test]
    fn without_a_hint_every_replica_is_asked_once_and_again_in_the_next_round() {
        let script = [("begin", 0), ("a", 0), ("a", 0), ("a", 0), ("a", 0), ("begin", 0), ("a", 0)];
        assert_eq!(play(2, &[1, 2, 3], &script), ["here", "1", "3", "nobody", "here"]);
    }

    #[test]
    fn a_node_that_is_no_replica_is_asked_only_on_a_hint() {
        let script = [("begin", 9), ("ask", 8), ("ask", 0), ("ask", 0), ("ask", 0), ("ask", 0)];
        assert_eq!(play(4, &[1, 2], &script), ["9", "8", "1", "2", "nobody"]);
        assert_eq!(play(4, &[], &[("begin", 0), ("ask", 0)]), ["nobody"]);
    }

    #[test]
    fn a_hint_of_the_last_round_is_used_while_nothing_better_is_known() {
        let script = [("begin", 0), ("a", 0), ("a", 0), ("a", 2), ("begin", 0), ("a", 0)];
        assert_eq!(play(1, &[1, 2, 3], &script), ["here", "2", "3", "2"]);
        let script = [("begin", 0), ("a", 0), ("a", 0), ("a", 2), ("begin", 3), ("a", 0)];
        assert_eq!(play(1, &[1, 2, 3], &script), ["here", "2", "3", "3"]);
    }
}
