//! A history on the time axis of its page, with what else its recording says.

use tristream_client::recording::{Note, Rounds, Run};

use crate::history::{History, Map, Name};
use crate::recording::Recording;

pub(super) struct Timeline<'a> {
    pub(super) history: &'a History,
    pub(super) stream: &'a str,
    pub(super) length: u64,
    /// `None` while `tristream chaos` still runs.
    pub(super) recording: Option<&'a Recording>,
    /// The time of each recorder's latest line. One that is not here still runs.
    ends: Map<Name, u64>,
}

impl<'a> Timeline<'a> {
    pub(super) fn of_recording(recording: &'a Recording) -> Timeline<'a> {
        let ends: Map<Name, u64> =
            recording.recorders.iter().map(|(name, it)| (*name, it.last_ms)).collect();
        Timeline {
            history: &recording.history,
            stream: &recording.stream,
            length: ends.values().copied().fold(1, u64::max),
            recording: Some(recording),
            ends,
        }
    }

    /// Of a run that has lasted so long.
    pub(super) fn in_progress(history: &'a History, stream: &'a str, length: u64) -> Timeline<'a> {
        let ended = history.asides().iter().filter(|aside| aside.note == Note::End);
        let ends = ended.map(|aside| (Name::of(aside.by), aside.at.as_millis() as u64)).collect();
        Timeline { history, stream, length, recording: None, ends }
    }

    /// Until when a recorder ran.
    pub(super) fn end_of(&self, by: impl Into<Name>) -> u64 {
        self.ends.get(&by.into()).copied().unwrap_or(self.length)
    }

    /// Time, recorder and content of each note.
    pub(super) fn notes(&self) -> impl Iterator<Item = (u64, &'a str, &'a Note)> + use<'a> {
        let asides = self.history.asides().iter();
        asides.map(|aside| (aside.at.as_millis() as u64, aside.by, &aside.note))
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &'a Run> + use<'a> {
        self.recording.into_iter().flat_map(Recording::runs)
    }

    pub(super) fn rounds(&self) -> Option<&'a Rounds> {
        self.recording?.rounds()
    }

    pub(super) fn is_chaos(&self) -> bool {
        self.recording.is_none() || self.runs().any(|run| run.kind == "chaos")
    }

    /// The reader for which this run of an application works.
    pub(super) fn group_of(&self, by: Name) -> Name {
        let application = self.recording.and_then(|it| it.recorders[&by].application);
        application.map_or_else(|| Name::of(""), |application| application.group)
    }
}
