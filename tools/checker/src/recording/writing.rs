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

use crate::history::{Aside, CLIENTS, Fact, History, LAB, RecordId, ShardSeen};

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

    for (index, (at_ms, fact)) in history.timed().enumerate() {
        while let Some((_, at, by, event)) = beside.next_if(|(after, ..)| *after <= index) {
            tell(at, by, event)?;
        }
        if let Some(event) = written(history, fact) {
            tell(Duration::from_millis(at_ms), recorder(history, fact), event)?;
        }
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

pub(super) fn recorder(history: &History, fact: Fact) -> &'static str {
    match fact {
        Fact::Read(reader, _) | Fact::Passed(reader, _) | Fact::ReadAll(reader, _) => {
            reader.as_str()
        }
        _ => fact.put().map_or(CLIENTS, |id| history[id].sender.as_str()),
    }
}

/// An event as a recording has it; none if only applications write it.
pub(super) fn written(history: &History, fact: Fact) -> Option<Event> {
    let number = |id: RecordId| history[id].number;
    Some(match fact {
        Fact::Sent(id) => {
            let intent = history.intent(id);
            Event::Invoke {
                record: number(id),
                key: intent.key.map(str::to_owned),
                hash_key: intent.hash.map(|hash| hash.to_string()),
                late_ms: Some(history[id].late_ms).filter(|ms| *ms > 0),
                follows_in_call: history[id].follows_in_call,
                data: Data::from(intent.data),
            }
        }
        Fact::SentAgain(id) => Event::Again { record: number(id) },
        Fact::Acked(id, place) => Event::Ok {
            record: number(id),
            shard: history[place].shard.to_string(),
            sequence_number: history[place].number.to_string(),
        },
        Fact::Refused(id, why) => Event::Refused { record: number(id), why: history[why].into() },
        Fact::Unknown(id, why) => Event::Unknown { record: number(id), why: history[why].into() },
        Fact::Read(_, seen) | Fact::Passed(_, seen) => Event::Observed {
            shard: history.position(seen).shard.to_string(),
            sequence_number: history.position(seen).number.to_string(),
            key: history[history[seen].key].to_owned(),
            data: Data::from(&history[history[seen].data]),
        },
        Fact::ReadAll(_, shard) => Event::ObservedAll { shard: shard.to_string() },
        Fact::Map(listing) => {
            Event::Shards { shards: history[listing].iter().map(shard).collect() }
        }
        Fact::Processed(..) | Fact::Checkpoint(..) => return None,
    })
}

fn shard(seen: &ShardSeen) -> Shard {
    Shard {
        shard: seen.shard.clone(),
        range: [seen.range.first, seen.range.last].map(|key| key.to_string()),
        parents: seen.parents.clone(),
        open: seen.open,
    }
}
