//! Tests the text and the JSON of `tristream status`.

use super::*;
use crate::waiting::tests::six_nodes;

fn status(stream: &str) -> wire::ClusterStatusResponse {
    let node = |id: u64, az: &str, alive| wire::NodeStatus {
        id,
        az: az.to_owned(),
        name: az.to_owned(),
        kinesis: format!("127.0.0.1:{}", 4566 + id),
        peer: format!("127.0.0.1:{}", 5566 + id),
        alive,
        version: "0.1.0".to_owned(),
        storage: alive.then_some(wire::StorageStatus {
            free_bytes: 90 << 30,
            total_bytes: 100 << 30,
            reserve_bytes: 5 << 30,
            low: false,
        }),
        cluster_version_max: if alive { 2 } else { 0 },
        warnings: vec![],
        ..Default::default()
    };

    let replica = |node, lag| wire::ReplicaStatus { node, matched: 1000 - lag, lag };
    let group = |group, stream: &str, leader| wire::GroupStatus {
        group,
        stream: stream.to_owned(),
        shard_index: 3,
        leader,
        term: 4,
        members: vec![1, 2, 3],
        committed: 1000,
        replicas: vec![replica(1, 0), replica(2, 0), replica(3, group * 17)],
        ..Default::default()
    };

    wire::ClusterStatusResponse {
        cluster: "c0ffee".to_owned(),
        nodes: vec![node(1, "az-a", true), node(2, "az-b", true), node(3, "az-c", false)],
        groups: vec![group(0, "", 1), group(7, stream, 2), group(8, stream, 0)],
        dormant_groups: vec![],
        cluster_version: 1,
        ..Default::default()
    }
}

#[test]
fn the_tables_have_a_row_and_count_as_a_group() {
    let tables = wire::GroupStatus { group: GroupId::TABLES.0, ..Default::default() };
    let status = wire::ClusterStatusResponse { tables: Some(tables), ..status("orders") };
    let shown = show(&status, &Faults::new(), Colours::off());
    assert!(shown[0].contains("2 of 4 groups without a leader"), "{shown:?}");
    assert!(shown.iter().any(|line| line.starts_with("(tables)")), "{shown:?}");
    assert_eq!(as_json(&status, &Faults::new())["tables"]["group"], "tables");
}

#[test]
fn nodes_of_an_older_program_are_named() {
    let mut status = status("orders");
    assert_eq!(older_programs(&status), None, "a dead node says nothing of its program");
    status.nodes[0].cluster_version_max = 1;
    let line = older_programs(&status);
    assert_eq!(
        line.as_deref(),
        Some(
            "older binary: az-a (0.1.0)\n  \
             the cluster stays at version 1 until every node supports version 2"
        )
    );
    let shown = show(&status, &Faults::new(), Colours::off());
    assert!(shown.contains(&line.expect("a line")), "{shown:?}");
    assert_eq!(as_json(&status, &Faults::new())["nodes"][0]["cluster_version_max"], 1);
}

#[test]
fn the_picture_of_a_cluster() {
    assert_eq!(
        show(&status("orders"), &Faults::new(), Colours::off()).join("\n"),
        "\
cluster c0ffee: 2 of 3 nodes alive, 1 of 3 groups without a leader

AZ    NODE  ALIVE  LEADS  KINESIS         PEER            VERSION
az-a     1  yes        1  127.0.0.1:4567  127.0.0.1:5567  0.1.0
az-b     2  yes        1  127.0.0.1:4568  127.0.0.1:5568  0.1.0
az-c     3  no         0  127.0.0.1:4569  127.0.0.1:5569  0.1.0

STREAM      SHARD  GROUP  LEADER  TERM  COMMITTED  LAG
(metadata)      -      0  az-a       4       1000  -
orders          3      7  az-b       4       1000  az-c 119
orders          3      8  none       4       1000  az-c 136"
    );
}

#[test]
fn a_lost_majority_is_said_in_the_first_line() {
    let mut status = status("orders");
    status.nodes[1].alive = false;
    status.groups.iter_mut().for_each(|group| group.leader = 0);
    assert_eq!(
        summary(&status, Colours::off()),
        "cluster c0ffee: 1 of 3 nodes alive, 3 of 3 groups without a leader: \
         no majority, so nothing can be stored"
    );
}

#[test]
fn a_node_that_still_hears_all_leaders_does_not_claim_an_outage() {
    let mut status = status("orders");
    status.nodes[1].alive = false;
    status.groups.iter_mut().for_each(|group| group.leader = 2);
    let summary = summary(&status, Colours::off());
    assert!(summary.ends_with("so ask another one"), "{summary}");
}

