//! Each planted bug is found by the script that was written for it, and the unchanged node passes
//! the same script.
//!
//! A script finds its bug with one of its few seeds. A change of the workload makes every seed
//! another run, so a script may then need other seeds.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use tristream_simulation::pinned;
use tristream_simulation::{Plant, Report, Script, broken};

use crate::lab::{count, lab, scripted, stdout};

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../scripts/planted")
}

fn path(plant: &str) -> String {
    directory().join(format!("{plant}.json")).to_string_lossy().into_owned()
}

fn script(plant: &str) -> Script {
    let text = fs::read_to_string(path(plant)).unwrap_or_else(|error| panic!("{plant}: {error}"));
    Script::parse(&text).unwrap_or_else(|error| panic!("{plant}: {error}"))
}

/// One seed with the plant's script, with or without the bug.
fn run(plant: &str, seed: u64, planted: bool) -> Report {
    let seed = seed.to_string();
    let path = path(plant);
    let mut arguments = vec!["simulate", "--seed", &seed, "--seeds", "1", "--script", &path];
    arguments.extend(["--json", "--tries", "0"]);
    if planted {
        arguments.extend(["--plant", plant]);
    }
    let output = lab(&arguments);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = text.lines().next().unwrap_or_default();
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// One of the script's seeds must find the bug, and that seed must be clean without the bug.
fn is_caught_and_clean_without(plant: &str) {
    let script = script(plant);
    let breaks = script.breaks.expect("a pinned script names what its bug breaks");
    assert_eq!(script.plant.as_deref(), Some(plant));
    let first = script.seed.expect("a pinned script has a seed");
    let mut told = Vec::new();
    for seed in first..first + script.seeds.unwrap_or(1) {
        let report = run(plant, seed, true);
        if broken(&report.violations).contains(&breaks) {
            let reached = report.coverage.get("planted_reached").copied().unwrap_or_default();
            assert!(reached > 0, "seed {seed} broke {breaks}, but the run never reached the bug");
            let clean = run(plant, seed, false);
            assert!(clean.violations.is_empty(), "without the bug, seed {seed}: {clean:#?}");
            return;
        }
        told.push((seed, report.violations));
    }
    panic!("no seed breaks {breaks} with {plant}: {told:#?}");
}

macro_rules! pinned {
    ([$($sample:ident $sampled:literal,)*] $($test:ident $plant:literal,)*) => {
        /// The bugs that have a script.
        const PINNED: &[&str] = &[$($sampled,)* $($plant,)*];

        $(
            #[test]
            fn $sample() {
                is_caught_and_clean_without($sampled);
            }
        )*
        $(
            #[test]
            #[ignore = "slow: .ci/run simulation"]
            fn $test() {
                is_caught_and_clean_without($plant);
            }
        )*
    };
}

pinned! {
    // The sample that `cargo test` runs.
    [
        ack_before_quorum "ack-before-quorum",
        ack_before_fsync "ack-before-fsync",
        // In this script and the next, clients still reach a node that is cut off from the others.
        stale_lag_is_zero "stale-lag-is-zero",
        refusal_before_deduplication "refusal-before-deduplication",
        stale_leader_read "stale-leader-read",
        no_dedupe "no-dedupe",
        repeated_id_is_retry "repeated-id-is-retry",
        split_without_seal "split-without-seal",
        no_relay "no-relay",
        proposes_after_seal "proposes-after-seal",
        // No node can read its disk while a closed shard, already purged, wakes for a trim.
        failed_read_is_damage "failed-read-is-damage",
    ]
    resend_is_new_call "resend-is-new-call",
    late_change_runs "late-change-runs",
    barrier_ignores_vote "barrier-ignores-vote",
    progress_unchecked "progress-unchecked",
    backlog_blocks "backlog-blocks",
    out_of_service_leads "out-of-service-leads",
    leader_not_ready "leader-not-ready",
    // `tristream-lab model --save` wrote this script.
    publish_before_open "publish-before-open",
    ignored_fsync_error "ignored-fsync-error",
    // The debug assertions of the Raft library stop such a leader before it can break a promise.
    resumed_leadership "resumed-leadership",
    skipped_apply "skipped-apply",
    // The leader is cut off, and the syncs of a second node stall, so that this node votes for the
    // third without having synced its vote. It loses power and the third is cut off: the first
    // leads on with a voter that forgot its vote. When the third is back, elected by the lost vote,
    // it overwrites what the other two acknowledged.
    vote_not_fsynced "vote-not-fsynced",
    no_crc "no-crc",
    // Two nodes acknowledge records without the third. One of them is damaged and restarts while
    // the other is away, and it and the third elect a leader.
    truncation_at_bit_rot "truncation-at-bit-rot",
    // A node is cut off for longer than records are kept.
    snapshot_past_the_trim_point "snapshot-past-the-trim-point",
    // Each node is cut off in turn, so that a reader falls behind while records expire.
    purge_too_far "purge-too-far",
    unproven_tail_reported_as_durable "unproven-tail-reported-as-durable",
    one_record_lost_at_a_segments_border "one-record-lost-at-a-segments-border",
    iterator_off_by_one "iterator-off-by-one",
    empty_folder_that_votes "empty-folder-that-votes",
    // Answers to clients are lost for 40 ms, again and again. Clients that waited for an answer
    // repeat the call after 7 s, when the stream has other shards.
    window_not_handed_to_children "window-not-handed-to-children",
    // The third node runs an older program, which stops at the first command that it does not know.
    version_raised_early "version-raised-early",
    stale_directory_that_votes "stale-directory-that-votes",
    // Two nodes acknowledge records without the third. One of them loses the end of its log, and
    // starts beside the third while the other is down.
    shortened_log_that_votes "shortened-log-that-votes",
    // The same with a whole segment and a power loss. A nearly full disk has just made compaction
    // rewrite all earlier segments, so that no footer tells of the lost one.
    lost_segment_that_votes "lost-segment-that-votes",
    // First attempts arrive after their retries, while leaders transfer their leaderships.
    refused_claim_repeated "refused-claim-repeated",
    // In this script and the next, one of the two remaining voters loses power while the successor
    // is a learner. The other one must then acknowledge nothing.
    addressee_unchecked "addressee-unchecked",
    learner_counts_in_a_quorum "learner-counts-in-a-quorum",
    learner_promoted_early "learner-promoted-early",
    joiner_founds_a_group "joiner-founds-a-group",
    returned_replica_votes_empty "returned-replica-votes-empty",
    deliver_before_commit "deliver-before-commit",
    cursor_without_row "cursor-without-row",
    stale_handle_extends "stale-handle-extends",
    child_starts_at_latest "child-starts-at-latest",
    table_read_without_barrier "table-read-without-barrier",
    archived_before_put "archived-before-put",
    adopt_own_end "adopt-own-end",
    purge_past_archive "purge-past-archive",
    skip_missing_object "skip-missing-object",
    delete_by_newest_manifest "delete-by-newest-manifest",
    fork_unchecked "fork-unchecked",
    // The next four need no faults: the clients race, give up on responses, and commit after they
    // were cut off.
    early_unlock "early-unlock",
    forgotten_call "forgotten-call",
    old_epoch_accepted "old-epoch-accepted",
    effect_before_bounds "effect-before-bounds",
}

/// The pinned script of this bug reaches a node without a leader. This one reaches a leader whose
/// queue is full.
#[test]
#[ignore = "slow: .ci/run simulation"]
fn a_stored_call_that_a_full_queue_throttles_is_found() {
    let script = crate::lab::script("full_queue.json");
    let plant = "refusal-before-deduplication";
    let text = stdout(&lab(&["simulate", "--tries", "0", "--script", &script, "--plant", plant]));
    assert!(text.contains("flood-0-"), "{text}");
    assert!(text.contains("nothing was stored"), "{text}");
    assert!(count([&scripted("full_queue.json")], "throttled_records") > 0);
}

/// Bugs that another test than their script's catches: its file in `tests`, and its name.
const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("disks-lie", "simulation.rs", "disks_that_lie_are_found_out"),
    ("newest-vote-lost-with-its-segment", "planted_log.rs", "newest_vote_lost_with_its_segment"),
];

