//! Nodes that are added, removed or lost for good, and the operator who deals with them.
//!
//! Invariants: every zone keeps a node that was never asked to leave; a lost node counts as a
//! damaged disk until it is repaired and removed; a run with three nodes is not affected. Must not
//! know how replicas are moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use tristream_client::domain::NodeId;
use tristream_state::metadata::{Health, Order, View};

use super::board::Board;
use super::cluster::{Cluster, Undo};
use super::fault::{Fault, Milestone};
use super::names::{self, AZS, id_of, name, node_of};

/// The operator switches a removed node off after this time, unless it has stopped by itself.
const SWITCH_OFF_MS: u64 = 2_000;

/// What a node is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It has not been added yet, or was lost with a majority.
    Absent,
    Joining,
    Member,
    /// It is lost for good, and has not been removed yet.
    Lost,
    Removed,
}

/// The nodes of a run.
pub(super) struct Growth {
    pub(super) standings: Vec<Standing>,
    /// The nodes that were ever asked to leave, and whether they still are. A cancellation may come
    /// too late.
    asked: BTreeMap<usize, bool>,
    /// The newest view that any node has had. Empty in a run with three nodes.
    pub(super) view: Arc<View>,
}

impl Growth {
    /// Three founders, and room for so many nodes in all.
    pub(super) fn new(nodes: usize) -> Growth {
        let mut standings = vec![Standing::Member; AZS.len()];
        standings.resize(nodes, Standing::Absent);
        Growth { standings, asked: BTreeMap::new(), view: Arc::default() }
    }

    /// Whether the run has room for more than three nodes.
    pub(super) fn is_on(&self) -> bool {
        self.standings.len() > AZS.len()
    }

    /// Whether the operator keeps this node running.
    pub(super) fn is_present(&self, node: usize) -> bool {
        matches!(self.standings.get(node), Some(Standing::Joining | Standing::Member))
    }

    pub(super) fn present(&self) -> impl Iterator<Item = usize> {
        (0..self.standings.len()).filter(|node| self.is_present(*node))
    }

    pub(super) fn was_asked_to_leave(&self, node: usize) -> bool {
        self.asked.contains_key(&node)
    }

    /// Whether this node is a member, and will remain one.
    pub(super) fn stays(&self, node: usize) -> bool {
        self.standings.get(node) == Some(&Standing::Member) && !self.was_asked_to_leave(node)
    }

    pub(super) fn lost(&self) -> Option<usize> {
        self.standings.iter().position(|it| *it == Standing::Lost)
    }

    fn can_leave(&self, node: usize) -> bool {
        let is_beside = |other: &usize| *other != node && other % 3 == node % 3;
        self.stays(node) && self.present().filter(is_beside).any(|other| self.stays(other))
    }

    pub(super) fn cancel_removal(&mut self, node: usize) {
        self.asked.insert(node, false);
    }

    /// The calls of `remove_node` that are due: the name, and whether to cancel.
    fn removals(&self) -> Vec<(&'static str, bool)> {
        let due = |(&node, &leaves): (&usize, &bool)| {
            let row = self.view.layout.nodes.get(&id_of(&self.view, node)?)?;
            (row.is_leaving != leaves).then_some((name(node), !leaves))
        };
        self.asked.iter().filter_map(due).collect()
    }

    /// The node that gives and the node that receives a replica, in a move that is under way.
    pub(super) fn ends_of_a_move(&self) -> Option<(usize, usize)> {
        let view = &self.view;
        let Order { group, to, .. } = self.view.moves().next()?;
        let from = view.replica_beside(view.replicas(group)?, to)?;
        node_of(view, from).zip(node_of(view, to))
    }

    /// What has yet to happen before the additions, removals and repairs reach this milestone.
    pub(super) fn awaits(&self, milestone: Milestone) -> Option<String> {
        let of_node = |(node, standing): (usize, &Standing)| {
            let what = match (standing, self.asked.get(&node)) {
                (Standing::Joining, _) => "has not been admitted",
                _ if milestone == Milestone::Admitted => return None,
                (Standing::Lost, None) => "has not been repaired",
                (Standing::Lost | Standing::Member, Some(true)) => "has not been removed",
                _ => return None,
            };
            Some(format!("{} {what}", name(node)))
        };
        let moving = || {
            let order = if milestone == Milestone::Whole { self.view.moves().next() } else { None };
            order.map(|order| format!("a move has not ended: {order:?}"))
        };
        self.standings.iter().enumerate().find_map(of_node).or_else(moving)
    }
}

