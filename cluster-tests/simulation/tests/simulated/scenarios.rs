//! The simulation runs the scripts of `tristream chaos`, with their expectations.

use std::process::Output;

use tristream_simulation::Report;

use crate::lab::{count, lab, report, stdout};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/chaos/scenarios");

fn simulate(script: &str) -> Output {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, script).expect("written");
    lab(&["simulate", "--tries", "0", "--script", &file.path().to_string_lossy()])
}

#[test]
fn what_cannot_be_run_is_refused_by_name() {
    for (event, cause) in [
        (r#""pause", "node": 3"#, "there is no node 3"),
        (r#""kill", "node": "az-d""#, "there is no node \"az-d\""),
    ] {
        let output = simulate(&format!(r#"[{{"at_ms": 1, "for_ms": 1, "fault": {event}}}]"#));
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
}

#[test]
fn each_expectation_can_fail() {
    let output = simulate(
        r#"{"version": 2,
            "expect": {"failed_calls": 0, "reshards": 1, "holds": ["serves_during_faults"]},
            "events": [{"at_ms": 1000, "fault": "kill", "node": "all", "for_ms": 4000,
                        "expect": {"new_leader_within": 9000, "longest_wait": 3000}}]}"#,
    );
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    for words in ["no new leaders", "a wait of", "failed calls", "0 reshards", "not test serves"] {
        assert!(stdout(&output).contains(words), "{words}: {output:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn every_scenario_passes() {
    for file in std::fs::read_dir(SCENARIOS).unwrap() {
        let path = file.unwrap().path();
        assert!(report(&["--script", path.to_str().unwrap()]).faults() > 0, "{path:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_power_loss_takes_records_only_without_syncs() {
    let path = format!("{SCENARIOS}/power-loss.json");
    for (level, loses) in [("quorum-fsync", false), ("quorum-memory", true)] {
        let output = lab(&["simulate", "--json", "--script", &path, "--durability", level]);
        let report: Report = serde_json::from_str(stdout(&output).lines().next().unwrap()).unwrap();
        assert_eq!(count([&report], "fault_power_loss"), 3);
        assert_eq!(count([&report], "lost_records") > 0, loses, "{level}");
        assert_eq!(output.status.success(), !loses, "{level}");
    }
}
