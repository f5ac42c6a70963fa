//! The promises for streams whose records expire: a reader may lack a record only if the record was
//! old enough to expire when the reader passed its place.
//!
//! | reader | may lack |
//! |---|---|
//! | one that read a whole replica at once | records before the first that it got, each old enough when it had read all |
//! | one that read during the run | any record that was old enough when the reader got the next one |
//! | none reached the shard's end | all records of a shard that is no longer listed, each old enough by then |
//!
//! `history/retention.rs` decides what is old enough. Records that two readers both have are equal,
//! wherever they are. A record that is absent and may be is no evidence for a promise.

use super::{About, Verdict, contents, short};
use crate::history::{Fact, History, Map, Name, Place, Reading, RecordId, Seen, Source};

/// The records that one reader got of a shard, by place.
struct Shelf<'a> {
    reading: &'a Reading,
    records: Map<Place, Seen>,
}

impl Shelf<'_> {
    /// Whether it may lack this record, which is or was at this place.
    fn may_lack(&self, history: &History, id: RecordId, place: Place) -> bool {
        let number = history[place].number;
        let Some(passed) = self.reading.passed_at(history, number) else { return true };

        let follows_first = self.reading.first(history).is_some_and(|first| number > first);
        let in_the_middle = self.reading.is_complete() && follows_first;
        !in_the_middle && history.may_have_expired(id, history.latest_at(passed))
    }
}

fn found(history: &History, seen: Option<Seen>) -> String {
    seen.map_or("nothing".to_owned(), |seen| contents(history, seen))
}

fn shelves<'a>(history: &History, readings: &'a [Reading]) -> Map<Name, Vec<Shelf<'a>>> {
    let mut shelves: Map<Name, Vec<Shelf<'_>>> = Map::default();
    for reading in readings {
        let records = reading.by_place(history);
        shelves.entry(reading.shard).or_default().push(Shelf { reading, records });
    }
    shelves
}

/// An acknowledged record is there, or was old enough.
pub(super) fn survive(verdict: &mut Verdict, history: &History) {
    let readings = history.readings();
    let shelves = shelves(history, &readings);
    // Other readers may have read from a node that lags.
    let of_auditor = history.sourced().enumerate().filter_map(|(event, seen)| match seen {
        (source, Fact::Map(map)) if source == Source::default() => Some((event, &history[map])),
        _ => None,
    });
    let last_map = of_auditor.last();

    for fact in history.facts() {
        let Fact::Acked(id, place) = fact else { continue };
        let position = &history[place];
        let shard = position.shard;
        let about = || About::record(id).at(position);
        let of_shard = shelves.get(&shard).map_or(&[][..], Vec::as_slice);

        if !of_shard.iter().any(|shelf| shelf.reading.is_complete()) {
            let is_gone = last_map.is_some_and(|(event, map)| {
                !map.iter().any(|seen| seen.shard == *shard)
                    && history.may_have_expired(id, history.latest_at(event))
            });
            verdict.check_if(false, is_gone, || {
                (about(), format!("{position} was acked, but no reader read {shard} to its end"))
            });
        }

        for shelf in of_shard {
            let reader = shelf.reading.reader;
            let stored = shelf.records.get(&place).copied();
            let is_right = match stored {
                Some(seen) => history.is_intact(seen, id),
                None => shelf.may_lack(history, id, place),
            };
            verdict.check_if(stored.is_some(), is_right, || {
                let intent = history.intent(id);
                let has = found(history, stored);
                let sent = short(intent.data);
                let words = format!(
                    "{reader} has {has} at {position}, acked for {sent} (key {:?}) and too young to be gone",
                    intent.key
                );
                (about().by(reader), words)
            });
        }
    }
}

/// If one reader has a record, every other one that passed its place has it too, or it was old
/// enough.
pub(super) fn agree(verdict: &mut Verdict, history: &History, readings: &[Reading]) {
    let shelves = shelves(history, readings);
    for one in readings {
        let of_shard = shelves[&one.shard].iter();
        for other in of_shard.filter(|other| other.reading.reader != one.reader) {
            compare(verdict, history, one, other);
        }
    }
}

