//! The entries that were proposed and have no outcome yet, and the puts and records that they contain.
//!
//! Invariant: an entry never contains a record twice, nor one that an earlier entry of the term contains. Must not know
//! Raft or time.

use std::collections::{BTreeMap, HashMap, HashSet, hash_map};

use bytes::Bytes;
use tristream_base::metrics::traffic::Samples;
use tristream_proto::domain::{Batch, Origin, Record, SequenceNumber, Timestamp};

use super::control::{Step, StepReply};
use super::early::Early;
use super::pending::PendingPut;
use super::{Answer, Reply};
use crate::shard::keys::Cipher;
use crate::shard::queue::Put;
use crate::shard::{AppendError, command};

/// For each record of a put, its sequence number if it was stored before. `None` if none was, as in most puts.
pub(super) type Known = Option<Vec<Option<SequenceNumber>>>;

/// An entry that was proposed and has no outcome yet.
pub(super) struct Proposed {
    /// Rises with every entry.
    pub(super) id: u64,
    /// The term in which it was proposed.
    pub(super) term: u64,
    pub(super) content: Content,
}

/// The content of an entry.
pub(super) enum Content {
    Puts(Entry),
    Step(Step, StepReply),
}

/// An entry of records.
pub(super) struct Entry {
    pub(super) arrival: Timestamp,
    pub(super) count: u32,
    /// The cost of all its puts, as the queue counts it.
    pub(super) cost_bytes: usize,
    pub(super) put_count: usize,
    /// For the metrics: how many new records each put has, and how many bytes.
    pub(super) incoming: (Samples, Samples),
    /// How many records were answered without being stored again.
    pub(super) repeated: usize,
    /// Set if its puts may be answered before it is committed.
    pub(super) early: Option<Early>,
    unanswered: Vec<PutInEntry>,
}

impl Entry {
    /// Answers its puts, in order, unless they were answered before. `first`: the number of its first record.
    pub(super) fn answer(&mut self, first: &Result<SequenceNumber, AppendError>) {
        for put in self.unanswered.drain(..) {
            self.repeated += put.settle(first.clone());
        }
    }
}

/// A put whose new records are in an entry.
struct PutInEntry {
    reply: Reply,
    /// For each record its position in the entry; meaningless for records that were stored before.
    positions: Vec<u32>,
    known: Known,
    /// How many records this put does not store: they were stored before, or repeat another record of the put.
    repeated: usize,
}

impl PutInEntry {
    /// Answers the producer. `outcome`: the number of the entry's first record, or why the entry was not stored.
    /// Returns how many records were answered without being stored again.
    fn settle(self, outcome: Result<SequenceNumber, AppendError>) -> usize {
        let repeated = if outcome.is_ok() { self.repeated } else { 0 };
        let numbers: Answer = outcome.map(|first| {
            let number = |(record, &position): (usize, &u32)| {
                let known = self.known.as_ref().and_then(|known| known[record]);
                let counter = first.counter + u64::from(position);
                known.unwrap_or(SequenceNumber { counter, ..first })
            };
            self.positions.iter().enumerate().map(number).collect()
        });
        self.reply.send(numbers);
        repeated
    }
}

/// Maps each record in flight in this term, by its origin (call ID and ordinal), to its entry and position.
#[derive(Debug, Default)]
pub(super) struct RecordsInFlight {
    records: HashMap<Origin, (u64, u32)>,
    by_entry: BTreeMap<u64, Vec<Origin>>,
    pending: BTreeMap<u64, Vec<PendingPut>>,
    /// Entries whose outcome is unknown: they may still be committed, as long as the term lasts.
    lost: HashSet<u64>,
}

impl RecordsInFlight {
    /// Finds an entry in flight that contains one of these records, ignoring those that are already stored.
    pub(super) fn find(&self, records: &[Record], known: &Known) -> Option<u64> {
        if self.records.is_empty() {
            return None;
        }
        let is_known = |at: usize| known.as_ref().is_some_and(|known| known[at].is_some());
        let mut open = records.iter().enumerate().filter(|(at, _)| !is_known(*at));
        open.find_map(|(_, record)| self.records.get(&record.origin?))
            .map(|(entry_id, _)| *entry_id)
    }

