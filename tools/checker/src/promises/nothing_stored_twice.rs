//! A call stores a record once, however often it is repeated: an acknowledged put is there at most
//! once, also one of unknown outcome, over all shards and generations. All acknowledgements of a
//! call name one place.
//!
//! A record that several calls send may be there once for each call. `acked_records_survive` checks
//! that an acknowledged record is there at all. A recovery from a lost majority forgets the calls
//! before it.
//!
//! A call that ends with "nothing was stored" has no copy, because its application will put the
//! record again.

use std::collections::BTreeMap;

use super::{About, Verdict, short};
use crate::history::{Fact, History, Map, Name, Place, RecordId};

/// The calls that sent one record.
#[derive(Clone, Copy, Default)]
struct Calls {
    /// How many may have stored it.
    may_store: u32,
    /// How many were told that they had stored nothing.
    refused: u32,
    /// An attempt of the newest call has an unknown outcome.
    unsure: bool,
    /// Where the newest call was acked.
    acked: Option<Place>,
}

/// The copies of a record that one reader got, on one side of a recovery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Copies {
    id: RecordId,
    reader: Name,
    is_beyond_recovery: bool,
}

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("nothing_stored_twice");
    let calls = calls(&mut verdict, history);

    let mut firsts: Map<Copies, Place> = Map::default();
    // Only those with a further place, or without a call that may have stored them.
    let mut suspects: BTreeMap<Copies, Vec<Place>> = BTreeMap::new();
    for (reader, seen) in history.reads() {
        let Some(id) = history.record_of(seen) else { continue };
        let place = history[seen].place;
        let is_beyond_recovery = history.is_beyond_recovery(&history[place]);
        let copies = Copies { id, reader, is_beyond_recovery };

        let first = *firsts.entry(copies).or_insert(place);
        if first != place || calls[id.index()].may_store == 0 {
            suspects.entry(copies).or_insert_with(|| vec![first]).push(place);
        }
    }
    verdict.checked += (firsts.len() - suspects.len()) as u64;

    for (Copies { id, reader, .. }, mut places) in suspects {
        places.sort_unstable();
        places.dedup();

        let Calls { may_store: allowed, refused, .. } = calls[id.index()];
        verdict.check_about(places.len() <= allowed as usize, || {
            let positions = Vec::from_iter(places.iter().map(|place| history[*place]));
            let mut words = format!(
                "{reader} read {} at {}; {allowed} calls may have stored it",
                short(history.intent(id).data),
                Vec::from_iter(positions.iter().map(ToString::to_string)).join(" and ")
            );
            if refused > 0 {
                words += &format!(", and {refused} ended with a response that nothing was stored");
            }
            (About { places: positions, ..About::record(id).by(reader) }, words)
        });
    }

    verdict
}

/// Returns the calls of each record, and checks that the acknowledgments of each call agree.
fn calls(verdict: &mut Verdict, history: &History) -> Vec<Calls> {
    let mut all = vec![Calls::default(); history.records().len()];
    for fact in history.facts() {
        let Some(id) = fact.put() else { continue };
        let calls = &mut all[id.index()];
        match fact {
            Fact::Sent(_) => {
                calls.may_store += 1;
                calls.unsure = false;
                calls.acked = None;
            }
            Fact::Unknown(..) => calls.unsure = true,
            // A refusal covers the whole call, unless its client has noted that an earlier attempt
            // remains in doubt.
            Fact::Refused(..) if !calls.unsure => {
                calls.may_store = calls.may_store.saturating_sub(1);
                calls.refused += 1;
            }
            Fact::Acked(_, place) => {
                let is_repeated = calls.acked.is_some();
                let first = *calls.acked.get_or_insert(place);
                verdict.check_if(is_repeated, first == place, || {
                    let data = short(history.intent(id).data);
                    let first = &history[first];
                    let then = &history[place];
                    let words = format!(
                        "{data} was acked at {first} and then, to the same call, at {then}"
                    );
                    (About::record(id).at(first).at(then), words)
                });
            }
            _ => {}
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::liars::Story;
    use super::*;
    use crate::history::Event;

    #[test]
    fn a_retried_put_that_is_there_twice_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.tell(Event::Unknown(a));
        story.tell(Event::SentAgain(a));
        story.ack(a, 2);
        story.read_all("one", &[(1, "k", "a"), (2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_copy_in_another_shard_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.read_all("one", &[(1, "k", "a")]);
        story.read_all_of("one", "t", &[(2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn an_unknown_put_may_be_there_once_and_not_twice() {
        for (records, broken) in
            [(vec![], 0), (vec![(1, "k", "a")], 0), (vec![(1, "k", "a"), (2, "k", "a")], 1)]
        {
            let mut story = Story::new();
            let a = story.send("k", "a");
            story.tell(Event::Unknown(a));
            story.tell(Event::SentAgain(a));
            story.tell(Event::Unknown(a));
            story.read_all("one", &records);
            assert_eq!(check(&story.0).broken, broken, "{records:?}");
        }
    }

    #[test]
    fn a_retry_that_is_acked_elsewhere_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 1);
        story.tell(Event::SentAgain(a));
        story.ack(a, 2);
        story.read_all("one", &[(1, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_call_of_its_own_may_store_a_copy_of_its_own() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.tell(Event::Unknown(a));
        story.tell(Event::Sent(a));
        story.ack(a, 2);
        story.read_all("one", &[(1, "k", "a"), (2, "k", "a")]);
        story.read_all("two", &[(1, "k", "a"), (2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 0);
    }

    #[test]
    fn a_record_more_often_than_sent_is_noticed() {
        let mut story = Story::new();
        story.send("k", "a");
        story.read_all("one", &[(1, "k", "a"), (2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_refused_call_stores_nothing() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.tell(Event::Refused(a));
        story.read_all("one", &[(1, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn the_refusal_that_ends_a_call_covers_all_of_its_attempts() {
        for (is_put_again, copies, broken) in
            [(false, 0, 0), (false, 1, 1), (true, 1, 0), (true, 2, 1)]
        {
            let mut story = Story::new();
            let a = story.send("k", "a");
            story.tell(Event::SentAgain(a));
            story.tell(Event::Refused(a));
            if is_put_again {
                story.tell(Event::Sent(a));
                story.ack(a, copies as u64);
            }
            story.read_all("one", &[(1, "k", "a"), (2, "k", "a")][..copies]);
            let verdict = check(&story.0);
            assert_eq!(verdict.broken, broken, "{verdict}");
            assert!(verdict.told.iter().all(|it| it.ends_with("nothing was stored")), "{verdict}");
        }
    }

    #[test]
    fn a_refused_retry_says_nothing_of_the_attempt_before() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.tell(Event::Unknown(a));
        story.tell(Event::SentAgain(a));
        story.tell(Event::Refused(a));
        story.read_all("one", &[(1, "k", "a")]);
        assert_eq!(check(&story.0).broken, 0);
    }
}
