//! The addresses of the cluster, and the rule that decides whether a node is the right one.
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
}

/// A node that another one reported.
pub(super) struct Node {
    pub(super) zone: String,
    pub(super) address: String,
}

#[derive(Default)]
pub(super) struct Directory {
    /// The addresses that the caller gave.
    pub(super) given: Vec<String>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The addresses of nodes that were replaced. Cached shard maps still name them.
    former: BTreeMap<NodeId, String>,
    /// Index of the address that is asked first: the one that answered last.
    pub(super) first: usize,
    cluster: Option<String>,
    /// The cluster that each address led to at the last attempt, if any.
    found: BTreeMap<String, Option<String>>,
}

impl Directory {
    pub(super) fn new(given: Vec<String>) -> Directory {
        Directory { given, ..Directory::default() }
    }

    /// Adds the nodes of one report. Each replaces any other node at its address.
    pub(super) fn learn(&mut self, reported: BTreeMap<NodeId, Node>) {
        let is_taken = |node: &Node| reported.values().any(|new| new.address == node.address);
        let replaced =
            self.nodes.extract_if(.., |id, it| !reported.contains_key(id) && is_taken(it));
        self.former.extend(replaced.map(|(id, node)| (id, node.address)));
        self.former.retain(|id, _| !reported.contains_key(id));
        self.nodes.extend(reported);
    }

    /// The node that is now at the address of `node`, which is usually `node` itself.
    pub(super) fn current(&self, node: NodeId) -> NodeId {
        let Some(address) = self.former.get(&node) else { return node };
        self.nodes.iter().find(|(_, it)| it.address == *address).map_or(node, |(id, _)| *id)
    }

    /// The same node with its zone and address, if they are known.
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

    /// Whether no node of the client's cluster is left, and `other` has taken over its addresses,
    /// as after a cluster was created anew. One stale name of a cluster that restarts is not enough.
    fn is_replaced_by(&self, other: &Option<String>) -> bool {
        let reported = || self.nodes.values().map(|node| &node.address);
        let is_gone = |address| self.found.get(address).is_some_and(|found| *found != self.cluster);
        let is_taken = |address: &String| self.found.get(address) == Some(other);
        let has_majority =
            2 * reported().filter(|address| is_taken(address)).count() > self.nodes.len();
        // The caller may reach the cluster by other addresses than those that its nodes report.
        let has_given = self.given.iter().all(is_taken)
            && !reported().any(|address| self.given.contains(address));
        reported().all(is_gone) && (has_majority || has_given)
    }

    /// Whether calls for `address` may be sent to `node`, which responds there.
    pub(super) fn check(&self, address: &str, node: &Identity) -> Result<(), String> {
        let Identity { cluster, zone } = node;
        if !cluster.is_empty() && self.cluster.as_ref() != Some(cluster) {
            return Err(format!("the address leads to {zone} of another cluster, {cluster}"));
        }
        let is_other =
            |node: &Node| node.address == address && !node.zone.is_empty() && node.zone != *zone;
        if self.nodes.values().any(is_other) {
            return Err(format!("the address leads to {zone} instead"));
        }
        Ok(())
    }
}
