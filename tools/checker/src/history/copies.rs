//! Which disks have stored which records, and since when. Only the simulation knows this;
//! recordings lack it.
//!
//! Invariant: for each node and place only the first copy counts. Must not judge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tristream_client::domain::{NodeId, RecordPosition};

use super::{History, Map, RecordId, SequenceNumber};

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
pub(super) type Copies = Map<RecordId, Vec<Copy>>;
/// The seconds of arrival with which a node has stored a record at a place.
pub(super) type Seconds =
    BTreeMap<(RecordId, &'static str, Option<NodeId>, RecordPosition), BTreeSet<u64>>;

impl History {
    /// A zone's disk has synced a record.
    pub fn note_copy(&mut self, zone: &'static str, id: RecordId, at: RecordPosition) {
        let after = self.events.len();
        let since = self.started.elapsed();
        let successor = self.replicas.successors.get(zone).copied();
        let copies = self.copies.entry(id).or_default();
        if !copies.iter().any(|copy| (copy.zone, copy.successor, copy.at) == (zone, successor, at))
        {
            copies.push(Copy { zone, successor, at, after, since });
        }
    }

    /// Notes when a copy arrived. Two leaders may store a retried put at the same place, but under
    /// different numbers.
    pub fn note_copy_second(
        &mut self,
        zone: &'static str,
        id: RecordId,
        at: RecordPosition,
        second: u64,
    ) {
        let successor = self.replicas.successors.get(zone).copied();
        self.copy_seconds.entry((id, zone, successor, at)).or_default().insert(second);
    }

    /// Whether a copy has this number, as far as that is known.
    pub(super) fn has_number(&self, id: RecordId, copy: &Copy, number: &SequenceNumber) -> bool {
        let seconds = self.copy_seconds.get(&(id, copy.zone, copy.successor, copy.at));
        number.fields().is_some_and(|number| {
            number.position() == copy.at
                && seconds.is_none_or(|it| it.contains(&number.record_second))
        })
    }

    /// Whether disks were watched.
    pub(crate) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// The copies of a record, in the order in which they were synced.
    pub fn copies(&self, id: RecordId) -> &[Copy] {
        self.copies.get(&id).map_or(&[], Vec::as_slice)
    }
}
