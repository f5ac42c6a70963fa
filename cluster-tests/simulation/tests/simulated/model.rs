//! Every order of events in small reshards keeps the promises, and the model finds the planted
//! bugs.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

use tristream_base::planted::Plant;
use tristream_model::{ACTIONS, Bounds, PLANTED, Verdict, replay, search};

use crate::lab::{INTERRUPTED_RESHARDS, count, lab, script, stdout};

fn check(bounds: Bounds, plants: &[Plant], only: Option<&str>) -> Verdict {
    search(bounds, plants, only, &mut |_| true).expect("the bounds are valid")
}

/// The numbers of states are those that the manual lists, so a step that the model loses does not
/// go unnoticed.
#[test]
fn every_order_within_the_small_bounds_keeps_every_promise() {
    let page = include_str!("../../../tests/manual/model-bounds.txt");
    let rows = Vec::from_iter(page.lines().filter(|line| line.ends_with("| yes |")));
    assert_eq!(rows.len(), 9);
    for row in rows {
        let cells = Vec::from_iter(row.split('|').map(|cell| cell.trim_matches([' ', '`'])));
        let output =
            lab(&Vec::from_iter(["model", "--json"].into_iter().chain(cells[1].split(' '))));
        assert!(output.status.success(), "{row}: {output:?}");
        let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(result["states"].to_string(), cells[2].replace(',', ""), "{row}");
    }
}

#[test]
fn every_planted_resharding_bug_is_found_or_backed_up() {
    for bug in &PLANTED {
        let found = check(bug.bounds, &[bug.plant], None).counterexample;
        assert_eq!(found.as_ref().map(|it| it.promise), bug.breaks.ok(), "{:?}", bug.plant);
        let Some(found) = found else { continue };
        let steps = Vec::from_iter(found.steps.into_iter().map(|step| step.sentence));
        let breaks = |plants, steps| replay(bug.bounds, plants, None, steps).unwrap().is_ok();
        let plants = [bug.plant];
        assert!(breaks(&plants, &steps), "{steps:#?}");
        assert!(!breaks(&plants, &steps[..steps.len() - 1]), "not the shortest: {steps:#?}");
        assert!(!breaks(&[], &steps), "broken without the bug: {steps:#?}");
    }
}

#[test]
fn a_protection_and_its_backup_cannot_both_be_removed() {
    for (plants, promise) in [
        ([Plant::AppendAfterSeal, Plant::ProposesAfterSeal], "acked_records_survive"),
        ([Plant::TilingUnchecked, Plant::MergeNotAdjacent], "ranges_tile"),
    ] {
        let bounds = PLANTED.iter().find(|it| it.plant == plants[0]).unwrap().bounds;
        let breaks = |plants| check(bounds, plants, Some(promise)).counterexample.is_some();
        assert_eq!([&plants[..1], &plants[1..], &plants[..]].map(breaks), [false, false, true]);
    }
}

/// `planted::publish_before_open` runs that script in the simulation.
#[test]
fn the_saved_counterexample_is_the_script_of_its_bug() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let plant = "--plant=publish-before-open";
    assert_eq!(lab(&["model", plant, "--save", path]).status.code(), Some(1));
    let read = |path: &str| std::fs::read_to_string(path).unwrap();
    assert_eq!(read(path), read(&script("planted/publish-before-open.json")));
    assert!(stdout(&lab(&["model", "--replay", path, plant])).contains("BROKEN in 9 steps"));
    assert!(stdout(&lab(&["model", "--replay", path])).contains("Step 8 is not possible"));
}

#[test]
fn misuse_and_an_unfinished_search_give_no_verdict() {
    let other_script = format!("--replay={}", script("reshards.json"));
    for flag in [
        "--faults=4",
        "--shards=0",
        "--plant=no-crc",
        "--promise=x",
        "--max-states=9",
        &other_script,
    ] {
        let output = lab(&["model", flag]);
        assert_eq!(output.status.code(), Some(2), "{flag}");
        assert!(!stdout(&output).contains("Every order"), "{flag}");
    }
}

#[test]
fn the_explorer_offers_steps_as_sentences() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tristream-simulator"));
    command.args(["model", "--explore", "--listen=127.0.0.1:0"]);
    let mut explorer = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(explorer.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    let page = (0..200).find_map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(50));
        let mut socket = std::net::TcpStream::connect(line.split('/').nth(2)?).ok()?;
        socket.write_all(b"GET /.states/0 HTTP/1.0\r\n\r\n").ok()?;
        let mut page = String::new();
        socket.read_to_string(&mut page).ok().map(|_| page)
    });
    explorer.kill().and_then(|()| explorer.wait()).unwrap();
    for words in ["A split of shard 0 into shards 1 and 2 begins.", "Shard 1 is waiting.", "<svg"] {
        assert!(page.as_ref().is_some_and(|page| page.contains(words)), "{words}: {page:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run simulation"]
fn simulated_runs_take_every_action_of_the_model() {
    for action in ACTIONS {
        assert!(count(INTERRUPTED_RESHARDS.iter(), &format!("model_{action}")) > 0, "{action}");
    }
}
