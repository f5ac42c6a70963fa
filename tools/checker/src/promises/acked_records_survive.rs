//! Every reader that read a whole shard got each acknowledged record at the acknowledged place, as
//! it was sent.

use super::{About, Verdict, contents, expired, short};
use crate::history::{Fact, History, Map, Name, Place, Position, Reading, Seen, SequenceNumber};

/// The records that one reader got of a shard, by place.
struct Shelf {
    reader: Name,
    records: Map<Place, Seen>,
    first: Option<SequenceNumber>,
    last: Option<SequenceNumber>,
    complete: bool,
    begun: Option<usize>,
}

impl Shelf {
    fn of(reading: &Reading, history: &History) -> Shelf {
        let (low, high) = reading.passed.unzip();
        Shelf {
            reader: reading.reader,
            records: reading.by_place(history),
            first: reading.first(history).into_iter().chain(low).min(),
            last: reading.last(history).max(high),
            complete: reading.is_complete(),
            begun: reading.begun,
        }
    }

    /// Whether the reader must have the record that this event acknowledged. A reading covers the
    /// places up to its last one. A recorded one may have begun in the middle, and if it is whole,
    /// it covers only what was acknowledged before it began.
    fn covers(&self, event: usize, number: SequenceNumber) -> bool {
        let has_passed = self.last >= Some(number);
        let Some(begun) = self.begun else { return self.complete || has_passed };

        let reaches = has_passed || self.complete && event < begun;
        reaches && (self.complete || self.first.is_some_and(|first| first <= number))
    }
}

/// The readings that can show a loss, by shard.
pub(crate) struct Shelves<'a> {
    history: &'a History,
    by_shard: Map<Name, Vec<Shelf>>,
}

impl<'a> Shelves<'a> {
    pub(crate) fn of(history: &'a History) -> Shelves<'a> {
        let mut by_shard: Map<Name, Vec<Shelf>> = Map::default();
        for reading in history.readings() {
            if reading.is_complete() || may_be_partial(history) {
                by_shard.entry(reading.shard).or_default().push(Shelf::of(&reading, history));
            }
        }
        Shelves { history, by_shard }
    }

    /// Whether any reader must have the record that this event acknowledged.
    pub(crate) fn is_due(&self, event: usize, position: &Position) -> bool {
        self.due(event, position).next().is_some()
    }

    fn due(&self, event: usize, position: &Position) -> impl Iterator<Item = &Shelf> {
        let of_shard = self.by_shard.get(&position.shard).into_iter().flatten();
        of_shard.filter(move |shelf| {
            let is_before_all = shelf.first.is_none_or(|first| position.number < first);
            let may_have_expired = is_before_all && self.history.may_be_gone(event, shelf.reader);
            shelf.covers(event, position.number) && !may_have_expired
        })
    }
}

/// Whether the readers may have stopped before the end of a shard.
fn may_be_partial(history: &History) -> bool {
    history.is_recorded() || history.is_in_progress
}

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("acked_records_survive");
    if history.expires() {
        expired::survive(&mut verdict, history);
        return verdict;
    }

    let shelves = Shelves::of(history);
    for (event, fact) in history.facts().enumerate() {
        let Fact::Acked(id, place) = fact else { continue };
        let position = &history[place];

        let mut has_reader = false;
        for shelf in shelves.due(event, position) {
            has_reader = true;
            let reader = shelf.reader;
            let found = shelf.records.get(&place).copied();
            verdict.check_about(found.is_some_and(|seen| history.is_intact(seen, id)), || {
                let intent = history.intent(id);
                let sent = short(intent.data);
                let words = match found {
                    None => format!("{reader} has no {position}, acked for {sent}"),
                    Some(seen) => format!(
                        "{reader} has {} at {position}, acked for {sent} (key {:?})",
                        contents(history, seen),
                        intent.key
                    ),
                };
                (About::record(id).at(position).by(reader), words)
            });
        }

        if may_be_partial(history) {
            verdict.unjudged += u64::from(!has_reader);
        } else {
            // That a reader exists says nothing yet about the record.
            verdict.check_if(false, has_reader, || {
                let shard = position.shard;
                let words = format!("{position} was acked, but no reader read {shard} to its end");
                (About::record(id).at(position), words)
            });
        }
    }

    verdict
}

#[cfg(test)]
mod tests {
    use super::super::liars::Story;
    use super::*;
    use crate::history::Event;

    #[test]
    fn a_lost_record_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.read_all("one", &[]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_record_lost_to_one_reader_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.read_all("one", &[(1, "k", "a")]);
        story.read_all("two", &[(2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_changed_record_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.read_all("data", &[(1, "k", "b")]);
        story.read_all("key", &[(1, "j", "a")]);
        assert_eq!(check(&story.0).broken, 2);
    }

    #[test]
    fn an_ack_that_nobody_looked_after_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.read("one", &[(1, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn what_was_never_acked_may_be_absent() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.tell(Event::Unknown(a));
        story.read_all("one", &[]);
        assert_eq!(check(&story.0).broken, 0);
    }
}
