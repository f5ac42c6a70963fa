//! `--history`: records what `put` and `tail` do and see, for `tristream verify` and `report`.
//!
//! Invariant: a record is in the file before it is sent. If the file cannot be written, the command
//! ends, because an incomplete recording would show errors of the cluster that it did not make.

mod watch;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tristream_client::{Error, StreamDescription};
use tristream_proto::domain::{Effect, Record, SequenceNumber, StoredRecord, StreamName};
use tristream_proto::recording::{Data, Event, FORMAT, Line, Note, Run, Shard};

use super::endpoints::Endpoints;
use super::when;

/// How long a command waits to learn the leaders before it begins. A short command would else end
/// without them.
const FIRST_LOOK_MAX: Duration = Duration::from_millis(300);

/// A file to which the command appends lines.
pub(super) struct Recording {
    writer: Arc<Writer>,
    /// The lines about records that wait for [`Recording::flush`].
    unwritten: Vec<u8>,
    /// Ends with the recording.
    watch: JoinSet<anyhow::Result<()>>,
}

/// What the command and its watch share.
struct Writer {
    file: File,
    path: PathBuf,
    by: String,
}

impl Recording {
    /// Opens the file, which may hold other recordings of the stream. `what` names the command.
    fn open(path: &Path, what: &str, stream: &StreamName) -> anyhow::Result<Recording> {
        let by = format!("{what}-{:08x}", rand::random::<u32>());
        let file = append(path).with_context(|| format!("cannot record to {}", path.display()))?;
        let writer = Arc::new(Writer { file, path: path.to_owned(), by });
        writer.write(Event::Begin { format: FORMAT, stream: stream.to_string() })?;
        Ok(Recording { writer, unwritten: Vec::new(), watch: JoinSet::new() })
    }

    /// Opens the file if the user gave one, and watches the cluster for it.
    pub(super) async fn open_if(
        path: Option<&PathBuf>,
        what: &str,
        stream: &StreamName,
        endpoints: &Endpoints,
    ) -> anyhow::Result<Option<Recording>> {
        let Some(path) = path else { return Ok(None) };
        let mut recording = Recording::open(path, what, stream)?;
        let writer = recording.writer.clone();
        let kind = what.to_owned();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        writer.note(Note::Run(Run { kind, version, command: command_line(), ..Run::default() }))?;
        let endpoints = endpoints.clone();
        let stream = stream.clone();
        let (first_look, looked) = oneshot::channel();
        let watch = async move { watch::run(&writer, &endpoints, &stream, first_look).await };
        recording.watch.spawn(watch);
        let _ = tokio::time::timeout(FIRST_LOOK_MAX, looked).await;
        Ok(Some(recording))
    }

    pub(super) fn write(&mut self, event: Event) -> anyhow::Result<()> {
        self.add(event)?;
        self.flush()
    }

    fn add(&mut self, event: Event) -> anyhow::Result<()> {
        self.writer.encode(event, &mut self.unwritten)
    }

    /// How many bytes wait for [`Self::flush`].
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.unwritten.len()
    }

    /// Writes the lines about records, which are gathered because a write for each is slow.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        let written = self.writer.write_lines(&self.unwritten);
        self.unwritten.clear();
        written
    }

    /// The record will be sent after the next [`Self::flush`].
    pub(super) fn invoke(&mut self, number: u64, record: &Record) -> anyhow::Result<()> {
        self.add(Event::Invoke {
            record: number,
            key: Some(record.partition_key.as_str().to_owned()),
            hash_key: record.explicit_hash_key.map(|key| key.to_string()),
            late_ms: None,
            follows_in_call: false,
            data: Data::from(&record.data[..]),
        })
    }

    /// The outcome of a record is known.
    pub(super) fn outcome(
        &mut self,
        record: u64,
        outcome: &Result<SequenceNumber, Error>,
    ) -> anyhow::Result<()> {
        self.add(match outcome {
            Ok(number) => Event::Ok {
                record,
                shard: number.shard.to_string(),
                sequence_number: number.to_string(),
            },
            Err(error) => match error.effect() {
                Effect::None => Event::Refused { record, why: error.to_string() },
                Effect::Unknown => Event::Unknown { record, why: error.to_string() },
            },
        })
    }

    /// A record was read.
    pub(super) fn observed(&mut self, record: &StoredRecord) -> anyhow::Result<()> {
        self.add(Event::Observed {
            shard: record.sequence_number.shard.to_string(),
            sequence_number: record.sequence_number.to_string(),
            key: record.partition_key.as_str().to_owned(),
            data: Data::from(&record.data[..]),
        })
    }

    /// The shards of the stream, as a node describes them.
    pub(super) fn shards(&mut self, stream: &StreamDescription) -> anyhow::Result<()> {
        let shards = stream.map.shards().iter().map(Shard::from).collect();
        self.add(Event::Note(Note::Stream { created_ms: stream.created.0 }))?;
        self.write(Event::Shards { shards })
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        // A recording is complete without this line.
        let _ = self.write(Event::Note(Note::End));
    }
}

