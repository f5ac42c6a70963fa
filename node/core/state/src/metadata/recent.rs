//! What the metadata remembers of the last minutes: the streams that were deleted, the calls that
//! have changed streams, and the retries that were answered without a change.
//!
//! Pure. Invariant: entries are forgotten by the times in commands, so all replicas forget alike.
//! Must not know what a change does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_proto::domain::{CallId, StreamName, Timestamp};

use super::{Attempt, Stream};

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
    /// Oldest first. They have a limit of their own, so that refusals displace no done call.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    ended: VecDeque<EndedAttempt>,
}

/// A call whose change has taken effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DoneCall {
    id: CallId,
    at: Timestamp,
    /// The open shards that the stream had before the change.
    pub open_shards: usize,
    /// A retry has made the change, and the first attempt may still be on its way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) awaits_first_attempt: bool,
}

/// A request that was answered without a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct EndedAttempt {
    id: CallId,
    at: Timestamp,
    number: Option<u32>,
}

impl Recent {
    pub(super) fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.calls.is_empty() && self.ended.is_empty()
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

    pub(super) fn note_call(&mut self, attempt: Attempt, now: Timestamp, open_shards: usize) {
        let has_seen_first = self.ended_numbers(attempt.call, now).contains(&Some(1));
        let awaits_first_attempt = attempt.is_retry && attempt.number.is_some() && !has_seen_first;

        make_room(&mut self.calls, now, |call| call.at);
        self.calls.push_back(DoneCall {
            id: attempt.call,
            at: now,
            open_shards,
            awaits_first_attempt,
        });
    }

    pub(super) fn note_first_attempt(&mut self, id: CallId) {
        for call in self.calls.iter_mut().filter(|call| call.id == id) {
            call.awaits_first_attempt = false;
        }
    }

    /// Whether a later request of the same call has been answered without a change.
    pub(super) fn is_superseded(&self, attempt: Attempt, now: Timestamp) -> bool {
        let ended = self.ended_numbers(attempt.call, now);
        if attempt.has_unique_id {
            // Several requests may have the same number, or none, and any of them can be late.
            return ended.iter().any(|number| *number >= attempt.number);
        }

        // Each number arrives once, so a second request with it belongs to a copy of the client.
        let is_earlier = ended.iter().any(|number| *number > attempt.number);
        is_earlier && !ended.contains(&attempt.number)
    }

    fn ended_numbers(&self, id: CallId, now: Timestamp) -> Vec<Option<u32>> {
        let is_of_call = |it: &&EndedAttempt| it.id == id && now.since(it.at) <= REMEMBERED;
        self.ended.iter().filter(is_of_call).map(|ended| ended.number).collect()
    }

    pub(super) fn note_ended(&mut self, attempt: Attempt, now: Timestamp) {
        make_room(&mut self.ended, now, |ended| ended.at);
        self.ended.push_back(EndedAttempt { id: attempt.call, at: now, number: attempt.number });
    }
}

/// Forgets the entries that are too old, and then the oldest one if no further one fits.
fn make_room<T>(entries: &mut VecDeque<T>, now: Timestamp, time_of: impl Fn(&T) -> Timestamp) {
    entries.retain(|entry| now.since(time_of(entry)) <= REMEMBERED);
    if entries.len() >= CALLS_MAX {
        entries.pop_front();
    }
}
