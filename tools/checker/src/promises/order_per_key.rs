//! Every key has one order, through all generations of its shards: if A was acknowledged before B
//! of the same key was first sent, A comes before every copy of B, in the order parents before
//! children and then by number. The same holds if A precedes B in a call that promises its order.
//! Readers get the records of a key in that order.
//!
//! The place of A is the acknowledged one: a copy that an attempt of unknown outcome stored may
//! come later. The key is the stored one, so that keys which the client chose are judged too.
//! Clients of AWS rely on numbers alone, so the numbers of a child must be above those of its
//! parents.

use std::collections::BTreeMap;

use super::lineage::Lineage;
use super::{About, Verdict, short};
use crate::history::{Fact, History, Key, Map, Name, Place, Seen, SequenceNumber, Source};

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("order_per_key");
    let lineage = Lineage::of(history);

    let (moved, unmoved) = keys_in_several_shards(history);
    verdict.vacuous += unmoved as u64;
    let a_key_moved = !moved.is_empty();
    for (key, mut shards) in moved {
        shards.sort_by_key(|shard| lineage.generation(*shard));
        let one_line = shards.windows(2).all(|pair| lineage.descends(pair[1], pair[0]));
        verdict.check(one_line, || format!("key {:?} is in {shards:?}", &history[key]));
    }

    real_time(&mut verdict, history, &lineage);
    as_read(&mut verdict, history, &lineage);
    numbers_rise(&mut verdict, history, &lineage, a_key_moved);
    verdict
}

/// A record that was acknowledged before another one of the key was sent comes before it. So does
/// an earlier record of the same call, whose acknowledgment is noted first.
fn real_time(verdict: &mut Verdict, history: &History, lineage: &Lineage<'_>) {
    let rank = |place: Place| lineage.place(&history[place]);
    let stored = first_copies(history, lineage);
    // Per source and key: the highest place acked so far.
    let mut acked: Map<(Source, Key), Place> = Map::default();
    let mut sent = vec![false; history.records().len()];

    for (source, fact) in history.sourced() {
        let Some(id) = fact.put() else { continue };
        let Some(copy) = stored[id.index()] else { continue };
        let key = history[copy].key;

        match fact {
            Fact::Sent(_) if !std::mem::replace(&mut sent[id.index()], true) => {
                let Some(&before) = acked.get(&(source, key)) else { continue };
                verdict.check_about(rank(before) < rank(history[copy].place), || {
                    let data = short(history.intent(id).data);
                    let key = &history[key];
                    let before = &history[before];
                    let lowest = history.position(copy);
                    let words =
                        format!("{data} is at {lowest}, though {before} of key {key:?} came first");
                    (About::record(id).at(before).at(lowest), words)
                });
            }
            Fact::Acked(_, place) => {
                let highest = acked.entry((source, key)).or_insert(place);
                if *highest == place {
                    continue;
                }

                let is_highest = rank(*highest) < rank(place);
                if history[id].follows_in_call {
                    verdict.check_about(is_highest, || {
                        let data = short(history.intent(id).data);
                        let key = &history[key];
                        let before = &history[*highest];
                        let at = &history[place];
                        let words = format!(
                            "{data} is at {at}, though {before} of key {key:?} came first in its call"
                        );
                        (About::record(id).at(before).at(at), words)
                    });
                }
                if is_highest {
                    *highest = place;
                }
            }
            _ => {}
        }
    }
}

/// Each reader gets each key's records in their order: it did not read a child before its parents'
/// ends.
fn as_read(verdict: &mut Verdict, history: &History, lineage: &Lineage<'_>) {
    let mut last: Map<(Name, Key), Place> = Map::default();
    for (reader, seen) in history.reads() {
        let key = history[seen].key;
        let Some(before) = last.insert((reader, key), history[seen].place) else { continue };

        let before = &history[before];
        let at = history.position(seen);
        verdict.check_about(lineage.place(before) < lineage.place(at), || {
            let about = About::place(before).at(at).by(reader);
            (about, format!("{reader} read {at} of key {:?} after {before}", &history[key]))
        });
    }
}

/// The numbers of a child are above those of its parents. That shows the order of a key only if one
/// moved to a child.
fn numbers_rise(
    verdict: &mut Verdict,
    history: &History,
    lineage: &Lineage<'_>,
    a_key_moved: bool,
) {
    let mut spans: Map<Name, (SequenceNumber, SequenceNumber)> = Map::default();
    for (_, seen) in history.reads() {
        let position = history.position(seen);
        let number = position.number;
        let (low, high) = spans.entry(position.shard).or_insert((number, number));
        *low = number.min(*low);
        *high = number.max(*high);
    }

    for (shard, (lowest, _)) in BTreeMap::from_iter(&spans) {
        for parent in lineage.parents(*shard) {
            let Some((_, highest)) = spans.get(parent) else { continue };
            verdict.check_if(a_key_moved, highest < lowest, || {
                let words = format!("{shard} has {lowest}, and its parent {parent} has {highest}");
                (About::default(), words)
            });
        }
    }
}