impl Writer {
    fn encode(&self, event: Event, lines: &mut Vec<u8>) -> anyhow::Result<()> {
        let line = Line { at_ms: when::now().0, by: self.by.clone(), event };
        Ok(line.append_to(lines)?)
    }

    fn write_lines(&self, lines: &[u8]) -> anyhow::Result<()> {
        // In one call, because the watch and other commands write to the same file.
        let written = (&self.file).write_all(lines);
        written.with_context(|| format!("cannot record to {}", self.path.display()))
    }

    fn write(&self, event: Event) -> anyhow::Result<()> {
        let mut line = Vec::new();
        self.encode(event, &mut line)?;
        self.write_lines(&line)
    }

    fn note(&self, note: Note) -> anyhow::Result<()> {
        self.write(Event::Note(note))
    }
}

/// This command, as a shell takes it.
fn command_line() -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=".contains(c);
    std::env::args_os().skip(1).fold(super::NAME.to_owned(), |line, word| {
        match word.to_string_lossy() {
            word if !word.is_empty() && word.chars().all(is_plain) => format!("{line} {word}"),
            word => format!("{line} '{}'", word.replace('\'', r"'\''")),
        }
    })
}

/// Opens the file to append lines. Ends an incomplete last line first, which a killed command may
/// have left.
fn append(path: &Path) -> io::Result<File> {
    let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
    if file.metadata()?.len() > 0 {
        let mut last = [0];
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{PartitionKey, ShardId};

    #[test]
    fn recordings_are_added_to_and_a_torn_line_is_closed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("history.jsonl");
        let stream: StreamName = "orders".parse().expect("a name");
        let record = Record {
            partition_key: PartitionKey::new("k").expect("a key"),
            explicit_hash_key: None,
            origin: None,
            data: b"a".as_slice().into(),
        };
        let mut first = Recording::open(&path, "put", &stream).expect("opened");
        first.invoke(1, &record).expect("written");
        let number = SequenceNumber::start_of(ShardId::from(3), 1_790_000_000);
        first.outcome(1, &Ok(number)).expect("written");
        first.flush().expect("written");
        (&first.writer.file).write_all(br#"{"at_ms":17,"by"#).expect("torn");
        let mut second = Recording::open(&path, "put", &stream).expect("opened");
        second.outcome(1, &Err(Error::Unknown("cut".to_owned()))).expect("written");
        second.outcome(2, &Err(Error::Throttled("full".to_owned()))).expect("written");
        second.flush().expect("written");
        assert_ne!(first.writer.by, second.writer.by);
        let text = std::fs::read_to_string(&path).expect("readable");
        let lines: Vec<Option<Line>> =
            text.lines().map(|line| serde_json::from_str(line).ok()).collect();
        let torn: Vec<bool> = lines.iter().map(Option::is_none).collect();
        assert_eq!(torn, [false, false, false, true, false, false, false]);
        let last: Vec<Event> = lines.into_iter().flatten().map(|line| line.event).collect();
        assert!(matches!(&last[4], Event::Unknown { record: 1, .. }), "{last:?}");
        assert!(matches!(&last[5], Event::Refused { record: 2, .. }), "{last:?}");
        assert!(
            matches!(&last[2], Event::Ok { sequence_number, .. } if *sequence_number == number.to_string())
        );
    }

    #[test]
    fn a_file_that_cannot_be_written_is_named() {
        let stream: StreamName = "orders".parse().expect("a name");
        let refused = Recording::open(Path::new("/nonexistent/x"), "put", &stream);
        let text = format!("{:#}", refused.err().expect("no such directory"));
        assert!(text.contains("/nonexistent/x"), "{text}");
    }
}
