//! Where the replicas are and where they are going: the nodes of each zone, the planned moves, and
//! the choice of nodes for new groups. Pure.
//!
//! Invariants: a group has one replica in each zone, and moves in one zone at a time. A node holds
//! a group for as long as the group's membership may name it. Must not know how a replica is moved,
//! or why.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tristream_proto::domain::{GroupId, NodeId, Shard, Timestamp};

use super::view::{Stream, StreamStatus, View};

/// The nodes of a cluster that has grown. It is empty until then, and every node holds every group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The current nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The nodes that were removed, in that order.
    pub removed: Vec<NodeId>,
    /// The planned moves. A move to the successor of a lost node needs no plan.
    pub moves: BTreeMap<GroupId, Move>,
}

/// A current node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its availability zone.
    pub az: String,
    /// What the metadata leader has last observed.
    pub health: Health,
    /// Whether it is being emptied, to be removed.
    pub is_leaving: bool,
}

/// What the metadata leader has observed of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// It responds and has room.
    Active,
    /// Its disk is nearly full.
    Full,
    /// It does not respond.
    Silent,
    /// An operator has drained it, so it may be silent.
    Drained {
        /// When the drain ends, by the leader's clock.
        until: Timestamp,
    },
}

/// A planned move of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The node that is to hold the replica of its zone. If it does so already, the move is being
    /// cancelled.
    pub to: NodeId,
    /// Earlier destinations, which the group's membership may still name.
    pub former: Vec<NodeId>,
    /// Why the group moves.
    pub reason: Reason,
}

/// The order to move a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The group.
    pub group: GroupId,
    /// See [`Move::to`].
    pub to: NodeId,
    /// Why it moves.
    pub reason: Reason,
}

/// Why a group moves, from the most urgent reason to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// Its node was lost and has a successor.
    Replacement,
    /// Its node has been silent for too long.
    Repair,
    /// The disk of its node is nearly full.
    FullDisk,
    /// Its node is being removed.
    Removal,
    /// Its node has more than another one of the zone.
    Balance,
}

impl Reason {
    /// Its name in the status.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Replacement => "replacement",
            Reason::Repair => "repair",
            Reason::FullDisk => "full_disk",
            Reason::Removal => "removal",
            Reason::Balance => "balance",
        }
    }
}

impl Node {
    /// Whether replicas may be placed on it.
    pub fn takes_replicas(&self) -> bool {
        self.health == Health::Active && !self.is_leaving
    }
}

impl Layout {
    /// Whether no node was ever added.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The nodes of each zone.
    pub fn zones(&self) -> BTreeMap<&str, Vec<(NodeId, &Node)>> {
        let mut zones = BTreeMap::<_, Vec<_>>::new();
        for (id, node) in &self.nodes {
            zones.entry(node.az.as_str()).or_default().push((*id, node));
        }
        zones
    }

    /// How many nodes stay in the smallest zone.
    pub(crate) fn nodes_per_zone(&self) -> usize {
        let staying = |nodes: &Vec<(_, &Node)>| nodes.iter().filter(|it| !it.1.is_leaving).count();
        self.zones().values().map(staying).min().unwrap_or(1)
    }
}

impl View {
    fn alive(&self) -> impl Iterator<Item = &Stream> {
        self.streams.values().map(|it| &**it).filter(|it| it.status != StreamStatus::Deleting)
    }