#[test]
fn a_node_whose_peers_are_only_late_does_not_claim_an_outage() {
    let mut status = status("orders");
    status.nodes[1].alive = false;
    status.nodes[1].warnings.push("the node is running".to_owned());
    status.groups.iter_mut().for_each(|group| group.leader = 0);
    assert!(summary(&status, Colours::off()).ends_with("so ask another one"));
    status.outages.push("no majority for the metadata".to_owned());
    assert!(summary(&status, Colours::off()).ends_with("nothing can be stored"));
}

#[test]
fn the_lag_of_a_replica_that_its_leader_has_not_heard_from_is_unknown() {
    let mut group = status("orders").groups.remove(1);
    group.replicas[1] = wire::ReplicaStatus { node: 2, matched: 0, lag: 1001 };

    let names = BTreeMap::from([(1, "az-a"), (2, "az-b"), (3, "az-c")]);
    assert_eq!(lag(&group, &names), "az-b ?, az-c 119");
}

#[test]
fn the_lag_of_a_group_that_only_a_follower_has_reported_is_unknown() {
    let mut group = wire::GroupStatus { leader: 2, ..Default::default() };
    assert_eq!(lag(&group, &BTreeMap::new()), "?");

    group.replicas.push(wire::ReplicaStatus { node: 2, matched: 7, lag: 0 });
    assert_eq!(lag(&group, &BTreeMap::new()), "-");
}

/// Node 4 has replaced node 3, and votes only in the metadata group so far.
fn moving() -> wire::ClusterStatusResponse {
    let mut status = status("orders");
    status.nodes[2].id = 4;
    status.nodes[2].alive = true;
    status.nodes[2].cluster_version_max = 2;
    status.groups[0].members = vec![1, 2, 4];
    status.groups[1].replicas.push(wire::ReplicaStatus { node: 4, matched: 100, lag: 900 });
    status.groups[2].leader = 1;
    status.move_bytes_per_second = 20 << 20;
    status.moves = Some(wire::MoveStatus {
        node: 4,
        az: "az-c".to_owned(),
        groups_left: 2,
        groups: 3,
        bytes_left: 3 << 30,
        bytes_per_second: 20 << 20,
        seconds_left: Some(154),
        waits: vec!["a reason".to_owned()],
        routes: vec![],
    });
    status
}

#[test]
fn moves_and_drains_are_shown_and_a_replaced_node_is_not() {
    let mut status = moving();
    status.nodes[0].drained_seconds = 90;
    let shown = show(&status, &Faults::new(), Colours::off());
    assert_eq!(
        shown[6..10],
        [
            "az-c (node 4) has 1 of 3 groups; 3.0 GiB left at 20.0 MiB/s, about 3 min",
            "  held up: a reason",
            "moves are limited to 20.0 MiB/s; change that with `tristream moves --rate`",
            "az-a is drained for another 90 s",
        ]
    );
    assert!(shown[13].ends_with("1000  az-c 900"), "{shown:#?}");
    assert!(shown[14].ends_with("  -"), "{shown:#?}");
}

#[test]
fn a_successor_counts_only_where_it_votes() {
    let mut status = moving();
    let line = summary(&status, Colours::on());
    assert!(line.contains("\x1b[31m"), "{line}");
    assert!(line.contains("2 of 3 groups have only two"), "{line}");
    status.nodes[1].alive = false;
    let line = summary(&status, Colours::off());
    assert!(line.ends_with("no majority in 2 of 3 groups until az-b is back"), "{line}");
}

#[test]
fn a_disk_that_is_nearly_full_has_a_line() {
    let mut status = status("orders");
    let lines = show(&status, &Faults::new(), Colours::off()).len();
    let storage = status.nodes[1].storage.as_mut().expect("it is alive");
    storage.free_bytes = 812 << 20;
    storage.low = true;
    let shown = show(&status, &Faults::new(), Colours::off());
    assert_eq!(shown.len(), lines + 1);
    assert_eq!(
        shown[6],
        "disk of az-b nearly full: 812.0 MiB of 100.0 GiB free, 5.0 GiB reserved\n  \
         puts need room in both other zones until space is freed"
    );
    let json = as_json(&status, &Faults::new());
    assert_eq!(json["nodes"][1]["storage"]["low"], true);
    assert!(json["nodes"][2]["storage"].is_null(), "it did not answer");
}

#[test]
fn each_warning_of_a_node_has_a_line() {
    let mut status = status("orders");
    status.nodes[1].warnings = vec!["the clock was set".to_owned(), "az-c is gone".to_owned()];
    let shown = show(&status, &Faults::new(), Colours::off());
    assert_eq!(shown[6..8], ["az-b: the clock was set", "az-b: az-c is gone"]);
    let json = as_json(&status, &Faults::new());
    assert_eq!(json["nodes"][1]["warnings"][0], "the clock was set");
}

