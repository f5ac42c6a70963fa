//! A call to the leader of the queues, and its reply. Nodes exchange them as protobuf, so fields
//! are only ever added.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::{Message, Oneof};
use tristream_proto::domain::{PartitionKey, SequenceNumber, StoredRecord, Timestamp};
use tristream_queues::{Action, Counts, Delivery, Handle, Place};
use tristream_state::metadata::Queue;

use super::Error;

/// Without a queue, it asks for the counts. Without entries, it is a receive.
#[derive(Message)]
pub(super) struct Call {
    /// The metadata entry that the caller has applied.
    #[prost(uint64, tag = "1")]
    pub(super) view: u64,
    #[prost(fixed64, optional, tag = "2")]
    pub(super) queue: Option<u64>,
    #[prost(message, repeated, tag = "3")]
    pub(super) entries: Vec<Entry>,
    #[prost(bool, tag = "4")]
    pub(super) is_dead: bool,
    #[prost(uint32, tag = "5")]
    pub(super) limit: u32,
    #[prost(uint32, tag = "6")]
    pub(super) wait_ms: u32,
    #[prost(uint32, optional, tag = "7")]
    pub(super) visibility_seconds: Option<u32>,
}

impl Call {
    pub(super) fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms.into())
    }

    /// Only acknowledgments are retried among the changes. For any other, the first attempt could
    /// arrive after a later call, or make the receipt handle stale.
    pub(super) fn is_repeatable(&self) -> bool {
        self.entries.iter().all(|entry| entry.action() == Action::Acknowledge)
    }
}

#[derive(Clone, Copy, Message)]
pub(super) struct Entry {
    #[prost(message, required, tag = "1")]
    pub(super) handle: Handle,
    #[prost(uint32, optional, tag = "2")]
    hide_seconds: Option<u32>,
    #[prost(bool, tag = "3")]
    restores: bool,
}

impl Entry {
    pub(super) fn new(handle: Handle, action: Action) -> Entry {
        let hide_seconds = if let Action::Hide { seconds } = action { Some(seconds) } else { None };
        Entry { handle, hide_seconds, restores: action == Action::Restore }
    }

    pub(super) fn action(&self) -> Action {
        match self.hide_seconds {
            Some(seconds) => Action::Hide { seconds },
            None if self.restores => Action::Restore,
            None => Action::Acknowledge,
        }
    }
}

#[derive(Message)]
pub(super) struct Reply {
    #[prost(message, repeated, tag = "1")]
    pub(super) delivered: Vec<Delivered>,
    /// Whether each entry of the call was accepted.
    #[prost(bool, repeated, tag = "2")]
    pub(super) accepted: Vec<bool>,
    #[prost(btree_map = "fixed64, message", tag = "3")]
    pub(super) counts: BTreeMap<u64, Counts>,
    #[prost(oneof = "Obstacle", tags = "4, 5, 6, 7")]
    pub(super) obstacle: Option<Obstacle>,
}

/// Why a call has had no effect.
#[derive(Clone, Oneof)]
pub(super) enum Obstacle {
    #[prost(message, tag = "4")]
    Deleted(()),
    #[prost(message, tag = "5")]
    Full(()),
    #[prost(string, tag = "6")]
    KeyRefused(String),
    #[prost(string, tag = "7")]
    Unreadable(String),
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Obstacle {
        match error {
            Error::KeyRefused(why) => Obstacle::KeyRefused(why),
            Error::Unavailable(why) => Obstacle::Unreadable(why),
            other => Obstacle::Unreadable(other.to_string()),
        }
    }
}

impl Reply {
    /// Whether a long poll need not wait any longer.
    pub(super) fn is_final(&self) -> bool {
        matches!(self.obstacle, Some(Obstacle::Deleted(()) | Obstacle::KeyRefused(_)))
    }

    pub(super) fn checked(self, queue: &Queue) -> Result<Reply, Error> {
        Err(match self.obstacle {
            None => return Ok(self),
            Some(Obstacle::Deleted(())) => Error::StreamNotFound(queue.stream.clone()),
            Some(Obstacle::Full(())) => Error::Throttled(full(&queue.name)),
            Some(Obstacle::KeyRefused(why)) => Error::KeyRefused(why),
            Some(Obstacle::Unreadable(why)) => Error::Unavailable(why),
        })
    }
}

pub(super) fn full(name: &str) -> String {
    format!(
        "queue {name} has reached a limit on unacknowledged records, and delivers no new ones until records or dead letters are acknowledged"
    )
}

#[derive(Message)]
pub(super) struct Delivered {
    #[prost(message, required, tag = "1")]
    pub(super) place: Place,
    #[prost(message, required, tag = "2")]
    pub(super) delivery: Delivery,
    #[prost(uint64, tag = "3")]
    creation_second: u64,
    #[prost(uint64, tag = "4")]
    arrival_ms: u64,
    #[prost(string, tag = "5")]
    partition_key: String,
    #[prost(bytes = "bytes", tag = "6")]
    data: Bytes,
}

impl Delivered {
    pub(super) fn new(record: StoredRecord, delivery: Delivery) -> Delivered {
        Delivered {
            place: record.sequence_number.into(),
            delivery,
            creation_second: record.sequence_number.creation_second,
            arrival_ms: record.arrival.0,
            partition_key: record.partition_key.as_str().to_owned(),
            data: record.data,
        }
    }

    pub(super) fn record(&self) -> Result<StoredRecord, Error> {
        let arrival = Timestamp(self.arrival_ms);
        let sequence_number = SequenceNumber {
            creation_second: self.creation_second,
            shard: self.place.shard.into(),
            counter: self.place.counter,
            record_second: arrival.seconds(),
        };
        let invalid = || Error::Unknown("the leader sent an invalid partition key".to_owned());
        let partition_key =
            PartitionKey::or_absent(self.partition_key.as_str()).ok_or_else(invalid)?;
        Ok(StoredRecord { sequence_number, arrival, partition_key, data: self.data.clone() })
    }
}
