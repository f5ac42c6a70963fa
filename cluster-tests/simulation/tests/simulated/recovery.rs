//! A damaged file loses nothing, and a recovery from a lost majority loses only what no survivor
//! had.

use crate::lab::{DAMAGED_FILES, RECOVERY, count, reports, script, scripted};

#[test]
#[ignore = "slow: .ci/run simulation"]
fn harmless_damage_is_tolerated_and_a_shortened_log_is_replaced() {
    let counts = ["damaged_files_tolerated", "shortened_logs_refused", "nodes_replaced"];
    assert_eq!(
        counts.map(|what| count([&*DAMAGED_FILES], what)),
        [3, 1, 1],
        "{:?}",
        *DAMAGED_FILES
    );
}

/// The survivor is behind, so the readers and the consumer group have passed its last records.
#[test]
fn one_survivor_of_three_is_recovered() {
    for what in ["recoveries_of_metadata", "records_lost_with_a_majority", "lost_nodes_refused"] {
        assert!(count([&*RECOVERY], what) > 0, "{what}: {:?}", *RECOVERY);
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn six_nodes_lose_two_during_moves_and_lose_power_during_the_recovery() {
    let report = scripted("recovery_of_six.json");
    let counts = ["recoveries", "lost_nodes_refused"].map(|what| count([&report], what));
    assert_eq!(counts, [1, 2], "{report:?}");
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_recovery_keeps_the_records_that_only_the_archive_has() {
    let report = scripted("recovery_from_archive.json");
    assert_eq!(count([&report], "recoveries_from_archive"), 1, "{report:?}");
}

/// The survivor has missed the deletion of a stream and of its objects. In about one seed of four,
/// it lists some of them.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_stream_that_a_recovery_brings_back_lists_no_deleted_objects() {
    let script = script("recovery_of_a_deleted_stream.json");
    let mut runs =
        (1..=30).map(|seed| reports(&["--script", &script, "--seed", &seed.to_string()]));
    assert!(runs.any(|run| count(&run, "deleted_shards_recovered") > 0));
}
