//! Admissions of successors, and the moves that follow from them.

use tristream_base::members::Successor;
use tristream_proto::domain::{GroupId, HashKey, NodeId};

use super::*;
use crate::metadata::StreamMode::Provisioned;
use crate::metadata::testing::{Trial, create, finish_early, split};

/// A view to which commands are applied without the checks that assume fixed replicas.
struct Cluster(View);

impl Cluster {
    /// With an active stream of two shards, in the groups 1 and 2.
    fn new() -> Cluster {
        Cluster(Trial::with(2, Provisioned).view)
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let (after, outcome) = apply(&self.0, &command);
        self.0 = after.unwrap_or_else(|| self.0.clone());
        outcome
    }

    fn admit(&mut self, node: u64, replaces: u64) -> bool {
        let nonce = node.to_string();
        let node = NodeId(node);
        let replaces = Some(NodeId(replaces));
        let successor = Successor { node, az: "az".to_owned(), nonce, replaces, address: None };
        self.apply(Command::AdmitNode { successor }) == Outcome::Done
    }

    fn finish(&mut self, to: u64, groups: &[u64]) {
        let groups = groups.iter().copied().map(GroupId).collect();
        assert_eq!(self.apply(Command::FinishMoves { to: NodeId(to), groups }), Outcome::Done);
    }

    fn moves(&self) -> Vec<(u64, u64)> {
        self.0.moves().map(|order| (order.group.0, order.to.0)).collect()
    }

    fn a(&self) -> Stream {
        Stream::clone(&self.0.streams[&name("a")])
    }
}

#[test]
fn another_zone_is_admitted_only_after_all_moves_have_finished() {
    let mut cluster = Cluster::new();
    assert!(cluster.admit(4, 3), "the same nonce keeps its id");
    assert!(cluster.admit(4, 3), "the same nonce keeps its id");
    assert!(!cluster.admit(5, 3), "node 3 is replaced already");
    cluster.finish(4, &[1]);
    assert_eq!(cluster.moves(), [(2, 4)]);
    assert!(!cluster.admit(5, 2));
    cluster.finish(4, &[2]);
    assert!(cluster.admit(5, 2));
    assert_eq!(cluster.0.successors.len(), 2);
}

#[test]
fn a_successor_that_is_lost_is_replaced_at_once() {
    let mut cluster = Cluster::new();
    assert!(cluster.admit(4, 3));
    assert!(cluster.admit(5, 4));
    // A late command of the earlier replacement does not pass for the new one.
    cluster.finish(4, &[1]);
    assert_eq!(cluster.moves(), [(1, 5), (2, 5)]);
    cluster.finish(5, &[1, 2]);
    assert_eq!(cluster.moves(), []);
}

#[test]
fn new_shards_get_the_successor_and_keep_their_first_replicas_until_they_take_records() {
    let mut cluster = Cluster::new();
    cluster.apply(split(&cluster.a(), 0, HashKey(9), false));
    cluster.apply(create("early", 1, Provisioned));
    assert!(cluster.admit(4, 3));
    cluster.apply(create("late", 1, Provisioned));
    cluster.apply(split(&cluster.a(), 1, HashKey(u128::MAX - 9), true));
    cluster.finish(4, &[1, 2, 3, 4, 5]);
    assert_eq!(cluster.moves(), [(3, 4), (4, 4), (5, 4)]);
    cluster.apply(finish_early(&cluster.a(), 2));
    cluster.finish(4, &[3, 4, 5]);
    assert_eq!(cluster.moves(), [(5, 4)]);
}

#[test]
fn the_rate_of_moves_has_a_minimum() {
    let mut cluster = Cluster::new();
    let mut set = |bytes_per_second| cluster.apply(Command::SetMoveRate { bytes_per_second });
    assert_eq!([set(None), set(Some(1 << 20))], [Outcome::Done, Outcome::Done]);
    assert!(matches!(set(Some(1_000)), Outcome::Invalid { .. }));
    assert_eq!(cluster.0.move_bytes_per_second, Some(1 << 20));
}

#[test]
fn the_tables_are_placed_once_and_moved_like_a_shard() {
    let mut cluster = Cluster::new();
    let tables = GroupId::TABLES.0;
    let create = || Command::CreateTables { nodes: [1, 2, 3].map(NodeId).to_vec() };
    assert!(cluster.admit(4, 3));
    cluster.finish(4, &[1, 2]);
    cluster.apply(create());
    assert_eq!(cluster.moves(), [], "the proposer did not know of the successor");
    assert!(cluster.admit(5, 2));
    cluster.finish(5, &[1, 2]);
    assert_eq!(cluster.moves(), [(tables, 5)]);
    assert!(!cluster.admit(6, 1), "the tables need node 1");
    cluster.finish(5, &[tables]);
    cluster.apply(create());
    let founders = [1, 2, 4].map(NodeId).to_vec();
    let replicas = [1, 5, 4].map(NodeId).to_vec();
    assert_eq!(cluster.0.tables, Some(crate::metadata::Tables { founders, replicas }));
}
