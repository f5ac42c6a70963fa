//! Gets from peers what this node's disk fails to read: entries for consensus to use at once, and
//! replacements for the entries and checkpoints that stay unreadable.
//!
//! Invariants: a peer's entry is used only if this log has its id, which by Raft's Log Matching
//! Property makes it the same entry. Nothing here removes anything from the log. Must not know when
//! a replacement is due.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use tristream_boxed::boxed;
use tristream_log::{Entry, EntryId, GroupLog};
use tristream_proto::domain::GroupId;

use super::checkpoint_recovery::Replay;
use super::{CHECKPOINT_TIMEOUT, ENTRIES_MAX, Repair};
use crate::convert;
use crate::replication::network::Connection;

/// What the peers have of some entries.
pub(super) enum Borrowed {
    /// The first of them, at least one.
    Entries(Vec<Entry>),
    /// A peer has purged the first one, and no other has sent it.
    Purged,
    /// No peer has sent the first one.
    Nothing,
}

impl Repair {
    /// Reads the first entries of `range` from a peer's log instead of this one.
    #[boxed]
    pub(super) async fn borrow(&self, group: GroupId, range: Range<u64>) -> Borrowed {
        let log = self.log.group(group);
        let indexes: Vec<u64> = range.clone().take(ENTRIES_MAX).collect();

        let mut outcome = Borrowed::Nothing;
        for peer in self.others() {
            let Some(fetched) = self.ask(group, peer, &indexes).await else { continue };
            if fetched.has_purged(range.start) {
                outcome = Borrowed::Purged;
            }

            // The peer omits the entries that it cannot read, and may have others than this log.
            let mut entries = fetched.entries;
            let is_same = |(entry, index): &(&Entry, &u64)| log.id(**index) == Some(entry.id);
            let same_count = entries.iter().zip(&indexes).take_while(is_same).count();
            entries.truncate(same_count);
            if !entries.is_empty() {
                return Borrowed::Entries(entries);
            }
        }
        outcome
    }

    /// Replaces unreadable entries by the copies of peers. Returns whether any can be read now.
    ///
    /// # Errors
    /// The disk cannot read a replacement either, so further ones would be in vain.
    #[boxed]
    pub(crate) async fn replace_entries(
        &self,
        group: GroupId,
        mut indexes: Vec<u64>,
    ) -> io::Result<bool> {
        let log = self.log.group(group);
        let Some(&first) = indexes.first() else { return Ok(false) };

        // If the footer of their segment is at fault, the entries themselves need no replacement.
        if log.repair_footer_of(first).await.is_ok() && !log.stays_unreadable(first).await {
            return Ok(true);
        }

        let asked = indexes.len();
        for peer in self.others() {
            let Some(fetched) = self.ask(group, peer, &indexes).await else { continue };
            for entry in fetched.entries {
                let index = entry.id.index;
                if log.id(index) != Some(entry.id) {
                    continue;
                }

                log.repair(entry).await?;
                log.read(index..index + 1, 1).await?;
                indexes.retain(|&unreadable| unreadable != index);
                tracing::info!(%group, index, from = %peer, "replaced an unreadable log entry");
            }
            if indexes.is_empty() {
                break;
            }
        }
        Ok(indexes.len() < asked)
    }

    /// A checkpoint that can replace the one at this replica's purge point: a peer's, which may
    /// cover more, or one that `replay` rebuilds from a peer's log.
    #[boxed]
    pub(super) async fn copy_checkpoint(
        &self,
        group: GroupId,
        purged: EntryId,
        replay: Option<&Replay<'_>>,
    ) -> Option<(EntryId, Bytes)> {
        for peer in self.others() {
            let connection = Connection::new(self.transport.clone(), group, peer);
            match connection.fetch_checkpoint(purged.index, CHECKPOINT_TIMEOUT).await {
                Ok(Some((at, state))) if convert::decode_checkpoint(state.clone()).is_ok() => {
                    return Some((at, state));
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%group, %peer, %error, "cannot fetch a checkpoint"),
            }
        }

        let (_, state) = self.replay_a_peers_log(group, purged, replay?).await?;
        Some((purged, state))
    }

    /// The groups of which this node cannot read an entry that may be uncommitted.
    pub(crate) fn with_unreadable_tail(&self) -> impl Iterator<Item = GroupId> {
        let groups = self.log.groups_with_failed_reads().into_iter();
        groups.filter(|&group| has_unreadable_tail(&self.log.group(group)))
    }
}

/// Whether an entry that may be uncommitted is unreadable. No other replica may have it.
pub(crate) fn has_unreadable_tail(log: &GroupLog) -> bool {
    let last_unreadable = log.unreadable().pop();
    last_unreadable > log.state().committed.map(|id| id.index)
}
