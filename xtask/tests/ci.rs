//! No check is lost between the fixed and the rotating part of `.ci/run`.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A repository that has only `.ci`, and commits that are a day apart.
struct Repository {
    directory: tempfile::TempDir,
    day: u64,
}

impl Repository {
    fn new() -> Repository {
        let mut repository = Repository { directory: tempfile::tempdir().unwrap(), day: 0 };
        assert!(repository.bash(&format!("cp -R '{ROOT}/.ci' . && git init")).status.success());
        repository.commit("true");
        repository.commit("true");
        repository
    }

    fn bash(&self, script: &str) -> Output {
        let date = format!("{} +0000", 1_800_000_000 + self.day * 86_400);
        let mut bash = Command::new("bash");
        bash.args(["-ec", script]).current_dir(&self.directory).env("GIT_COMMITTER_DATE", date);
        bash.env("GIT_CONFIG_GLOBAL", "/dev/null").env_remove("GIT_DIR").output().unwrap()
    }

    fn commit(&mut self, change: &str) {
        self.day += 1;
        let commit = "git -c user.name=test -c user.email=test commit --allow-empty -m change";
        let output = self.bash(&format!("{change}; git add -A; {commit}"));
        assert!(output.status.success(), "{output:?}");
    }

    /// The steps of a run that have one of these reasons.
    fn plan(&self, arguments: &str, reasons: &[&str]) -> BTreeSet<String> {
        let output = self.bash(&format!(".ci/plan {arguments}"));
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let steps = text.lines().map(|line| line.split_once(' ').unwrap());
        steps.filter(|(_, reason)| reasons.contains(reason)).map(|(name, _)| name.into()).collect()
    }

    /// Runs CI as if it had begun `age` seconds ago. The steps do nothing but what these arms of a `case` say.
    fn run(&self, age: u32, arms: &str) -> (bool, String) {
        let functions = steps().into_iter().map(|row| format!("step_{}() {{ :; }}\n", row[0]));
        let functions = String::from_iter(functions).replace('-', "_");
        let script = format!("#!/bin/sh\n{functions}case $1 in {arms} esac\n");
        fs::write(self.directory.path().join(".ci/step"), script).unwrap();
        let output = self.bash(&format!("env CI=true SECONDS={age} .ci/run"));
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }
}

/// The rows of `.ci/steps`.
fn steps() -> Vec<Vec<String>> {
    let text = fs::read_to_string(Path::new(ROOT).join(".ci/steps")).unwrap();
    let rows = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| row.split_whitespace().map(str::to_owned).collect()).collect()
}

#[test]
fn every_step_runs_within_nine_commits_and_the_fixed_ones_in_each() {
    let (mut repository, mut seen) = (Repository::new(), BTreeSet::new());
    for _ in 0..9 {
        let fixed = repository.plan("", &["always", "needed"]);
        assert!(["tests", "check", "release", "chaos"].iter().all(|name| fixed.contains(*name)));
        seen.extend(fixed.into_iter().chain(repository.plan("", &["turn"])));
        repository.commit("true");
    }
    assert_eq!(seen, steps().into_iter().map(|row| row[0].clone()).collect());
    assert_eq!(seen, repository.plan("all", &["always", "needed", "turn", "all"]));
}

#[test]
fn a_recent_change_runs_the_step_of_its_subject() {
    let mut repository = Repository::new();
    repository.commit("mkdir -p deploy/helm; touch deploy/helm/values.yaml");
    assert!(repository.plan("", &["touched"]).contains("helm"));
    repository.commit("true");
    assert_eq!(repository.plan("", &["touched"]), BTreeSet::new());
}

