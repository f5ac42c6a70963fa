//! The entries that were proposed and have no outcome yet, and the puts and records that they
//! contain.
//!
//! Invariant: an entry never contains a record twice, nor one that an earlier entry of the term
//! contains. Must not know Raft or time.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use tristream_base::metrics::traffic::Samples;
use tristream_proto::domain::{Batch, CallId, Origin, Record, SequenceNumber, Timestamp};

use super::control::{Step, StepReply};
use super::early::Early;
use super::pending::{PendingPut, calls, runs};
use super::{Answer, Reply};
use crate::shard::keys::Cipher;
use crate::shard::queue::Put;
use crate::shard::{AppendError, command};

/// For each record of a put, its sequence number if it was stored before. `None` if none was, as in
/// most puts.
pub(super) type Known = Option<Vec<Option<SequenceNumber>>>;

/// An entry that was proposed and has no outcome yet.
pub(super) struct Proposed {
    /// A local ID that increases with every proposed entry. It is not the log index.
    pub(super) id: u64,
    /// The term in which it was proposed.
    pub(super) term: u64,
    pub(super) content: Content,
}

/// The content of an entry.
pub(super) enum Content {
    Puts(Entry),
    Step(Step, StepReply),
    /// A claim, for which a parked put waits.
    Claim,
}

/// An entry of records.
pub(super) struct Entry {
    pub(super) arrival: Timestamp,
    pub(super) count: u32,
    /// The bytes that all its puts count toward the queue's limit (see `Put::cost_bytes`).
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
    /// Answers its puts, in order, unless they were answered before. `first` is the sequence number
    /// of the entry's first record, or the error with which the entry failed.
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
    /// How many records this put does not store: they were stored before, or repeat another record
    /// of the put.
    repeated: usize,
}

impl PutInEntry {
    /// Answers the producer. `outcome` is the sequence number of the entry's first record, or why
    /// the entry was not stored. Returns how many records were answered without being stored again.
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

/// Maps each record in flight in this term, by its origin (its call ID and its ordinal, which is
/// its index within the call), to its entry and position.
#[derive(Debug, Default)]
pub(super) struct RecordsInFlight {
    /// Each list is sorted by ordinal.
    calls: HashMap<CallId, Vec<Claim>>,
    by_entry: BTreeMap<u64, Vec<CallId>>,
    pending: BTreeMap<u64, Vec<PendingPut>>,
    /// Entries whose outcome is unknown: they may still be committed, as long as the term lasts.
    lost: HashSet<u64>,
}

/// Says which entry in flight contains one record of a call, and at which position.
#[derive(Debug)]
struct Claim {
    ordinal: u16,
    entry_id: u64,
    position: u32,
}

/// A binary search for `ordinal`. It checks the end of the list first, because records usually
/// arrive in order.
fn search(claims: &[Claim], ordinal: u16) -> Result<usize, usize> {
    if claims.last().is_none_or(|last| last.ordinal < ordinal) {
        Err(claims.len())
    } else {
        claims.binary_search_by_key(&ordinal, |claim| claim.ordinal)
    }
}

impl RecordsInFlight {
    /// Finds an entry in flight that contains one of these records, ignoring those that are already
    /// stored.
    pub(super) fn find(&self, records: &[Record], known: &Known) -> Option<u64> {
        if !calls(records).any(|call| self.calls.contains_key(&call)) {
            return None;
        }
        let is_known = |at: usize| known.as_ref().is_some_and(|known| known[at].is_some());
        let mut open = records.iter().enumerate().filter(|(at, _)| !is_known(*at));
        open.find_map(|(_, record)| {
            let claims = self.calls.get(&record.origin?.call)?;
            Some(claims[search(claims, record.origin?.ordinal).ok()?].entry_id)
        })
    }

    /// Removes the records of an entry that has an outcome.
    pub(super) fn remove(&mut self, entry_id: u64) {
        self.pending.remove(&entry_id);
        let Some(calls) = self.by_entry.remove(&entry_id) else { return };
        if self.by_entry.is_empty() {
            // Replace the table to free its memory, which an idle shard would otherwise keep.
            self.calls = HashMap::new();
            return;
        }
        for call in calls {
            if let Some(mut claims) = self.calls.remove(&call) {
                claims.retain(|claim| claim.entry_id != entry_id);
                self.calls.extend((!claims.is_empty()).then_some((call, claims)));
            }
        }
    }

    /// Notes that the outcome of an entry is unknown.
    pub(super) fn lose(&mut self, entry_id: u64) {
        self.lost.insert(entry_id);
    }

    /// Notes that the entry contains records of `call`, and returns the call's list of claims. A
    /// new list is allocated with capacity for `count` claims.
    fn claims(&mut self, call: CallId, entry_id: u64, count: usize) -> &mut Vec<Claim> {
        self.by_entry.entry(entry_id).or_default().push(call);
        self.calls.entry(call).or_insert_with(|| Vec::with_capacity(count))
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

    /// Finds an entry in flight, or the one being built, that contains a record of the put. The put
    /// must wait for that entry's outcome to know which of its records are new.
    pub(super) fn find_in_flight(&self, put: &Put<Reply>, known: &Known) -> Option<u64> {
        self.in_flight.find(&put.records, known)
    }

    /// Whether Raft has reported the outcome of the entry `entry_id` as unknown.
    pub(super) fn is_lost(&self, entry_id: u64) -> bool {
        self.in_flight.lost.contains(&entry_id)
    }

    /// Adds the new records of a put. None of them may be in flight.
    pub(super) fn add(&mut self, mut put: Put<Reply>, known: Known) {
        self.in_flight.pending.entry(self.entry_id).or_default().extend(put.reply.pending.take());
        self.entry.cost_bytes += put.cost_bytes();

        let entry_id = self.entry_id;
        let start = self.batch.records.len();
        let mut positions = Vec::with_capacity(put.records.len());
        let mut repeated = Vec::new();
        for (call, run) in runs(&put.records) {
            let mut claims = call.map(|call| self.in_flight.claims(call, entry_id, run.len()));
            for record in run {
                let at = positions.len();
                let position = (start + at - repeated.len()) as u32;
                let earlier = match (&mut claims, record.origin) {
                    _ if known.as_ref().is_some_and(|known| known[at].is_some()) => Some(0),
                    (Some(claims), Some(Origin { ordinal, .. })) => match search(claims, ordinal) {
                        Ok(_) if tristream_base::planted!(InFlightUnchecked) => None,
                        Ok(found) => Some(claims[found].position),
                        Err(free) => {
                            claims.insert(free, Claim { ordinal, entry_id, position });
                            None
                        }
                    },
                    _ => None,
                };
                positions.push(earlier.unwrap_or(position));
                repeated.extend(earlier.map(|_| at));
            }
        }

        let mut places = 0..;
        put.records
            .retain(|_| places.next().is_some_and(|at| repeated.binary_search(&at).is_err()));
        match start {
            0 => self.batch.records = put.records,
            _ => self.batch.records.append(&mut put.records),
        }

        let new = &self.batch.records[start..];
        self.entry.incoming.0.merge(Samples::one(new.len() as u64));
        self.entry.incoming.1.merge(Samples::one(new.iter().map(|it| it.bytes() as u64).sum()));

        self.entry.put_count += 1;
        let repeated = repeated.len();
        self.entry.unanswered.push(PutInEntry { reply: put.reply, positions, known, repeated });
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
