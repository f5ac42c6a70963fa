//! Clusters grow, shrink and repair themselves, and keep every promise meanwhile.

use crate::lab::{REPAIR, THREE_SIX_THREE, count, report, scripted};

/// Two of the removed nodes are founders, and each end of a move loses power.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_cluster_grows_to_six_nodes_and_shrinks_to_three() {
    let (report, page) = &*THREE_SIX_THREE;
    for what in ["nodes_added", "nodes_removed"] {
        assert_eq!(count([report], what), 3, "{what}: {report:?}");
    }
    for what in ["moves_for_balance", "moves_for_removal", "fault_crash_in_move"] {
        assert!(count([report], what) > 0, "{what}: {report:?}");
    }
    for shown in [
        "<h1>Every tested promise held",
        r#""zones":["az-a","az-a-2","az-b","az-b-2","az-c","az-c-2"]"#,
        r#""homes":[[0,"az-a"],[0,"az-a"],[1,"az-b"],[1,"az-b"],[2,"az-c"],[2,"az-c"]]"#,
        "az-b-2 has been removed",
        r#""route":{"from":"az-a","to":"az-a-2","reason":"balance""#,
    ] {
        assert!(page.contains(shown), "{shown}");
    }
}

/// The other zone loses its only disk, so every group needs its rebuilt replica for a quorum.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_repaired_cluster_survives_the_loss_of_another_zone() {
    for what in ["nodes_repaired", "moves_for_repair", "fault_lost_disk", "nodes_replaced"] {
        assert!(count([&*REPAIR], what) > 0, "{what}: {:?}", *REPAIR);
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn thirty_nodes_keep_every_promise() {
    let report = report(&["--seed", "2", "--nodes", "30", "--seconds", "1"]);
    assert_eq!(count([&report], "nodes_added"), 27, "{report:?}");
}

/// The node is lost in the tick of its restart, before its process has begun to run.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_node_that_is_lost_at_its_restart_stays_lost() {
    assert_eq!(scripted("lost_at_its_restart.json").coverage["fault_lost_node"], 1);
}