/// The bugs that `model.rs` tests.
fn of_the_model() -> impl Iterator<Item = String> {
    tristream_model::PLANTED.iter().map(|bug| bug.plant.name().to_owned())
}

#[test]
fn every_script_is_run_and_every_bug_is_caught() {
    let name = |entry: fs::DirEntry| {
        entry.path().file_stem().map(|stem| stem.to_string_lossy().into_owned())
    };
    let there: BTreeSet<String> =
        fs::read_dir(directory()).unwrap().filter_map(|entry| name(entry.unwrap())).collect();
    let run: BTreeSet<String> = PINNED.iter().map(|plant| (*plant).to_owned()).collect();
    assert_eq!(there, run);
    let tests = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/simulated");
    for (plant, file, test) in ELSEWHERE {
        let text = fs::read_to_string(tests.join(file)).unwrap();
        assert!(text.contains(&format!("fn {test}(")), "{plant}: {file} has no test {test}");
    }
    let elsewhere = ELSEWHERE.iter().map(|(plant, ..)| (*plant).to_owned());
    let caught: BTreeSet<String> = run.into_iter().chain(elsewhere).chain(of_the_model()).collect();
    let all: BTreeSet<String> = Plant::all().map(|plant| plant.to_string()).collect();
    assert_eq!(caught, all);
}

#[test]
fn the_lab_has_the_scripts_as_they_stand_in_the_folder() {
    let embedded: BTreeSet<&str> = pinned::PLANTED.iter().map(|(plant, _)| *plant).collect();
    assert_eq!(embedded, PINNED.iter().copied().collect());
    for (plant, text) in pinned::PLANTED {
        assert_eq!(text, fs::read_to_string(path(plant)).unwrap(), "{plant}");
    }
    let has_none = |plant: &Plant| pinned::script(&plant.to_string()).unwrap().is_none();
    let mut without: Vec<String> =
        Plant::all().filter(has_none).map(|plant| plant.to_string()).collect();
    without.retain(|plant| of_the_model().all(|other| other != *plant));
    assert_eq!(without, ["newest-vote-lost-with-its-segment"]);
}

/// The command that `docs/internals/testing.md` shows first.
#[test]
fn a_bug_that_is_named_and_nothing_else_is_found() {
    for plant in ["ack-before-fsync", "disks-lie"] {
        let output = lab(&["simulate", "--plant", plant]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{plant}: {text}");
        for words in ["its pinned script", "acked_records_survive", " --pinned", "\nfound"] {
            assert!(text.contains(words), "{plant}: no {words:?} in {text}");
        }
    }
}