fn compare(verdict: &mut Verdict, history: &History, one: &Reading, other: &Shelf<'_>) {
    for &seen in &one.records {
        let place = history[seen].place;
        let theirs = other.records.get(&place).copied();
        let is_right = match theirs {
            Some(theirs) => theirs == seen,
            // `no_phantom_records` judges records that no client sent.
            None => history.record_of(seen).is_none_or(|id| other.may_lack(history, id, place)),
        };

        verdict.check_if(theirs.is_some(), is_right, || {
            let one = one.reader;
            let other = other.reading.reader;
            let position = &history[place];
            let has = found(history, theirs);
            let words = format!(
                "{one} and {other} differ: {one} has {position}, which was too young to be gone, \
                 and {other} has {has} there"
            );
            (About::place(position).by(other), words)
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::liars::{Story, seen};
    use super::super::{acked_records_survive, order_within_shard, tips_are_fresh};
    use super::*;
    use crate::history::{Event, Position};
    use crate::history::{SequenceNumber, Tip};

    const KEPT_MS: u64 = 5_000;

    fn at(story: &mut Story, ms: u64) {
        story.0.time_is(ms, ms);
    }

    /// Records a, b and c, acked as 1, 2, 3 at 1, 2 and 3 s.
    fn story() -> Story {
        let mut story = Story(History::expiring(Duration::from_millis(KEPT_MS)));
        at(&mut story, 0);
        story.tell(Event::Map(vec![seen("s", 0..=u128::MAX, &[], true)]));
        for (number, data) in [(1, "a"), (2, "b"), (3, "c")] {
            at(&mut story, number * 1_000);
            let id = story.send("k", data);
            story.ack(id, number);
        }
        story
    }

    const ALL: [(u64, &str, &str); 3] = [(1, "k", "a"), (2, "k", "b"), (3, "k", "c")];

    fn survive(story: &Story) -> u64 {
        acked_records_survive::check(&story.0).broken
    }

    fn order(story: &Story) -> u64 {
        order_within_shard::check(&story.0).broken
    }

    #[test]
    fn what_is_old_enough_may_be_gone_and_nothing_younger() {
        // What was sent at 2,000 is kept up to and with 7,000.
        for (time, from, expected) in [
            (6_000, 1, 1),
            (6_001, 1, 0),
            (7_000, 2, 1),
            (7_001, 2, 0),
            (8_000, 3, 1),
            (8_001, 3, 0),
        ] {
            let mut story = story();
            at(&mut story, time);
            story.read_all("one", &ALL[from..]);
            assert_eq!(survive(&story), expected, "the first {from} gone at {time}");
        }
    }

    #[test]
    fn a_replica_may_lack_a_beginning_and_no_middle() {
        let mut story = story();
        at(&mut story, 60_000);
        story.read_all("one", &[ALL[0], ALL[2]]);
        assert_eq!(survive(&story), 1);
        story.read_all("two", &ALL);
        assert_eq!(order(&story), 1, "and the other replica tells it, too");
        let mut story = self::story();
        at(&mut story, 60_000);
        story.read_all("one", &ALL[..2]);
        assert_eq!(survive(&story), 1, "nor the end of what it has");
    }

    #[test]
    fn replicas_may_begin_at_different_places() {
        let mut story = story();
        at(&mut story, 7_500);
        story.read_all("one", &ALL[1..]);
        story.read_all("two", &ALL[2..]);
        story.read_all("three", &ALL);
        assert_eq!((survive(&story), order(&story)), (0, 0));
        let mut story = self::story();
        at(&mut story, 6_500);
        story.read_all("one", &ALL[1..]);
        story.read_all("two", &ALL[2..]);
        assert_eq!((survive(&story), order(&story)), (1, 1));
    }

    #[test]
    fn what_two_readers_have_is_the_same() {
        let mut story = story();
        at(&mut story, 60_000);
        story.read_all("one", &ALL);
        story.read_all("two", &[(1, "k", "a"), (2, "k", "a"), (3, "k", "c")]);
        assert_eq!(order(&story), 2, "once as seen by each");
    }

    #[test]
    fn a_reader_may_jump_over_what_expired_before_it_came_by() {
        for (time, expected) in [(7_001, 0), (6_500, 1)] {
            let mut story = story();
            story.read("live", &ALL[..1]);
            at(&mut story, time);
            story.read("live", &ALL[2..]);
            let shards = survive(&story);
            story.read_all("one", &ALL);
            assert_eq!(survive(&story) + 3, shards, "nobody had read the shard");
            assert_eq!((survive(&story), order(&story)), (expected, expected));
        }
    }

    #[test]
    fn a_record_ages_from_its_first_attempt_whatever_its_number_says() {
        for (time, expected) in [(8_001, 1), (8_002, 0)] {
            let mut story = Story(History::expiring(Duration::from_millis(KEPT_MS)));
            // A tick of the simulation has a length.
            story.0.time_is(3_000, 3_002);
            let a = story.send("k", "a");
            at(&mut story, 4_000);
            story.tell(Event::Sent(a));
            let stamped_days_ahead = tristream_client::domain::SequenceNumber {
                creation_second: 1,
                shard: tristream_client::domain::ShardId::from(0),
                counter: 7,
                record_second: 200_000,
            };
            let number = SequenceNumber::parse(&stamped_days_ahead.to_string()).unwrap();
            story.tell(Event::Acked(a, Position { shard: "s".into(), number }));
            story.0.time_is(time - 2, time - 1);
            story.read_all("one", &[]);
            assert_eq!(survive(&story), expected, "{time}");
        }
    }

    #[test]
    fn a_shard_that_is_no_longer_listed_needs_no_reading() {
        let child = |open| seen("t", 0..=u128::MAX, &["s"], open);
        for (time, expected) in [(8_001, 0), (7_900, 1)] {
            let mut story = story();
            at(&mut story, time);
            story.tell(Event::Map(vec![child(true)]));
            assert_eq!(survive(&story), expected);
        }
        let mut story = story();
        at(&mut story, 60_000);
        story.tell(Event::Map(vec![seen("s", 0..=u128::MAX, &[], false), child(true)]));
        assert_eq!(survive(&story), 3, "it is listed, so it can be read");
    }

    #[test]
    fn the_retention_in_force_counts() {
        // At first records are kept for `KEPT_MS`; from the time 5,000 on for twice as long, and
        // then for half.
        for (shortened, time, expected) in
            [(None, 8_001, 1), (None, 13_001, 0), (Some(7_000), 7_001, 0), (Some(9_000), 8_999, 1)]
        {
            let mut story = story();
            at(&mut story, 5_000);
            story.0.keeps(48);
            if let Some(when) = shortened.filter(|when| *when < time) {
                at(&mut story, when);
                story.0.keeps(12);
            }
            at(&mut story, time);
            story.read_all("one", &ALL[1..]);
            assert_eq!(survive(&story), expected, "{shortened:?} {time}");
        }
    }

    #[test]
    fn a_tip_behind_which_all_expired_is_one() {
        for (time, expected) in [(8_001, 0), (8_000, 1)] {
            let mut story = story();
            let asked = story.0.moment();
            at(&mut story, time);
            let upto = SequenceNumber::parse("1");
            story.0.note_tip(Tip { reader: "one", shard: "s".to_owned(), asked, upto });
            assert_eq!(tips_are_fresh::check(&story.0).broken, expected);
        }
    }

    #[test]
    fn a_changed_record_is_noticed_however_old_it_is() {
        let mut story = story();
        at(&mut story, 60_000);
        story.read_all("one", &[(3, "k", "a")]);
        assert_eq!(survive(&story), 1);
    }

    #[test]
    fn where_nobody_told_the_time_nothing_expires() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.0.time_is(0, u64::MAX);
        story.read_all("one", &[]);
        assert_eq!(survive(&story), 1);
    }
}
