//! Notes for the promises what nodes report of their logs, when successors come to vote, and what replicas hold.
//!
//! Invariant: it looks between two ticks, before any process is killed, and changes nothing in a node. Must not judge.

use std::collections::BTreeMap;

use tristream_client::domain::{GroupId, NodeId};
use tristream_node::metadata::{StreamStatus, View};
use tristream_node::node::Window;
use tristream_node::raft::Status;

use super::board::Board;
use super::cluster::Cluster;
use super::place::AZS;
use crate::history::{Census, History, Promotion, Replica};

const VIEW: &str = "the view";

/// What has been noted so far.
#[derive(Default)]
pub(super) struct Observer {
    /// The mark of each zone's process, and of the second copy.
    marks: [Option<(NodeId, u64)>; 4],
    /// How many successors were admitted.
    admitted: usize,
    moves: BTreeMap<(NodeId, GroupId), Move>,
    /// The number of voters and of replicas of each group, as its leader last saw them.
    sizes: BTreeMap<GroupId, (usize, usize)>,
    /// The zone of the leader whose group changed its membership last.
    pub(super) newest_mover: usize,
}

/// A group that was to move to a successor when that was admitted.
#[derive(Default)]
struct Move {
    /// Its name, if it is a shard of the main stream.
    shard: Option<String>,
    committed: Option<u64>,
    held: Option<u64>,
    /// Whether the successor's own log has named it as a voter.
    is_aware: bool,
    /// What has called the successor a voter so far.
    called_by: Vec<&'static str>,
}

/// An open replica: its zone, node and group.
type Seen = (usize, NodeId, GroupId, Status);

/// The groups that must have three replicas, besides the metadata, with the replicas that the view lists.
fn groups(view: &View) -> impl Iterator<Item = (GroupId, &Vec<NodeId>)> {
    let alive = view.streams.values().filter(|stream| stream.status != StreamStatus::Deleting);
    let shards = alive.flat_map(|stream| stream.all_shards()).map(|it| (it.group, &it.replicas));
    shards.chain(view.tables.iter().map(|tables| (GroupId::TABLES, &tables.replicas)))
}

impl Cluster {
    /// Notes what has changed in this tick.
    pub(super) fn observe(&mut self, board: &Board) {
        board.change_history(|history| {
            self.note_marks(history);
            if self.replacement.zone().is_some() {
                self.note_admissions(board, history);
                self.note_promotions(history);
            } else {
                self.observer.moves.clear();
            }
        });
    }

    fn note_marks(&mut self, history: &mut History) {
        let places = self.places.iter().map(|place| &**place).chain(self.replacement.twin());
        for (at, window) in places.map(|place| place.window()).enumerate() {
            // A process on a copy may open its log while no peer is reachable, and has then told nobody.
            let is_copy = at == AZS.len() || self.is_stale(at);
            let mark = window.mark().filter(|_| !is_copy || window.has_met_a_peer());
            if std::mem::replace(&mut self.observer.marks[at], mark) == mark {
                continue;
            }
            history.replicas.told.extend(mark);
            if let Some((node, _)) = mark.filter(|(node, _)| !is_copy && node.0 > AZS.len() as u64)
            {
                history.replicas.successors.insert(AZS[at], node);
            }
        }
    }

    fn note_admissions(&mut self, board: &Board, history: &mut History) {
        let admitted = self.observer.admitted;
        let Some(view) =
            self.windows().find_map(|it| it.view().filter(|it| it.successors.len() > admitted))
        else {
            return;
        };
        self.observer.admitted = view.successors.len();
        let Some(node) = view.successors.last().map(|successor| successor.node) else { return };
        let replicas = self.replicas();
        let main = view.stream(&board.stream).into_iter().flat_map(|stream| stream.all_shards());
        let names: BTreeMap<_, _> = main.map(|shard| (shard.group, shard.id.to_string())).collect();
        for group in view.moves().map(|(group, _)| group).chain([GroupId::META]) {
            let of_group = replicas.iter().filter(|(_, _, id, _)| *id == group);
            let committed = of_group.filter_map(|(.., status)| status.committed).max();
            let shard = names.get(&group).cloned();
            history.replicas.moved.extend(shard.clone().map(|shard| ((node, shard), None)));
            self.observer.moves.insert((node, group), Move { shard, committed, ..Move::default() });
        }
    }

