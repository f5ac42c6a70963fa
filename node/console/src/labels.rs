//! What kind of entry each one in a shard's log is.
//!
//! Invariants: a label has no key and no data of a record. A question never waits for the disk: one
//! task at a time reads what is not in memory, for the next question.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::{Entry, EntryId, EntryKind, GroupLog};
use tristream_proto::domain::GroupId;
use tristream_state::shard::checked::{Outline, has_opening, outline};

const REMEMBERED_MAX: usize = 1_024;

#[derive(Clone, Copy, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Label {
    Elected,
    Members,
    Records { count: u32 },
    Seal,
    Inherit,
    Open,
    Trim,
    Fence,
    Archived,
    Claim,
    Unknown,
}

impl Label {
    fn of(entry: &Entry) -> Label {
        match entry.kind {
            EntryKind::Blank => Label::Elected,
            EntryKind::Membership => Label::Members,
            EntryKind::Command => match outline(&entry.payload) {
                Ok(Outline::Append { count, .. }) => Label::Records { count },
                Ok(Outline::Seal { .. }) => Label::Seal,
                Ok(Outline::Inherit) if has_opening(&entry.payload) => Label::Open,
                Ok(Outline::Inherit) => Label::Inherit,
                Ok(Outline::Trim { .. }) => Label::Trim,
                Ok(Outline::Fence { .. }) => Label::Fence,
                Ok(Outline::Archived(_)) => Label::Archived,
                Ok(Outline::Claim(_)) => Label::Claim,
                Err(_) => Label::Unknown,
            },
        }
    }
}

/// The labels that were read from the disk.
#[derive(Default)]
pub(super) struct Labels {
    remembered: Mutex<BTreeMap<(GroupId, EntryId), Label>>,
    reading: tokio::sync::Mutex<()>,
}

impl Labels {
    /// The labels of those entries at `indexes` that are known without the disk.
    pub(super) fn of(
        self: &Arc<Self>,
        log: &GroupLog,
        indexes: BTreeSet<u64>,
        tasks: &Tasks,
    ) -> Vec<(EntryId, Label)> {
        let mut labels = vec![];
        let mut unread = vec![];
        for id in indexes.into_iter().filter_map(|index| log.id(index)) {
            match self.known(log, id) {
                Some(label) => labels.push((id, label)),
                None => unread.push(id.index),
            }
        }

        if !unread.is_empty() {
            tasks.spawn(Kind::Helper, self.clone().read(log.clone(), unread));
        }
        labels
    }

    fn known(&self, log: &GroupLog, id: EntryId) -> Option<Label> {
        if let Some(label) = self.remembered.lock().get(&(log.group(), id)) {
            return Some(*label);
        }
        let entry = log.read_from_memory(id.index..id.index + 1, usize::MAX)?.pop()?;
        (entry.id == id).then(|| Label::of(&entry))
    }

    async fn read(self: Arc<Self>, log: GroupLog, indexes: Vec<u64>) {
        let Ok(_turn) = self.reading.try_lock() else { return };
        for index in indexes {
            let entries = log.read(index..index + 1, 1).await.unwrap_or_default();
            let Some(entry) = entries.first() else { continue };

            let mut remembered = self.remembered.lock();
            if remembered.len() == REMEMBERED_MAX {
                remembered.clear();
            }
            remembered.insert((log.group(), entry.id), Label::of(entry));
        }
    }
}
