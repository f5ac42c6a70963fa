//! An iterator begins at the requested place: at the record with the number, at the one after it,
//! or at the first that is as young as requested. A reader that begins at `LATEST` misses no record
//! that is sent from then on. If the requested records have expired, the reader begins behind them.

use super::{About, Verdict};
use crate::history::{Asked, Begun, Fact, History, Map, Name, Position, RecordId, SequenceNumber};

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("iterators_begin_as_asked");
    let sent = Sent::of(history);
    for (begun, latest) in history.begun() {
        let is_behind = |number| begun.first.is_none_or(|first| first > number);
        match begun.asked {
            Asked::Record { id, number } => {
                let is_there = begun.first == Some(number);
                let may_be_gone = match id {
                    Some(id) => history.may_have_expired(id, *latest),
                    None => history.is_past_retention(0),
                };
                let holds = is_there || is_behind(number) && may_be_gone;
                verdict.check_if(is_there, holds, || tell(begun, id, number));
            }
            Asked::Latest { told } => {
                let due = sent.lowest_since(Name::of(&begun.shard), told);
                let due = due.filter(|lowest| !history.may_have_expired(lowest.id, *latest));
                let missed = due.filter(|lowest| is_behind(lowest.number));
                verdict.check_if(due.is_some(), missed.is_none(), || {
                    missed.map(|it| tell(begun, Some(it.id), it.number)).unwrap_or_default()
                });
            }
        }
    }
    verdict
}

fn tell(begun: &Begun, id: Option<RecordId>, number: SequenceNumber) -> (About, String) {
    let Begun { reader, shard, asked, first } = begun;
    let got = first
        .map_or("was told that nothing follows".to_owned(), |first| format!("began at {first}"));
    let wanted = match asked {
        Asked::Record { .. } => "asked to begin at",
        Asked::Latest { .. } => "asked for what is new, before anybody sent",
    };
    let at = Position { shard: Name::of(shard), number };
    let about = id.map(About::record).unwrap_or_default().at(&at).by(Name::of(reader));
    (about, format!("{reader} {wanted} {at}, and {got}"))
}

/// A record whose place is known.
#[derive(Clone, Copy)]
struct Acked {
    number: SequenceNumber,
    id: RecordId,
}

/// The acknowledged records of each shard, in the order in which they were first sent, each with
/// the lowest number of itself and the ones after it.
struct Sent(Map<Name, Vec<(usize, Acked)>>);

impl Sent {
    fn of(history: &History) -> Sent {
        let mut sent: Vec<Option<usize>> = vec![None; history.records().len()];
        let mut shards: Map<Name, Vec<_>> = Map::default();
        for (event, fact) in history.facts().enumerate() {
            match fact {
                Fact::Sent(id) => {
                    sent[id.index()].get_or_insert(event);
                }
                Fact::Acked(id, place) => {
                    let Some(sent) = sent[id.index()] else { continue };
                    let Position { shard, number } = history[place];
                    shards.entry(shard).or_default().push((sent, Acked { number, id }));
                }
                _ => {}
            }
        }

        for acked in shards.values_mut() {
            acked.sort_by_key(|(sent, _)| *sent);
            for at in (1..acked.len()).rev() {
                if acked[at].1.number < acked[at - 1].1.number {
                    acked[at - 1].1 = acked[at].1;
                }
            }
        }
        Sent(shards)
    }

    /// The lowest number of those that were first sent as this event or later.
    fn lowest_since(&self, shard: Name, event: usize) -> Option<Acked> {
        let acked = self.0.get(&shard)?;
        let at = acked.partition_point(|(sent, _)| *sent < event);
        acked.get(at).map(|(_, lowest)| *lowest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::promises::liars::Story;

    fn number(number: u64) -> SequenceNumber {
        SequenceNumber::parse(&number.to_string()).unwrap()
    }

    fn begin(story: &mut Story, asked: Asked, first: Option<u64>) -> Verdict {
        let reader = "one";
        let shard = "s".to_owned();
        story.0.note_begun(Begun { reader, shard, asked, first: first.map(number) });
        check(&story.0)
    }

    /// A record at 5, and another at 7.
    fn two() -> (Story, Asked) {
        let mut story = Story::new();
        let a = story.send("k", "a");
        let b = story.send("k", "b");
        story.ack(a, 5);
        story.ack(b, 7);
        (story, Asked::Record { id: Some(a), number: number(5) })
    }

    #[test]
    fn who_asks_for_a_record_gets_it_first() {
        for (first, broken) in [(Some(5), 0), (Some(4), 1), (Some(7), 1), (None, 1)] {
            let (mut story, asked) = two();
            let verdict = begin(&mut story, asked, first);
            assert_eq!((verdict.checked, verdict.broken), (1, broken), "{first:?}: {verdict}");
        }
    }

    #[test]
    fn a_breach_names_the_record_and_the_reader() {
        let (mut story, asked) = two();
        let verdict = begin(&mut story, asked, Some(7));
        assert_eq!(verdict.told, ["one asked to begin at s/5, and began at 7"]);
        assert_eq!(verdict.about[0].records, [RecordId(0)]);
        assert_eq!(verdict.about[0].reader, Some("one"));
    }

    #[test]
    fn who_asks_for_the_newest_misses_nothing_that_is_sent_later() {
        for (first, broken) in [(Some(5), 0), (Some(6), 0), (Some(7), 0), (Some(8), 1), (None, 1)] {
            let mut story = Story::new();
            let a = story.send("k", "a");
            let early = story.send("k", "early");
            story.ack(a, 5);
            let told = story.0.moment();
            let b = story.send("k", "b");
            let c = story.send("k", "c");
            // A record that was sent before and acked later may be on either side.
            story.ack(early, 6);
            story.ack(c, 9);
            story.ack(b, 7);
            let verdict = begin(&mut story, Asked::Latest { told }, first);
            assert_eq!((verdict.checked, verdict.broken), (1, broken), "{first:?}: {verdict}");
        }
    }

    #[test]
    fn what_was_sent_to_other_shards_is_not_missed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack_in(a, "other", 1);
        let verdict = begin(&mut story, Asked::Latest { told: 0 }, None);
        assert_eq!((verdict.checked, verdict.broken), (0, 0), "there was nothing to miss");
    }
}