    fn note_promotions(&mut self, history: &mut History) {
        if self.observer.moves.is_empty() {
            return;
        }
        let (replicas, now) = (self.replicas(), history.events().len());
        let views: Vec<_> = self.windows().filter_map(|window| window.view()).collect();
        let Observer { moves, sizes, newest_mover, .. } = &mut self.observer;
        for (zone, node, group, status) in &replicas {
            if let Some(to_it) = moves.get_mut(&(*node, *group)) {
                to_it.held = to_it.held.max(status.last_index);
                to_it.is_aware |= status.members.contains(node);
            }
            let size = (status.members.len(), status.matched.len());
            if status.leader == Some(*node) && sizes.insert(*group, size) != Some(size) {
                *newest_mover = *zone;
            }
        }
        let memberships =
            replicas.iter().map(|(_, _, group, it)| ("a membership", *group, &it.members));
        let listings = views.iter().flat_map(|view| groups(view));
        for (by, group, voters) in
            memberships.chain(listings.map(|(group, nodes)| (VIEW, group, nodes)))
        {
            for &node in voters {
                let Some(Move { shard, committed, held, is_aware, called_by }) =
                    moves.get_mut(&(node, group))
                else {
                    continue;
                };
                if !called_by.contains(&by) {
                    called_by.push(by);
                    let (committed, held, is_unaware) =
                        (*committed, *held, by == VIEW && !*is_aware);
                    history.replicas.promotions.push(Promotion {
                        node,
                        group,
                        by,
                        committed,
                        held,
                        is_unaware,
                    });
                }
                // In a joint membership every quorum still needs both other nodes.
                if let Some(shard) = shard.take_if(|_| voters.len() == AZS.len()) {
                    history.replicas.moved.insert((node, shard), Some(now));
                }
            }
        }
    }

    /// Every group of the newest view. Without any view, the metadata group.
    pub(super) fn census(&self) -> Vec<Census> {
        let view =
            self.windows().filter_map(|window| window.view()).max_by_key(|view| view.applied);
        let (view, seen) = (view.unwrap_or_default(), self.replicas());
        let current =
            (1..=AZS.len() as u64).map(|founder| view.in_place_of(NodeId(founder))).collect();
        let groups = groups(&view).map(|(group, nodes)| (group, nodes.clone()));
        let census = |(group, listed)| {
            let running = seen.iter().filter(|(_, _, id, it)| *id == group && it.stopped.is_none());
            let replicas = running.map(|(_, node, _, status)| Replica {
                node: *node,
                voters: status.members.clone(),
                last: status.last_index,
                committed: status.committed,
                is_sealed: status.is_retired,
            });
            Census { group, listed, replicas: replicas.collect() }
        };
        groups.chain([(GroupId::META, current)]).map(census).collect()
    }

    /// How many replicas of the tables have purged their log.
    pub(super) fn tables_purged(&self) -> u64 {
        let is_purged = |(_, _, id, it): &&Seen| *id == GroupId::TABLES && it.purged.is_some();
        self.replicas().iter().filter(is_purged).count() as u64
    }

    fn windows(&self) -> impl Iterator<Item = Window> {
        self.places.iter().map(|place| place.window())
    }

    fn replicas(&self) -> Vec<Seen> {
        let of_zone = |(zone, window): (usize, Window)| {
            let (node, _) = window.mark()?;
            Some(
                window
                    .replicas()
                    .into_iter()
                    .map(move |(group, status)| (zone, node, group, status)),
            )
        };
        self.windows().enumerate().filter_map(of_zone).flatten().collect()
    }
}
