//! `.ci/run` takes the same steps for every commit and fails if one of them does, and `.ci/run all`
//! omits no check.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SAMPLES: [&str; 5] =
    ["simulation-sample", "processes-sample", "clients-sample", "matrix-sample", "pipeline-sample"];

/// A repository that has only `.ci`.
struct Repository {
    directory: tempfile::TempDir,
}

impl Repository {
    fn new() -> Repository {
        let repository = Repository { directory: tempfile::tempdir().unwrap() };
        repository.commit(&format!("cp -R '{ROOT}/.ci' .; echo /target >.gitignore; git init"));
        repository
    }

    fn bash(&self, script: &str) -> Output {
        let mut bash = Command::new("bash");
        bash.args(["-ec", script]).current_dir(&self.directory);
        bash.env_remove("NEEDS_KUBELETS");
        bash.env("GIT_CONFIG_GLOBAL", "/dev/null").env_remove("GIT_DIR").output().unwrap()
    }

    fn commit(&self, change: &str) {
        let commit = "git -c user.name=test -c user.email=test commit -m change";
        let output = self.bash(&format!("{change}; git add -A; {commit}"));
        assert!(output.status.success(), "{output:?}");
    }

    /// The steps of a run with these arguments.
    fn plan(&self, arguments: &str) -> BTreeSet<String> {
        let output = self.bash(&format!(".ci/plan {arguments}"));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
    }

    /// Commits steps that do nothing but what these arms of a `case` say.
    fn use_steps(&self, arms: &str) {
        let functions = steps().into_iter().map(|row| format!("step_{}() {{ :; }}\n", row[0]));
        let functions = String::from_iter(functions).replace('-', "_");
        let script = format!("#!/bin/sh\n{functions}case $1 in {arms} esac\n");
        fs::write(self.directory.path().join(".ci/run-step"), script).unwrap();
        self.commit("true");
    }

    /// Runs CI with such steps.
    fn run(&self, arguments: &str, arms: &str) -> (bool, String) {
        self.use_steps(arms);
        self.run_again(arguments)
    }

    /// Runs CI as if it had begun a day ago.
    fn run_again(&self, arguments: &str) -> (bool, String) {
        let output = self.bash(&format!("env CI=true SECONDS=86400 .ci/run {arguments}"));
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }

    /// The steps that have written their names to `target/ran`, in that order.
    fn ran(&self) -> String {
        fs::read_to_string(self.directory.path().join("target/ran")).unwrap().replace('\n', " ")
    }
}

/// The rows of `.ci/steps`.
fn steps() -> Vec<Vec<String>> {
    let text = fs::read_to_string(Path::new(ROOT).join(".ci/steps")).unwrap();
    let rows = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| row.split_whitespace().map(str::to_owned).collect()).collect()
}

#[test]
fn every_commit_has_the_same_steps() {
    let repository = Repository::new();
    let plan = repository.plan("");
    for name in ["tests", "check", "release", "up", "chaos"].into_iter().chain(SAMPLES) {
        assert!(plan.contains(name), "{name}");
    }
    repository.commit("mkdir -p node/core/raft; touch node/core/raft/file");
    assert_eq!(repository.plan(""), plan);
}

#[test]
fn all_has_every_step_and_so_have_the_jobs_on_github() {
    let repository = Repository::new();
    let all = BTreeSet::from_iter(steps().into_iter().map(|row| row[0].clone()));
    assert_eq!(repository.plan("all"), all);
    let workflow = fs::read_to_string(Path::new(ROOT).join(".github/workflows/all.yml")).unwrap();
    let lists = workflow.split_once("list: [").unwrap().1.split_once(']').unwrap().0;
    assert_eq!(repository.plan(&lists.replace([',', '\n'], " ")), all);
}

#[test]
fn a_failed_sample_fails_the_run() {
    let (has_passed, output) = Repository::new().run("", "*-sample) exit 1;;");
    assert!(!has_passed, "{output}");
    for name in SAMPLES {
        assert!(output.contains(&format!("FAILED   {name} ")), "{output}");
    }
}

#[test]
fn a_missing_tool_fails_the_run() {
    let arms = "matrix-sample) echo 'SKIPPED: npm is not installed';;";
    let (has_passed, output) = Repository::new().run("matrix-sample", arms);
    assert!(!has_passed, "{output}");
    assert!(output.contains("matrix-sample may not skip in CI"), "{output}");
}

#[test]
fn only_a_release_fails_without_kubelets() {
    let repository = Repository::new();
    let arms = "kubernetes) echo 'SKIPPED: this machine cannot run kubelets';;";
    let (has_passed, output) = repository.run("kubernetes", arms);
    assert!(has_passed, "{output}");

    let release = repository.bash("CI=true NEEDS_KUBELETS=true .ci/run kubernetes");
    assert!(!release.status.success(), "{release:?}");
}

#[test]
fn steps_that_depend_on_timing_run_after_the_other_lanes_have_ended() {
    let arms = "check|no-planted-bugs|chaos) sleep 3; touch $1;; simulation-sample) ;;
        cost|matrix|*-sample) ls check no-planted-bugs chaos;;";
    let (has_passed, output) = Repository::new().run("all", arms);
    assert!(has_passed, "{output}");
    assert!(output.ends_with(&format!("\n{} passed, 0 failed, 0 skipped\n", steps().len())));
}

