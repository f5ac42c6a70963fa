//! Every shard has one order: numbers rise strictly, all readers see the same sequence without a
//! gap, and a record that was acknowledged before another one was sent comes before it.

use super::{About, Verdict, expired};
use crate::history::{Fact, History, Map, Name, Place, Position, Reading, Seen, Source};

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("order_within_shard");
    let readings = history.readings();
    for reading in &readings {
        for pair in reading.records.windows(2) {
            let first = history.position(pair[0]);
            let then = history.position(pair[1]);
            verdict.check_about(first.number < then.number, || {
                let about = About::place(first).at(then).by(reading.reader);
                (about, format!("{} read {then} after {first}", reading.reader))
            });
        }
    }

    if history.expires() {
        expired::agree(&mut verdict, history, &readings)
    } else {
        all_agree(&mut verdict, history, &readings)
    }
    real_time(&mut verdict, history);
    verdict
}

/// Compares each reading with a whole one of its shard, or else with the longest.
fn all_agree(verdict: &mut Verdict, history: &History, readings: &[Reading]) {
    let mut models: Map<Name, &Reading> = Map::default();
    for reading in readings {
        let may_be_partial = reading.begun.is_some() || history.is_in_progress;
        if !reading.is_complete() && !may_be_partial {
            continue;
        }
        let model = models.entry(reading.shard).or_insert(reading);
        if may_be_partial && reading.records.len() > model.records.len() {
            *model = reading;
        }
    }

    for reading in readings {
        let model = models.get(&reading.shard).filter(|model| model.reader != reading.reader);
        match (model, reading.begun) {
            (Some(model), None) => agree(verdict, history, model, reading),
            (Some(model), Some(_)) => meet(verdict, history, model, reading),
            (None, _) => {}
        }
    }
}

/// A reader that read all has the same sequence; any other has a piece of it without a gap.
fn agree(verdict: &mut Verdict, history: &History, whole: &Reading, part: &Reading) {
    let start = match part.records.first() {
        Some(first) if !part.is_complete() => {
            whole.records.iter().position(|seen| history[*seen].place == history[*first].place)
        }
        _ => Some(0),
    };
    let expected = start.map_or(&[][..], |start| &whole.records[start..]);
    let same = if part.is_complete() {
        expected == part.records
    } else {
        expected.starts_with(&part.records)
    };

    verdict.check_if(!part.records.is_empty(), same, || {
        let (at, [one, other]) = difference(history, expected, &part.records);
        let words = format!(
            "{} and {} differ in {} at record {at} ({} and {} records): {:?} and {:?}",
            whole.reader,
            part.reader,
            part.shard,
            expected.len(),
            part.records.len(),
            one.map(|position| position.to_string()),
            other.map(|position| position.to_string()),
        );
        let places = one.into_iter().chain(other).collect();
        (About { places, ..About::default() }.by(part.reader), words)
    });
}

/// Two recorded readings have the same records where they overlap.
fn meet(verdict: &mut Verdict, history: &History, one: &Reading, other: &Reading) {
    let span = |reading: &Reading| reading.first(history).zip(reading.last(history));
    let (Some((one_first, one_last)), Some((other_first, other_last))) = (span(one), span(other))
    else {
        return;
    };

    let both = one_first.max(other_first)..=one_last.min(other_last);
    let is_inside = |seen: &Seen| both.contains(&history.position(*seen).number);
    let mine = Vec::from_iter(one.records.iter().copied().filter(is_inside));
    let theirs = Vec::from_iter(other.records.iter().copied().filter(is_inside));

    verdict.check_if(!mine.is_empty(), mine == theirs, || {
        let (_, positions) = difference(history, &mine, &theirs);
        let [mine, theirs] =
            positions.map(|at| at.map_or("nothing more".to_owned(), |at| at.to_string()));
        let words = format!(
            "{} and {} differ in {}: the one has {mine}, the other {theirs}",
            one.reader, other.reader, one.shard
        );
        (About { places: positions.into_iter().flatten().collect(), ..About::default() }, words)
    });
}

/// The first index at which two sequences differ, and where each has its record of that index.
fn difference(history: &History, one: &[Seen], other: &[Seen]) -> (usize, [Option<Position>; 2]) {
    let at = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    (at, [one, other].map(|records| records.get(at).map(|seen| *history.position(*seen))))
}

/// If A was acked before B was first sent, and both are acked in one shard, then A's number is the
/// lower one.
fn real_time(verdict: &mut Verdict, history: &History) {
    // Per source and shard: each ack that was the highest so far, after the count of all acks.
    let mut peaks: Map<(Source, Name), Vec<(u32, Place)>> = Map::default();
    let mut acks = 0;
    // By record: that count when it was first sent.
    let mut sent_after = vec![None; history.records().len()];

    for (source, fact) in history.sourced() {
        match fact {
            Fact::Sent(id) => {
                sent_after[id.index()].get_or_insert(acks);
            }
            Fact::Acked(id, place) => {
                let position = &history[place];
                let peaks = peaks.entry((source, position.shard)).or_default();
                let known = peaks.partition_point(|(at, _)| Some(*at) <= sent_after[id.index()]);
                if let Some((_, floor)) = peaks[..known].last() {
                    let floor = &history[*floor];
                    verdict.check_about(floor.number < position.number, || {
                        let words = format!("{position} was sent when {floor} was already acked");
                        (About::record(id).at(position).at(floor), words)
                    });
                }

                acks += 1;
                if peaks.last().is_none_or(|(_, top)| history[*top].number < position.number) {
                    peaks.push((acks, place));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::liars::Story;
    use super::*;

    #[test]
    fn a_number_that_falls_or_stays_is_noticed() {
        let mut story = Story::new();
        story.read_all("one", &[(2, "k", "a"), (1, "k", "b"), (1, "k", "b")]);
        assert_eq!(check(&story.0).broken, 2);
    }

    #[test]
    fn readers_that_differ_are_noticed() {
        for other in [
            vec![(1, "k", "a")],
            vec![(1, "k", "a"), (3, "k", "b")],
            vec![(1, "k", "a"), (2, "k", "c")],
            vec![(1, "k", "a"), (2, "k", "b"), (3, "k", "c")],
        ] {
            let mut story = Story::new();
            story.read_all("one", &[(1, "k", "a"), (2, "k", "b")]);
            story.read_all("two", &other);
            assert_eq!(check(&story.0).broken, 1, "{other:?}");
        }
    }

    #[test]
    fn a_piece_may_start_late_and_end_early_but_has_no_gap() {
        let all = [(1, "k", "a"), (2, "k", "b"), (3, "k", "c"), (4, "k", "d")];
        for (piece, broken) in [
            (vec![all[1], all[2]], 0),
            (vec![], 0),
            (vec![all[0], all[2]], 1),
            (vec![(9, "k", "z")], 1),
        ] {
            let mut story = Story::new();
            story.read_all("one", &all);
            story.read("late", &piece);
            assert_eq!(check(&story.0).broken, broken, "{piece:?}");
        }
    }

    #[test]
    fn a_later_record_below_an_acked_one_is_noticed() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        story.ack(a, 5);
        let b = story.send("j", "b");
        story.ack(b, 4);
        assert_eq!(check(&story.0).broken, 1);
    }

    #[test]
    fn records_in_flight_together_may_come_in_any_order() {
        let mut story = Story::new();
        let a = story.send("k", "a");
        let b = story.send("j", "b");
        story.ack(a, 5);
        story.ack(b, 4);
        assert_eq!(check(&story.0).broken, 0);
    }
}
