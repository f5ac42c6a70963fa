//! Tells a breach from the history in which it was found: who sent the record, who got which
//! answer, which disks stored it, who read it, and which faults happened around it.
//!
//! Invariant: lines are in the order of the history. Must not judge.

use super::FaultNote;
use super::breach_lines::{FAULTS_AFTER, FAULTS_BEFORE, LINES_MAX, events_about, in_words};
use super::writing::written;
use crate::history::{CLIENTS, Fact, History, RecordId};
use crate::promises::About;

/// The lines about `about`, each with its seconds since the history began; `fault_notes` by rising
/// place. Empty where a breach names no record and no place.
pub fn story(history: &History, fault_notes: &[FaultNote], about: &About) -> Vec<String> {
    let all = events_about(history, about);
    let put = all.iter().rfind(|index| history.event(**index).2.put().is_some());
    let Some(&moment) = put.or(all.first()) else { return Vec::new() };

    // A fault after so many events comes before the event with this number.
    let told = all.iter().take(LINES_MAX);
    let mut lines = Vec::from_iter(told.map(|index| ((*index, true), line(history, *index))));
    let beside = about.records.iter().flat_map(|id| kept(history, *id));
    let beside = beside.chain(around(fault_notes, moment).iter().map(done));
    lines.extend(beside.map(|(after, line)| ((after, false), line)));
    lines.sort_by_key(|(place, _)| *place);
    let more = all.len().saturating_sub(LINES_MAX);
    let more = (more > 0).then(|| format!("and {more} more lines"));
    lines.into_iter().map(|(_, line)| line).chain(more).collect()
}

/// The disks that have synced the record, and when, where disks were watched.
fn kept(history: &History, id: RecordId) -> impl Iterator<Item = (usize, String)> {
    history.copies(id).iter().map(move |copy| {
        let seconds = copy.since.as_secs_f64();
        let zone = copy.zone;
        let entry = copy.at.index;
        (
            copy.after,
            format!("{seconds:>8.3}  the disk of {zone} keeps record {}, in entry {entry}", id.0),
        )
    })
}

fn done(fault_note: &FaultNote) -> (usize, String) {
    (fault_note.after, format!("{:>8.3}  fault: {}", fault_note.at.as_secs_f64(), fault_note.what))
}

/// The faults under way at a place, and the next one.
fn around(fault_notes: &[FaultNote], place: usize) -> &[FaultNote] {
    let next = fault_notes.partition_point(|fault_note| fault_note.after <= place);
    let from = next.saturating_sub(FAULTS_BEFORE);
    let to = next + FAULTS_AFTER;
    &fault_notes[from..to.min(fault_notes.len())]
}

fn line(history: &History, index: usize) -> String {
    let (_, at_ms, fact) = history.event(index);
    let by = match fact {
        Fact::Read(reader, _) | Fact::ReadAll(reader, _) => reader.as_str(),
        _ => CLIENTS,
    };
    let words = written(history, fact).as_ref().map(in_words).unwrap_or_default();
    format!("{:>8.3}  {by} {words}", at_ms as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use tristream_client::domain::RecordPosition;

    use super::*;
    use crate::history::Event;
    use crate::history::{Position, SequenceNumber, Stored};
    use std::time::Duration;

    fn at(number: &str) -> Position {
        let number = SequenceNumber::parse(number).expect("a number");
        Position { shard: "s".into(), number }
    }

    #[test]
    fn a_story_has_what_it_is_about_and_the_faults_around_it() {
        let mut history = History::new();
        let lost = history.intend(None, "lost");
        let other = history.intend(None, "other");
        history.push(Event::Sent(lost));
        history.push(Event::Sent(other));
        history.note_copy("az-a", lost, RecordPosition { index: 7, position: 0 });
        history.push(Event::Acked(lost, at("5")));
        history.push(Event::Acked(other, at("6")));
        let stored = Stored { position: at("6"), key: "k".to_owned(), data: "other".into() };
        history.push(Event::Read("az-b", stored));
        history.push(Event::ReadAll("az-b", "s".to_owned()));
        history.push(Event::ReadAll("az-c", "s".to_owned()));

        let fault_note = |after: usize| FaultNote {
            after,
            at: Duration::ZERO,
            what: format!("fault_note {after}"),
        };
        let fault_notes: Vec<FaultNote> = [0, 0, 0, 1, 2, 3, 4, 6].map(fault_note).into();

        let records = vec![lost];
        let places = vec![at("5")];
        let reader = Some("az-b");
        let told = story(&history, &fault_notes, &About { records, places, reader });
        let words: Vec<&str> = told.iter().map(|line| line[10..].trim_start()).collect();

        let expected = [
            "fault: fault_note 0",
            "fault: fault_note 0",
            "clients sends record 0: \"lost\"",
            "fault: fault_note 1",
            "the disk of az-a keeps record 0, in entry 7",
            "fault: fault_note 2",
            "clients record 0 is acked at s/5",
            "fault: fault_note 3",
            "fault: fault_note 4",
            "az-b has read all of s",
        ];
        assert_eq!(words, expected);
        assert!(story(&history, &fault_notes, &About::default()).is_empty());
    }
}
