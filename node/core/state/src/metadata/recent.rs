//! What the metadata remembers of the last minutes: the streams that were deleted, and the calls
//! that have changed streams.
//!
//! Pure. Invariant: entries are forgotten by the times in commands, so all replicas forget alike.
//! Must not know what a change does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_proto::domain::{CallId, StreamName, Timestamp};

use super::Stream;

/// Longer than an SDK retries, and than the clocks of two nodes differ.
const REMEMBERED: Duration = Duration::from_secs(10 * 60);
/// Beyond this, the oldest calls are forgotten early.
const CALLS_MAX: usize = 4_096;

/// A part of the metadata's checkpoint: fields are only ever added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recent {
    /// For each deleted stream, the latest creation second of its shards.
    deleted: BTreeMap<StreamName, u64>,
    /// Oldest first.
    calls: VecDeque<DoneCall>,
}

/// A call whose change has taken effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DoneCall {
    id: CallId,
    at: Timestamp,
    /// The open shards that the stream had before the change.
    pub open_shards: usize,
}

impl Recent {
    pub(super) fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.calls.is_empty()
    }

    pub(super) fn note_deleted(&mut self, stream: &Stream) {
        let last_second = stream.all_shards().map(|shard| shard.creation_second).max();
        self.deleted.insert(stream.name.clone(), last_second.unwrap_or_default());
    }

    /// The earliest creation second that a new stream of this name can have.
    pub fn first_free_second(&self, name: &StreamName) -> u64 {
        self.deleted.get(name).map_or(0, |used| used + 1)
    }

    /// The creation second of a new stream's shards: `wanted`, unless its predecessor has used that
    /// or a later one. Only this second distinguishes the sequence numbers of the two.
    pub(super) fn take_creation_second(&mut self, name: &StreamName, wanted: u64) -> u64 {
        self.deleted.retain(|_, second| *second + REMEMBERED.as_secs() >= wanted);
        let second = wanted.max(self.first_free_second(name));
        self.deleted.remove(name);
        second
    }

    /// The call of this ID, if it has made its change shortly before `now`.
    pub fn call(&self, id: CallId, now: Timestamp) -> Option<&DoneCall> {
        self.calls.iter().rfind(|call| call.id == id && now.since(call.at) <= REMEMBERED)
    }

    pub(super) fn note_call(&mut self, id: CallId, now: Timestamp, open_shards: usize) {
        self.calls.retain(|call| now.since(call.at) <= REMEMBERED);
        if self.calls.len() >= CALLS_MAX {
            self.calls.pop_front();
        }
        self.calls.push_back(DoneCall { id, at: now, open_shards });
    }
}
