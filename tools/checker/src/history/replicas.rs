//! What nodes report of their logs, who votes, and what replicas hold. Only the simulation knows
//! this; recordings lack it.
//!
//! Must not judge.

use std::collections::BTreeMap;

use tristream_client::domain::{GroupId, NodeId};

/// Observations of nodes and their replicas.
#[derive(Debug, Default)]
pub struct Replicas {
    /// The block numbers that node ids have reported to their peers, in order.
    pub told: Vec<(NodeId, u64)>,
    /// The zone of each node, by name. The first node of a zone is named after it, and may be
    /// missing.
    pub zones: BTreeMap<&'static str, &'static str>,
    /// By name: the newest id of a node that may be a learner. In a cluster of three only
    /// successors may.
    pub successors: BTreeMap<&'static str, NodeId>,
    /// The shards that were to move to a successor, each with the number of events before it took
    /// its predecessor's vote.
    pub moved: BTreeMap<(NodeId, String), Option<usize>>,
    /// The moments at which a successor was first called a voter.
    pub promotions: Vec<Promotion>,
    /// Every group at the end of the run.
    pub census: Vec<Census>,
}

/// A successor is called a voter of a group that is moved to it.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The successor.
    pub node: NodeId,
    /// The group.
    pub group: GroupId,
    /// What calls it a voter: a membership or the view.
    pub by: &'static str,
    /// The newest entry that was committed when the move was ordered.
    pub committed: Option<u64>,
    /// The newest entry that the successor has received.
    pub held: Option<u64>,
    /// Whether the move has ended although the successor has not received a membership in which it
    /// votes.
    pub is_unaware: bool,
}

/// One group at one moment.
#[derive(Clone, Debug)]
pub struct Census {
    /// The group.
    pub group: GroupId,
    /// Its replicas according to the view.
    pub listed: Vec<NodeId>,
    /// Its replicas that are open.
    pub replicas: Vec<Replica>,
}

/// A replica on a running node.
#[derive(Clone, Debug)]
pub struct Replica {
    /// That node.
    pub node: NodeId,
    /// Its zone.
    pub zone: &'static str,
    /// The voters according to its log, rising.
    pub voters: Vec<NodeId>,
    /// Its newest entry.
    pub last: Option<u64>,
    /// The newest entry that it knows to be committed.
    pub committed: Option<u64>,
    /// Whether it has applied the seal of a closed shard, which no record follows.
    pub is_sealed: bool,
}

impl Replicas {
    /// The zone of the node with this name.
    pub fn zone_of(&self, name: &'static str) -> &'static str {
        self.zones.get(name).copied().unwrap_or(name)
    }

    /// Whether the copies of a successor counted in a shard after so many events.
    pub fn votes(&self, successor: NodeId, shard: &str, after: usize) -> bool {
        let moved = self.moved.get(&(successor, shard.to_owned()));
        moved.is_none_or(|since| since.is_some_and(|since| since <= after))
    }
}
