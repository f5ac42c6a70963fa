//! Repairs damaged log entries: fetches them from the replicas that hold them.
//!
//! Owns the requests to peers, and the responses to theirs. Invariant: an entry is written back
//! only if it matches the id and the checksum that this node's log has of it, so an outdated peer
//! does no harm. Must not know what is in an entry, nor who waits for it (`repairing_log`).

pub(crate) mod checkpoint_recovery;
pub(crate) mod failed_reads;
pub(crate) mod repairing_log;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tristream_boxed::boxed;
use tristream_log::{Entry, EntryId, GroupLog, Log, Unreadable};
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use crate::convert;
use crate::replication::network::{Connection, Fetched, Transport};
use checkpoint_recovery::Replay;

/// How many entries are asked of a peer in one call.
pub(super) const ENTRIES_MAX: usize = 64;
/// How long to wait for a peer's entries.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a peer's checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(10);

impl Fetched {
    /// Whether the peer has purged this entry: it is committed, and not in the peer's log.
    fn has_purged(&self, index: u64) -> bool {
        let is_there = self.ids.iter().any(|id| id.index == index);
        !is_there && self.committed.is_some_and(|committed| index <= committed.index)
    }
}

/// Indexes of entries, by group.
pub(super) type Indexes = BTreeMap<GroupId, Vec<u64>>;

/// The result of asking all peers for damaged entries.
#[derive(Default)]
pub(super) struct Outcome {
    /// How many entries were repaired.
    pub(super) repaired: usize,
    /// The entries that a peer has purged, if no peer could supply any. (A peer that lags never had
    /// them, or has others in their place.)
    pub(super) purged: Vec<u64>,
}

/// Repairs the damaged entries of all groups.
pub(super) struct Repair {
    pub(super) log: Log,
    transport: Arc<Transport>,
}

impl Repair {
    pub(super) fn new(log: Log, transport: Arc<Transport>) -> Repair {
        Repair { log, transport }
    }

    /// The nodes to ask, those that respond first.
    pub(super) fn others(&self) -> Vec<NodeId> {
        let mut others: Vec<_> = self.transport.roster.now().others().map(|it| it.node).collect();
        others.sort_by_cached_key(|node| !self.transport.liveness.responds(*node));
        others
    }

    /// Asks the peers in turn for these entries of `group`, until all are repaired or all peers
    /// were asked. If none has any, it tries this node's own disk again.
    #[boxed]
    pub(super) async fn fetch(&self, group: GroupId, mut indexes: Vec<u64>) -> Outcome {
        indexes.truncate(ENTRIES_MAX);
        let asked = indexes.len();
        let mut purged = BTreeSet::new();
        for peer in self.others() {
            if let Some(fetched) = self.ask(group, peer, &indexes).await {
                purged.extend(indexes.iter().copied().filter(|&index| fetched.has_purged(index)));
                self.write_back(group, peer, fetched.entries, &mut indexes).await;
            }
            if indexes.is_empty() {
                break;
            }
        }
        let mut repaired = asked - indexes.len();

        // A disk that all replicas share may have returned wrong bytes to each of them.
        if repaired == 0 {
            for index in indexes {
                repaired += usize::from(self.log.group(group).read_again(index).await);
            }
        }

        // A response has a limited size: a peer that sent some entries may hold the others, too.
        let purged = if repaired == 0 { purged.into_iter().collect() } else { Vec::new() };
        Outcome { repaired, purged }
    }

