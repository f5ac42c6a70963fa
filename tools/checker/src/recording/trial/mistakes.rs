//! The mistakes of applications, with their names and remedies.

use std::str::FromStr;

use anyhow::Context;
use serde::Serialize;

/// All occurrences of one mistake.
#[derive(Debug, Serialize)]
pub struct Mistake {
    /// Its name in the manual.
    pub name: &'static str,
    /// The same in words.
    pub title: &'static str,
    /// Whether the cluster may have caused it instead.
    pub undecided: bool,
    /// How many records it has affected.
    pub count: u64,
    /// The first of them.
    pub first: String,
    /// What to do about it.
    pub remedy: &'static str,
}

/// A mistake. [`Kind::name`] is how the user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`words` describes each")]
pub enum Kind {
    ConcurrentPuts,
    ResentFailed,
    ResentStored,
    DroppedFailed,
    ChildBeforeParent,
    OutOfOrder,
    CheckpointBeforeWork,
    Skipped,
    Unreached,
    RepeatAfterRestart,
    ProcessedTwice,
    UnexplainedGap,
    NotStored,
}

impl FromStr for Kind {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> anyhow::Result<Kind> {
        let found = Kind::DECIDED.into_iter().find(|kind| kind.name() == name);
        found.with_context(|| format!("use one of {}", Kind::DECIDED.map(Kind::name).join(", ")))
    }
}

impl Kind {
    /// Those that the cluster cannot have caused.
    pub const DECIDED: [Kind; 11] = [
        Kind::ConcurrentPuts,
        Kind::ResentFailed,
        Kind::ResentStored,
        Kind::DroppedFailed,
        Kind::ChildBeforeParent,
        Kind::OutOfOrder,
        Kind::CheckpointBeforeWork,
        Kind::Skipped,
        Kind::Unreached,
        Kind::RepeatAfterRestart,
        Kind::ProcessedTwice,
    ];

    /// Its name in the manual.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    pub(super) fn describe(self, count: u64, first: String) -> Mistake {
        let (name, title, remedy) = self.words();
        let undecided = !Kind::DECIDED.contains(&self);
        Mistake { name, title, undecided, count, first, remedy }
    }

    /// Its name, its title and its remedy.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Kind::ConcurrentPuts => (
                "concurrent_puts",
                "Concurrent puts with one key",
                "Wait for a record's acknowledgment before you send the next one of its key.",
            ),
            Kind::ResentFailed => (
                "resent_failed_records",
                "Failed records were resent behind later ones",
                "Put at most one record of each key into a call, and resend it until it is \
                 acknowledged before you send the next.",
            ),
            Kind::ResentStored => (
                "resent_stored_record",
                "A resent record was stored and processed twice",
                "Never resend an acknowledged record. Give each record an ID, and let the consumer \
                 skip the IDs that it has processed.",
            ),
            Kind::DroppedFailed => (
                "dropped_failed_records",
                "Failed records were dropped",
                "Check the result of every record, even if PutRecords succeeds, and resend it \
                 until it is acknowledged.",
            ),
            Kind::ChildBeforeParent => (
                "child_before_parent",
                "A child shard was read before its parent had ended",
                "Start on a shard only after you have processed all of its parents to their ends.",
            ),
            Kind::OutOfOrder => (
                "processed_out_of_order",
                "A shard's records were processed out of order",
                "Finish each record before you begin the next one of its key.",
            ),
            Kind::CheckpointBeforeWork => (
                "checkpoint_before_work",
                "A checkpoint before the work left a gap",
                "Checkpoint a record only after its work, and that of all earlier ones, is done.",
            ),
            Kind::Skipped => (
                "skipped_records",
                "Stored records were skipped",
                "Begin at TRIM_HORIZON, and resume at the first unfinished record, never at LATEST.",
            ),
            Kind::Unreached => (
                "not_reached",
                "A shard was not read to its end",
                "Read every shard, including those that a reshard opens, until you have caught up.",
            ),
            Kind::RepeatAfterRestart => (
                "repeat_after_restart",
                "Work was repeated after a restart",
                "Make the work idempotent, or save its result and the checkpoint in one transaction.",
            ),
            Kind::ProcessedTwice => (
                "processed_twice",
                "One run processed a record twice",
                "After an error, resume with AFTER_SEQUENCE_NUMBER of the last processed record.",
            ),
            Kind::UnexplainedGap => (
                "unexplained_gap",
                "Acknowledged records were either lost or skipped",
                "Read the stream back with `tristream tail STREAM --from trim-horizon --no-follow \
                 --history FILE`, and verify that file too.",
            ),
            Kind::NotStored => (
                "not_in_stream",
                "A processed record is not in the stream",
                "Check that the line has the shard ID and sequence number as they were returned. \
                 If so, the record has expired or the cluster has lost it.",
            ),
        }
    }
}
