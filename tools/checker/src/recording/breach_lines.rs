//! Finds the lines of a recording that a breach is about, and tells each in few words.
//!
//! Must not judge.

use tristream_client::recording::{Data, Event, Note};

use super::writing::{recorder, written};
use super::{Margin, Recording};
use crate::history::{Fact, History, Name, Place};
use crate::promises::About;

/// Most lines of a story; further ones are only counted.
pub(super) const LINES_MAX: usize = 16;
/// Lines about faults in a story: those under way, and the next one.
pub(super) const FAULTS_BEFORE: usize = 4;
pub(super) const FAULTS_AFTER: usize = 2;
/// Characters of a record's data that are shown.
const SHOWN_MAX: usize = 60;

/// A line of a recording. The derived order is that of the recording.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    /// How many events came before it.
    after: usize,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// With its index.
    Margin(usize),
    Event,
}

/// The indexes of the events that a breach is about.
pub(super) fn events_about(history: &History, about: &About) -> Vec<usize> {
    let places = Vec::from_iter(about.places.iter().filter_map(|at| history.place_of(at)));
    let is_named = |place: Place| places.contains(&place);
    let is_about = |fact: Fact| match fact {
        Fact::Acked(id, place) => about.records.contains(&id) || is_named(place),
        Fact::Read(_, seen) => {
            let is_copy = history.record_of(seen).is_some_and(|id| about.records.contains(&id));
            is_copy || is_named(history[seen].place)
        }
        Fact::ReadAll(reader, shard) => {
            about.reader == Some(reader.as_str()) && about.places.iter().any(|at| at.shard == shard)
        }
        _ => fact.put().is_some_and(|id| about.records.contains(&id)),
    };
    history
        .facts()
        .enumerate()
        .filter(|(_, fact)| is_about(*fact))
        .map(|(index, _)| index)
        .collect()
}

impl Recording {
    /// The lines that show a breach, with the faults around it.
    pub(super) fn tell(&self, about: &About) -> Vec<String> {
        let events = events_about(&self.history, about).into_iter();
        let mut lines = Vec::from_iter(events.map(|after| Line { after, kind: Kind::Event }));
        let reader = about.reader.map(Name::of);
        lines.extend(self.margin_lines(|margin| {
            Some(margin.by) == reader && matches!(margin.event, Event::Reading { .. })
        }));
        lines.sort_unstable();

        let mut shown = Vec::from_iter(lines.iter().take(LINES_MAX).copied());
        shown.extend(self.faults_near(&lines));
        shown.sort_unstable();

        let told = shown.into_iter().map(|line| self.in_words(line));
        let more = lines.len().saturating_sub(LINES_MAX);
        told.chain((more > 0).then(|| format!("and {more} more lines"))).collect()
    }

    fn margin_lines(&self, is_wanted: impl Fn(&Margin) -> bool) -> Vec<Line> {
        let wanted = self.margins.iter().enumerate().filter(|(_, margin)| is_wanted(margin));
        wanted.map(|(index, it)| Line { after: it.after, kind: Kind::Margin(index) }).collect()
    }

    fn fact_of(&self, line: Line) -> Option<Fact> {
        (line.kind == Kind::Event).then(|| self.history.event(line.after).2)
    }

    /// The faults around the last put of a story, or around its beginning if it has no put.
    fn faults_near(&self, lines: &[Line]) -> Vec<Line> {
        let put = lines.iter().rfind(|line| self.fact_of(**line).and_then(Fact::put).is_some());
        let Some(&moment) = put.or(lines.first()) else { return Vec::new() };

        let election = self.next_election(moment).unwrap_or(usize::MAX);
        let faults = self.margin_lines(|margin| {
            matches!(margin.event, Event::Fault { .. }) && margin.notes <= election
        });
        let (before, after) = faults.split_at(faults.partition_point(|fault| *fault < moment));
        let before = before.iter().rev().take(FAULTS_BEFORE);
        before.chain(after.iter().take(FAULTS_AFTER)).copied().collect()
    }

    /// If the line is an ack: the index of the note about the next election of its shard, which
    /// decides the fate of the record.
    fn next_election(&self, line: Line) -> Option<usize> {
        let Fact::Acked(_, place) = self.fact_of(line)? else { return None };
        let shard = self.history[place].shard.as_str();
        self.history.asides().iter().position(|aside| match &aside.note {
            Note::Leaders { leaders } if aside.after > line.after => {
                leaders.get(shard).is_some_and(Option::is_some)
            }
            _ => false,
        })
    }

    fn in_words(&self, line: Line) -> String {
        if let Kind::Margin(index) = line.kind {
            let Margin { line, by, event, .. } = &self.margins[index];
            return format!("{}  {by} {}", line.among(&self.paths), in_words(event));
        }

        let (.., fact) = self.history.event(line.after);
        let words = written(&self.history, fact).as_ref().map(in_words).unwrap_or_default();
        format!("{}  {} {words}", self.at(line.after), recorder(&self.history, fact))
    }
}

/// A line in few words, which follow the name of its recorder.
pub(super) fn in_words(event: &Event) -> String {
    match event {
        Event::Begin { stream, .. } => format!("begins, stream {stream}"),
        Event::Invoke { record, key, data, .. } => {
            let key = key.as_ref().map(|key| format!(" key {key:?}"));
            format!("sends record {record}:{} {}", key.unwrap_or_default(), short(data))
        }
        Event::Again { record } => format!("sends record {record} again"),
        Event::Ok { record, shard, sequence_number } => {
            format!("record {record} is acked at {shard}/{sequence_number}")
        }
        Event::Refused { record, why } => format!("record {record} is refused: {why}"),
        Event::Unknown { record, why } => {
            format!("what became of record {record} is unknown: {why}")
        }
        Event::Reading { from_oldest: true } => "begins to read, from the oldest".to_owned(),
        Event::Reading { from_oldest: false } => "begins to read".to_owned(),
        Event::Observed { shard, sequence_number, key, data } => {
            format!("reads {shard}/{sequence_number}: key {key:?} {}", short(data))
        }
        Event::ObservedAll { shard } => format!("has read all of {shard}"),
        Event::Shards { shards } => format!("is told of {} shards", shards.len()),
        Event::Fault { what } => format!("fault: {what}"),
        Event::Note(note) => format!("notes {note:?}"),
    }
}

fn short(data: &Data) -> String {
    let (Data::Text(text) | Data::Base64(text)) = data;
    let cut: String = text.chars().take(SHOWN_MAX).collect();
    format!("{cut:?}{}", if cut.len() < text.len() { "..." } else { "" })
}
