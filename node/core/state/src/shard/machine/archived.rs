//! The part of a shard's state that describes its archive, and how the state is saved in a restore
//! point. Pure.

use std::sync::Arc;

use tristream_archive::archived_end;
use tristream_proto::wire::{ArchivedShard, LogId, ShardCut};

use super::{DedupeWindow, Outcome, ShardMachine, checkpoint};

impl ShardMachine {
    pub(in crate::shard) fn archived(&self) -> Arc<ArchivedShard> {
        self.archived.clone().unwrap_or_default()
    }

    /// The last entry that replicas need not keep, because its records have expired or are only
    /// kept in the archive.
    pub(in crate::shard) fn dispensable(&self) -> Option<u64> {
        self.trimmed.max(self.archived.as_ref().and_then(|it| it.local_from.checked_sub(1)))
    }

    /// The first entry that may hold a retained record which the archive lacks.
    pub(in crate::shard) fn unarchived_from(&self) -> u64 {
        self.retained_from().max(self.archived.as_deref().map_or(0, archived_end))
    }

    /// The first entry that may hold a retained record.
    pub(in crate::shard) fn retained_from(&self) -> u64 {
        self.trimmed.max(self.opened.map(|it| it.index)).map_or(0, |last| last + 1)
    }

    pub(super) fn set_archived(&mut self, archived: ArchivedShard) -> Outcome {
        let is_next = archived.revision == self.archived().revision + 1;
        if is_next {
            self.archived = Some(Arc::new(archived));
        }
        Outcome::Archived(is_next)
    }

    /// A copy without the dedupe window.
    pub(in crate::shard) fn without_window(&self) -> ShardMachine {
        ShardMachine {
            window: DedupeWindow::default(),
            parents: self.parents.clone(),
            key_use: self.key_use.clone(),
            archived: self.archived.clone(),
            ..*self
        }
    }

    /// Marks all records as stored only in the objects of `archived`, and ignores any records in
    /// those objects that follow the last applied entry.
    pub(in crate::shard) fn move_to(&mut self, mut archived: ArchivedShard) {
        let end = self.applied_index().map_or(0, |applied| applied + 1);
        archived.spans.iter_mut().for_each(|span| span.end = span.end.min(end));
        archived.local_from = archived_end(&archived);
        archived.kept_from = archived.kept_from.min(end);
        self.archived = Some(Arc::new(archived));
    }

    /// Converts this state to the form that a restore point stores. `later` is a later state of the
    /// same shard, in which all records of this state must be archived or expired.
    pub(in crate::shard) fn cut(mut self, later: &ShardMachine) -> ShardCut {
        self.move_to(ArchivedShard::clone(&later.archived()));
        self.trimmed = later.trimmed.min(self.applied_index());
        self.expired = later.expired;
        self.key_use.used.retain(|_, last| Some(*last) > self.trimmed);
        ShardCut {
            last: self.applied.map(|id| LogId { term: id.term, node: id.node.0, index: id.index }),
            state: checkpoint::encode(&self),
            archived: self.archived.as_deref().cloned(),
            key_epoch: self.key_use.used.keys().max().copied().unwrap_or(0),
            ..ShardCut::default()
        }
    }
}
