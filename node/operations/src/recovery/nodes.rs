//! The nodes of a recovered cluster, and the choice among them. Pure.
//!
//! Invariant: every lost id gets a successor, which fences it. Without a waiting node, the
//! successor is a placeholder that never runs, so ordinary moves repair the groups that have kept
//! their majority.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::ensure;
use tristream_base::members::{Address, Member, Members, NODE_IDS_MAX, Successor};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_state::metadata::{Health, Node, View};

use super::plan::{Refused, Survey};

/// The lost nodes may have admitted others that no survivor has heard of. Backups and refused
/// directories recognize a recovery by this gap in the ids (`proto/src/domain/admissions.rs`).
const ID_STEP: u64 = 16;

pub(super) struct Nodes {
    pub(super) members: Members,
    /// The survivors, and the empty nodes that wait.
    live: BTreeSet<NodeId>,
    /// Those that are leaving or full.
    avoided: BTreeSet<NodeId>,
    replicas: BTreeMap<NodeId, usize>,
}

impl Nodes {
    /// Replaces the lost nodes in `view`.
    pub(super) fn fence(
        survey: &Survey,
        view: &mut View,
        report: &mut wire::RecoverResponse,
    ) -> anyhow::Result<Nodes> {
        let mut members = Members::clone(&survey.members);
        let mut live: BTreeSet<NodeId> = survey.replicas.keys().copied().collect();
        // A survivor stays if its removal is not known to be committed.
        let removed = view.layout.removed.iter().take_while(|node| !live.contains(node));
        members.learn(&view.successors, &Vec::from_iter(removed.copied()));
        let mut successors = members.successors.clone();
        let known = members.members.iter().chain(&members.former).map(|member| member.node.0);
        let mut next = known.max().unwrap_or(0) + ID_STEP;
        for Member { node: lost, name, az, peer, kinesis } in members.members.iter().cloned() {
            let Some(heir) = survey.heirs.get(&name) else { continue };
            let admitted = successors.iter().find(|it| Some(&it.nonce) == heir.as_ref());
            if admitted.is_some_and(|admitted| admitted.node == lost) {
                live.insert(lost);
                continue;
            }
            let node = NodeId(next);
            let heir = if admitted.is_none() { heir.clone() } else { None };
            next += 1;
            if heir.is_some() {
                live.insert(node);
            }
            let nonce = heir.unwrap_or_else(|| format!("placeholder-{node}"));
            let address = (name != az).then_some(Address { name, peer, kinesis });
            successors.push(Successor { node, az, nonce, replaces: Some(lost), address });
        }
        ensure!(
            next <= NODE_IDS_MAX,
            Refused("the cluster has used up its node ids: restore a backup".to_owned())
        );
        members.learn(&successors, &[]);
        let why = "only one zone has a survivor, and a group needs two. Start an empty node with --join under the name \
                   and address of each lost one, and try again";
        ensure!(members.has_most_zones(|it| live.contains(&it.node)), Refused(why.to_owned()));

        let before = view.layout.nodes.iter().map(|(id, row)| (members.in_place_of(*id), row));
        let before: BTreeMap<NodeId, &Node> = before.collect();
        let was_leaving = |node: NodeId| before.get(&node).is_some_and(|row| row.is_leaving);
        let mut rows = BTreeMap::new();
        for Member { node, name, az, .. } in &members.members {
            let beside =
                || members.members.iter().filter(|it| it.az == *az && live.contains(&it.node));
            let (health, is_leaving) = match (survey.heirs.contains_key(name), live.contains(node))
            {
                (false, _) => {
                    let can_leave = beside().any(|it| !was_leaving(it.node));
                    (
                        before.get(node).map_or(Health::Active, |row| row.health),
                        was_leaving(*node) && can_leave,
                    )
                }
                (true, true) => {
                    report.replaced.push(name.clone());
                    (Health::Active, false)
                }
                (true, false) => {
                    let is_spare = beside().next().is_some();
                    if is_spare { &mut report.removed } else { &mut report.vacant }
                        .push(name.clone());
                    (Health::Silent, is_spare)
                }
            };
            rows.insert(*node, Node { az: az.clone(), health, is_leaving });
        }
        let avoided = rows.iter().filter(|(_, row)| row.is_leaving || row.health == Health::Full);
        let avoided = avoided.map(|(node, _)| *node).collect();
        let mut replicas = BTreeMap::new();
        for node in view.groups().flat_map(|(_, nodes)| nodes) {
            *replicas.entry(*node).or_default() += 1;
        }
        view.successors = successors;
        let layout = Arc::make_mut(&mut view.layout);
        layout.nodes = if members.has_grown() { rows } else { BTreeMap::new() };
        layout.removed = members.removed.clone();
        Ok(Nodes { members, live, avoided, replicas })
    }

    /// The best of `nodes` for a new replica: by `merit`, and then by room.
    pub(super) fn best<T: Ord>(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        merit: impl Fn(NodeId) -> T,
    ) -> Option<NodeId> {
        nodes.max_by_key(|node| {
            let room = (!self.avoided.contains(node), Reverse(self.replicas.get(node)));
            (self.live.contains(node), merit(*node), room)
        })
    }

    /// The best node of each zone.
    pub(super) fn choose<T: Ord>(&mut self, merit: impl Fn(NodeId) -> T) -> Vec<NodeId> {
        let best = |zone: &str| {
            self.best(
                self.members.members.iter().filter(|it| it.az == zone).map(|it| it.node),
                &merit,
            )
        };
        let chosen: Vec<NodeId> = self.members.zones().into_iter().filter_map(best).collect();
        chosen.iter().for_each(|node| *self.replicas.entry(*node).or_default() += 1);
        chosen
    }
}