    /// Removes the records of an entry that has an outcome.
    pub(super) fn remove(&mut self, entry_id: u64) {
        self.pending.remove(&entry_id);
        let Some(origins) = self.by_entry.remove(&entry_id) else { return };
        if self.by_entry.is_empty() {
            // Replace the table to free its memory, which an idle shard would otherwise keep.
            self.records = HashMap::new();
            return;
        }
        for origin in origins {
            self.records.remove(&origin);
        }
    }

    /// Notes that the outcome of an entry is unknown.
    pub(super) fn lose(&mut self, entry_id: u64) {
        self.lost.insert(entry_id);
    }

    /// Notes that the record will be at `position` of the entry. `Err`: the entry contains it already, at this
    /// position.
    fn claim(&mut self, origin: Origin, entry_id: u64, position: u32) -> Result<(), u32> {
        match self.records.entry(origin) {
            hash_map::Entry::Occupied(_) if tristream_base::planted!(InFlightUnchecked) => Ok(()),
            hash_map::Entry::Occupied(claimed) => Err(claimed.get().1),
            hash_map::Entry::Vacant(free) => {
                free.insert((entry_id, position));
                self.by_entry.entry(entry_id).or_default().push(origin);
                Ok(())
            }
        }
    }
}

/// Builds an entry from puts.
pub(super) struct EntryBuilder<'a> {
    entry_id: u64,
    batch: Batch,
    entry: Entry,
    in_flight: &'a mut RecordsInFlight,
}

impl EntryBuilder<'_> {
    pub(super) fn new(
        entry_id: u64,
        arrival: Timestamp,
        in_flight: &mut RecordsInFlight,
    ) -> EntryBuilder<'_> {
        let batch = Batch { arrival, records: vec![] };
        let entry = Entry {
            arrival,
            count: 0,
            cost_bytes: 0,
            put_count: 0,
            incoming: Default::default(),
            repeated: 0,
            early: None,
            unanswered: vec![],
        };
        EntryBuilder { entry_id, batch, entry, in_flight }
    }

    /// Finds an entry in flight, or the one being built, that contains a record of the put. The put must wait for that
    /// entry's outcome to know which of its records are new.
    pub(super) fn find_in_flight(&self, put: &Put<Reply>, known: &Known) -> Option<u64> {
        self.in_flight.find(&put.records, known)
    }

    /// Whether the outcome of that entry is unknown.
    pub(super) fn is_lost(&self, entry_id: u64) -> bool {
        self.in_flight.lost.contains(&entry_id)
    }

    /// Adds the new records of a put. None of them may be in flight.
    pub(super) fn add(&mut self, mut put: Put<Reply>, known: Known) {
        self.in_flight.pending.entry(self.entry_id).or_default().extend(put.reply.pending.take());
        self.entry.cost_bytes += put.cost_bytes();
        let mut put_in_entry =
            PutInEntry { reply: put.reply, positions: vec![], known: None, repeated: 0 };
        put_in_entry.positions.reserve_exact(put.records.len());
        self.batch.records.reserve(put.records.len());
        self.in_flight.records.reserve(put.records.len());
        let start = self.batch.records.len();
        for (at, record) in put.records.into_iter().enumerate() {
            let position = self.batch.records.len() as u32;
            let is_known = known.as_ref().is_some_and(|known| known[at].is_some());
            let claimed = match record.origin {
                _ if is_known => Err(0),
                Some(origin) => self.in_flight.claim(origin, self.entry_id, position),
                None => Ok(()),
            };
            put_in_entry.positions.push(claimed.err().unwrap_or(position));
            match claimed {
                Ok(()) => self.batch.records.push(record),
                Err(_) => put_in_entry.repeated += 1,
            }
        }
        let new = &self.batch.records[start..];
        self.entry.incoming.0.merge(Samples::one(new.len() as u64));
        self.entry.incoming.1.merge(Samples::one(new.iter().map(|it| it.bytes() as u64).sum()));
        put_in_entry.known = known;
        self.entry.put_count += 1;
        self.entry.unanswered.push(put_in_entry);
    }

    /// The entry and its command; `None` when it contains no records.
    pub(super) fn finish(mut self, cipher: Option<Cipher>) -> Option<(Entry, Bytes)> {
        if self.batch.records.is_empty() {
            return None;
        }
        self.entry.count = self.batch.records.len() as u32;
        let command = match cipher {
            Some(cipher) => command::append_encrypted(&self.batch, cipher),
            None => command::append(&self.batch),
        };
        Some((self.entry, command))
    }
}
