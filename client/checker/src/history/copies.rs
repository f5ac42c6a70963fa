//! Which disks have stored which records, and since when. Only the simulation knows this; recordings lack it.
//!
//! Invariant: for each node and place only the first copy counts. Must not judge.

use std::collections::HashMap;
use std::time::Duration;

use tristream_client::domain::{self, NodeId, RecordPosition};

use super::{History, RecordId, SequenceNumber};

/// A disk has synced a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// The name of the disk's node. The first node of a zone is named after it.
    pub zone: &'static str,
    /// The node's id, if it may be a learner.
    pub successor: Option<NodeId>,
    /// The record's place in its shard's log.
    pub at: RecordPosition,
    /// How many events had happened by then.
    pub after: usize,
    /// When, since the history began.
    pub since: Duration,
}

/// By record.
pub(super) type Copies = HashMap<RecordId, Vec<Copy>>;

impl History {
    /// A zone's disk has synced a record.
    pub fn note_copy(&mut self, zone: &'static str, id: RecordId, at: RecordPosition) {
        let (after, since) = (self.events.len(), self.started.elapsed());
        let successor = self.replicas.successors.get(zone).copied();
        let copies = self.copies.entry(id).or_default();
        if !copies.iter().any(|copy| (copy.zone, copy.successor, copy.at) == (zone, successor, at))
        {
            copies.push(Copy { zone, successor, at, after, since });
        }
    }

    /// Whether disks were watched.
    pub fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// The copies of a record, in the order in which they were synced.
    pub fn copies(&self, id: RecordId) -> &[Copy] {
        self.copies.get(&id).map_or(&[], Vec::as_slice)
    }
}

impl SequenceNumber {
    /// The place in the shard's log that the number names; none if it is no number of ours.
    pub fn place(&self) -> Option<RecordPosition> {
        let number = self.0.parse::<domain::SequenceNumber>().ok()?;
        Some(RecordPosition::from_counter(number.counter))
    }
}