#[test]
fn after_a_change_to_the_core_the_simulation_takes_every_turn() {
    let (mut changed, mut unchanged) = (Repository::new(), Repository::new());
    // Each path comes twice, because the simulation runs anyway in one of the turns.
    for path in ["node/raft", "node/server", "node/api", "client/src", "proto"].repeat(2) {
        changed.commit(&format!("mkdir -p {path}; echo >>{path}/file"));
        unchanged.commit("true");
        let (required, turn) = (changed.plan("", &["core", "turn"]), unchanged.plan("", &["turn"]));
        if turn.contains("simulation") {
            assert_eq!(required, turn, "{path}");
        } else {
            assert_eq!(Vec::from_iter(required), ["simulation"], "{path}");
            assert_eq!(changed.plan("", &["displaced"]), turn, "{path}");
        }
    }
    assert_eq!(changed.plan("all", &["displaced", "touched"]), BTreeSet::new());
}

#[test]
fn a_late_run_skips_optional_steps_but_not_the_simulation() {
    let mut repository = Repository::new();
    repository.commit("mkdir -p node/raft; touch node/raft/file");
    let (has_passed, output) = repository.run(3000, "simulation) exit 1;;");
    assert!(!has_passed && output.contains("FAILED   simulation"), "{output}");
    for name in ["clients", "processes"] {
        assert!(output.contains(&format!("skipped  {name}: the run is out of time")), "{output}");
    }
}

#[test]
fn optional_steps_run_after_the_simulation() {
    let mut repository = Repository::new();
    repository.commit("mkdir -p node/raft; touch node/raft/file");
    let arms = "simulation) sleep 3; touch ended;; clients|processes) test -e ended;;";
    let (has_passed, output) = repository.run(0, arms);
    assert!(has_passed && output.contains("passed   clients (displaced"), "{output}");
    assert!(output.contains("passed   processes (touched"), "{output}");
}

#[test]
fn costs_are_counted_after_the_other_lanes_have_ended() {
    let arms =
        "check|power-loss|packages) sleep 3; touch $1;; cost) ls check power-loss packages;;";
    let (has_passed, output) = Repository::new().run(0, arms);
    assert!(has_passed && output.contains("passed   cost (turn"), "{output}");
}

#[test]
fn an_optional_step_is_stopped_at_the_end_of_the_run_and_keeps_its_failures() {
    let mut repository = Repository::new();
    // Each lane's clock jumps to five seconds before the end when it reaches its optional step.
    repository.commit(
        r"mkdir -p deploy/helm docs/monitoring; touch deploy/helm/file docs/monitoring/file
        sed -i 's/^optional_begin=[0-9]*/optional_begin=9999/
            s/started=$SECONDS$/SECONDS=$((is_optional ? optional_end - 5 : 0)); &/' .ci/run",
    );
    let (_, output) =
        repository.run(0, "helm) sleep 60;; alerts) echo 'test a ... FAILED'; sleep 60;;");
    assert!(output.contains("skipped  helm: the run is out of time, and stopped"), "{output}");
    assert!(output.contains("FAILED   alerts"), "{output}");
}

#[test]
fn determinism_and_a_missing_fsync_are_tested_in_every_run() {
    let directory = Path::new(ROOT).join("cluster-tests/simulation/tests/simulated");
    let read = |name| fs::read_to_string(directory.join(name)).unwrap();
    let (simulation, planted) = (read("simulation.rs"), read("planted.rs"));
    let before = simulation.split_once("fn a_seed_is_one_run_in_every_process").unwrap().0;
    assert!(!before.rsplit_once("\n\n").unwrap().1.contains("#[ignore"));
    // The macro ignores all bugs but those in its brackets.
    let sample = planted.split_once("\npinned! {").unwrap().1.split_once(']').unwrap().0;
    assert!(sample.contains("\"ack-before-fsync\""), "{sample}");
}

