//! Runs `tristream-lab`, and keeps the scripted runs that several tests look at, so that each runs
//! once.

use std::process::{Command, Output};
use std::sync::LazyLock;

use tristream_simulation::{Report, Sum};

pub(crate) static LINKS_AND_CLOCKS: LazyLock<Report> =
    LazyLock::new(|| scripted("links_and_clocks.json"));
pub(crate) static ROT: LazyLock<Report> =
    LazyLock::new(|| scripted("rot_under_the_longest_log.json"));
pub(crate) static ARCHIVE: LazyLock<Report> = LazyLock::new(|| scripted("archive.json"));
pub(crate) static REPAIR: LazyLock<Report> = LazyLock::new(|| scripted("repair.json"));
pub(crate) static DAMAGED_FILES: LazyLock<Report> =
    LazyLock::new(|| scripted("damaged_files.json"));
pub(crate) static RECOVERY: LazyLock<Report> = LazyLock::new(|| scripted("recovery_of_three.json"));
pub(crate) static RESHARDS: LazyLock<Report> = LazyLock::new(|| scripted("reshards.json"));
pub(crate) static NARROW_EVERYWHERE: LazyLock<Report> =
    LazyLock::new(|| scripted("narrow_everywhere.json"));
pub(crate) static FAR_ZONES: LazyLock<Report> = LazyLock::new(|| scripted("far_zones.json"));
pub(crate) static BACKLOG: LazyLock<Report> = LazyLock::new(|| scripted("backlog.json"));
pub(crate) static UNREADABLE_DISKS: LazyLock<Report> =
    LazyLock::new(|| scripted("unreadable_disks.json"));
pub(crate) static REPLACEMENTS: LazyLock<(Report, String)> =
    LazyLock::new(|| with_page(&["--script", &script("replacements.json")]));
pub(crate) static THREE_SIX_THREE: LazyLock<(Report, String)> =
    LazyLock::new(|| with_page(&["--script", &script("three_six_three.json")]));

/// Seeds of one script, until they have shown every action of the model.
pub(crate) static INTERRUPTED_RESHARDS: LazyLock<Vec<Report>> = LazyLock::new(|| {
    let script = script("interrupted_reshards.json");
    let mut reports = Vec::new();
    for seed in 1..=20 {
        reports.push(report(&["--script", &script, "--seed", &seed.to_string()]));
        if tristream_model::ACTIONS.iter().all(|it| count(&reports, &format!("model_{it}")) > 0) {
            break;
        }
    }
    reports
});

/// What the seeds of `disks.json` must show together.
pub(crate) const OF_DISKS: [&str; 8] = [
    "fault_stalled_disk",
    "fault_full_disk",
    "fault_nearly_full_disk",
    "fault_failed_reads",
    "fault_empty_disk",
    "fault_failed_sync",
    "fault_slow_zone",
    "refused_records",
];

/// As many seeds as that takes, six at most. The disk is full only for a node that needs its next
/// segment.
pub(crate) static DISKS: LazyLock<Vec<Report>> = LazyLock::new(|| {
    let script = script("disks.json");
    let mut reports = Vec::new();
    for seed in ["12", "13", "14", "15", "16", "17"] {
        reports.push(report(&["--seed", seed, "--seconds", "13", "--script", &script]));
        if OF_DISKS.iter().all(|what| count(&reports, what) > 0) {
            break;
        }
    }
    reports
});

pub(crate) fn lab(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tristream-simulator"));
    command.args(arguments).output().expect("tristream-lab starts")
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn script(name: &str) -> String {
    format!("{}/../scripts/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// The reports of `simulate` with these arguments. Panics unless all are clean.
pub(crate) fn reports(arguments: &[&str]) -> Vec<Report> {
    let output = lab(&[&["simulate", "--json", "--tries", "0"], arguments].concat());
    let text = stdout(&output);
    let reports: Vec<Report> =
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    for Report { seed, violations, .. } in &reports {
        assert!(violations.is_empty(), "{arguments:?}, seed {seed}: {}", violations.join("\n"));
    }
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    assert!(!reports.is_empty(), "{arguments:?}: {output:?}");
    reports
}

/// The same for one seed.
pub(crate) fn report(arguments: &[&str]) -> Report {
    reports(arguments).remove(0)
}

pub(crate) fn scripted(name: &str) -> Report {
    report(&["--script", &script(name)])
}

/// The report and the proof page of a run that is recorded.
pub(crate) fn with_page(arguments: &[&str]) -> (Report, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let history = directory.path().join("run.jsonl").display().to_string();
    let report = report(&[arguments, &["--history", &history]].concat());
    (report, std::fs::read_to_string(directory.path().join("run.html")).expect("a page"))
}

/// How often an event happened in these runs.
pub(crate) fn count<'a>(reports: impl IntoIterator<Item = &'a Report>, what: &str) -> u64 {
    reports.into_iter().filter_map(|report| report.coverage.get(what)).sum()
}

/// The sum of all scripted runs above.
pub(crate) fn sum_of_scripts() -> Sum {
    let mut sum = Sum::default();
    let single = [
        &*LINKS_AND_CLOCKS,
        &*ROT,
        &*ARCHIVE,
        &*REPAIR,
        &*DAMAGED_FILES,
        &*RECOVERY,
        &*RESHARDS,
        &*NARROW_EVERYWHERE,
        &*FAR_ZONES,
        &*BACKLOG,
        &*UNREADABLE_DISKS,
        &REPLACEMENTS.0,
        &THREE_SIX_THREE.0,
    ];
    single
        .into_iter()
        .chain(DISKS.iter())
        .chain(&*INTERRUPTED_RESHARDS)
        .for_each(|report| sum.add(report));
    sum
}
