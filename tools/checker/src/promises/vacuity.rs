//! Tests that a check which could not have failed is not counted as evidence for a promise.

use std::time::Duration;

use super::liars::{Story, seen};
use super::*;
use crate::history::{Event, SequenceNumber, Tip};

/// The number of counted checks, in a history without a breach.
#[track_caller]
fn counted(check: fn(&History) -> Verdict, story: &Story) -> u64 {
    let verdict = check(&story.0);
    assert_eq!(verdict.broken, 0, "{verdict}");
    verdict.checked
}

const RECORDS: [(u64, &str, &str); 2] = [(1, "k", "a"), (2, "j", "b")];

/// Puts `RECORDS` to a stream of one shard.
fn put(mut story: Story) -> Story {
    story.tell(Event::Map(vec![seen("s", 0..=u128::MAX, &[], true)]));
    for (number, key, data) in RECORDS {
        let id = story.send(key, data);
        story.ack(id, number);
    }
    story
}

fn put_and_read() -> Story {
    let mut story = put(Story::new());
    story.read_all("one", &RECORDS);
    story
}

#[test]
fn distinct_keys_do_not_test_the_order_of_a_key() {
    assert_eq!(counted(order_per_key::check, &put_and_read()), 0);
    for (key, is_tested) in [("j", false), ("k", true)] {
        let mut story = Story::new();
        story.tell(Event::Map(vec![seen("p", 0..=9, &[], false), seen("s", 0..=4, &["p"], true)]));
        story.read_all_of("one", "p", &[(1, "k", "a")]);
        story.read_all("one", &[(2, key, "b")]);
        assert_eq!(counted(order_per_key::check, &story) > 0, is_tested, "{key} after a split");
    }
}

#[test]
fn acks_alone_do_not_test_for_phantoms() {
    assert_eq!(counted(no_phantom_records::check, &put(Story::new())), 0);
    assert_eq!(counted(no_phantom_records::check, &put_and_read()), 2);
}

#[test]
fn a_single_ack_is_not_compared_with_itself() {
    let mut story = put(Story::new());
    assert_eq!(counted(nothing_stored_twice::check, &story), 0);
    story.tell(Event::SentAgain(RecordId(0)));
    story.ack(RecordId(0), 1);
    assert_eq!(counted(nothing_stored_twice::check, &story), 1);
}

#[test]
fn survival_is_counted_once_per_record_and_reader() {
    assert_eq!(counted(acked_records_survive::check, &put_and_read()), 2);
}

#[test]
fn a_shard_that_owns_every_key_cannot_hold_a_foreign_one() {
    assert_eq!(counted(ranges_tile::check, &put_and_read()), 1, "only the list is checked");
}

#[test]
fn readings_without_a_common_record_are_not_compared() {
    let mut empty = Story::new();
    empty.read_all("one", &[]);
    empty.read_all("two", &[]);
    assert_eq!(counted(order_within_shard::check, &empty), 0);
    let mut apart = Story(History::recorded(Duration::from_secs(60)));
    for (reader, record) in [("one", RECORDS[0]), ("two", RECORDS[1])] {
        apart.0.reading_begins(reader.into(), 0, true);
        apart.read(reader, &[record]);
    }
    assert_eq!(counted(order_within_shard::check, &apart), 0);
}

#[test]
fn records_that_have_expired_are_no_evidence() {
    let mut story = put(Story(History::expiring(Duration::from_secs(1))));
    story.0.time_is(5_000, 5_000);
    story.read_all("one", &[]);
    assert_eq!(counted(acked_records_survive::check, &story), 0);
    let asked = story.0.moment();
    let upto = SequenceNumber::parse("1");
    story.0.note_tip(Tip { reader: "one", shard: "s".to_owned(), asked, upto });
    assert_eq!(counted(tips_are_fresh::check, &story), 0);
}
