//! Plans on views that real commands have built: what moves, and what never does.

use proptest::prelude::*;
use tristream_base::members::Successor;
use tristream_proto::domain::Timestamp;
use tristream_state::metadata::{Command, Outcome, Settings, StreamMode, apply};

use super::*;

const MIB: u64 = 1 << 20;

/// The nodes 1, 2 and 3 have founded it. Node `n` is in the zone of node `n - 3`.
struct Cluster {
    view: View,
    survey: Survey,
}

fn zone_of(node: u64) -> String {
    format!("az-{}", (node - 1) % 3)
}

impl Cluster {
    /// A stream with shards of so many MiB, and then further nodes up to the id `nodes`.
    fn new(sizes: &[u64], nodes: u64) -> Cluster {
        let mut cluster = Cluster { view: View::default(), survey: Survey::default() };
        cluster.create("a", sizes);
        for node in 4..=nodes {
            let az = zone_of(node);
            let nonce = node.to_string();
            let new = Successor { node: NodeId(node), az, nonce, ..Successor::default() };
            let zones = (1..=3).map(|node| (NodeId(node), zone_of(node))).collect();
            cluster.apply(Command::AddNode { new, zones });
        }
        cluster.survey.room = (1..=nodes).map(|node| (NodeId(node), (1 << 50, MIB))).collect();
        cluster
    }

    fn create(&mut self, name: &str, sizes: &[u64]) {
        let name: tristream_proto::domain::StreamName = name.parse().unwrap();
        self.apply(Command::CreateStream {
            name: name.clone(),
            shard_count: sizes.len() as u32,
            mode: StreamMode::Provisioned,
            now: Timestamp(1_790_000_000_000),
            record_bytes_max: 1 << 20,
            tags: BTreeMap::new(),
            nodes: [1, 2, 3].map(NodeId).to_vec(),
            settings: Settings::default(),
        });
        let stream = self.view.streams[&name].clone();
        self.apply(Command::ActivateStream { name, incarnation: stream.incarnation });
        for (shard, size) in stream.map.shards().iter().zip(sizes) {
            self.survey.sizes.insert(shard.group, Size { bytes: size * MIB, ..Size::default() });
        }
    }

    fn attempt(&mut self, command: Command) -> bool {
        let (after, outcome) = apply(&self.view, &command);
        self.view = after.unwrap_or_else(|| self.view.clone());
        for (_, replicas) in self.view.groups() {
            let zones = BTreeSet::from_iter(replicas.iter().map(|node| zone_of(node.0)));
            assert_eq!((replicas.len(), zones.len()), (3, 3), "after {command:?}");
        }
        outcome == Outcome::Done
    }

    fn apply(&mut self, command: Command) {
        assert!(self.attempt(command));
    }

    fn set(&mut self, node: u64, health: Health) {
        self.apply(Command::SetHealth { nodes: vec![(NodeId(node), health)] });
    }

    fn lose(&mut self, node: u64, health: Health) {
        self.set(node, health);
        self.survey.lost.insert(NodeId(node));
        self.survey.room.remove(&NodeId(node));
    }

    fn evacuation(&self) -> Plan {
        evacuate(&self.view, &self.survey, &Members::default())
    }

    /// Carries out plans until one is empty. Returns the number of moves.
    fn settle(&mut self) -> usize {
        let mut count = 0;
        for _ in 0..50 {
            let mut orders = self.evacuation().orders;
            if orders.is_empty() {
                orders = balance(&self.view, &self.survey, |_, _| true);
            }
            if orders.is_empty() {
                return count;
            }
            count += orders.len();
            self.apply(Command::BeginMoves { orders });
            for Order { group, to, .. } in Vec::from_iter(self.view.moves()) {
                self.apply(Command::FinishMoves { to, groups: vec![group] });
            }
        }
        panic!("replicas move back and forth");
    }