    /// Like `fetch`. In addition, if a peer's response proves that a damaged entry was never
    /// committed, removes it from the log, with all entries after it. Returns whether anything
    /// changed.
    ///
    /// Only for a group that is not open: consensus must not be using the log.
    #[boxed]
    pub(super) async fn repair_or_drop(
        &self,
        group: GroupId,
        mut indexes: Vec<u64>,
    ) -> io::Result<bool> {
        indexes.truncate(ENTRIES_MAX);
        let log = self.log.group(group);
        let asked = indexes.len();
        for peer in self.others() {
            let Some(fetched) = self.ask(group, peer, &indexes).await else { continue };
            self.write_back(group, peer, fetched.entries, &mut indexes).await;
            let there = |index: u64| {
                fetched.ids.iter().chain(&fetched.committed).find(|id| id.index == index)
            };
            let uncommitted = indexes.iter().copied().find(|&index| {
                let here = log.id(index);
                let is_known = self.are_committed(group, &[index]);
                let is_proven =
                    |here| was_never_committed(here, there(index).copied(), fetched.committed);
                !is_known && here.is_some_and(is_proven)
            });
            if let Some(index) = uncommitted {
                log.truncate_after(index.checked_sub(1)).await?;
                tracing::info!(%group, index, %peer, "dropped a damaged log entry that was never committed");
                return Ok(true);
            }
            if indexes.is_empty() {
                break;
            }
        }
        Ok(indexes.len() < asked)
    }