    /// Every group but the metadata group and those of deleted streams, with its replicas.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &[NodeId])> {
        let shards = self.alive().flat_map(Stream::all_shards);
        let tables = self.tables.iter().map(|tables| (GroupId::TABLES, &tables.replicas[..]));
        tables.chain(shards.map(|shard| (shard.group, &shard.replicas[..])))
    }

    /// The replicas of one of these groups.
    pub fn replicas(&self, group: GroupId) -> Option<&[NodeId]> {
        if group == GroupId::TABLES {
            return self.tables.as_ref().map(|tables| &tables.replicas[..]);
        }
        let shard = self.alive().find_map(|stream| {
            // The ids of a stream's groups rise with those of its shards.
            let shards = stream.map.shards();
            let mapped = shards.binary_search_by_key(&group, |shard| shard.group).ok();
            let mut children = stream.reshards.iter().flat_map(|reshard| &reshard.children);
            mapped.map(|at| &shards[at]).or_else(|| children.find(|it| it.group == group))
        });
        shard.map(|shard| &shard.replicas[..])
    }

    /// The row of a node, or of its newest successor.
    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.layout.nodes.get(&self.in_place_of(node))
    }

    /// Whether a node is being removed or has been. A list of members that is older than this view
    /// may still name it.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|row| row.is_leaving)
            || self.layout.removed.contains(&self.in_place_of(node))
    }

    /// Which of `replicas` is in the zone of the current node `node`.
    pub fn replica_beside(&self, replicas: &[NodeId], node: NodeId) -> Option<NodeId> {
        let zone = |node| self.node(node).map(|row| &row.az);
        let is_beside = |it: &NodeId| {
            self.in_place_of(*it) == node || zone(*it).is_some_and(|az| Some(az) == zone(node))
        };
        replicas.iter().copied().find(is_beside)
    }

    /// The move of a group with these `replicas`: a planned one, or else that to the successor of a
    /// lost node.
    pub fn move_of(&self, group: GroupId, replicas: &[NodeId]) -> Option<Order> {
        if let Some(planned) = self.layout.moves.get(&group) {
            return Some(Order { group, to: self.in_place_of(planned.to), reason: planned.reason });
        }
        let moved = |&node: &NodeId| Some(self.in_place_of(node)).filter(|to| *to != node);
        Some(Order { group, to: replicas.iter().find_map(moved)?, reason: Reason::Replacement })
    }

    /// The moves under way. That of the metadata group is not among them.
    pub fn moves(&self) -> impl Iterator<Item = Order> {
        let groups = self.groups().take_while(|_| !self.successors.is_empty());
        groups.filter_map(|(group, replicas)| self.move_of(group, replicas))
    }

    /// Whether `node` must keep a replica of the group with these `replicas`.
    pub fn holds(&self, group: GroupId, replicas: &[NodeId], node: NodeId) -> bool {
        replicas.contains(&node)
            || self.move_of(group, replicas).is_some_and(|order| order.to == node)
            || self.layout.moves.get(&group).is_some_and(|it| it.former.contains(&node))
    }

    /// Whether `node` holds no group but the metadata, and is to receive none.
    pub fn is_vacant(&self, node: NodeId) -> bool {
        let is_heir = |replicas: &[NodeId]| replicas.iter().any(|it| self.in_place_of(*it) == node);
        !self.groups().any(|(group, nodes)| self.holds(group, nodes, node) || is_heir(nodes))
    }

    /// The groups in which the current node `node` votes or is to vote, with their replicas.
    pub fn groups_of(&self, node: NodeId) -> impl Iterator<Item = (GroupId, &[NodeId])> {
        self.groups().filter(move |(group, replicas)| {
            replicas.iter().any(|it| self.in_place_of(*it) == node)
                || self.layout.is_empty()
                || self.settled(*group, replicas).contains(&node)
        })
    }

    /// The current nodes of other zones that share a group with `node`.
    pub fn partners(&self, node: NodeId) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> =
            self.groups_of(node).flat_map(|it| it.1).copied().collect();
        nodes.retain(|it| self.replica_beside(&[*it], node).is_none());
        nodes.into_iter().map(|it| self.in_place_of(it)).collect()
    }

    /// The current nodes on which the group with these `replicas` will be once its move has ended.
    pub fn settled(&self, group: GroupId, replicas: &[NodeId]) -> Vec<NodeId> {
        let to = self.layout.moves.get(&group).map(|planned| self.in_place_of(planned.to));
        let from = to.and_then(|to| self.replica_beside(replicas, to));
        let settled = replicas.iter().map(|&node| match to {
            Some(to) if from == Some(node) => to,
            _ => self.in_place_of(node),
        });
        settled.collect()
    }
}

/// Chooses the nodes for new groups: in each zone the one with the fewest open shards, among those
/// that take replicas.
pub(super) struct Placer {
    zones: Vec<Vec<NodeId>>,
    /// The open shards of each node, and how many of them it leads.
    counts: BTreeMap<NodeId, (usize, usize)>,
}

impl Placer {
    /// The shards in `closing` do not count, nor do the parents of other reshards.
    pub(super) fn new(view: &View, closing: &[&Shard]) -> Placer {
        let rank =
            |node: &Node| (!node.takes_replicas(), node.health == Health::Silent, node.is_leaving);
        let best = |nodes: Vec<(NodeId, &Node)>| {
            let best = nodes.iter().map(|(_, node)| rank(node)).min();
            nodes.iter().filter(|(_, node)| Some(rank(node)) == best).map(|(id, _)| *id).collect()
        };
        let zones = view.layout.zones().into_values().map(best).collect();
        let mut placer = Placer { zones, counts: BTreeMap::new() };
        for stream in view.alive().take_while(|_| !view.layout.is_empty()) {
            let stays = |shard: &&Shard| {
                let is_closing = closing.iter().any(|it| it.group == shard.group);
                shard.is_open() && !is_closing && stream.reshard_of(shard.id).is_none()
            };
            for shard in stream.all_shards().filter(stays) {
                placer.count(&view.settled(shard.group, &shard.replicas));
            }
        }
        placer
    }

    /// The replicas of a new group, with its preferred leader first. `None` until a node was added.
    pub(super) fn place(&mut self, group: GroupId) -> Option<Vec<NodeId>> {
        let counts = |node: &NodeId| self.counts.get(node).copied().unwrap_or_default();
        let emptiest = |nodes: &Vec<NodeId>| nodes.iter().copied().min_by_key(counts);
        let mut replicas: Vec<NodeId> = self.zones.iter().filter_map(emptiest).collect();
        let turn = group.0.checked_rem(replicas.len() as u64)?;
        replicas.rotate_left(turn as usize);
        let leader = (0..replicas.len()).min_by_key(|at| counts(&replicas[*at]).1)?;
        replicas.rotate_left(leader);
        self.count(&replicas);
        Some(replicas)
    }

    fn count(&mut self, replicas: &[NodeId]) {
        for (at, node) in replicas.iter().enumerate() {
            let (shards, led) = self.counts.entry(*node).or_default();
            *shards += 1;
            *led += usize::from(at == 0);
        }
    }
}