    fn held(&self) -> Vec<usize> {
        let held = |node| self.view.groups().filter(|(_, nodes)| nodes.contains(node)).count();
        self.view.layout.nodes.keys().map(held).collect()
    }
}

#[test]
fn new_nodes_get_half_of_the_replicas_and_of_new_shards() {
    let mut cluster = Cluster::new(&[100; 12], 6);
    assert_eq!((cluster.settle(), cluster.held()), (18, vec![6; 6]));
    cluster.create("b", &[100; 12]);
    assert_eq!((cluster.held(), cluster.settle()), (vec![12; 6], 0));
}

#[test]
fn a_silent_node_is_repaired_in_its_zone_once_it_counts_as_lost() {
    let mut cluster = Cluster::new(&[100; 12], 6);
    cluster.settle();
    cluster.set(2, Health::Silent);
    assert_eq!(cluster.settle(), 0);
    cluster.lose(2, Health::Silent);
    assert_eq!((cluster.settle(), cluster.held()), (6, vec![6, 0, 6, 6, 12, 6]));
}

#[test]
fn nothing_moves_for_a_drained_node_a_silent_zone_or_the_only_node_of_a_zone() {
    let mut cluster = Cluster::new(&[100; 12], 7);
    cluster.settle();
    cluster.lose(1, Health::Drained { until: Timestamp(u64::MAX) });
    assert_eq!((cluster.settle(), cluster.evacuation().warnings.len()), (0, 0));
    cluster.lose(1, Health::Silent);
    cluster.lose(4, Health::Silent);
    assert_eq!((cluster.settle(), cluster.evacuation().warnings.len()), (0, 2));

    let mut cluster = Cluster::new(&[100; 2], 4);
    cluster.lose(2, Health::Silent);
    let Plan { orders, warnings } = cluster.evacuation();
    assert!(orders.is_empty(), "{warnings:?}");
    assert!(warnings[0].contains("no other node in az-1"), "{warnings:?}");
}

#[test]
fn shards_leave_a_full_disk_only_for_a_node_with_room() {
    let mut cluster = Cluster::new(&[100; 4], 4);
    cluster.set(1, Health::Full);
    cluster.survey.room.insert(NodeId(4), (250 * MIB, MIB));
    let Plan { orders, warnings } = cluster.evacuation();
    assert_eq!((orders.len(), warnings.len()), (2, 1));
    assert!(orders.iter().all(|it| (it.to, it.reason) == (NodeId(4), Reason::FullDisk)));
}

#[test]
fn a_node_is_removed_only_when_it_is_empty_and_not_the_last_of_its_zone() {
    let mut cluster = Cluster::new(&[100; 4], 4);
    let leave = |node| Command::SetLeaving { node: NodeId(node), is_leaving: true };
    assert!(!cluster.attempt(leave(2)));
    assert!(cluster.attempt(leave(1)));
    assert!(!cluster.attempt(leave(4)));
    let remove = || Command::RemoveNode { node: NodeId(1) };
    assert!(!cluster.attempt(remove()));
    cluster.settle();
    assert!(cluster.attempt(remove()));
    assert_eq!(cluster.held(), [4; 3]);
}

#[test]
fn the_first_destination_of_a_cancelled_move_keeps_its_replica_until_the_move_ends() {
    let mut cluster = Cluster::new(&[100], 4);
    let group = GroupId(1);
    let listed = [1, 2, 3].map(NodeId);
    for to in [4, 1].map(NodeId) {
        let orders = vec![Order { group, to, reason: Reason::Balance }];
        cluster.apply(Command::BeginMoves { orders });
    }
    cluster.apply(Command::FinishMoves { to: NodeId(4), groups: vec![group] });
    assert!(cluster.view.holds(group, &listed, NodeId(4)));
    assert!(cluster.held() == [1, 1, 1, 0]);
    cluster.apply(Command::FinishMoves { to: NodeId(1), groups: vec![group] });
    assert!(cluster.view.is_vacant(NodeId(4)));
}

