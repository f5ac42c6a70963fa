//! Reads recordings of runs (`tristream_client::recording`), makes a history of them, and writes a history as a
//! recording.
//!
//! Invariant: events are ordered only within one file. Across files, clocks are compared only to tell whether a reader
//! began after an acknowledgement. Must not judge.
//!
//! | part | file |
//! |---|---|
//! | reads lines | `recording.rs` |
//! | writes a history as lines | `recording/writing.rs` |
//! | makes one history, and tells records of equal data apart | `recording/assembly.rs` |
//! | judges the promises, and names the lines that each breach is about | `recording/judgement.rs` |
//! | tells a breach of a history that was not recorded in the same words | `recording/story.rs` |

mod assembly;
mod judgement;
mod story;
#[cfg(test)]
mod tests;
mod writing;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use tristream_client::recording::{Data, Event, FORMAT, Line, Note, Run};

pub use judgement::{Case, Judgement, Ruling, Settings, Story, judge};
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
}

impl Recording {
    /// Reads files. An error is one of form, and names its line.
    pub fn read(paths: &[PathBuf]) -> anyhow::Result<Recording> {
        let (mut files, mut torn) = (Vec::new(), 0);
        for (number, path) in paths.iter().enumerate() {
            let text = std::fs::read_to_string(path);
            let text = text.with_context(|| format!("cannot read {}", path.display()))?;
            let (lines, halves) = parse(number, path, &text)?;
            torn += halves;
            files.push(lines);
        }
        let stream = check(&files, paths)?;
        Ok(Recording { paths: paths.to_vec(), lines: merge(files), torn, stream })
    }

    /// All lines, in their order.
    pub fn lines(&self) -> impl Iterator<Item = &Line> {
        self.lines.iter().map(|place| &place.line)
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

fn parse(file: usize, path: &Path, text: &str) -> anyhow::Result<(Vec<Place>, usize)> {
    let (mut lines, mut half, mut torn) = (Vec::new(), None, 0);
    for (number, text) in (1..).zip(text.lines()) {
        if text.is_empty() {
            continue;
        }
        let line = match serde_json::from_str::<Line>(text) {
            Ok(line) => line,
            Err(error) if half.is_none() => {
                half = Some((number, error));
                continue;
            }
            Err(error) => bail!("{}:{number}: {error}", path.display()),
        };
        if let Some((number, error)) = half.take() {
            // A recorder was killed while it wrote this line. The next one ended the line before it began its own.
            ensure!(
                matches!(line.event, Event::Begin { .. }),
                "{}:{number}: {error}",
                path.display()
            );
            torn += 1;
        }
        lines.push(Place { file, number, line });
    }
    Ok((lines, torn + usize::from(half.is_some())))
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
                    "{}: {by} begins again: is a file named twice?",
                    at()
                );
                streams.insert(stream);
            }
            _ => ensure!(
                home.get(by) == Some(&place.file),
                "{}: {by} never began: no line `begin` of it stands before this one",
                at()
            ),
        }
    }
    let mut streams: Vec<&str> = streams.into_iter().collect();
    streams.sort_unstable();
    match streams[..] {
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
