//! Writes a history as a recording.
//!
//! Invariant: lines are in the order of the history's events, and each recorder begins before its
//! first one. Must not judge.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use tristream_client::recording::{Data, Event, FORMAT, Line, Note, Shard};

use crate::history::{self, Aside, CLIENTS, History, LAB};

/// The begin or end of a fault, beside a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultNote {
    /// How many events of the history had happened.
    pub after: usize,
    /// When, since the history began.
    pub at: Duration,
    /// In words.
    pub what: String,
}

/// The source of faults in a recording that is written from a history.
const FAULT_SOURCE: &str = "chaos";

/// Writes a history as a recording by one recorder per reader and per producer. `begun_ms` is when
/// the history began.
pub fn write(
    history: &History,
    stream: &str,
    begun_ms: u64,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    write_with_faults(history, &[], stream, begun_ms, out)
}

/// The same, with the faults, by rising place.
pub fn write_with_faults(
    history: &History,
    fault_notes: &[FaultNote],
    stream: &str,
    begun_ms: u64,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    write_lines(history, fault_notes, stream, begun_ms, out)
}

/// Not generic, so that it is optimized with this crate, whichever calls it.
fn write_lines(
    history: &History,
    fault_notes: &[FaultNote],
    stream: &str,
    begun_ms: u64,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut known: HashSet<&str> = HashSet::new();
    let mut tell = |at: Duration, by, event: Event| -> anyhow::Result<()> {
        let at_ms = begun_ms + u64::try_from(at.as_millis())?;
        let mut line = |event| -> anyhow::Result<()> {
            serde_json::to_writer(&mut *out, &Line { at_ms, by: str::to_owned(by), event })?;
            out.write_all(b"\n")?;
            Ok(())
        };

        if known.insert(by) {
            line(Event::Begin { format: FORMAT, stream: stream.to_owned() })?;
            if matches!(event, Event::Observed { .. } | Event::ObservedAll { .. }) {
                line(Event::Reading { from_oldest: true })?;
            }
        }
        line(event)
    };

    let faults = fault_notes.iter().map(|FaultNote { after, at, what }| {
        (*after, *at, FAULT_SOURCE, Event::Fault { what: what.clone() })
    });
    let notes = history.asides().iter();
    let notes =
        notes.map(|Aside { after, at, by, note }| (*after, *at, *by, Event::Note(note.clone())));
    let mut beside: Vec<_> = faults.chain(notes).collect();
    beside.sort_by_key(|(after, at, ..)| (*after, *at));
    let mut beside = beside.into_iter().peekable();

    for (place, (at, event)) in history.timed().enumerate() {
        while let Some((_, at, by, event)) = beside.next_if(|(after, ..)| *after <= place) {
            tell(at, by, event)?;
        }
        tell(at, recorder(history, event), written(history, place, event))?;
    }
    beside.try_for_each(|(_, at, by, event)| tell(at, by, event))
}

/// Adds notes about the whole run to the recording of a history that has notes. They get the time
/// of its first line.
pub fn append(path: &Path, notes: impl IntoIterator<Item = Note>) -> anyhow::Result<()> {
    ensure!(path.is_file(), "{} is no file", path.display());
    let mut file = File::options().read(true).append(true).open(path)?;
    let first = BufReader::new(&file).lines().next().context("nothing was recorded")??;
    let Line { at_ms, .. } = serde_json::from_str(&first)?;
    for note in notes {
        let line = Line { at_ms, by: LAB.to_owned(), event: Event::Note(note) };
        writeln!(file, "{}", serde_json::to_string(&line)?)?;
    }
    Ok(())
}

fn recorder<'a>(history: &'a History, event: &history::Event) -> &'a str {
    use history::Event::{Acked, Map, Read, ReadAll, Refused, Sent, SentAgain, Unknown};
    match event {
        Sent(id) | SentAgain(id) | Acked(id, _) | Refused(id) | Unknown(id) => history.sender(*id),
        Read(reader, _) | ReadAll(reader, _) => reader,
        Map(_) => CLIENTS,
    }
}

/// The event at this place of the history, as a recording has it.
pub(super) fn written(history: &History, place: usize, event: &history::Event) -> Event {
    let why = || history.why(place).to_owned();
    let number = |id: &history::RecordId| id.0 as u64;

    match event {
        history::Event::Sent(id) => {
            let intent = history.intent(*id);
            Event::Invoke {
                record: number(id),
                key: intent.key.clone(),
                hash_key: intent.hash.map(|hash| hash.to_string()),
                data: Data::from(&intent.data[..]),
            }
        }
        history::Event::SentAgain(id) => Event::Again { record: number(id) },
        history::Event::Acked(id, position) => Event::Ok {
            record: number(id),
            shard: position.shard.clone(),
            sequence_number: position.number.to_string(),
        },
        history::Event::Refused(id) => Event::Refused { record: number(id), why: why() },
        history::Event::Unknown(id) => Event::Unknown { record: number(id), why: why() },
        history::Event::Read(_, stored) => Event::Observed {
            shard: stored.position.shard.clone(),
            sequence_number: stored.position.number.to_string(),
            key: stored.key.clone(),
            data: Data::from(&stored.data[..]),
        },
        history::Event::ReadAll(_, shard) => Event::ObservedAll { shard: shard.clone() },
        history::Event::Map(map) => {
            let shard = |seen: &history::ShardSeen| Shard {
                shard: seen.shard.clone(),
                range: [seen.range.first, seen.range.last].map(|key| key.to_string()),
                parents: seen.parents.clone(),
                open: seen.open,
            };
            Event::Shards { shards: map.iter().map(shard).collect() }
        }
    }
}
