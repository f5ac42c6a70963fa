//! The simulation repeats a seed exactly, finds nothing wrong with the product, and finds bugs that
//! are there.

use tristream_simulation::{Script, Sum};

use crate::lab::{
    ARCHIVE, DISKS, OF_DISKS, REPLACEMENTS, RESHARDS, ROT, UNREADABLE_DISKS, count, lab, report,
    reports, script, scripted, stdout, sum_of_scripts, with_page,
};

/// Simulated seconds of faults in each random seed. Long sweeps are a job for `tristream-lab`.
const SECONDS: &str = "8";
/// The sweep runs these seeds, two of them with added nodes, and then further ones while an event
/// is missing.
const SEEDS: std::ops::Range<u64> = 1001..1007;
const SEEDS_MAX: u64 = 40;

/// The second run is watched for a recording, which must not change it either.
#[test]
fn a_seed_is_one_run_in_every_process() {
    let run = ["--from", "2", "--seconds", "5", "--full", "--archive=false"];
    let first = report(&run);
    let (second, page) = with_page(&run);
    assert!(first.log_lines > 50_000, "everything is in the hash: {}", first.log_lines);
    assert_eq!(first, second);
    for shown in
        ["<h1>Every tested promise held", "simulate --seed 2", "native-0", r#""reigns":[{"#]
    {
        assert!(page.contains(shown), "{shown}");
    }
}

/// The scripted runs of other tests count too, because random seeds would take long to meet the
/// rarest events.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn seeds_keep_every_promise_and_meet_every_fault() {
    let sweep = |from: u64, seeds: u64| {
        let first = from.to_string();
        let seeds = seeds.to_string();
        let mut run = vec!["--from", &first, "--seeds", &seeds, "--seconds", SECONDS];
        run.extend(SEEDS.contains(&from).then_some("--archive=false"));
        reports(&run)
    };
    let first = sweep(SEEDS.start, SEEDS.end - SEEDS.start);
    assert_ne!(first[0].hash, first[1].hash);
    let mut sum = sum_of_scripts();
    first.iter().for_each(|report| sum.add(report));
    let mut further = (SEEDS.end..SEEDS.start + SEEDS_MAX).step_by(2);
    while !sum.missing().is_empty() {
        let from = further.next().unwrap_or_else(|| panic!("never happened: {:?}", sum.missing()));
        sweep(from, 2).iter().for_each(|report| sum.add(report));
    }
}

#[test]
fn two_fixed_seeds_keep_every_promise() {
    reports(&["--from", "3000", "--seeds", "2", "--seconds", SECONDS]);
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn disks_that_lie_are_found_out() {
    let script = script("power_loss_everywhere.json");
    let run = ["simulate", "--from", "1", "--seconds", "4", "--script", &script];
    let honest = lab(&run);
    assert_eq!(honest.status.code(), Some(0), "{}", stdout(&honest));
    let lying = lab(&[&run[..], &["--plant", "disks-lie", "--tries", "0"]].concat());
    assert_eq!(lying.status.code(), Some(1), "{}", stdout(&lying));
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn power_fails_everywhere_in_every_seed_that_is_to_have_it() {
    let run =
        ["--from", "2000", "--seconds", SECONDS, "--faults", "power_loss_all", "--seeds", "2"];
    let reports = reports(&run);
    assert_eq!(reports.len(), 2);
    for report in &reports {
        assert!(count([report], "fault_power_loss_everywhere") > 0, "{report:?}");
    }
}

/// Every fault takes effect in one of the seeds, and none breaks a promise.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn disks_fail_in_every_way_that_a_node_is_to_survive() {
    for what in OF_DISKS {
        assert!(count(DISKS.iter(), what) > 0, "{what}: {:?}", *DISKS);
    }
}

/// The parent of the split is partly purged when the reads begin to fail, and the rest of its
/// records expire meanwhile.
#[test]
fn shards_are_purged_and_keep_their_records_although_no_disk_can_be_read() {
    let report = &*UNREADABLE_DISKS;
    assert_eq!(count([report], "fault_unreadable_disk"), 3, "{report:?}");
    assert_eq!(count([report], "restarts"), 3, "only those before the audit: {report:?}");
    for what in ["fault_split", "purges", "restarts_before_the_audit"] {
        assert!(count([report], what) > 0, "{what}: {report:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn an_archive_is_turned_on_and_outlasts_the_faults_of_its_bucket() {
    for what in ["archive_evictions_under_faults", "archive_blocks_read", "encrypted_batches"] {
        assert!(count([&*ARCHIVE], what) > 0, "{what}: {:?}", *ARCHIVE);
    }
}

/// Two zones are replaced in turn, one of them twice, while shards split and expire.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn nodes_are_replaced_despite_a_crash_at_every_step_of_a_move() {
    let (report, page) = &*REPLACEMENTS;
    let steps = ["learner_added", "copying", "joint", "promoted", "finished"];
    let others = ["second_copies_refused", "stale_directories_refused", "reshards", "purges"];
    let crashes = steps.map(|step| format!("crashes_at_move.{step}"));
    for what in crashes.iter().map(String::as_str).chain(others) {
        assert!(report.coverage.get(what) > Some(&0), "{what}: {report:?}");
    }
    assert_eq!((report.coverage["nodes_replaced"], report.coverage["fault_crash_in_move"]), (2, 6));
    for shown in [
        "<h1>Every tested promise held",
        r#""zones":["az-a","az-b","az-c"]"#,
        "az-c has lost its data and is being replaced",
        "az-a runs on an old copy of its disk",
    ] {
        assert!(page.contains(shown), "{shown}");
    }
}

/// The first three requests come at once. The second names a shard that the first closes, and the
/// third names its children.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn shards_split_and_merge_despite_a_crash_at_every_step() {
    let expect =
        |what: &str, times| assert_eq!(count([&*RESHARDS], what), times, "{what}: {:?}", *RESHARDS);
    for step in ["begun", "children_open", "window_copied", "sealed", "opened", "published"] {
        expect(&format!("crashes_at_reshard.{step}"), 1);
    }
    for victim in ["driver", "parent_leader", "child_leader"] {
        expect(&format!("crashes_of_reshard.{victim}"), 2);
    }
    expect("fault_split", 2);
    expect("fault_merge", 2);
    expect("reshards_refused", 1);
}

/// The successor loses power while the joint membership is on its way to it, and the other two
/// nodes restart.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_move_does_not_end_before_the_successor_knows_that_it_votes() {
    let report = scripted("successor_misses_its_promotion.json");
    assert_eq!(report.coverage["crashes_at_move.joint"], 1);
}

