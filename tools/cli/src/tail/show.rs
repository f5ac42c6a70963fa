//! Turns a stored record into the lines that `tristream tail` prints, and into notes about
//! aggregated records.
//!
//! Pure. Invariant: without `--unpack`, every stored record is exactly one line. Must not know
//! where output goes.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;
use tristream_client::{Aggregate, BatchId, UserRecord};
use tristream_proto::domain::{HashKeyRange, StoredRecord};

use super::Args;
use crate::screen::{Colours, harmless};
use crate::when;

pub(super) enum Output {
    /// For standard output.
    Line(Vec<u8>),
    /// For standard error.
    Note(String),
}

pub(super) struct Show {
    style: Style,
    unpack: bool,
    /// Whether the user was told about `--unpack`.
    has_hinted: bool,
    /// The batch to which the records belong, in a consumer group.
    pub(super) batch: Option<BatchId>,
}

enum Style {
    Text(Colours),
    Json,
    Raw,
}

impl Show {
    pub(super) fn of(args: &Args) -> Show {
        let style = match (args.json, args.raw) {
            (true, _) => Style::Json,
            (false, true) => Style::Raw,
            (false, false) => Style::Text(Colours::of_stdout()),
        };
        Show { style, unpack: args.unpack, has_hinted: false, batch: None }
    }

    /// Passes the output for a record to `emit`. `range` is the hash key range of its shard.
    pub(super) fn record(
        &mut self,
        record: &StoredRecord,
        range: HashKeyRange,
        mut emit: impl FnMut(Output) -> io::Result<()>,
    ) -> io::Result<()> {
        let number = record.sequence_number;
        let parsed =
            if self.unpack || !self.has_hinted { Aggregate::parse(record) } else { Ok(None) };
        match parsed {
            Ok(Some(_)) if !self.unpack => {
                self.has_hinted = true;
                let hint = "this stream has aggregated records of the Kinesis Producer Library; \
                            add --unpack to print the user records in them";
                emit(Output::Note(hint.to_owned()))?;
            }
            Ok(Some(aggregate)) if aggregate.belongs_to(range) => {
                return aggregate
                    .user_records()
                    .try_for_each(|it| emit(Output::Line(self.line(&it))));
            }
            Ok(Some(aggregate)) => {
                return emit(Output::Note(format!(
                    "skipped the {} user records of {number}, as the KCL does, because not all of \
                     their keys belong to {}; the KPL puts such records again",
                    aggregate.count(),
                    number.shard
                )));
            }
            Err(why) if self.unpack => emit(Output::Note(format!(
                "record {number} begins like an aggregated record, but {why}; it is printed whole"
            )))?,
            _ => {}
        }
        emit(Output::Line(self.line(&record.into())))
    }

    fn line(&self, record: &UserRecord) -> Vec<u8> {
        let shard = record.sequence_number.shard;
        let key = record.partition_key.as_str();

        match self.style {
            Style::Raw => record.data.to_vec(),
            Style::Json => {
                let mut line = json!({
                    "shard": shard.to_string(),
                    "sequence_number": record.sequence_number.to_string(),
                    "arrival": when::show(record.arrival),
                    "arrival_ms": record.arrival.0,
                    "partition_key": key,
                });
                if let Some(batch) = self.batch {
                    line["batch"] = batch.to_string().into();
                }
                if self.unpack {
                    line["aggregated"] = record.aggregated.into();
                    line["subsequence_number"] = record.subsequence_number.into();
                }
                if let Some(hash_key) = record.explicit_hash_key {
                    line["explicit_hash_key"] = hash_key.to_string().into();
                }

                match std::str::from_utf8(&record.data) {
                    Ok(text) => line["data"] = text.into(),
                    Err(_) => line["data_base64"] = BASE64.encode(&record.data).into(),
                }
                line.to_string().into_bytes()
            }

            Style::Text(colours) => {
                let data = match std::str::from_utf8(&record.data) {
                    Ok(text) => harmless(text),
                    Err(_) => record.data.escape_ascii().to_string(),
                };

                let mut head = format!("{} {:>4}", when::show(record.arrival), shard.index());
                if record.aggregated {
                    head += &format!(" {:>4}", record.subsequence_number);
                } else if self.unpack {
                    head += "    -";
                }
                let head = colours.dim(&head);
                let key = colours.bold(&harmless(key));
                format!("{head} {key} {data}").into_bytes()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::{PartitionKey, SequenceNumber, ShardId, Timestamp};

    use super::*;

    fn record(data: &[u8]) -> StoredRecord {
        StoredRecord {
            sequence_number: SequenceNumber::start_of(ShardId::from(2), 1_790_000_000),
            arrival: Timestamp(1_795_255_200_123),
            partition_key: PartitionKey::new("k\u{1b}").expect("a key"),
            data: data.to_vec().into(),
        }
    }

    fn line(style: Style, data: &[u8]) -> Vec<u8> {
        Show { style, unpack: false, has_hinted: false, batch: None }.line(&(&record(data)).into())
    }

    #[test]
    fn records_are_shown_three_ways() {
        let text = line(Style::Text(Colours::off()), b"a\x1b");
        assert_eq!(
            String::from_utf8_lossy(&text),
            "2026-11-21T10:00:00.123Z    2 k\\u{1b} a\\u{1b}"
        );
        assert!(line(Style::Text(Colours::on()), b"a").starts_with(b"\x1b[2m"));
        assert_eq!(line(Style::Raw, b"\xff\x1b"), b"\xff\x1b");
        let json = |data: &[u8]| {
            serde_json::from_slice::<serde_json::Value>(&line(Style::Json, data)).expect("JSON")
        };
        assert_eq!(json(b"a")["data"], "a");
        assert_eq!(json(b"\xff")["data_base64"], "/w==");
        assert_eq!(json(b"")["sequence_number"], record(b"").sequence_number.to_string());
        assert_eq!(json(b"a").as_object().map(serde_json::Map::len), Some(6));
    }
}