impl Cluster {
    /// The same fault, on the first node of the zone wherever it names a node that is not in the
    /// cluster.
    pub(super) fn aim(&self, mut fault: Fault) -> Fault {
        let is_link = matches!(fault, Fault::OneWay { .. } | Fault::Bridge { .. });
        for node in fault.targets() {
            let is_clients = is_link && *node == AZS.len() && !self.growth.is_on();
            if !is_clients && !self.growth.is_present(*node) {
                *node = names::first_in(*node % 3);
            }
        }
        fault
    }

    /// The fault `add_node`. Like the next two, it returns whether it has happened.
    pub(super) fn add_node(&mut self, node: usize) -> bool {
        let is_new = self.growth.standings.get(node) == Some(&Standing::Absent);
        if is_new {
            self.growth.standings[node] = Standing::Joining;
            self.places[node].flags.lock().join = true;
            self.sim.bounce(name(node));
            self.upgrade_all_but(node);
        }
        is_new
    }

    /// The fault `remove_node`.
    pub(super) fn remove_node(&mut self, node: usize, cancel_after: Option<u64>) -> bool {
        let can_leave = self.growth.can_leave(node) && self.replacement.node() != Some(node);
        if can_leave {
            self.growth.asked.insert(node, true);
            cancel_after.into_iter().for_each(|ms| self.after(ms, Undo::Removal(node)));
        }
        can_leave
    }

    /// The fault `lost_node`.
    pub(super) fn lose_node(&mut self, node: usize) -> bool {
        let can_spare = self.growth.can_leave(node)
            && self.replacement.node().is_none()
            && self.can_spare(node);
        if can_spare {
            self.growth.standings[node] = Standing::Lost;
            self.power_loss(&[(node, 0)]);
            // A process that was started in this very tick does not count as running yet.
            self.sim.crash(name(node));
        }
        can_spare
    }

    /// Follows the newest view, and tells the clients what they need of it. Returns whether it has
    /// changed.
    pub(super) fn follow_view(&mut self, board: &Board) -> bool {
        if !self.growth.is_on() || self.recovery.is_under_way() {
            return false;
        }
        let before = self.growth.view.clone();
        let views = self.places.iter().filter_map(|place| place.window().view());
        let newer = views.filter(|it| it.applied > before.applied).max_by_key(|it| it.applied);
        let has_changed = newer.is_some();
        let view = newer.unwrap_or_else(|| before.clone());
        self.growth.view = view.clone();
        if has_changed {
            for Order { group, to, reason } in before.moves() {
                let lists = |view: &View| view.replicas(group).is_some_and(|it| it.contains(&to));
                let has_moved = lists(&view) && !lists(&before);
                self.count(&format!("moves_for_{}", reason.name()), has_moved.into());
            }
        }
        for node in 0..self.places.len() {
            if (has_changed || self.growth.standings[node] != Standing::Member)
                && let Some(id) = id_of(&view, node)
            {
                self.follow_node(node, id, &view);
            }
        }
        let is_member = |node: &usize| self.growth.standings[*node] == Standing::Member;
        names::serve(self.growth.present().filter(is_member).collect());
        board.steer(view, self.growth.removals());
        has_changed
    }

    fn follow_node(&mut self, node: usize, id: NodeId, view: &View) {
        let was_asked = self.growth.was_asked_to_leave(node);
        let knows_itself = |own: Arc<View>| own.layout.nodes.contains_key(&id);
        let is_silent = || view.node(id).is_some_and(|row| row.health == Health::Silent);
        let standing = self.growth.standings[node];

        match standing {
            Standing::Absent | Standing::Removed => {}
            // A recovery that did not reach the empty node has removed the lost one, and the empty
            // one joins as a new node.
            Standing::Joining
                if self.recovery.is_planned
                    && view.layout.removed.contains(&id)
                    && self.places[node].id() != Some(id) => {}
            _ if view.layout.removed.contains(&id) => {
                if !was_asked {
                    self.violate(format!("{} was removed, and nobody had asked", name(node)));
                }
                self.growth.standings[node] = Standing::Removed;
                self.rotten.take_if(|rotten| *rotten == node);
                self.count("nodes_removed", 1);
                self.after(SWITCH_OFF_MS, Undo::Kill(node));
            }
            Standing::Joining if self.places[node].window().view().is_some_and(knows_itself) => {
                self.growth.standings[node] = Standing::Member;
                self.count("nodes_added", 1);
            }
            Standing::Lost if !was_asked && is_silent() && view.is_vacant(id) => {
                self.growth.asked.insert(node, true);
                self.count("nodes_repaired", 1);
            }
            _ => {}
        }
    }
}
