//! Writes the witnessed puts as a recording, by which the promises of the cluster are judged. Its
//! records are those that are stored, and not the user records in aggregates.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};

use bytes::Bytes;
use tristream_checker::recording::trial::testimony::{Content, Outcome};
use tristream_cli::when;
use tristream_client::recording::{Data, Event, FORMAT, Line};

const BY: &str = "witness";

pub(super) struct PutLines {
    file: File,
    next: u64,
    /// The number of the first record of each call of an SDK, by its ID and its data.
    calls: HashMap<(String, Vec<Bytes>), u64>,
}

impl PutLines {
    pub(super) fn new(file: File, stream: &str) -> io::Result<PutLines> {
        let mut lines = PutLines { file, next: 1, calls: HashMap::new() };
        lines.write([Event::Begin { format: FORMAT, stream: stream.to_owned() }])?;
        Ok(lines)
    }

    /// The number of the first record of a request. A retry has the same records again.
    pub(super) fn number(&mut self, invocation: Option<&str>, sent: &[Content]) -> u64 {
        let mut first = self.next;
        if let Some(invocation) = invocation {
            let parts = sent.iter().flat_map(|it| [it.key.clone().into(), it.data.clone()]);
            first = *self.calls.entry((invocation.to_owned(), parts.collect())).or_insert(first);
        }
        self.next += sent.len() as u64;
        first
    }

    pub(super) fn invoke(&mut self, first: u64, sent: &[Content]) -> io::Result<()> {
        self.write((first..).zip(sent).map(|(record, content)| Event::Invoke {
            record,
            key: Some(content.key.clone()).filter(|key| !key.is_empty()),
            hash_key: content.hash.map(|hash| hash.to_string()),
            late_ms: None,
            follows_in_call: false,
            data: Data::from(&content.data[..]),
        }))
    }

    pub(super) fn end(&mut self, first: u64, outcomes: &[Outcome]) -> io::Result<()> {
        self.write((first..).zip(outcomes).map(|(record, outcome)| match outcome {
            Outcome::Stored(at) => Event::Ok {
                record,
                shard: at.shard.to_string(),
                sequence_number: at.number.to_string(),
            },
            Outcome::Throttled => Event::Refused { record, why: "throttled".to_owned() },
            Outcome::Refused => Event::Refused { record, why: "refused".to_owned() },
            Outcome::InternalFailure => {
                Event::Unknown { record, why: "InternalFailure".to_owned() }
            }
            Outcome::Unknown => Event::Unknown { record, why: "no result".to_owned() },
        }))
    }

    fn write(&mut self, events: impl IntoIterator<Item = Event>) -> io::Result<()> {
        let mut text = Vec::new();
        for event in events {
            Line { at_ms: when::now().0, by: BY.to_owned(), event }.append_to(&mut text)?;
        }
        self.file.write_all(&text)
    }
}