#[test]
fn a_killed_run_is_resumed_and_repeats_no_step_that_has_passed() {
    let repository = Repository::new();
    repository.use_steps(
        "python) echo $1 >>target/ran; [ -e target/begun ] || { touch target/begun; exec sleep 60; };;
        *) echo $1 >>target/ran;;",
    );

    let killed = repository.bash(
        r"trap 'kill $run' EXIT
        .ci/run shellcheck python go >/dev/null & run=$!
        for _ in $(seq 600); do [ -e target/begun ] || sleep 0.1; done
        .ci/run --resume go",
    );
    assert!(String::from_utf8_lossy(&killed.stderr).contains("another run"), "{killed:?}");
    assert!(repository.bash("flock --wait 60 target/ci-history true").status.success());

    let (has_passed, output) = repository.run_again("--resume shellcheck python go");
    assert!(has_passed && output.ends_with("\n3 passed, 0 failed, 0 skipped\n"), "{output}");
    assert_eq!(repository.ran(), "shellcheck python python go ");
}

#[test]
fn a_step_that_passes_only_at_its_second_attempt_stays_visible() {
    let repository = Repository::new();
    let arms = "go) [ -e target/tried ] || { touch target/tried; exit 1; };;";
    assert!(!repository.run("python go", arms).0);

    let (has_passed, output) = repository.run_again("--resume python go");
    assert!(has_passed && output.contains("\nunsteady go: 1 of"), "{output}");
    assert!(!output.contains("unsteady python"), "{output}");
}

#[test]
fn no_result_is_kept_for_other_files_or_for_a_missing_tool() {
    let repository = Repository::new();
    let arms = "go) echo $1 >>target/ran; echo 'SKIPPED: go is not installed';;
        *) echo $1 >>target/ran;;";
    repository.run("python go", arms);
    repository.run_again("--resume python go");
    assert_eq!(repository.ran(), "python go go ");

    repository.commit("touch committed; rm target/ran");
    repository.run_again("--resume python");
    repository.bash("touch uncommitted");
    repository.run_again("--resume python");
    repository.run_again("--resume python");
    assert_eq!(repository.ran(), "python python python ");
}

#[test]
fn determinism_and_a_missing_fsync_are_tested_in_every_run() {
    let directory = Path::new(ROOT).join("cluster-tests/simulation/tests/simulated");
    let read = |name| fs::read_to_string(directory.join(name)).unwrap();
    let simulation = read("simulation.rs");
    let planted = read("planted.rs");
    let before = simulation.split_once("fn a_seed_is_one_run_in_every_process").unwrap().0;
    assert!(!before.rsplit_once("\n\n").unwrap().1.contains("#[ignore"));
    // The macro ignores all bugs but those in its brackets.
    let sample = planted.split_once("\npinned! {").unwrap().1.split_once(']').unwrap().0;
    assert!(sample.contains("\"ack-before-fsync\""), "{sample}");
}

#[test]
fn a_step_without_a_list_or_a_lane_is_an_error() {
    for change in [
        "echo 'step_lost() { :; }' >>.ci/run-step",
        "sed -i '/^helm /s/ all/ no/' .ci/steps",
        "sed -i '/^helm /s/ ports/ no/' .ci/steps",
    ] {
        let output = Repository::new().bash(&format!("{change}; .ci/plan"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{output:?}");
        assert!(error.contains("a list and a lane"), "{output:?}");
    }
}

/// Only a measurement, which asserts nothing, may run in no step.
#[test]
fn every_ignored_test_names_its_step() {
    let mut grep = Command::new("grep");
    grep.args(["-rE", "--include=*.rs", r"^\s*#\[ignore"]).current_dir(ROOT);
    let output = grep
        .args(["proto", "client", "tools", "node", "worker", "cluster-tests"])
        .output()
        .unwrap();
    let ends = Vec::from_iter(steps().iter().map(|row| format!(": .ci/run {}\"]", row[0])));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().count() > 30, "{text}");
    for line in text.lines().filter(|line| !line.ends_with("\"a measurement\"]")) {
        assert!(ends.iter().any(|end| line.ends_with(end)), "no step runs {line}");
    }
}

/// The Dockerfile's build runs only in `.ci/run all`, and Cargo refuses a workspace that lacks a
/// member.
#[test]
fn the_image_is_built_with_every_member_of_the_workspace() {
    let read = |name| fs::read_to_string(Path::new(ROOT).join(name)).unwrap();
    let manifest = read("Cargo.toml");
    let ignored = read(".dockerignore");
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
    let repository = Repository::new();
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
    assert!(same.ends_with("saved\n"), "{same}");
    assert!(!same.contains("Compiling"), "{same}");
    let change = "sed -i s/saved/changed/ src/main.rs && touch --date=2000-01-01 src/main.rs";
    let changed = run(&format!("git clone . clone2 && cd clone2 && {change} && .ci/cache restore"));
    assert!(changed.ends_with("changed\n"), "{changed}");
}
