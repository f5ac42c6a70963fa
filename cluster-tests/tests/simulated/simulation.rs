//! The simulation repeats a seed exactly, finds nothing wrong with the product, and finds bugs that are there.

use std::process::{Command, Output};

use tristream_cluster_tests::simulation::{Report, Sum};

/// Seeds of the sweep, and simulated seconds of faults in each.
const SEEDS: &str = "30";
const SECONDS: &str = "8";
/// How many further seeds each commit runs.
const SEEDS_OF_COMMIT: &str = "10";

fn lab(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tristream-lab"));
    command.args(arguments).output().expect("tristream-lab starts")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn report(arguments: &[&str]) -> Report {
    let output = lab(arguments);
    let text = stdout(&output);
    let line = text.lines().next().unwrap_or_default();
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn script(name: &str) -> String {
    format!("{}/scripts/{name}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn a_seed_is_one_run_in_every_process() {
    let run = |seed| report(&["simulate", "--from", seed, "--seconds", "5", "--full", "--json"]);
    let (first, second) = (run("1"), run("2"));
    assert!(first.log_lines > 50_000, "everything is in the hash: {}", first.log_lines);
    assert_eq!(first, run("1"));
    // Also if it is watched for a recording.
    let folder = tempfile::tempdir().expect("a folder");
    let history = folder.path().join("run.jsonl").display().to_string();
    let watched = ["--seconds", "5", "--full", "--json", "--history", &history];
    assert_eq!(second, report(&[&["simulate", "--from", "2"], &watched[..]].concat()));
    let page = std::fs::read_to_string(folder.path().join("run.html")).expect("a page");
    for shown in
        ["<h1>Every tested promise held", "simulate --seed 2", "native-0", r#""reigns":[{"#]
    {
        assert!(page.contains(shown), "{shown}");
    }
    assert_ne!(first.hash, second.hash);
}

#[test]
fn seeds_keep_every_promise_and_meet_every_fault() {
    let sweep = ["simulate", "--from", "1000", "--seeds", SEEDS, "--seconds", SECONDS];
    let output = lab(&[&sweep[..], &["--json", "--cover"]].concat());
    let text = stdout(&output);
    let missing = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{missing}\n{}", broken(&text));
}

/// Each commit runs seeds of its own. A failure names the seed that breaks a promise.
#[test]
fn seeds_of_this_commit_keep_every_promise() {
    let from = seed_of_this_commit();
    let sweep = ["simulate", "--from", &from, "--seeds", SEEDS_OF_COMMIT, "--seconds", SECONDS];
    let output = lab(&[&sweep[..], &["--json", "--tries", "0"]].concat());
    assert_eq!(output.status.code(), Some(0), "{sweep:?}\n{}", broken(&stdout(&output)));
}

/// Derived from the commit's name; a fixed one outside a git checkout.
fn seed_of_this_commit() -> String {
    let mut git = Command::new("git");
    let asked = git.args(["rev-parse", "HEAD"]).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let name = asked.map(|output| stdout(&output)).unwrap_or_default();
    let number = name.get(..8).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    number.unwrap_or(4_000_000).to_string()
}

fn broken(lines: &str) -> String {
    let reports = lines.lines().filter_map(|line| serde_json::from_str::<Report>(line).ok());
    let told = reports.filter(|report| !report.violations.is_empty());
    told.map(|report| format!("seed {}: {}\n", report.seed, report.violations.join("\n"))).collect()
}

#[test]
fn disks_that_lie_are_found_out() {
    let script = script("power_loss_everywhere.json");
    let run = ["simulate", "--from", "1", "--seconds", "4", "--script", &script];
    let honest = lab(&run);
    assert_eq!(honest.status.code(), Some(0), "{}", stdout(&honest));
    let lying = lab(&[&run[..], &["--plant", "disks-lie", "--tries", "0"]].concat());
    assert_eq!(lying.status.code(), Some(1), "{}", stdout(&lying));
}

/// Without `--cover`, since so few seeds need not contain every other fault.
#[test]
fn power_fails_everywhere_in_every_seed_that_is_to_have_it() {
    let run = ["simulate", "--from", "2000", "--seconds", "8", "--faults", "power_loss_all"];
    let output = lab(&[&run[..], &["--seeds", "6", "--json"]].concat());
    assert_eq!(output.status.code(), Some(0), "{}", broken(&stdout(&output)));
    let text = stdout(&output);
    let reports: Vec<Report> =
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    assert_eq!(reports.len(), 6);
    for report in reports {
        let times = report.coverage.get("fault_power_loss_everywhere").copied();
        assert!(times.is_some_and(|times| times >= 1), "{report:?}");
    }
    let lying = lab(&[&run[..], &["--plant", "disks-lie", "--tries", "0"]].concat());
    assert_eq!(lying.status.code(), Some(1), "{}", stdout(&lying));
}

/// Every fault takes effect in one of the seeds, and none breaks a promise. The disk is full only for a node that needs
/// its next segment, which depends on the seed.
#[test]
fn disks_fail_in_every_way_that_a_node_is_to_survive() {
    let script = script("disks.json");
    let run = ["simulate", "--from", "12", "--seeds", "6", "--seconds", "13", "--json"];
    let output = lab(&[&run[..], &["--script", &script]].concat());
    assert_eq!(output.status.code(), Some(0), "{}", broken(&stdout(&output)));
    let text = stdout(&output);
    let reports = text.lines().filter_map(|line| serde_json::from_str(line).ok());
    let reports: Vec<Report> = reports.collect();
    assert_eq!(reports.len(), 6);
    let count =
        |what: &str| -> u64 { reports.iter().filter_map(|report| report.coverage.get(what)).sum() };
    for fault in [
        "stalled_disk",
        "full_disk",
        "nearly_full_disk",
        "failed_reads",
        "empty_disk",
        "failed_sync",
        "slow_zone",
    ] {
        assert!(count(&format!("fault_{fault}")) >= 1, "{fault}: {reports:?}");
    }
    assert!(count("refused_records") > 0, "the full disk refused no put: {reports:?}");
}

/// Two zones are replaced in turn, one of them twice, while shards split and expire.
#[test]
fn nodes_are_replaced_despite_a_crash_at_every_step_of_a_move() {
    let folder = tempfile::tempdir().expect("a folder");
    let history = folder.path().join("run.jsonl").display().to_string();
    let script = script("replacements.json");
    let report = report(&["simulate", "--script", &script, "--json", "--history", &history]);
    assert_eq!(report.violations, [""; 0]);
    let steps = ["learner_added", "copying", "joint", "promoted", "finished"];
    let others = ["second_copies_refused", "stale_directories_refused", "reshards", "purges"];
    let crashes = steps.map(|step| format!("crashes_at_move.{step}"));
    for what in crashes.iter().map(String::as_str).chain(others) {
        assert!(report.coverage.get(what) > Some(&0), "{what}: {report:?}");
    }
    assert_eq!((report.coverage["nodes_replaced"], report.coverage["fault_crash_in_move"]), (2, 6));
    let page = std::fs::read_to_string(folder.path().join("run.html")).expect("a page");
    for shown in [
        "<h1>Every tested promise held",
        r#""zones":["az-a","az-b","az-c"]"#,
        "az-c has lost its data and is being replaced",
        "az-a runs on an old copy of its disk",
    ] {
        assert!(page.contains(shown), "{shown}");
    }
}

/// The successor loses power while the joint membership is on its way to it, and the other two nodes restart.
#[test]
fn a_move_does_not_end_before_the_successor_knows_that_it_votes() {
    let script = script("successor_misses_its_promotion.json");
    let report = report(&["simulate", "--script", &script, "--json"]);
    assert_eq!(report.violations, [""; 0]);
    assert_eq!(report.coverage["crashes_at_move.joint"], 1);
}

/// A leader pauses before it calls a dead follower again. Simulated time stands still in a loop without pauses, and the
/// run then ends by `--patience`.
#[test]
fn a_node_that_is_gone_is_not_asked_without_pause() {
    let script = script("one_node_gone.json");
    let run = ["simulate", "--from", "1", "--seconds", "10", "--script", &script];
    let output = lab(&[&run[..], &["--patience", "240"]].concat());
    assert_eq!(output.status.code(), Some(0), "{}", stdout(&output));
}

/// The replica with the longest log is elected, and its last entry, which no other replica has, is damaged. Its
/// heartbeats must not keep the others from electing a leader.
#[test]
fn rot_under_the_longest_log_stops_nothing() {
    let script = script("rot_under_the_longest_log.json");
    let report = report(&["simulate", "--script", &script, "--json"]);
    assert_eq!(report.violations, [""; 0]);
    assert!(report.coverage["entries_faulty"] > 0, "{report:?}");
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
        &["simulate", "--seconds", "3", "--only", "1000"],
        &["simulated"],
    ] {
        assert_eq!(lab(arguments).status.code(), Some(2), "{arguments:?}");
    }
}

#[test]
fn a_sweep_that_met_nothing_says_so() {
    let missing = Sum::default().missing();
    for what in ["fault_power_loss", "fault_clock_drift", "writes_torn", "restarts"] {
        assert!(missing.iter().any(|missed| missed == what), "{what} of {missing:?}");
    }
}

#[test]
fn each_shard_of_a_second_stream_is_written_and_read() {
    let report = report(&["simulate", "--seconds", "3", "--shards", "30", "--json"]);
    assert_eq!(report.violations, [""; 0]);
    assert!(report.coverage["crowd_records_read"] > 30, "{report:?}");
}
