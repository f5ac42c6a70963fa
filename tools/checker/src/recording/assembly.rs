//! Makes one history of the lines of several recordings, and refuses lines that contradict each
//! other.
//!
//! Invariant: every recorder begins once, in one file, and all are of one stream.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tristream_client::domain::HashKeyRange;
use tristream_client::recording::{Event, FORMAT, Note, Shard};

use super::parsing::{Entry, Invoke, Says};
use super::{Application, LineNumber, Margin, Recorder, Recording, identity, matching};
use crate::history::{Aside, Fact, History, Intent, Map, Name, RecordId, ShardSeen};

/// A recording whose lines are still coming in.
pub(super) struct Assembly {
    recording: Recording,
    /// By recorder and number.
    ids: Map<(Name, u64), RecordId>,
    streams: BTreeSet<String>,
    /// When the stream was created, by each note that says so.
    creations: Vec<(LineNumber, u64)>,
}

/// What all lines have.
#[derive(Clone, Copy)]
struct Head {
    line: LineNumber,
    at_ms: u64,
    by: Name,
}

impl Assembly {
    pub(super) fn new(paths: &[PathBuf]) -> Assembly {
        let recording = Recording {
            paths: paths.to_vec(),
            history: History::recorded(Duration::MAX),
            line_numbers: Vec::new(),
            margins: Vec::new(),
            began_ms: u64::MAX,
            recorders: Map::default(),
            unexplained: matching::Unexplained::default(),
            torn: 0,
            stream: String::new(),
            testimony: None,
        };
        Assembly { recording, ids: Map::default(), streams: BTreeSet::new(), creations: Vec::new() }
    }

    pub(super) fn add(&mut self, Entry { line, at_ms, by, says }: Entry) -> anyhow::Result<()> {
        let head = Head { line, at_ms, by };
        let fact = self.take(head, says).with_context(|| line.among(&self.recording.paths))?;

        let recording = &mut self.recording;
        recording.began_ms = at_ms.min(recording.began_ms);
        if let Some(fact) = fact {
            recording.history.push_fact(line.file, at_ms, fact);
            recording.line_numbers.push(line.number);
        }
        Ok(())
    }

    pub(super) fn finish(self, torn: usize) -> anyhow::Result<Recording> {
        let stream = self.only_stream()?;
        let Assembly { recording, ids, creations, .. } = self;
        drop(ids);

        let mut recording = Recording { stream, torn, ..recording };
        let began_ms = recording.began_ms;
        recording.history.count_from(began_ms);
        recording.margins.iter_mut().for_each(|margin| margin.at_ms -= began_ms);
        recording.recorders.values_mut().for_each(|recorder| recorder.last_ms -= began_ms);

        identity::check(&recording, &creations)?;
        recording.unexplained = matching::match_reads(&mut recording.history);
        Ok(recording)
    }

    fn only_stream(&self) -> anyhow::Result<String> {
        let paths = self.recording.paths.iter().map(|path| path.display().to_string());
        let paths = Vec::from_iter(paths).join(", ");
        match Vec::from_iter(&self.streams)[..] {
            [] if self.recording.recorders.is_empty() => bail!("nothing is recorded in {paths}"),
            [] => bail!("no stream is named in {paths}: add the files of the application"),
            [one] => Ok(one.clone()),
            [one, other, ..] => {
                bail!("these are of several streams ({one}, {other}): judge each by itself")
            }
        }
    }

    /// Returns the event of the history, if the line is one.
    fn take(&mut self, head: Head, says: Says) -> anyhow::Result<Option<Fact>> {
        let by = head.by;
        self.admit(head, &says)?;

        let history = &mut self.recording.history;
        let id = |record: u64| {
            self.ids.get(&(by, record)).copied().with_context(|| {
                format!("record {record} of {by} was never sent: write its `invoke` first")
            })
        };
        Ok(Some(match says {
            Says::Invoke(invoke) => Fact::Sent(self.invoke(by, invoke)?),
            Says::Again { record } => Fact::SentAgain(id(record)?),
            Says::Ok { record, position } => {
                Fact::Acked(id(record)?, history.intern_place(position))
            }
            Says::Refused { record, why } => {
                Fact::Refused(id(record)?, history.intern_reason(&why))
            }
            Says::Unknown { record, why } => {
                Fact::Unknown(id(record)?, history.intern_reason(&why))
            }
            Says::Observed { position, key, data } => {
                ensure!(history.beginning_of(by).is_some(), "{by} reads without a line `reading`");
                Fact::Read(by, history.intern_sighting(position, &key, &data))
            }
            Says::Processed(position) => Fact::Processed(by, history.intern_place(position)),
            Says::Checkpoint(position) => Fact::Checkpoint(by, history.intern_place(position)),
            Says::Start { .. } => return Ok(None),
            Says::Other(event) => return self.take_other(head, *event),
        }))
    }

