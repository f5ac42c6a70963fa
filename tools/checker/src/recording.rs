//! Reads recordings of runs (`tristream_client::recording`), makes a history of them, and writes a
//! history as a recording.
//!
//! Invariant: events are ordered only within one file. Across files, clocks are compared only to
//! tell whether a reader began after an acknowledgement. Must not judge.
//!
//! | part | file |
//! |---|---|
//! | parses the lines of a file; merges several files | `recording/parsing.rs`; `recording/merging.rs` |
//! | refuses streams that only share a name | `recording/identity.rs` |
//! | judges the application that wrote them | `recording/trial.rs` |
//! | writes a history as lines | `recording/writing.rs` |
//! | makes one history; tells records of equal data apart | `recording/assembly.rs`; `recording/matching.rs` |
//! | judges the promises, and names the lines that each breach is about | `recording/judgement.rs` |
//! | tells a breach from its lines; from a history that was not recorded | `recording/breach_lines.rs`; `recording/story.rs` |

mod assembly;
mod breach_lines;
mod identity;
mod judgement;
mod matching;
mod merging;
mod parsing;
mod story;
#[cfg(test)]
mod tests;
pub mod trial;
mod writing;

use std::path::PathBuf;

use tristream_client::recording::{Event, Note, Rounds, Run};

use crate::history::{History, Map, Name, Source};

pub use judgement::{Case, Judgement, Ruling, Settings, Story, judge};
pub use parsing::{Invoke, Says, parse_alone};
pub use story::story;
pub use writing::{FaultNote, append, write, write_with_faults};

/// Several files as one history, in which each file is a source.
#[derive(Debug)]
pub struct Recording {
    paths: Vec<PathBuf>,
    /// Its times count from the earliest line.
    pub(crate) history: History,
    /// The number of each event's line.
    line_numbers: Vec<u32>,
    /// The other lines that a story may show, in their order.
    margins: Vec<Margin>,
    /// The time of the earliest line, in milliseconds since 1970.
    pub(crate) began_ms: u64,
    pub(crate) recorders: Map<Name, Recorder>,
    unexplained: matching::Unexplained,
    /// Incomplete lines of killed recorders.
    pub torn: usize,
    /// The name of the stream.
    pub stream: String,
    /// Set by `tristream trial`, which has witnessed the programs.
    pub testimony: Option<trial::testimony::Testimony>,
}

/// One run of one program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recorder {
    file: Source,
    /// The time of its latest line.
    pub(crate) last_ms: u64,
    /// Set if it is a user's own program.
    pub(crate) application: Option<Application>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Application {
    /// The runs of a group share its work. By default it is the name of the program.
    pub(crate) group: Name,
    /// Whether it has named a group, and so is a consumer even before its first record.
    is_consumer: bool,
    /// How many events had happened when it started.
    after: usize,
}

/// A line that is no event of the history: a fault, or the beginning of a reader.
#[derive(Debug)]
struct Margin {
    /// How many events had happened.
    after: usize,
    /// How many notes there had been.
    notes: usize,
    line: LineNumber,
    at_ms: u64,
    by: Name,
    event: Event,
}

#[derive(Clone, Copy, Debug)]
struct LineNumber {
    file: Source,
    number: u32,
}

impl LineNumber {
    /// `file:line`.
    fn among(self, paths: &[PathBuf]) -> String {
        format!("{}:{}", paths[self.file.0 as usize].display(), self.number)
    }
}

impl Recording {
    /// Reads files. An error is one of form, and names its line.
    pub fn read(paths: &[PathBuf]) -> anyhow::Result<Recording> {
        let mut assembly = assembly::Assembly::new(paths);
        let torn = merging::each_entry(paths, &mut |entry| assembly.add(entry))?;
        assembly.finish(torn)
    }

    /// The programs that recorded, as far as they say so.
    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.history.asides().iter().filter_map(|aside| match &aside.note {
            Note::Run(run) => Some(run),
            _ => None,
        })
    }

    /// Whether a run's recording lacks its end. `chaos` and the simulation note their phases as
    /// they go, and their command line last of all.
    pub fn is_cut_off(&self) -> bool {
        let asides = self.history.asides();
        let phase = asides.iter().find(|aside| matches!(aside.note, Note::Phase { .. }));
        let has_ended = |by| asides.iter().any(|it| it.by == by && matches!(it.note, Note::Run(_)));
        phase.is_some_and(|phase| !has_ended(phase.by))
    }

    /// Set if the run was checked in rounds, and most of its records are left out.
    pub fn rounds(&self) -> Option<&Rounds> {
        self.history.asides().iter().find_map(|aside| match &aside.note {
            Note::Rounds(rounds) => Some(&**rounds),
            _ => None,
        })
    }

    /// The time and the words of each line `fault`.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (u64, &str)> {
        self.margins.iter().filter_map(|margin| match &margin.event {
            Event::Fault { what } => Some((margin.at_ms, what.as_str())),
            _ => None,
        })
    }

    /// `file:line` of an event.
    fn at(&self, event: usize) -> String {
        let (file, ..) = self.history.event(event);
        LineNumber { file, number: self.line_numbers[event] }.among(&self.paths)
    }
}
