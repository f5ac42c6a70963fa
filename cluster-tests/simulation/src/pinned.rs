//! The scripts that find the planted bugs, compiled into the program, so that it finds each bug
//! without a checkout.
//!
//! Must not know how a run goes.

use crate::Script;

macro_rules! planted {
    ($($plant:literal,)*) => {
        [$(($plant, include_str!(concat!("../../scripts/planted/", $plant, ".json"))),)*]
    };
}

/// The bugs that have a script of their own in `scripts/planted/`, and the scripts.
pub const PLANTED: [(&str, &str); 57] = planted![
    "ack-before-quorum",
    "ack-before-fsync",
    "ignored-fsync-error",
    "vote-not-fsynced",
    "resumed-leadership",
    "stale-leader-read",
    "barrier-ignores-vote",
    "skipped-apply",
    "no-crc",
    "truncation-at-bit-rot",
    "failed-read-is-damage",
    "snapshot-past-the-trim-point",
    "purge-too-far",
    "unproven-tail-reported-as-durable",
    "one-record-lost-at-a-segments-border",
    "iterator-off-by-one",
    "empty-folder-that-votes",
    "no-dedupe",
    "repeated-id-is-retry",
    "resend-is-new-call",
    "late-change-runs",
    "window-not-handed-to-children",
    "split-without-seal",
    "version-raised-early",
    "stale-directory-that-votes",
    "shortened-log-that-votes",
    "lost-segment-that-votes",
    "refused-claim-repeated",
    "addressee-unchecked",
    "learner-promoted-early",
    "learner-counts-in-a-quorum",
    "joiner-founds-a-group",
    "returned-replica-votes-empty",
    "deliver-before-commit",
    "cursor-without-row",
    "stale-handle-extends",
    "child-starts-at-latest",
    "table-read-without-barrier",
    "early-unlock",
    "effect-before-bounds",
    "forgotten-call",
    "old-epoch-accepted",
    "archived-before-put",
    "adopt-own-end",
    "purge-past-archive",
    "skip-missing-object",
    "delete-by-newest-manifest",
    "fork-unchecked",
    "no-relay",
    "publish-before-open",
    "proposes-after-seal",
    "leader-not-ready",
    "stale-lag-is-zero",
    "refusal-before-deduplication",
    "progress-unchecked",
    "backlog-blocks",
    "out-of-service-leads",
];

/// The faults that take records at every lower level of durability, whoever leads and however the
/// timing falls: each power loss follows half a second without syncs, and each zone is cut off for
/// longer than an election takes.
pub const EARLY_ACKS: &str = include_str!("../../scripts/early_acks.json");

/// Bugs that are found by a script with another purpose.
const BORROWED: [(&str, &str); 1] =
    [("disks-lie", include_str!("../../scripts/power_loss_everywhere.json"))];

/// The script that finds this bug, if there is one.
///
/// # Errors
/// None that a script in this repository has.
pub fn script(plant: &str) -> Result<Option<Script>, serde_json::Error> {
    let mut all = PLANTED.iter().chain(&BORROWED);
    all.find(|(name, _)| *name == plant).map(|(_, text)| Script::parse(text)).transpose()
}
