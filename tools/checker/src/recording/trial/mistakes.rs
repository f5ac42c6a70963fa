//! The mistakes of applications, with their names and remedies.

use std::str::FromStr;

use anyhow::Context;
use serde::Serialize;

use super::Instance;

/// All occurrences of one mistake.
#[derive(Debug, Serialize)]
pub struct Mistake {
    /// Its name in the manual.
    pub name: &'static str,
    /// The same in words.
    pub title: &'static str,
    /// Whether it may be no mistake of the application.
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
    ResentOnlyThrottled,
    GaveUp,
    ChildBeforeParent,
    OutOfOrder,
    CheckpointBeforeWork,
    SavedFetched,
    Skipped,
    Unreached,
    EmptyPageAsEnd,
    IgnoredLastPage,
    IgnoredNextToken,
    RepeatAfterRestart,
    ProcessedTwice,
    NotIdempotent,
    StaleCheckpoint,
    GapAtKill,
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
    /// Those that only the application can have caused.
    pub const DECIDED: [Kind; 19] = [
        Kind::ConcurrentPuts,
        Kind::ResentFailed,
        Kind::ResentStored,
        Kind::DroppedFailed,
        Kind::ResentOnlyThrottled,
        Kind::GaveUp,
        Kind::ChildBeforeParent,
        Kind::OutOfOrder,
        Kind::CheckpointBeforeWork,
        Kind::SavedFetched,
        Kind::Skipped,
        Kind::Unreached,
        Kind::EmptyPageAsEnd,
        Kind::IgnoredLastPage,
        Kind::IgnoredNextToken,
        Kind::RepeatAfterRestart,
        Kind::ProcessedTwice,
        Kind::NotIdempotent,
        Kind::StaleCheckpoint,
    ];

    /// Whether the producer alone makes it.
    pub(super) fn is_of_producer(self) -> bool {
        use Kind::*;

        matches!(self, ConcurrentPuts | ResentFailed | DroppedFailed | ResentOnlyThrottled | GaveUp)
    }

    /// The mistake of which this one is a special case. To allow that one allows both.
    pub(super) fn general(self) -> Kind {
        match self {
            Kind::ResentOnlyThrottled | Kind::GaveUp => Kind::DroppedFailed,
            Kind::SavedFetched | Kind::GapAtKill => Kind::CheckpointBeforeWork,
            other => other,
        }
    }

    /// Its name in the manual.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    pub(super) fn describe(self, count: u64, first: &Instance) -> Mistake {
        let (name, title, usual_remedy) = self.words();
        let remedy = first.remedy.unwrap_or(usual_remedy);
        let first = first.what.clone();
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
                "A resent record was stored twice",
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
                "Process every record that you get, and resume at the first unfinished one.",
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
            Kind::ResentOnlyThrottled => (
                "resent_only_throttled",
                "Only throttled records were resent",
                "Resend every record whose result has an ErrorCode, also after InternalFailure.",
            ),
            Kind::GaveUp => (
                "gave_up_silently",
                "A record was given up without an error",
                "Keep resending with a backoff, or exit with an error when you give up.",
            ),
            Kind::SavedFetched => (
                "saved_fetched_position",
                "A shutdown saved the position that was fetched",
                "After SIGTERM, save the position of the last record whose work is done.",
            ),
            Kind::EmptyPageAsEnd => (
                "empty_page_as_end",
                "An empty page, as at AWS, was taken for the end of a shard",
                "A shard has ended only when a response has no NextShardIterator.",
            ),
            Kind::IgnoredLastPage => (
                "ignored_last_page",
                "The records of a shard's last page, as at AWS, were ignored",
                "Process the records of a response before you look at NextShardIterator and \
                 ChildShards.",
            ),
            Kind::IgnoredNextToken => (
                "ignored_next_token",
                "Further pages of ListShards, as at AWS, were ignored",
                "Call ListShards again with the NextToken alone, until a response has none.",
            ),
            Kind::NotIdempotent => (
                "not_idempotent",
                "A record that a retry stored twice, as at AWS, had its effect twice",
                "Recognize a record by an ID in its data. Its copy has another sequence number.",
            ),
            Kind::StaleCheckpoint => (
                "stale_checkpoint",
                "A worker moved the checkpoint of a shard that it had lost",
                "Write a checkpoint only on the condition that the lease is still yours.",
            ),
            Kind::GapAtKill => (
                "gap_at_kill",
                "A kill left records that are either lost or only not reported",
                "Name the real result of the work with --output COMMAND. If printing is the work, \
                 say so with `--output -`: the position was then saved too early.",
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
