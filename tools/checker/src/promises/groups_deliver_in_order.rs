//! A consumer group is handed every acknowledged record, unless it may have expired, before any
//! later record of its shard and before any record of the shard's descendants. So the first
//! deliveries of each key are in order.
//!
//! That the group gets to the last records is a part of `heals_when_calm`, which waits for
//! [`undelivered`].

use super::lineage::Lineage;
use super::{About, Verdict};
use crate::history::{History, Map, Name, Position, RecordId, SequenceNumber};

/// Judges a history with the batches of a group.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("groups_deliver_in_order");
    let batches = &history.group.batches;

    // By shard: the batches that went further than all before them, each with its last number.
    let mut fronts: Map<Name, Vec<(usize, SequenceNumber)>> = Map::default();
    for (at, batch) in batches.iter().enumerate() {
        let is_sound =
            batch.records.is_sorted_by(|one, next| one.0 < next.0) && !batch.has_invented;
        verdict.check_if(batch.records.len() > 1, is_sound && !batch.records.is_empty(), || {
            let words = format!("batch {:x} is empty, out of order or invented", batch.id);
            (About::default(), words)
        });

        let Some(&(last, _)) = batch.records.last() else { continue };
        let front = fronts.entry(Name::of(&batch.shard)).or_default();
        if front.last().is_none_or(|(_, furthest)| *furthest < last) {
            front.push((at, last));
        }
    }

    let lineage = Lineage::of(history);
    let first = first_deliveries(history);
    // By shard: the first batch of any of its descendants.
    let mut left: Map<Name, usize> = Map::default();
    for (shard, front) in &fronts {
        let (begun, _) = front[0];
        for ancestor in lineage.ancestors(*shard) {
            let earliest = left.entry(ancestor).or_insert(begun);
            *earliest = begun.min(*earliest);
        }
    }

    for (id, position) in acks(history) {
        let front = fronts.get(&position.shard).map_or(&[][..], Vec::as_slice);
        let reached = front.get(front.partition_point(|(_, last)| *last < position.number));
        let left = left.get(&position.shard).copied();
        let Some(passed) = reached.map(|(at, _)| *at).into_iter().chain(left).min() else {
            continue;
        };

        let is_in_time = first.get(&(*position, id)).is_some_and(|at| *at <= passed);
        let batch = &batches[passed];
        let holds = is_in_time || history.may_have_expired(id, batch.latest);
        verdict.check_if(is_in_time, holds, || {
            let member = &batch.member;
            let shard = &batch.shard;
            let batch = batch.id;
            let words =
                format!("{member} got batch {batch:x} of {shard} before any had {position}");
            (About::record(id).at(position), words)
        });
    }

    verdict
}

/// An acknowledged record that cannot have expired, and that the group has not been handed.
pub fn undelivered(history: &History) -> Option<&Position> {
    let first = first_deliveries(history);
    let now = history.latest_now();
    let is_due = |(id, at): &(RecordId, &Position)| {
        !first.contains_key(&(**at, *id)) && !history.may_have_expired(*id, now)
    };
    acks(history).find(is_due).map(|(_, position)| position)
}

fn acks(history: &History) -> impl Iterator<Item = (RecordId, &Position)> {
    history.acks().filter(|(id, position)| !history.is_lost(*id, position))
}

/// The first batch that had a record at a position.
fn first_deliveries(history: &History) -> Map<(Position, RecordId), usize> {
    let mut first = Map::default();
    for (at, batch) in history.group.batches.iter().enumerate() {
        let shard = Name::of(&batch.shard);
        for &(number, id) in &batch.records {
            let Some(id) = id else { continue };
            first.entry((Position { shard, number }, id)).or_insert(at);
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::liars::{Story, seen};
    use super::*;
    use crate::history::Event;

    /// Records 1 to 3 are in the shard `p`, and 4 is in its child `s`. Five seconds later the group
    /// gets these batches.
    fn story(history: History, batches: &[(&str, &[u64])]) -> Story {
        let mut story = Story(history);
        story.tell(Event::Map(vec![seen("p", 0..=9, &[], false), seen("s", 0..=4, &["p"], true)]));
        story.put_numbers("p", 1..=3);
        story.put_numbers("s", 4..=4);
        story.0.time_is(5_000, 5_000);
        for (shard, numbers) in batches {
            story.hand_out(shard, 1, 1, numbers);
        }
        story
    }

    fn broken(batches: &[(&str, &[u64])]) -> u64 {
        check(&story(History::new(), batches).0).broken
    }

    #[test]
    fn repeats_may_come_late() {
        let all = story(History::new(), &[("p", &[1, 2]), ("p", &[3]), ("s", &[4]), ("p", &[3])]);
        assert!(check(&all.0).holds());
        assert_eq!(undelivered(&all.0), None);
    }

    #[test]
    fn a_record_that_is_skipped_late_or_invented_is_a_breach() {
        assert_eq!(broken(&[("p", &[1, 3])]), 1);
        assert_eq!(broken(&[("p", &[1]), ("p", &[3]), ("p", &[2])]), 1);
        assert!(broken(&[("p", &[2, 1])]) > 0);
        assert_eq!(broken(&[("p", &[1, 2, 3, 9])]), 1);
    }

    #[test]
    fn a_child_before_the_end_of_its_parent_is_a_breach() {
        assert_eq!(broken(&[("p", &[1, 2]), ("s", &[4]), ("p", &[3])]), 1);
        assert_eq!(broken(&[("s", &[4])]), 3);
    }

    #[test]
    fn the_last_records_are_waited_for() {
        let story = story(History::new(), &[("p", &[1, 2, 3])]);
        assert_eq!(undelivered(&story.0).map(ToString::to_string), Some("s/4".to_owned()));
    }

    #[test]
    fn only_expired_records_may_be_missing_and_they_are_no_evidence() {
        let judge = |seconds| {
            let history = History::expiring(Duration::from_secs(seconds));
            let verdict = check(&story(history, &[("s", &[4])]).0);
            (verdict.checked, verdict.broken)
        };
        assert_eq!((judge(4), judge(6)), ((1, 0), (4, 3)));
    }

    #[test]
    fn without_batches_nothing_is_shown() {
        assert!(!check(&story(History::new(), &[]).0).holds());
    }
}