#[test]
fn a_step_of_neither_part_is_an_error() {
    for change in
        ["echo 'step_lost() { :; }' >>.ci/step", "sed -i 's/^helm  *[0-9]/helm no/' .ci/steps"]
    {
        let output = Repository::new().bash(&format!("{change}; .ci/run"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("neither always nor"), "{output:?}");
    }
}

#[test]
fn every_subject_exists_and_every_lane_is_run() {
    for row in steps() {
        assert!(["compute", "main", "ports", "alone"].contains(&&*row[2]), "{row:?}");
        for path in row[5..].iter().filter(|path| *path != "-") {
            let mut list = Command::new("bash");
            let list = list.args(["-c", &format!("ls -d {path}")]).current_dir(ROOT);
            assert!(list.output().unwrap().status.success(), "{}: no {path}", row[0]);
        }
    }
}

/// Only a measurement, which asserts nothing, may run in no step.
#[test]
fn every_ignored_test_names_its_step() {
    let mut grep = Command::new("grep");
    grep.args(["-rE", "--include=*.rs", r"^\s*#\[ignore"]).current_dir(ROOT);
    let output =
        grep.args(["proto", "client", "node", "worker", "cluster-tests"]).output().unwrap();
    let ends = Vec::from_iter(steps().iter().map(|row| format!(": .ci/run {}\"]", row[0])));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().count() > 30, "{text}");
    for line in text.lines().filter(|line| !line.ends_with("\"a measurement\"]")) {
        assert!(ends.iter().any(|end| line.ends_with(end)), "no step runs {line}");
    }
}

/// The Dockerfile's build runs only in its turn, and Cargo refuses a workspace that lacks a member.
#[test]
fn the_image_is_built_with_every_member_of_the_workspace() {
    let read = |name| fs::read_to_string(Path::new(ROOT).join(name)).unwrap();
    let (manifest, ignored) = (read("Cargo.toml"), read(".dockerignore"));
    let is_copied = |path: String| {
        let mut exceptions = ignored.lines().filter_map(|line| line.strip_prefix('!'));
        exceptions.any(|exception| Path::new(&path).starts_with(exception))
    };
    let members = manifest.split(['[', ']']).nth(3).unwrap();
    assert!(members.contains("\"xtask\""), "{members}");
    for member in members.split('"').skip(1).step_by(2) {
        let files = ["Cargo.toml", "src/lib.rs"].map(|file| format!("{member}/{file}"));
        assert!(files.into_iter().all(is_copied), "add {member} to .dockerignore");
    }
}

/// `.ci/base-images` reads only the nodes' Dockerfile, and users should download one toolchain.
#[test]
fn the_lab_has_the_base_images_of_the_nodes() {
    let stages = |name| {
        let text = fs::read_to_string(Path::new(ROOT).join(name)).unwrap();
        Vec::from_iter(text.lines().filter(|line| line.starts_with("FROM ")).map(str::to_owned))
    };
    assert_eq!(stages("deploy/lab/Dockerfile"), stages("Dockerfile"));
}

#[test]
fn a_new_clone_reuses_saved_builds_only_for_unchanged_sources() {
    let mut repository = Repository::new();
    repository.commit(
        r#"printf '/target\n/cache\n/clone*\n' >.gitignore
        printf '[workspace]\n[package]\nname = "toy"\nedition = "2024"\n' >Cargo.toml
        mkdir src; echo 'fn main() { println!("saved"); }' >src/main.rs
        cargo generate-lockfile --offline"#,
    );
    let run = |script: &str| {
        let settings = "export XDG_CACHE_HOME=$PWD/cache CARGO_TARGET_DIR=target";
        let output = repository.bash(&format!("{settings}; {script} && cargo run --offline 2>&1"));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run("cargo build --offline && .ci/cache save");
    let same = run("git clone . clone1 && cd clone1 && .ci/cache restore");
    assert!(same.ends_with("saved\n") && !same.contains("Compiling"), "{same}");
    let change = "sed -i s/saved/changed/ src/main.rs && touch --date=2000-01-01 src/main.rs";
    let changed = run(&format!("git clone . clone2 && cd clone2 && {change} && .ci/cache restore"));
    assert!(changed.ends_with("changed\n"), "{changed}");
}
