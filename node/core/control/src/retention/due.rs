//! Decides when a shard is checkpointed, trimmed and purged. Pure.
//!
//! Invariant: no record is trimmed before its retention is over. A trim is an entry in the log, and
//! a checkpoint a part of it, so neither is made for every record: `ages` marks an entry 32 times
//! in a retention, so readers may see a record for 1/32 of the retention longer, and it may occupy
//! the disk for 1/16 longer.

use std::time::Duration;

use tokio::time::Instant;
use tristream_state::shard::Retained;

/// How many times per retention period the other nodes are asked for the ages of a shard's entries.
const ASKS_PER_RETENTION: u32 = 32;
/// The longest pause between two requests for ages. It is capped because the retention may be
/// shortened at any time.
const ASK_PAUSE_MAX: Duration = Duration::from_secs(45 * 60);
/// Checkpoints of a shard per retention, while records come in.
const CHECKPOINTS_PER_RETENTION: u32 = 16;

/// Up to which entry the leader of a shard trims it, if `held` is the newest entry that is older
/// than the retention.
pub(super) fn trim(retained: &Retained, held: Option<u64>) -> Option<u64> {
    if retained.is_empty() {
        return None;
    }
    let (newest, _) = retained.newest?;
    held.map(|held| held.min(newest)).filter(|held| Some(*held) > retained.trimmed)
}

/// What the loop remembers of a shard between two passes.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The newest checkpoint when records after it were first seen, and the time of that.
    unsaved: Option<(Option<u64>, Instant)>,
    /// When the other nodes were last asked for its ages.
    asked: Option<Instant>,
    /// What the shard held when the last purge had nothing to do.
    purged_at: Option<Retained>,
}

impl Memory {
    /// Whether to ask the other nodes for the ages of entries: at once, and then as often as
    /// records are trimmed. A replica that was away knows nothing of the entries that were appended
    /// meanwhile.
    pub(super) fn wants_ages(&mut self, kept: Duration, now: Instant) -> bool {
        let pause = (kept / ASKS_PER_RETENTION).min(ASK_PAUSE_MAX);
        let is_due = self.asked.is_none_or(|asked| now - asked >= pause);
        if is_due {
            self.asked = Some(now);
        }
        is_due
    }

    /// No node has reported the ages, so they are requested again in the next pass. A replica that
    /// was moved here has none of its own.
    pub(super) fn ask_again(&mut self) {
        self.asked = None;
    }

    /// Whether to take a checkpoint: records came after the newest one, and 1/16 of the retention
    /// has passed since. So the last records of a shard that falls idle get a checkpoint, too.
    pub(super) fn wants_checkpoint(
        &mut self,
        retained: &Retained,
        kept: Duration,
        now: Instant,
    ) -> bool {
        let checkpointed = retained.checkpointed;
        if retained.newest.is_none_or(|(newest, _)| checkpointed >= Some(newest)) {
            self.unsaved = None;
            return false;
        }
        let known = self.unsaved.filter(|(behind, _)| *behind == checkpointed);
        let (_, since) = *self.unsaved.insert(known.unwrap_or((checkpointed, now)));
        now.duration_since(since) >= kept / CHECKPOINTS_PER_RETENTION
    }

    /// Whether a purge may find something to do: the shard changed since the last one that did not.
    pub(super) fn wants_purge(&mut self, retained: &Retained) -> bool {
        let now = Retained { newest: None, applied: None, ..*retained };
        if retained.trimmed.is_none() || self.purged_at == Some(now) {
            return false;
        }
        self.purged_at = Some(now);
        true
    }

    /// Called when the last purge removed something or failed.
    pub(super) fn try_purge_again(&mut self) {
        self.purged_at = None;
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::Timestamp;

    use super::*;

    /// In milliseconds.
    const KEPT: Duration = Duration::from_millis(32_000);

    fn retained(trimmed: Option<u64>, newest: Option<(u64, u64)>) -> Retained {
        let newest = newest.map(|(index, millis)| (index, Timestamp(millis)));
        Retained { trimmed, newest, ..Retained::default() }
    }

    #[test]
    fn nothing_is_trimmed_before_it_was_held_for_the_retention() {
        let at = |held| trim(&retained(None, Some((9, 1))), held);
        assert_eq!(at(None), None);
        assert_eq!(at(Some(8)), Some(8));
        assert_eq!(at(Some(99)), Some(9), "another node has seen more");
    }

    #[test]
    fn what_is_trimmed_is_not_trimmed_again() {
        assert_eq!(trim(&retained(None, None), Some(7)), None, "a shard without records");
        assert_eq!(trim(&retained(Some(9), Some((9, 1))), Some(12)), None);
        assert_eq!(trim(&retained(Some(5), Some((9, 1))), Some(5)), None);
        assert_eq!(trim(&retained(Some(5), Some((9, 1))), Some(6)), Some(6));
    }

    #[tokio::test(start_paused = true)]
    async fn others_are_asked_at_once_and_then_32_times_in_a_retention() {
        let mut memory = Memory::default();
        let begun = Instant::now();
        let mut wants = |ms| memory.wants_ages(KEPT, begun + Duration::from_millis(ms));
        assert_eq!(
            [0, 1, 999, 1_000, 1_001, 5_000].map(&mut wants),
            [true, false, false, true, false, true]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn records_are_checkpointed_a_while_after_the_checkpoint_before_them() {
        let mut memory = Memory::default();
        let begun = Instant::now();
        let kept = KEPT;
        let step = kept / CHECKPOINTS_PER_RETENTION;
        let mut wants = |newest: u64, checkpointed: Option<u64>, after: Duration| {
            let retained = Retained { checkpointed, ..retained(None, Some((newest, 1))) };
            memory.wants_checkpoint(&retained, kept, begun + after)
        };
        assert!(!wants(5, None, Duration::ZERO));
        assert!(!wants(6, None, step - Duration::from_millis(1)));
        assert!(wants(7, None, step));
        assert!(!wants(7, Some(7), step), "it was taken");
        assert!(!wants(7, Some(8), step * 9), "idle: none is needed");
        assert!(!wants(9, Some(8), step * 10));
        assert!(!wants(19, Some(15), step * 11), "another one was taken meanwhile");
        assert!(wants(19, Some(15), step * 12));
    }

    #[test]
    fn a_purge_is_tried_when_something_changed_or_the_last_did_something() {
        let mut memory = Memory::default();
        let trimmed = |trimmed, checkpointed, newest| Retained {
            checkpointed: Some(checkpointed),
            ..retained(trimmed, Some((newest, 1)))
        };
        assert!(!memory.wants_purge(&trimmed(None, 3, 9)), "nothing was ever trimmed");
        assert!(memory.wants_purge(&trimmed(Some(4), 3, 9)));
        assert!(!memory.wants_purge(&trimmed(Some(4), 3, 10)), "more records do not matter");
        assert!(memory.wants_purge(&trimmed(Some(4), 8, 10)));
        memory.try_purge_again();
        assert!(memory.wants_purge(&trimmed(Some(4), 8, 10)));
    }
}