#[test]
fn a_hot_key_has_a_line_and_its_load_is_in_the_json() {
    let mut status = status("orders");
    let lines = show(&status, &Faults::new(), Colours::off()).len();
    let key = bytes::Bytes::copy_from_slice(&77u128.to_be_bytes());
    let load = wire::ShardLoad {
        peak_bytes: 2 << 20,
        peak_records: 900,
        sampled_hash_keys: vec![key; 100],
        observed_ms: 60_000,
    };
    status.groups[1].load = Some(wire::ShardLoad { peak_bytes: 9, ..load.clone() });
    status.groups[1].load.as_mut().expect("just set").peak_records = 9;
    status.groups[2].load = Some(load);
    let shown = show(&status, &Faults::new(), Colours::off());
    assert_eq!(shown.len(), lines + 1, "a cold shard with one key has no line");
    assert_eq!(
        shown[lines],
        "hot key: orders shard 3: 100 % of up to 2.0 MiB/s, 900 records/s\n  \
         have hash key 77: splitting will not help"
    );
    let json = as_json(&status, &Faults::new());
    assert_eq!(json["groups"][2]["load"]["hot_key"]["hash_key"], "77");
    assert_eq!(json["groups"][1]["load"]["peak_bytes"], 9);
    assert!(json["groups"][1]["load"]["hot_key"].is_null());
    assert!(json["groups"][0].get("load").is_none());
}

#[test]
fn a_fault_has_a_line_under_its_zone() {
    let status = status("orders");
    let faults = Faults::from([("az-b".to_owned(), vec!["no message to az-a".to_owned()])]);
    let shown = show(&status, &faults, Colours::off());
    assert_eq!(shown.last().expect("lines"), "fault at az-b: no message to az-a");
    let json = as_json(&status, &faults);
    assert_eq!(json["nodes"][1]["faults"][0], "no message to az-a");
    assert!(json["nodes"][0].get("faults").is_none());
}

#[test]
fn long_names_do_not_widen_it() {
    let long = "x".repeat(128);
    for line in show(&status(&long), &Faults::new(), Colours::off()) {
        assert!(line.chars().count() <= WIDTH, "{line}");
    }
    let all = show(&status(&long), &Faults::new(), Colours::off()).join("\n");
    assert!(all.contains("…"));
}

#[test]
fn the_json_has_the_fields_of_the_admin_port() {
    let json = as_json(&status("orders"), &Faults::new());
    assert_eq!(json["groups"][0]["group"], "meta");
    assert_eq!(json["groups"][1]["shard"], "shardId-000000000003");
    assert_eq!(json["groups"][2]["leader"], serde_json::Value::Null);
    assert_eq!(json["nodes"][2]["alive"], false);
}

#[test]
fn a_grown_cluster_shows_its_zones_with_their_nodes_and_the_routes_of_moves() {
    let mut status = six_nodes();
    status.nodes[0].is_leaving = true;
    status.nodes[4].alive = false;
    let from = "az-a".to_owned();
    let to = "az-a-2".to_owned();
    let reason = "removal".to_owned();
    let routes = vec![wire::MoveRoute { from, to, reason, groups: 1 }];
    status.moves =
        Some(wire::MoveStatus { groups: 3, groups_left: 1, routes, ..Default::default() });
    assert_eq!(
        show(&status, &Faults::new(), Colours::off())[2..11].join("\n"),
        "\
AZ    NAME    NODE  STATE    REPLICAS    BYTES  LEADS  KINESIS
az-a  az-a       1  leaving         1  1.0 GiB      1  127.0.0.1:4567
az-a  az-a-2     4  up              0      0 B      0  127.0.0.1:4570
az-b  az-b       2  up              1  1.0 GiB      0  127.0.0.1:4568
az-b  az-b-2     5  down            0        -      0  127.0.0.1:4571
az-c  az-c       3  up              1  1.0 GiB      0  127.0.0.1:4569
az-c  az-c-2     6  up              0      0 B      0  127.0.0.1:4572
2 of 3 groups have moved
  az-a to az-a-2: 1 group (removal)"
    );
}

#[test]
fn the_majority_is_one_of_zones() {
    for (dead, is_lost) in [(&[3, 4, 5][..], false), (&[2, 3, 4, 5], false), (&[1, 2, 4, 5], true)]
    {
        let mut status = six_nodes();
        dead.iter().for_each(|at| status.nodes[*at].alive = false);
        assert_eq!(summary(&status, Colours::off()).contains("no majority"), is_lost, "{dead:?}");
    }
}

#[test]
fn a_dead_node_costs_a_replaced_group_its_majority_only_if_it_is_a_member() {
    let mut status = six_nodes();
    status.nodes[2].id = 7;
    status.nodes[4].alive = false;
    assert!(summary(&status, Colours::off()).ends_with("only two copies until az-c has them"));
    status.nodes[1].alive = false;
    assert!(summary(&status, Colours::off()).ends_with("in 1 of 1 groups until az-b is back"));
}