    /// Restarts the group's log from a peer's checkpoint that covers `index`. Returns whether a
    /// peer had one.
    ///
    /// Only for a group that is not open: consensus must not be using the log.
    #[boxed]
    pub(super) async fn restart_from_checkpoint(
        &self,
        group: GroupId,
        index: u64,
    ) -> io::Result<bool> {
        for peer in self.others() {
            let connection = Connection::new(self.transport.clone(), group, peer);
            let (at, state) = match connection.fetch_checkpoint(index, CHECKPOINT_TIMEOUT).await {
                Ok(Some(fetched)) if fetched.0.index >= index => fetched,
                Ok(_) => continue,
                Err(error) => {
                    tracing::debug!(%group, %peer, %error, "cannot fetch a checkpoint");
                    continue;
                }
            };
            match checkpoint_recovery::restart_at(&self.log.group(group), at, state).await {
                Ok(()) => {
                    tracing::warn!(%group, index, ?at, from = %peer, "restarted the log from a peer's checkpoint: it had damaged entries that the peers have purged");
                    return Ok(true);
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::warn!(%group, ?at, %peer, %error, "cannot restart the log from a peer's checkpoint");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Rebuilds the checkpoint at the group's purge point from a peer's log. Returns whether a peer
    /// had the entries.
    ///
    /// Only for a group that is not open: consensus must not be using the log.
    #[boxed]
    pub(super) async fn rebuild_checkpoint(
        &self,
        group: GroupId,
        purged: EntryId,
        replay: &Replay<'_>,
    ) -> io::Result<bool> {
        let Some((peer, state)) = self.replay_a_peers_log(group, purged, replay).await else {
            return Ok(false);
        };
        checkpoint_recovery::restart_at(&self.log.group(group), purged, state).await?;
        tracing::warn!(%group, at = ?purged, from = %peer, "rebuilt a damaged checkpoint from a peer's log");
        Ok(true)
    }

    /// The checkpoint that covers exactly the entries up to `end`, and the peer that had them.
    async fn replay_a_peers_log(
        &self,
        group: GroupId,
        end: EntryId,
        replay: &Replay<'_>,
    ) -> Option<(NodeId, Bytes)> {
        for peer in self.others() {
            let connection = Connection::new(self.transport.clone(), group, peer);
            match replay.checkpoint(&connection, end).await {
                Ok(state) => return Some((peer, state)),
                Err(error) => tracing::debug!(%group, %peer, %error, "cannot replay a peer's log"),
            }
        }
        None
    }

    /// Asks one peer for these entries. `None`: it did not respond.
    async fn ask(&self, group: GroupId, peer: NodeId, indexes: &[u64]) -> Option<Fetched> {
        let connection = Connection::new(self.transport.clone(), group, peer);
        let fetched = connection.fetch_entries(indexes, FETCH_TIMEOUT).await;
        fetched
            .inspect_err(|error| tracing::debug!(%group, %peer, %error, "cannot fetch entries"))
            .ok()
    }

    /// Writes fetched entries into the log, and removes those that this repairs from `damaged`.
    async fn write_back(
        &self,
        group: GroupId,
        peer: NodeId,
        entries: Vec<Entry>,
        damaged: &mut Vec<u64>,
    ) {
        for entry in entries {
            let index = entry.id.index;
            match self.log.group(group).repair(entry).await {
                Ok(()) => {
                    damaged.retain(|&damaged| damaged != index);
                    tracing::info!(%group, index, from = %peer, "repaired a damaged log entry");
                }
                // An outdated replica may hold another entry there.
                Err(error) => {
                    tracing::debug!(%group, index, %peer, %error, "cannot repair a damaged log entry")
                }
            }
        }
    }

    pub(super) fn are_committed(&self, group: GroupId, indexes: &[u64]) -> bool {
        let committed = self.log.group(group).state().committed.map(|id| id.index);
        indexes.iter().all(|index| committed >= Some(*index))
    }

    /// The known damaged entries, by group.
    pub(super) fn damaged(&self) -> Indexes {
        let mut damaged = Indexes::new();
        for (group, index) in self.log.faulty() {
            damaged.entry(group).or_default().push(index);
        }
        damaged
    }
}

/// Whether a peer's log proves that the entry `here` was never committed and never will be. The
/// peer has the entry `there` at the same index, and knows that `committed` is committed.
///
/// Up to `committed`, the peer's entries are the committed ones, so another entry at the same index
/// proves it. After `committed`, it is proven if an earlier leader made `here` than made
/// `committed`: a leader's log has all committed entries when it is elected, and its own entries
/// come after them (Ongaro, Consensus: Bridging Theory and Practice, 2014, section 3.6.3).
fn was_never_committed(here: EntryId, there: Option<EntryId>, committed: Option<EntryId>) -> bool {
    let Some(committed) = committed else { return false };
    if here.index <= committed.index {
        there.is_some_and(|there| there != here)
    } else {
        (here.term, here.node) < (committed.term, committed.node)
    }
}

/// Responds to a peer's request for entries: those that are intact here, up to about the size of
/// one replication request, and the newest that is known to be committed.
pub(super) async fn serve(log: &GroupLog, indexes: &[u64]) -> wire::GroupEntries {
    let state = log.state();
    // Read before the entries: entries up to here cannot change while they are read.
    let committed = state.committed.max(state.purged).map(convert::log_id);
    let mut entries = Vec::new();
    let mut bytes = 0;
    for &index in indexes.iter().take(ENTRIES_MAX) {
        // The entry is purged, not there yet, or unusable here too. The peer asks another replica.
        let read = match log.read(index..index.saturating_add(1), 1).await {
            Ok(read) => read,
            // A failing read can be slow.
            Err(error) if Unreadable::of(&error).is_some() => break,
            Err(_) => continue,
        };
        for entry in read {
            bytes += entry.payload.len();
            entries.push(convert::to_wire_log_entry(entry));
        }
        if bytes >= REPLICATION_BYTES_TARGET {
            break;
        }
    }
    let asked = indexes.iter().take(ENTRIES_MAX);
    let ids = asked
        .filter_map(|&index| log.id(index))
        .map(|id| convert::to_wire_id(&convert::log_id(id)));
    let committed = committed.as_ref().map(convert::to_wire_id);
    wire::GroupEntries { entries, committed, ids: ids.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, node: u64, index: u64) -> EntryId {
        EntryId { term, node: NodeId(node), index }
    }

    #[test]
    fn a_peers_log_can_prove_that_an_entry_was_never_committed() {
        let here = id(3, 1, 10);
        assert!(!was_never_committed(here, None, None), "the peer knows nothing");
        assert!(
            !was_never_committed(here, Some(id(4, 2, 10)), Some(id(2, 1, 9))),
            "nor is that committed"
        );
        assert!(
            was_never_committed(here, Some(id(4, 2, 10)), Some(id(4, 2, 10))),
            "another one is, there"
        );
        assert!(!was_never_committed(here, Some(here), Some(id(4, 2, 20))), "so is this one");
        assert!(
            !was_never_committed(here, None, Some(id(4, 2, 20))),
            "the peer cannot say which is"
        );
        assert!(
            was_never_committed(here, None, Some(id(4, 2, 9))),
            "a later leader's log had no such entry"
        );
        assert!(was_never_committed(here, None, Some(id(3, 2, 9))), "of the same term, and later");
        assert!(
            !was_never_committed(here, None, Some(id(3, 1, 9))),
            "its own leader may commit it yet"
        );
    }
}
