//! When a client learns that a record is stored, disks in two zones have it at the place that the
//! acknowledgement names, so that a power loss of all nodes does not lose it.
//!
//! Compares acknowledgements with the disks, not with readers, so no power loss is needed to find
//! one that is early. Only the simulation watches disks. The disk of a successor counts only once
//! it has taken its predecessor's vote.
//!
//! An acknowledgement is judged at the moment at which the client gets it: one that is early by
//! less than its way to the client is not seen. Whether a copy is still there later, and whether
//! the name of its file is durable, is judged by the readings at the end and by power losses.

use std::collections::BTreeSet;

use super::{About, Verdict};
use crate::history::{Fact, History};

/// A majority of three replicas.
const QUORUM: usize = 2;

/// Judges a history whose disks were watched.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("acks_are_durable");
    for (event, fact) in history.facts().enumerate() {
        let Fact::Acked(id, place) = fact else { continue };
        let position = &history[place];
        let acked = position.number.place();
        let copies = history.copies(id).iter();
        let there = copies.filter(|copy| copy.after <= event && Some(copy.at) == acked);
        let votes = |node| history.replicas.votes(node, &position.shard, event);
        let of_voters = there.filter(|copy| copy.successor.is_none_or(votes));
        let zones: BTreeSet<&str> =
            of_voters.map(|copy| history.replicas.zone_of(copy.zone)).collect();
        verdict.check_about(zones.len() >= QUORUM, || {
            let by = match zones.first() {
                None => "no disk kept it".to_owned(),
                Some(zone) => format!("only the disk of {zone} kept it"),
            };
            (About::record(id).at(position), format!("{position} was acked when {by}"))
        });
    }
    verdict
}

#[cfg(test)]
mod tests {
    use tristream_client::domain::{self, NodeId, RecordPosition, ShardId};

    use super::super::liars::Story;
    use super::*;
    use crate::history::Event;
    use crate::history::{Position, RecordId, SequenceNumber};

    const HERE: RecordPosition = RecordPosition { index: 9, position: 1 };

    fn ack(story: &mut Story, id: RecordId) {
        let start = domain::SequenceNumber::start_of(ShardId::default(), 1);
        let number = domain::SequenceNumber { counter: HERE.counter(), ..start };
        let number = SequenceNumber::parse(&number.to_string()).unwrap();
        story.tell(Event::Acked(id, Position { shard: "s".into(), number }));
    }

    #[test]
    fn two_disks_that_keep_a_record_before_it_is_acked_are_enough() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.0.note_copy("az-a", a, HERE);
        story.0.note_copy("az-c", a, HERE);
        ack(&mut story, a);
        assert!(check(&story.0).holds());
    }

    #[test]
    fn an_ack_that_one_disk_or_none_stands_for_is_a_breach() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        let b = story.send("k", "b");
        ack(&mut story, a);
        story.0.note_copy("az-a", b, HERE);
        story.0.note_copy("az-a", b, HERE);
        ack(&mut story, b);
        let verdict = check(&story.0);
        assert_eq!((verdict.checked, verdict.broken), (2, 2));
        assert!(verdict.told[0].ends_with("no disk kept it"), "{verdict}");
        assert!(verdict.told[1].ends_with("only the disk of az-a kept it"), "{verdict}");
    }

    #[test]
    fn two_disks_of_one_zone_count_as_one() {
        let mut story = Story::new();
        story.0.replicas.zones.insert("az-a-2", "az-a");
        let a = story.send("k", "a");
        story.0.note_copy("az-a", a, HERE);
        story.0.note_copy("az-a-2", a, HERE);
        ack(&mut story, a);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn the_disk_of_a_learner_does_not_count() {
        let mut story = Story::new();
        let moved = (NodeId(4), "s".to_owned());
        story.0.replicas.successors.insert("az-c", NodeId(4));
        story.0.replicas.moved.insert(moved.clone(), None);
        let a = story.send("k", "a");
        story.0.note_copy("az-a", a, HERE);
        story.0.note_copy("az-c", a, HERE);
        ack(&mut story, a);
        let now = story.0.moment();
        story.0.replicas.moved.insert(moved, Some(now));
        ack(&mut story, a);
        let verdict = check(&story.0);
        assert_eq!((verdict.checked, verdict.broken), (2, 1));
    }

    #[test]
    fn a_disk_that_keeps_it_later_or_elsewhere_does_not_count() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.0.note_copy("az-a", a, HERE);
        story.0.note_copy("az-b", a, RecordPosition { index: 8, position: 1 });
        ack(&mut story, a);
        story.0.note_copy("az-c", a, HERE);
        assert_eq!(check(&story.0).broken, 1);
        ack(&mut story, a);
        assert_eq!(check(&story.0).broken, 1, "the second ack is right");
    }
}
