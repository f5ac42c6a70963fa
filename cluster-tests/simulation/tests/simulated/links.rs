//! A cluster serves its clients over narrow and long links, and while a node copies a backlog.

use crate::lab::{BACKLOG, FAR_ZONES, NARROW_EVERYWHERE, count, scripted};

#[test]
#[ignore = "slow: .ci/run simulation"]
fn links_that_are_all_narrow_change_no_leader() {
    let report = &*NARROW_EVERYWHERE;
    assert_eq!(report.coverage["leaders_changed_on_slow_links"], 0, "{report:?}");
    assert!(report.coverage["leaders_kept_on_slow_links"] > 3, "{report:?}");
    assert_eq!(report.coverage["nodes_served_during_faults"], 3, "{report:?}");
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn zones_that_are_150_ms_apart_give_no_stale_read() {
    let report = &*FAR_ZONES;
    assert_eq!(report.coverage["stale_pages"], 0, "{report:?}");
    assert_eq!(report.coverage["leaders_changed_on_slow_links"], 0, "{report:?}");
    assert_eq!(report.coverage["nodes_served_during_faults"], 3, "{report:?}");
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn zones_that_are_150_ms_apart_fail_over() {
    let report = scripted("far_zones_failover.json");
    assert!(report.coverage["leaders_changed_on_slow_links"] > 0, "{report:?}");
    assert_eq!(report.coverage["nodes_served_during_faults"], 2, "{report:?}");
}

/// The backlog takes longer to copy than the node's client may wait.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_node_serves_while_it_copies_a_backlog() {
    let counts = ["fault_backlog", "nodes_served_during_faults"].map(|it| count([&*BACKLOG], it));
    assert_eq!(counts, [1, 3], "{:?}", *BACKLOG);
}

/// The other follower is down, so the new leaders need the node that is behind.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn the_backlog_of_a_new_leader_holds_up_no_other_shard() {
    let report = scripted("backlog_at_a_failover.json");
    let counts = ["fault_backlog", "nodes_served_during_faults"].map(|it| count([&report], it));
    assert_eq!(counts, [1, 2], "{report:?}");
}

/// One zone is being replaced, so the records of the backlog find no majority.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_backlog_that_cannot_be_written_overloads_no_link() {
    let report = scripted("backlog_during_a_replacement.json");
    let counts = ["fault_backlog", "nodes_served_during_faults"].map(|it| count([&report], it));
    assert_eq!(counts, [0, 3], "{report:?}");
}