#[test]
fn a_seed_that_exceeds_its_time_limit_is_reported() {
    let output = lab(&["seed", "--seed", "1", "--seconds", "600", "--patience", "1"]);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
}

/// A leader pauses before it calls a dead follower again. Simulated time stands still in a loop
/// without pauses, and the run then names the task that spins.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_node_that_is_gone_is_not_asked_without_pause() {
    let script = script("one_node_gone.json");
    let output = lab(&["simulate", "--from", "1", "--seconds", "10", "--script", &script]);
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
}

/// The replica with the longest log is elected, and its last entry, which no other replica has, is
/// damaged. Its heartbeats must not keep the others from electing a leader.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn rot_under_the_longest_log_stops_nothing() {
    assert!(ROT.coverage["entries_faulty"] > 0, "{:?}", *ROT);
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_slow_or_stalled_node_gives_way_and_fails_its_health_check() {
    for script in ["lasting_delay.json", "lasting_stall.json"] {
        assert_eq!(scripted(script).coverage["nodes_served_during_faults"], 2, "{script}");
    }
}

/// These are saved seeds, so their faults are many. The planted bugs `lost-segment-that-votes` and
/// `refused-claim-repeated` have short scripts for the same two causes.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_lost_segment_and_a_refused_claim_break_nothing() {
    for script in ["lost_segment.json", "claim_during_a_transfer.json"] {
        assert!(scripted(script).faults() > 20, "{script}");
    }
}

/// The file is there before the first try, so a search that is interrupted leaves a script.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn shrinking_shows_its_progress_and_saves_the_best_script_so_far() {
    let directory = tempfile::tempdir().unwrap();
    let given = directory.path().join("given.json").display().to_string();
    let saved = directory.path().join("saved.json").display().to_string();

    // The planted bug needs no fault.
    let crash = r#"{"at": 500, "fault": "process_crash", "node": 0, "back_after": 100}"#;
    let script = format!(r#"{{"seconds": 2, "workloads": ["resends"], "events": [{crash}]}}"#);
    std::fs::write(&given, script).unwrap();

    let shrink = |tries: &str| {
        let run = ["simulate", "--plant", "resend-is-new-call", "--script", &given];
        let output = lab(&[&run[..], &["--tries", tries, "--save", &saved]].concat());
        let script = Script::parse(&std::fs::read_to_string(&saved).unwrap()).unwrap();
        (script.events.len(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(shrink("0").0, 1);

    let (faults, progress) = shrink("2");
    assert_eq!(faults, 0);
    assert!(progress.contains("try 1 of 2: 0 faults break "), "{progress}");
}

#[test]
fn misuse_is_told_from_violation() {
    for arguments in [
        &["simulate", "--script", "/nowhere/at/all.json"][..],
        &["simulate", "--seeds", "2", "--log", "/tmp/never-written.log"],
        &["simulate", "--seeds", "many"],
        &["simulate", "--faults", "none"],
        &["simulate", "--plant", "none-such"],
        &["simulate", "--only", "a"],
        &["simulate", "--nodes", "2"],
        &["simulate", "--seconds", "3", "--only", "1000"],
        &["simulated"],
    ] {
        assert_eq!(lab(arguments).status.code(), Some(2), "{arguments:?}");
    }
}

#[test]
fn a_sweep_that_met_nothing_says_so() {
    let missing = Sum::default().missing();
    for what in [
        "fault_power_loss",
        "fault_clock_drift",
        "writes_torn",
        "restarts",
        "crashes_at_reshard.sealed",
    ] {
        assert!(missing.iter().any(|missed| missed == what), "{what} of {missing:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn each_shard_of_a_second_stream_is_written_and_read() {
    let report = report(&["--seconds", "3", "--shards", "30"]);
    assert!(report.coverage["crowd_records_read"] > 30, "{report:?}");
}
