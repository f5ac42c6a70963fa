//! Reads recordings of runs (`tristream_client::recording`), makes a history of them, and writes a
//! history as a recording.
//!
//! Invariant: events are ordered only within one file. Across files, clocks are compared only to
//! tell whether a reader began after an acknowledgement. Must not judge.
//!
//! | part | file |
//! |---|---|
//! | reads lines | `recording.rs`, `recording/parsing.rs` |
//! | refuses streams that only share a name | `recording/identity.rs` |
//! | judges the application that wrote them | `recording/trial.rs` |
//! | writes a history as lines | `recording/writing.rs` |
//! | makes one history, and tells records of equal data apart | `recording/assembly.rs` |
//! | judges the promises, and names the lines that each breach is about | `recording/judgement.rs` |
//! | tells a breach of a history that was not recorded in the same words | `recording/story.rs` |

mod assembly;
mod identity;
mod judgement;
mod parsing;
mod story;
#[cfg(test)]
mod tests;
pub mod trial;
mod writing;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use tristream_client::recording::{Data, Event, FORMAT, Line, Note, Run};

pub use judgement::{Case, Judgement, Ruling, Settings, Story, judge};
pub(crate) use parsing::Act;
pub use story::story;
pub use writing::{FaultNote, append, write, write_with_faults};

/// Lines of several files.
#[derive(Debug)]
pub struct Recording {
    paths: Vec<PathBuf>,
    /// In an order that keeps the order within each file.
    lines: Vec<Place>,
    /// Incomplete lines of killed recorders.
    pub torn: usize,
    /// The name of the stream.
    pub stream: String,
}

/// A line and where it stands.
#[derive(Clone, Debug)]
struct Place {
    file: usize,
    number: usize,
    line: Line,
    act: Option<Act>,
}

impl Recording {
    /// Reads files. An error is one of form, and names its line.
    pub fn read(paths: &[PathBuf]) -> anyhow::Result<Recording> {
        let mut files = Vec::new();
        let mut torn = 0;
        for (number, path) in paths.iter().enumerate() {
            let text = std::fs::read(path);
            let text = text.with_context(|| format!("cannot read {}", path.display()))?;
            let (lines, halves) = parsing::parse(number, path, &text)?;
            torn += halves;
            files.push(lines);
        }
        let stream = check(&files, paths)?;
        let recording = Recording { paths: paths.to_vec(), lines: merge(files), torn, stream };
        identity::check(&recording)?;
        Ok(recording)
    }

    /// All lines, in their order.
    pub fn lines(&self) -> impl Iterator<Item = &Line> {
        self.lines.iter().map(|place| &place.line)
    }

    /// For each of these lines, what it says if only applications write it.
    pub(crate) fn acts(&self) -> impl Iterator<Item = Option<&Act>> {
        self.lines.iter().map(|place| place.act.as_ref())
    }

    /// The programs that recorded, as far as they say so.
    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.lines().filter_map(|line| match &line.event {
            Event::Note(Note::Run(run)) => Some(run),
            _ => None,
        })
    }

    /// `file:line` of a place.
    fn at(&self, place: &Place) -> String {
        format!("{}:{}", self.paths[place.file].display(), place.number)
    }
}

/// Every recorder begins once, in one file, and all are of one stream, which this gives.
fn check(files: &[Vec<Place>], paths: &[PathBuf]) -> anyhow::Result<String> {
    let mut streams: HashSet<&str> = HashSet::new();
    let mut home: HashMap<&str, usize> = HashMap::new();
    for place in files.iter().flatten() {
        let at = || format!("{}:{}", paths[place.file].display(), place.number);
        let by = place.line.by.as_str();
        match &place.line.event {
            Event::Begin { format, stream } => {
                ensure!(*format <= FORMAT, "{}: format {format} is not known here", at());
                ensure!(
                    home.insert(by, place.file).is_none(),
                    "{}: {by} begins again: is a file named twice, or do two files use this name?",
                    at()
                );
                // A recording of faults alone names no stream.
                streams.extend(Some(stream.as_str()).filter(|name| !name.is_empty()));
            }
            _ => ensure!(
                home.get(by) == Some(&place.file),
                "{}: {by} never began: its first line in this file must be a `start` or `begin`",
                at()
            ),
        }
    }

    let mut streams: Vec<&str> = streams.into_iter().collect();
    streams.sort_unstable();
    match streams[..] {
        [] if !home.is_empty() => {
            bail!("no stream is named in {}: add the files of the application", list(paths))
        }
        [] => bail!("nothing is recorded in {}", list(paths)),
        [one] => Ok(one.to_owned()),
        [one, other, ..] => {
            bail!("these are of several streams ({one}, {other}): judge each by itself")
        }
    }
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// Orders lines by their clocks, but keeps the order within each file.
fn merge(files: Vec<Vec<Place>>) -> Vec<Place> {
    let mut files: Vec<_> = files.into_iter().map(|lines| lines.into_iter().peekable()).collect();
    let mut merged = Vec::new();
    loop {
        let heads = files.iter_mut().enumerate();
        let heads = heads.filter_map(|(file, lines)| Some((lines.peek()?.line.at_ms, file)));
        let Some((_, file)) = heads.min() else { return merged };
        merged.extend(files[file].next());
    }
}

/// A line in few words, for people.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Data that are shown.
        const SHOWN_MAX: usize = 60;
        let short = |data: &Data| {
            let (Data::Text(text) | Data::Base64(text)) = data;
            let cut: String = text.chars().take(SHOWN_MAX).collect();
            format!("{cut:?}{}", if cut.len() < text.len() { "..." } else { "" })
        };

        write!(f, "{} ", self.line.by)?;
        match &self.line.event {
            Event::Begin { stream, .. } => write!(f, "begins, stream {stream}"),
            Event::Invoke { record, key, data, .. } => {
                let key = key.as_ref().map(|key| format!(" key {key:?}"));
                write!(f, "sends record {record}:{} {}", key.unwrap_or_default(), short(data))
            }
            Event::Again { record } => write!(f, "sends record {record} again"),
            Event::Ok { record, shard, sequence_number } => {
                write!(f, "record {record} is acked at {shard}/{sequence_number}")
            }
            Event::Refused { record, why } => write!(f, "record {record} is refused: {why}"),
            Event::Unknown { record, why } => {
                write!(f, "what became of record {record} is unknown: {why}")
            }
            Event::Reading { from_oldest: true } => write!(f, "begins to read, from the oldest"),
            Event::Reading { from_oldest: false } => write!(f, "begins to read"),
            Event::Observed { shard, sequence_number, key, data } => {
                write!(f, "reads {shard}/{sequence_number}: key {key:?} {}", short(data))
            }
            Event::ObservedAll { shard } => write!(f, "has read all of {shard}"),
            Event::Shards { shards } => write!(f, "is told of {} shards", shards.len()),
            Event::Fault { what } => write!(f, "fault: {what}"),
            Event::Note(note) => write!(f, "notes {note:?}"),
        }
    }
}
