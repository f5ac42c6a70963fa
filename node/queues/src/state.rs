//! The replicated state of all queues, and the batches that change it.
//!
//! An on-disk format (protobuf): fields are only ever added, each with a new cluster version.

use std::collections::BTreeMap;

use prost::Message;
use tristream_proto::domain::SequenceNumber;

/// About the size of a row in a checkpoint.
const ROW_BYTES: u64 = 40;

/// Where a record is in its stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Place {
    /// The index of its shard.
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    /// Its position in the shard, as in [`SequenceNumber::counter`].
    #[prost(uint64, tag = "2")]
    pub counter: u64,
}

impl From<SequenceNumber> for Place {
    fn from(number: SequenceNumber) -> Place {
        Place { shard: number.shard.index(), counter: number.counter }
    }
}

/// A record that was delivered and is not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Delivery {
    /// The receives since the first one, or since the record was restored.
    #[prost(uint32, tag = "1")]
    pub count: u32,
    /// The wall-clock time of the first receive.
    #[prost(uint64, tag = "2")]
    pub first_ms: u64,
    /// When it becomes visible, by the state's clock.
    #[prost(uint64, tag = "3")]
    pub deadline_ms: u64,
    /// Identifies the newest receive.
    #[prost(uint32, tag = "4")]
    pub token: u32,
    /// Whether it is a dead letter.
    #[prost(bool, tag = "5")]
    pub is_dead: bool,
}

/// A queue's progress in a shard. A shard without one is read from its beginning.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Cursor {
    /// The first position that was never delivered.
    #[prost(uint64, tag = "1")]
    pub(crate) next: u64,
    /// The number of records before it. Only the counts use it.
    #[prost(uint64, tag = "2")]
    pub(crate) passed: u64,
}

/// Changes of the queues. As a checkpoint, it leads from an empty state to the whole one.
#[derive(Clone, PartialEq, Message)]
pub struct Batch {
    /// The number of batches before this one. On a state with another number, it is void.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    /// Leaders advance this time by their monotonic clocks. Only differences have a meaning.
    #[prost(uint64, tag = "2")]
    pub(crate) time_ms: u64,
    #[prost(btree_map = "uint64, message", tag = "3")]
    pub(crate) changed: BTreeMap<u64, Changes>,
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) deleted: Vec<u64>,
}

/// The changes of one queue, which exists from the first ones on.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Changes {
    #[prost(btree_map = "uint32, message", tag = "1")]
    pub(crate) cursors: BTreeMap<u32, Cursor>,
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) deleted_cursors: Vec<u32>,
    /// In the order in which they happened.
    #[prost(message, repeated, tag = "3")]
    pub(crate) rows: Vec<Row>,
    /// Adds to [`Rows::expired`].
    #[prost(uint64, tag = "4")]
    pub(crate) expired: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    #[prost(message, required, tag = "1")]
    pub(crate) place: Place,
    /// Absent if the row is deleted.
    #[prost(message, optional, tag = "2")]
    pub(crate) delivery: Option<Delivery>,
}

/// The state of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rows {
    pub(crate) cursors: BTreeMap<u32, Cursor>,
    pub(crate) deliveries: BTreeMap<Place, Delivery>,
    /// The number of records that expired without an acknowledgment.
    pub(crate) expired: u64,
}

/// What every replica has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) version: u64,
    pub(crate) time_ms: u64,
    pub(crate) queues: BTreeMap<u64, Rows>,
}

impl State {
    /// Returns whether the batch took effect, which it does only on the state for which it was
    /// made.
    pub fn apply(&mut self, batch: &Batch) -> bool {
        let is_current = batch.version == self.version;
        if is_current {
            self.absorb(batch);
            self.version += 1;
        }
        is_current
    }

    /// The whole state, unless no queue has ever existed.
    pub fn checkpoint(&self) -> Option<Batch> {
        let row = |(place, it): (&Place, &Delivery)| Row { place: *place, delivery: Some(*it) };
        let whole = |rows: &Rows| Changes {
            cursors: rows.cursors.clone(),
            deleted_cursors: Vec::new(),
            rows: rows.deliveries.iter().map(row).collect(),
            expired: rows.expired,
        };
        let changed = self.queues.iter().map(|(id, rows)| (*id, whole(rows))).collect();
        let State { version, time_ms, .. } = *self;
        (version > 0).then_some(Batch { version, time_ms, changed, deleted: Vec::new() })
    }

    /// The inverse of [`State::checkpoint`].
    pub fn restore(checkpoint: &Batch) -> State {
        let mut state = State { version: checkpoint.version, ..State::default() };
        state.absorb(checkpoint);
        state
    }

    /// About the size of a checkpoint.
    pub fn bytes(&self) -> u64 {
        let rows = self.queues.values().map(|it| it.cursors.len() + it.deliveries.len());
        rows.sum::<usize>() as u64 * ROW_BYTES
    }

    fn absorb(&mut self, batch: &Batch) {
        self.time_ms = batch.time_ms;
        for (id, changes) in &batch.changed {
            let rows = self.queues.entry(*id).or_default();
            for shard in &changes.deleted_cursors {
                rows.cursors.remove(shard);
            }
            rows.cursors.extend(&changes.cursors);
            rows.expired += changes.expired;
            for Row { place, delivery } in &changes.rows {
                match delivery {
                    Some(delivery) => rows.deliveries.insert(*place, *delivery),
                    None => rows.deliveries.remove(place),
                };
            }
        }
        for id in &batch.deleted {
            self.queues.remove(id);
        }
    }
}
