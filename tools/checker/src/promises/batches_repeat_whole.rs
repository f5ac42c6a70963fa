//! Two batches of a consumer group that have one id have the same records, except those that may
//! have expired. Two that have different ids do not overlap.

use std::collections::{BTreeMap, BTreeSet};

use super::{About, Verdict};
use crate::history::group::Batch;
use crate::history::{History, SequenceNumber};

/// Judges a history with the batches of a group.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("batches_repeat_whole");
    let mut by_id = BTreeMap::new();
    let mut spans = BTreeSet::new();
    for batch in &history.group.batches {
        if let Some(before) = by_id.insert(batch.id, batch) {
            verdict.check_about(is_repeat(history, before, batch), || {
                (About::default(), format!("{} was repeated as {}", words(before), words(batch)))
            });
        }
        if let Some(((first, _), (last, _))) = batch.records.first().zip(batch.records.last()) {
            spans.insert((&batch.shard, first, last, batch.id));
        }
    }
    // Among the batches of a shard that begin earlier: the one that ends last.
    let mut furthest: Option<(&String, &SequenceNumber, u128)> = None;
    for (shard, first, last, id) in spans {
        let before = furthest.filter(|(of, ..)| *of == shard);
        if let Some((_, end, other)) = before.filter(|(.., other)| *other != id) {
            verdict.check(end < first, || {
                format!(
                    "batch {id:x} of {shard} begins at {first}, and batch {other:x} ends at {end}"
                )
            });
        }
        furthest = before.filter(|(_, end, _)| *end >= last).or(Some((shard, last, id)));
    }
    verdict
}

fn is_repeat(history: &History, before: &Batch, batch: &Batch) -> bool {
    let [one, other] = [before, batch].map(|it| it.records.iter().collect::<BTreeSet<_>>());
    let mut differing = one.symmetric_difference(&other);
    before.shard == batch.shard
        && differing.all(|(_, id)| id.is_some_and(|id| history.may_have_expired(id, batch.latest)))
}

fn words(Batch { member, id, shard, records, .. }: &Batch) -> String {
    let last = records.last().map(|(number, _)| number.to_string()).unwrap_or_default();
    format!("batch {id:x} of {member}, with {} records up to {shard}/{last}", records.len())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::liars::Story;
    use super::*;

    /// Records 1 to 5 are put, and five seconds later the group gets these batches with these ids.
    fn judge(history: History, batches: &[(u128, &[u64])]) -> (u64, u64) {
        let mut story = Story(history);
        story.put_numbers("s", 1..=5);
        story.0.time_is(5_000, 5_000);
        for (id, numbers) in batches {
            story.hand_out("s", 1, *id, numbers);
        }
        let verdict = check(&story.0);
        (verdict.checked, verdict.broken)
    }

    #[test]
    fn a_repeat_with_other_records_is_a_breach_unless_they_have_expired() {
        assert_eq!(judge(History::new(), &[(7, &[1, 2]), (7, &[1, 2])]), (1, 0));
        assert_eq!(judge(History::new(), &[(7, &[1, 2]), (7, &[1, 2, 3])]), (1, 1));
        let kept = |seconds| History::expiring(Duration::from_secs(seconds));
        assert_eq!(judge(kept(6), &[(7, &[1, 2]), (7, &[2])]), (1, 1));
        assert_eq!(judge(kept(4), &[(7, &[1, 2]), (7, &[2])]), (1, 0));
    }

    #[test]
    fn batches_with_different_ids_must_not_overlap() {
        assert_eq!(judge(History::new(), &[(7, &[1, 2]), (8, &[3])]), (1, 0));
        assert_eq!(judge(History::new(), &[(7, &[1, 2]), (8, &[1, 2])]), (1, 1));
        assert_eq!(judge(History::new(), &[(7, &[1, 4]), (8, &[2]), (9, &[3]), (6, &[5])]), (3, 2));
    }

    #[test]
    fn one_batch_shows_nothing() {
        assert_eq!(judge(History::new(), &[(7, &[1, 2])]), (0, 0));
    }
}