#[test]
fn a_move_to_a_silent_node_gives_way_to_a_repair_in_another_zone() {
    let mut cluster = Cluster::new(&[100], 5);
    cluster.apply(Command::SetLeaving { node: NodeId(1), is_leaving: true });
    cluster.apply(Command::BeginMoves { orders: cluster.evacuation().orders });
    cluster.set(4, Health::Silent);
    cluster.lose(2, Health::Silent);
    cluster.settle();
    assert_eq!(cluster.held(), [1, 0, 1, 0, 1]);
}

#[test]
fn a_repair_leaves_room_on_the_surviving_node() {
    let mut cluster = Cluster::new(&[100; 12], 6);
    cluster.settle();
    cluster.lose(2, Health::Silent);
    cluster.survey.room.insert(NodeId(5), (400 * MIB, MIB));
    let Plan { orders, warnings } = cluster.evacuation();
    assert_eq!((orders.len(), warnings.len()), (2, 1));
}

#[test]
fn a_repair_is_taken_back_when_the_node_returns() {
    let mut cluster = Cluster::new(&[100; 2], 4);
    cluster.lose(1, Health::Silent);
    cluster.apply(Command::BeginMoves { orders: cluster.evacuation().orders });
    assert!(cluster.evacuation().orders.is_empty());
    cluster.set(1, Health::Active);
    assert_eq!((cluster.settle(), cluster.held()), (2, vec![2, 2, 2, 0]));
}

#[test]
fn an_urgent_move_turns_to_another_node_when_its_destination_falls_silent() {
    let mut cluster = Cluster::new(&[100], 7);
    cluster.set(1, Health::Full);
    cluster.apply(Command::BeginMoves { orders: cluster.evacuation().orders });
    cluster.set(4, Health::Silent);
    assert_eq!((cluster.settle(), cluster.held()), (1, vec![0, 1, 1, 0, 0, 0, 1]));
}

#[test]
fn a_node_without_room_does_not_stop_the_balance_of_the_others() {
    let mut cluster = Cluster::new(&[100; 12], 7);
    cluster.survey.room.insert(NodeId(4), (MIB, MIB));
    cluster.settle();
    assert_eq!(cluster.held(), [6, 6, 6, 0, 6, 6, 6]);
}

#[test]
fn a_replacement_waits_only_for_those_of_its_own_groups() {
    let mut cluster = Cluster::new(&[100], 5);
    let admit = |node, lost| {
        let az = zone_of(lost);
        let nonce = format!("{node}");
        let replaces = Some(NodeId(lost));
        let successor = Successor { node: NodeId(node), az, nonce, replaces, address: None };
        Command::AdmitNode { successor }
    };
    assert_eq!(cluster.view.partners(NodeId(1)), [2, 3].map(NodeId).into());
    assert!(cluster.view.partners(NodeId(5)).is_empty());
    cluster.apply(admit(7, 1));
    assert!(!cluster.attempt(admit(8, 2)));
    assert!(cluster.attempt(admit(8, 5)));
}

#[test]
fn the_vote_of_the_metadata_leaves_a_silent_node_for_another_one_of_its_zone() {
    let mut cluster = Cluster::new(&[100], 4);
    let voters = [1, 2, 3].map(NodeId);
    cluster.set(2, Health::Silent);
    assert_eq!(metadata_vote(&cluster.view, &voters), None);
    cluster.set(1, Health::Silent);
    assert_eq!(metadata_vote(&cluster.view, &voters).map(|order| order.to), Some(NodeId(4)));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(48) })]

    #[test]
    fn balancing_comes_to_rest(
        sizes in prop::collection::vec(1..2_000u64, 1..60),
        nodes in 4..=30u64,
    ) {
        let mut cluster = Cluster::new(&sizes, nodes);
        prop_assert!(cluster.settle() <= 6 * sizes.len());
    }
}
