//! The addresses of the cluster, and the rule that decides whether an address leads to the expected
//! node.
//!
//! Invariant: the client stays with the first cluster that it reached, unless that cluster is gone
//! and another one has taken over its addresses. Must not open connections.

use std::collections::BTreeMap;

use tristream_proto::domain::NodeId;

/// What a node says about itself.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    /// Empty until the node has joined a cluster.
    pub(super) cluster: String,
    pub(super) zone: String,
    /// 0 until the node has joined a cluster.
    pub(super) id: NodeId,
}

/// A node as described in the list of nodes that the cluster reports.
pub(super) struct Node {
    pub(super) zone: String,
    pub(super) address: String,
}

#[derive(Default)]
pub(super) struct Directory {
    /// The addresses that the caller gave.
    pub(super) given: Vec<String>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The addresses of nodes that were replaced or removed. Cached shard maps still name them.
    former: BTreeMap<NodeId, String>,
    /// Index of the address that is asked first: the one that responded last.
    pub(super) first: usize,
    cluster: Option<String>,
    /// The cluster that each address led to at the last attempt, if any.
    found: BTreeMap<String, Option<String>>,
}

impl Directory {
    pub(super) fn new(given: Vec<String>) -> Directory {
        Directory { given, ..Directory::default() }
    }

    /// Replaces the nodes by those of one report, and returns the addresses that are no longer
    /// known. If the report is from a node that lags, a later one brings the missing nodes back.
    pub(super) fn learn(&mut self, reported: BTreeMap<NodeId, Node>) -> Vec<String> {
        if reported.is_empty() {
            return Vec::new();
        }
        self.former.retain(|id, _| !reported.contains_key(id));
        let mut forgotten = Vec::new();
        for (id, Node { address, .. }) in std::mem::replace(&mut self.nodes, reported) {
            if !self.nodes.contains_key(&id) {
                self.former.insert(id, address.clone());
                forgotten.push(address);
            }
        }
        forgotten.retain(|address| !self.all().contains(address));
        forgotten
    }

    /// The node that is now at the address of `node`, which is usually `node` itself.
    pub(super) fn current(&self, node: NodeId) -> NodeId {
        let Some(address) = self.former.get(&node) else { return node };
        self.nodes.iter().find(|(_, it)| it.address == *address).map_or(node, |(id, _)| *id)
    }

    /// The zone and address of `node` or its successor, if they are known.
    pub(super) fn get(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&self.current(node))
    }

    /// All known addresses, the given ones first.
    pub(super) fn all(&self) -> Vec<String> {
        let mut all = self.given.clone();
        for Node { address, .. } in self.nodes.values() {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }

    /// The given addresses that may be aliases of `address`: those that no node advertises.
    pub(super) fn aliases(&self, address: &str) -> Vec<String> {
        if self.given.iter().any(|given| given == address) {
            return Vec::new();
        }
        let is_advertised = |given: &String| self.nodes.values().any(|it| it.address == *given);
        self.given.iter().filter(|given| !is_advertised(given)).cloned().collect()
    }

    /// Whether `node` is the member of the client's cluster that advertises `address`.
    pub(super) fn advertises(&self, node: &Identity, address: &str) -> bool {
        let mut of_zone = self.nodes.values().filter(|it| it.zone == node.zone);
        // If the id is unknown and the zone has only one node, `node` may be that node's successor.
        let first = of_zone.next();
        let only = if of_zone.next().is_none() { first } else { None };
        self.cluster.as_ref() == Some(&node.cluster)
            && self.nodes.get(&node.id).or(only).is_some_and(|it| it.address == address)
    }

    /// Records the outcome of an attempt to connect to `address`.
    pub(super) fn reached(&mut self, address: &str, identity: Option<&Identity>) {
        let cluster = identity.map(|node| node.cluster.clone()).filter(|name| !name.is_empty());
        let known = self.all();
        self.found.retain(|address, _| known.contains(address));
        self.found.insert(address.to_owned(), cluster.clone());
        if cluster.is_some() && self.cluster.is_none() {
            self.cluster = cluster;
        } else if cluster.is_some() && cluster != self.cluster && self.is_replaced_by(&cluster) {
            self.cluster = cluster;
            // The new cluster may have other zones at these addresses, and will report them.
            self.nodes.values_mut().for_each(|node| node.zone.clear());
        }
    }

    /// Whether no node of the client's cluster is left, and the cluster `other` has taken over its
    /// addresses, as happens when a cluster is re-created. It is not enough that one stale host
    /// name leads to `other` while the client's cluster restarts.
    fn is_replaced_by(&self, other: &Option<String>) -> bool {
        let reported = || self.nodes.values().map(|node| &node.address);
        let is_gone = |address| self.found.get(address).is_some_and(|found| *found != self.cluster);
        let is_taken = |address: &String| self.found.get(address) == Some(other);
        let has_majority =
            2 * reported().filter(|address| is_taken(address)).count() > self.nodes.len();
        // The caller may reach the cluster by other addresses than those that its nodes report.
        let has_given = self.given.iter().all(is_taken)
            && !reported().any(|address| self.given.contains(address));
        let is_left = self.given.iter().any(|given| self.found.get(given) == Some(&self.cluster));
        !is_left && reported().all(is_gone) && (has_majority || has_given)
    }

    /// Whether calls for `address` may be sent to `node`, which responds there.
    pub(super) fn check(&self, address: &str, node: &Identity) -> Result<(), String> {
        let Identity { cluster, zone, id } = node;
        if !cluster.is_empty() && self.cluster.as_ref() != Some(cluster) {
            return Err(format!("the address leads to {zone} of another cluster, {cluster}"));
        }
        let expected =
            || self.nodes.values().filter(|it| it.address == address && !it.zone.is_empty());
        if expected().any(|node| node.zone != *zone) {
            return Err(format!("the address leads to {zone} instead"));
        }
        // Reject only a node that is known to have another address. An unknown id may belong to a
        // successor.
        match self.nodes.get(id).filter(|it| it.address != address && expected().next().is_some()) {
            Some(other) => {
                Err(format!("the address leads to the node at {} instead", other.address))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_of_one_zone_are_told_apart() {
        let mut directory = Directory::new(vec!["balancer:1".to_owned()]);
        let node = |address: &str| Node { zone: "a".to_owned(), address: address.to_owned() };
        directory.learn([(NodeId(1), node("a:1")), (NodeId(4), node("a2:1"))].into());
        let accepts = |address, id| {
            let found = Identity { cluster: String::new(), zone: "a".to_owned(), id: NodeId(id) };
            directory.check(address, &found).is_ok()
        };
        assert!(!accepts("a:1", 4));
        assert!(accepts("a:1", 1));
        assert!(accepts("a:1", 7));
        assert!(accepts("balancer:1", 4));
        let found =
            |id| Identity { cluster: "ours".to_owned(), zone: "a".to_owned(), id: NodeId(id) };
        directory.reached("balancer:1", Some(&found(4)));
        assert_eq!(
            [1, 4, 7].map(|id| directory.advertises(&found(id), "a2:1")),
            [false, true, false]
        );
    }
}