    /// Checks that the recorder of a line has begun in its file, or begins with it.
    fn admit(&mut self, head: Head, says: &Says) -> anyhow::Result<()> {
        let Head { line, at_ms, by } = head;
        match says {
            Says::Start { stream, program, group } => {
                let application = Application {
                    group: group.unwrap_or(*program),
                    is_consumer: group.is_some(),
                    after: self.recording.line_numbers.len(),
                };
                self.begin(head, stream, Some(application))
            }
            Says::Other(event) if let Event::Begin { format, stream } = &**event => {
                ensure!(*format <= FORMAT, "format {format} is not known here");
                self.begin(head, stream, None)
            }
            _ => {
                let recorder = self.recording.recorders.get_mut(&by);
                let Some(recorder) = recorder.filter(|recorder| recorder.file == line.file) else {
                    bail!(
                        "{by} never began: its first line in this file must be a `start` or `begin`"
                    )
                };
                recorder.last_ms = at_ms.max(recorder.last_ms);
                Ok(())
            }
        }
    }

    fn begin(
        &mut self,
        Head { line, at_ms, by }: Head,
        stream: &str,
        application: Option<Application>,
    ) -> anyhow::Result<()> {
        let recorder = Recorder { file: line.file, last_ms: at_ms, application };
        ensure!(
            self.recording.recorders.insert(by, recorder).is_none(),
            "{by} begins again: is a file named twice, or do two files use this name?"
        );

        // A recording of faults alone names no stream.
        if !stream.is_empty() {
            self.streams.insert(stream.to_owned());
        }
        Ok(())
    }

    fn invoke(&mut self, by: Name, invoke: Invoke) -> anyhow::Result<RecordId> {
        let Invoke { record, key, hash, late_ms, follows_in_call, data } = invoke;
        let history = &mut self.recording.history;
        let intent = Intent { key: key.as_deref(), hash: hash.map(|hash| *hash), data: &data };

        if let Some(&id) = self.ids.get(&(by, record)) {
            let known = history.intent(id);
            let is_same = known.key == intent.key && known.data == intent.data;
            ensure!(is_same, "record {record} is sent again with other contents");
            return Ok(id);
        }

        let id = history.add_record(by, record, intent);
        history.note_lateness(id, late_ms);
        history.note_follows_in_call(id, follows_in_call);
        self.ids.insert((by, record), id);
        Ok(id)
    }

    fn take_other(&mut self, head: Head, event: Event) -> anyhow::Result<Option<Fact>> {
        let Head { line, at_ms, by } = head;
        let Recording { history, line_numbers, margins, .. } = &mut self.recording;
        let after = line_numbers.len();
        let notes = history.asides.len();
        let beginning = history.beginning_of(by);

        match event {
            Event::Reading { from_oldest } => {
                ensure!(beginning.is_none(), "{by} begins to read twice");
                history.reading_begins(by, at_ms, from_oldest);
                margins.push(Margin { after, notes, line, at_ms, by, event });
            }
            Event::Fault { .. } => margins.push(Margin { after, notes, line, at_ms, by, event }),
            Event::ObservedAll { shard } => {
                let Some(beginning) = beginning else {
                    bail!("{by} reads without a line `reading`")
                };
                let from_oldest = beginning.from_oldest;
                ensure!(from_oldest, "{by} cannot have read all: it did not begin at the oldest");
                return Ok(Some(Fact::ReadAll(by, shard.into())));
            }
            Event::Shards { shards } => {
                let shards = shards.iter().map(seen).collect::<anyhow::Result<_>>()?;
                return Ok(Some(Fact::Map(history.add_listing(shards))));
            }
            Event::Note(note) => {
                if let Note::Stream { created_ms } = note {
                    self.creations.push((line, created_ms));
                }
                let at = Duration::from_millis(at_ms);
                history.asides.push(Aside { after, at, by: by.as_str(), note });
            }
            _ => {}
        }
        Ok(None)
    }
}

fn seen(shard: &Shard) -> anyhow::Result<ShardSeen> {
    let [first, last] = &shard.range;
    let (Ok(first), Ok(last)) = (first.parse(), last.parse()) else {
        bail!("{:?} is no range of hash keys", shard.range);
    };
    Ok(ShardSeen {
        shard: shard.shard.clone(),
        range: HashKeyRange { first, last },
        parents: shard.parents.clone(),
        open: shard.open,
    })
}
