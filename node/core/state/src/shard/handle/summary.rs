//! What a replica reports of its shard, to this node and to nodes that have no replica.
//!
//! Invariant: what a summary says about encryption holds for the whole shard even if the replica
//! lags, because the epoch of a shard's fence (see `keys`) never decreases. Must not know who asks.

use tristream_proto::domain::{GroupId, RecordPosition, SequenceNumber};
use tristream_proto::wire;

use super::Handle;
use crate::shard::machine::Closed;

/// One replica of a shard, as far as it has applied its log.
#[derive(Clone, Debug, Default)]
pub struct Summary(pub wire::ReplicaSummary);

impl Handle {
    /// Whether this is a child that accepts no records yet, as far as this replica knows.
    pub fn awaits_parents(&self) -> bool {
        self.inner.group.inspect(|machine| matches!(machine.closed(), Some(Closed::Waiting)))
    }

    /// This replica's summary, without its size and without `is_expired`.
    pub fn summary(&self) -> Summary {
        let kept_from = self.kept_from();
        let archived = self.archived();
        let unarchived_since = self.unarchived_since();
        Summary(self.inner.group.inspect(|machine| wire::ReplicaSummary {
            group: self.inner.shard.group.0,
            records: machine.records(),
            last_sequence_number:
                (machine.last_sequence_number()).map_or_else(String::new, |last| last.to_string()),
            kept_from,
            last_expired: machine.last_expired().map_or_else(String::new, |last| last.to_string()),
            is_sealed: machine.sealed().is_some(),
            fence: machine.key_use().fence,
            encrypted_from: machine.key_use().encrypted_from,
            key_epochs: machine.key_use().used.keys().copied().collect(),
            local_from: archived.local_from,
            archived_bytes: tristream_archive::archived_bytes(&archived),
            unarchived_since_ms: unarchived_since.map_or(0, |since| since.0),
            ..Default::default()
        }))
    }

    /// See [`Summary::follows_fence`].
    pub fn follows_fence(&self, since: u32, index: u64) -> bool {
        let group = &self.inner.group;
        group.inspect(|it| it.key_use().fence >= since && index > it.key_use().encrypted_from)
    }
}

impl Summary {
    /// The shard's group.
    pub fn group(&self) -> GroupId {
        GroupId(self.0.group)
    }

    /// The sequence number of the newest record; `None` before the first.
    pub fn last_sequence_number(&self) -> Option<SequenceNumber> {
        self.0.last_sequence_number.parse().ok()
    }

    /// See [`Handle::last_expired`].
    pub fn last_expired(&self) -> Option<SequenceNumber> {
        self.0.last_expired.parse().ok()
    }

    /// Whether a read from `from` would find a record.
    pub fn has_records_from(&self, from: RecordPosition) -> bool {
        let last = self.last_sequence_number().map(|last| last.position());
        last.is_some_and(|last| last >= from && last.index >= self.0.kept_from)
    }

    /// Whether no further record will be stored by a leader that does not know the encryption key
    /// of `epoch`.
    pub fn is_fenced(&self, epoch: u32) -> bool {
        self.0.fence >= epoch || self.0.is_sealed
    }

    /// Whether a retained or future record may need the key of `epoch`.
    pub fn needs_key(&self, epoch: u32) -> bool {
        !self.is_fenced(epoch + 1) || self.0.key_epochs.contains(&epoch)
    }

    /// Whether the entry `index` follows a fence of the epoch `since` or a later one.
    pub fn follows_fence(&self, since: u32, index: u64) -> bool {
        self.0.fence >= since && index > self.0.encrypted_from
    }
}
