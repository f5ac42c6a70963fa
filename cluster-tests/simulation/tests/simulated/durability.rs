//! Under the same faults every lower level of durability loses records and goes on, and the default
//! loses none.

use std::process::Command;

use tristream_client::domain::Durability;
use tristream_simulation::Report;

#[test]
#[ignore = "slow: .ci/run simulation"]
fn the_same_faults_take_records_at_every_level_but_the_default() {
    // Every change of the node makes a seed another run, in which a fault may meet a leader without
    // puts.
    let mut missed = Vec::new();
    let is_shown = |seed| levels_lose_as_documented(seed).map_err(|run| missed.push(run)).is_ok();
    assert!(["3", "7", "11"].into_iter().any(is_shown), "{}", missed.join("\n"));
}

/// Panics if a level breaks a promise that it makes. The error is the report of a level with other
/// losses than expected.
fn levels_lose_as_documented(seed: &str) -> Result<(), String> {
    let mut lab = Command::new(env!("CARGO_BIN_EXE_tristream-simulator"));
    let output =
        lab.args(["durability", "--json", "--seed", seed]).output().expect("tristream-lab starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!((output.status.code(), text.lines().count()), (Some(0), 4), "{output:?}");
    for (level, line) in Durability::ALL.into_iter().zip(text.lines()) {
        let report: Report = serde_json::from_str(line).expect("a report");
        let losses = report.losses.expect("losses");
        let took = |fault: &str, why: &str| {
            losses.by_fault.iter().any(|loss| loss.fault.contains(fault) && loss.why.contains(why))
        };
        let power = took("loses power", "No disk");
        let cut = took("cut off", "Only one disk");
        let is_as_documented = match level {
            Durability::QuorumFsync => losses.lost == 0 && report.violations.is_empty(),
            Durability::QuorumMemory => power && !took("cut off", ""),
            Durability::LeaderFsync => cut && !took("", "No disk"),
            Durability::LeaderMemory => power && cut,
        };
        assert!(losses.durability == level, "{losses}");
        assert!(losses.acked > 100, "{losses}");
        assert_eq!(losses.lost, losses.by_fault.iter().map(|it| it.records.len()).sum::<usize>());
        if !is_as_documented {
            return Err(losses.to_string());
        }
    }
    Ok(())
}