/// By record: the first of its copies that were read.
fn first_copies(history: &History, lineage: &Lineage<'_>) -> Vec<Option<Seen>> {
    let rank = |seen: Seen| lineage.place(history.position(seen));
    let mut copies = vec![None; history.records().len()];
    for (_, seen) in history.reads() {
        let Some(id) = history.record_of(seen) else { continue };
        let first = copies[id.index()].get_or_insert(seen);
        if *first != seen && rank(seen) < rank(*first) {
            *first = seen;
        }
    }
    copies
}

/// Also returns how many keys were read in only one.
fn keys_in_several_shards(history: &History) -> (BTreeMap<Key, Vec<Name>>, usize) {
    // By key: the shard in which it was read last.
    let mut last: Vec<Option<Name>> = vec![None; history.key_count()];
    let mut moved: BTreeMap<Key, Vec<Name>> = BTreeMap::new();

    for (_, seen) in history.reads() {
        let key = history[seen].key;
        let shard = history.position(seen).shard;
        let Some(before) = last[key.index()].replace(shard).filter(|before| *before != shard)
        else {
            continue;
        };
        let known = moved.entry(key).or_insert_with(|| vec![before]);
        if !known.contains(&shard) {
            known.push(shard);
        }
    }

    let unmoved = last.iter().flatten().count() - moved.len();
    (moved, unmoved)
}

#[cfg(test)]
mod tests {
    use super::super::liars::{Story, seen};
    use super::*;
    use crate::history::Event;

    #[test]
    fn an_overtaken_record_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 2);
        let b = story.send("k", "b");
        story.ack(b, 1);
        story.read_all("one", &[(1, "k", "b"), (2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_copy_of_the_later_record_before_the_earlier_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 2);
        let b = story.send("k", "b");
        story.tell(Event::Unknown(b));
        story.tell(Event::Sent(b));
        story.ack(b, 3);
        story.read_all("one", &[(1, "k", "b"), (2, "k", "a"), (3, "k", "b")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_late_copy_of_the_earlier_record_is_allowed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.tell(Event::Unknown(a));
        story.tell(Event::Sent(a));
        story.ack(a, 1);
        let b = story.send("k", "b");
        story.ack(b, 2);
        story.read_all("one", &[(1, "k", "a"), (2, "k", "b"), (3, "k", "a")]);
        assert_eq!(check(&story.0).broken, 0);
    }

    #[test]
    fn what_was_sent_together_may_be_stored_either_way() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        let b = story.send("k", "b");
        story.ack(a, 2);
        story.ack(b, 1);
        story.read_all("one", &[(1, "k", "b"), (2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 0);
    }

    #[test]
    fn a_swap_within_an_ordered_call_is_noticed() {
        for (places, broken) in [([1, 2, 3], 0), ([2, 1, 3], 0), ([3, 2, 1], 1)] {
            let mut story = Story::new();
            let records = [("k", "a"), ("j", "b"), ("k", "c")];
            let ids = records.map(|(key, data)| story.send(key, data));
            story.0.note_order_in_call(ids);

            let mut stored = Vec::new();
            for ((id, place), (key, data)) in ids.into_iter().zip(places).zip(records) {
                story.ack(id, place);
                stored.push((place, key, data));
            }
            stored.sort_unstable();
            story.read_all("one", &stored);
            assert_eq!(check(&story.0).broken, broken, "{places:?}");
        }
    }

    #[test]
    fn a_key_in_two_shards_is_noticed() {
        let mut story = Story::new();
        story.send("k", "a");
        story.read_all("one", &[(1, "k", "a")]);
        story.read_all_of("one", "t", &[(2, "k", "b")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    /// `p` was split into `s` and `t`.
    fn split() -> Story {
        let mut story = Story::new();
        story.tell(Event::Map(vec![
            seen("p", 0..=9, &[], false),
            seen("s", 0..=4, &["p"], true),
            seen("t", 5..=9, &["p"], true),
        ]));
        story
    }

    #[test]
    fn a_key_goes_on_in_a_child() {
        let mut story = split();
        let a = story.send("k", "a");
        story.ack_in(a, "p", 1);
        let b = story.send("k", "b");
        story.ack(b, 2);
        story.read_all_of("one", "p", &[(1, "k", "a")]);
        story.read_all("one", &[(2, "k", "b")]);
        assert_eq!(check(&story.0).broken, 0);
    }

    #[test]
    fn a_key_in_both_children_is_noticed() {
        let mut story = split();
        story.read_all("one", &[(1, "k", "a")]);
        story.read_all_of("two", "t", &[(2, "k", "b")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_record_put_into_the_parent_after_one_in_the_child_is_noticed() {
        let mut story = split();
        let a = story.send("k", "a");
        story.ack(a, 2);
        let b = story.send("k", "b");
        story.ack_in(b, "p", 1);
        story.read_all_of("one", "p", &[(1, "k", "b")]);
        story.read_all("one", &[(2, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_child_read_before_its_parent_is_noticed() {
        let mut story = split();
        story.send("k", "a");
        story.send("k", "b");
        story.read_all("one", &[(2, "k", "b")]);
        story.read_all_of("one", "p", &[(1, "k", "a")]);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn a_child_whose_numbers_fall_below_its_parents_is_noticed() {
        let mut story = split();
        story.send("k", "a");
        story.send("j", "b");
        story.read_all_of("one", "p", &[(5, "k", "a")]);
        story.read_all("one", &[(4, "j", "b")]);
        assert_eq!(check(&story.0).broken, 1);
    }
}
