//! In a consumer group, one member holds a shard in each epoch, and its commits fail once a later
//! epoch has begun. The group never goes back: a stored position does not fall, and a batch whose
//! commit is confirmed is not handed out again, except late by a member that held the shard
//! earlier.

use std::collections::HashMap;

use super::Verdict;
use crate::history::History;
use crate::history::group::Batch;

/// Judges a history with the batches of a group.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("old_epochs_are_fenced");
    let mut batches: Vec<&Batch> = history.group.batches.iter().collect();
    batches.sort_by_key(|batch| (&batch.shard, batch.epoch));

    for Batch { member, shard, epoch, epoch_at_commit, is_done, .. } in &batches {
        if let Some(later) = epoch_at_commit.filter(|later| later > epoch) {
            verdict.check(!is_done, || {
                format!("{member} committed to {shard} in epoch {epoch}, after epoch {later} began")
            });
        }
    }

    for pair in batches.windows(2).filter(|pair| pair[0].shard == pair[1].shard) {
        let before = pair[0];
        let Batch { member, id, shard, epoch, .. } = pair[1];
        let last = |batch: &Batch| batch.records.last().map(|(number, _)| *number);
        let goes_on = if before.id == *id { !before.is_done } else { last(before) < last(pair[1]) };
        let is_shared = before.epoch == *epoch && before.member != *member;

        verdict.check_if(before.epoch < *epoch, goes_on && !is_shared, || {
            let other = &before.member;
            let then = before.epoch;
            let done = if before.is_done { "committed" } else { "got" };
            let words = format!(
                "{member} got batch {id:x} of {shard} in epoch {epoch}, and {other} {done} batch {:x} in epoch {then}",
                before.id
            );
            (Default::default(), words)
        });
    }

    let mut stored = HashMap::new();
    for (shard, position) in &history.group.positions {
        if let Some(before) = stored.insert(shard, position).filter(|before| *before != position) {
            verdict.check(before < position, || {
                format!("the stored position of {shard} fell from {before} to {position}")
            });
        }
    }

    verdict
}

#[cfg(test)]
mod tests {
    use super::super::liars::Story;
    use super::*;
    use crate::history::SequenceNumber;

    fn commit(story: &mut Story, batch: usize, is_done: bool) {
        story.0.group.note_commit(batch);
        story.0.group.batches[batch].is_done = is_done;
    }

    fn store(story: &mut Story, epoch: u64, position: &str) {
        story.0.group.note_item("s", epoch, SequenceNumber::parse(position).unwrap());
    }

    /// The checks and breaches when batch 7 with record 2 is handed out in epoch 1, and `then`
    /// happens.
    fn judge(then: impl FnOnce(&mut Story)) -> (u64, u64) {
        let mut story = Story::new();
        story.hand_out("s", 1, 7, &[2]);
        then(&mut story);
        let verdict = check(&story.0);
        (verdict.checked, verdict.broken)
    }

    #[test]
    fn the_commit_of_a_deposed_member_must_fail() {
        let late = |is_done| {
            judge(|story| {
                store(story, 2, "1");
                commit(story, 0, is_done);
            })
        };
        assert_eq!((late(false), late(true)), ((1, 0), (1, 1)));
        assert_eq!(judge(|story| commit(story, 0, true)), (0, 0), "nobody was deposed");
    }

    #[test]
    fn the_next_holder_repeats_only_a_batch_that_is_not_done() {
        let next = |is_done, id, number| {
            judge(|story| {
                commit(story, 0, is_done);
                story.hand_out("s", 2, id, &[number]);
            })
        };
        assert_eq!((next(false, 7, 2), next(true, 8, 3)), ((1, 0), (1, 0)));
        assert_eq!((next(true, 7, 2), next(false, 6, 1)), ((1, 1), (1, 1)));
    }

    #[test]
    fn a_deposed_member_may_get_its_batch_late_but_two_never_share_an_epoch() {
        let late = judge(|story| {
            story.hand_out("s", 2, 7, &[2]);
            commit(story, 1, true);
            story.hand_out("s", 1, 7, &[2]);
        });
        assert_eq!(late, (1, 0));
        let shared = judge(|story| {
            story.hand_out("s", 1, 8, &[3]);
            story.0.group.batches[1].member.push('x');
        });
        assert_eq!(shared, (1, 1));
    }

    #[test]
    fn a_stored_position_must_not_fall() {
        let stored = judge(|story| ["9", "9", "10", "9"].iter().for_each(|it| store(story, 1, it)));
        assert_eq!(stored, (2, 1));
    }
}
