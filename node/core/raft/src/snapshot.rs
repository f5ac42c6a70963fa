//! Snapshots: chooses the checkpoint that a leader sends to a replica that lags too far, and up to
//! which a log is purged.
//!
//! `replication/network/checkpoints` sends it, and `storage/state_machine` installs it.
//!
//! Owns nothing: the log stores the checkpoints. Invariant: a snapshot is a checkpoint at or below
//! the trim point, or the one at the purge point, so a replica that installs it misses no retained
//! entry. (After a snapshot of the newest state it would lack the whole log.) Must not know what is
//! in a state.

use std::io;

use bytes::Bytes;
use tristream_base::planted;
use tristream_log::{EntryId, GroupLog};

use crate::convert;
use crate::types::{RaftMembership, Types};

pub(super) type SnapshotMetaOf = openraft::alias::SnapshotMetaOf<Types>;
pub(super) type SnapshotOf = openraft::alias::SnapshotOf<Types, State>;

/// The content of a snapshot.
#[derive(Clone)]
pub(crate) enum State {
    /// A checkpoint in this node's log. It is read only when it is sent, because openraft stops a
    /// group whose storage returns an error.
    Stored(GroupLog, EntryId),
    /// A leader's checkpoint.
    Received(Bytes),
}

impl State {
    /// # Errors
    /// The checkpoint cannot be read, or has been purged. Another one may be chosen.
    pub(super) async fn read(self) -> io::Result<Bytes> {
        match self {
            State::Received(bytes) => Ok(bytes),
            State::Stored(log, id) => {
                let bytes = log.read_checkpoint(id).await?;
                bytes.ok_or_else(|| io::Error::other("the log no longer has this checkpoint"))
            }
        }
    }
}

/// A purge may remove the chosen checkpoint before it is read. Another one is then chosen, up to
/// this many times.
const TRIES: usize = 8;

/// The newest checkpoint at or below the trim point, or else the one at the purge point.
/// `purgeable`: see `Machine::purgeable`.
pub(super) fn choose(log: &GroupLog, purgeable: Option<u64>) -> Option<EntryId> {
    let purged = log.state().purged.map(|purged| purged.index);
    let upto = purgeable.max(purged)?;
    log.checkpoint_upto(upto)
}

/// The snapshot for openraft; `None` when the log is not purged and has no checkpoint to choose.
/// openraft requires one for a purged log, even while no checkpoint can be read.
pub(super) fn current(log: &GroupLog, purgeable: Option<u64>) -> Option<SnapshotOf> {
    let purgeable = if planted!(SnapshotPastTrim) { Some(u64::MAX) } else { purgeable };
    let id = choose(log, purgeable).or(log.state().purged)?;

    // Only a receiver uses the membership, and takes it from the checkpoint.
    let last_membership = RaftMembership::default();
    let meta = SnapshotMetaOf { last_log_id: Some(convert::log_id(id)), last_membership };
    Some(SnapshotOf { meta, snapshot: State::Stored(log.clone(), id) })
}

/// The chosen checkpoint and its last entry; `None` when there is none to choose.
pub(super) async fn read(
    log: &GroupLog,
    purgeable: Option<u64>,
) -> io::Result<Option<(EntryId, Bytes)>> {
    for _ in 0..TRIES {
        let Some(id) = choose(log, purgeable) else { return Ok(None) };
        if let Some(bytes) = log.read_checkpoint(id).await? {
            return Ok(Some((id, bytes)));
        }
    }
    Err(io::Error::other("the log is purged faster than its checkpoints can be read"))
}

/// Whether there is a checkpoint to choose that can be read. The log stops listing damaged ones.
pub(super) async fn is_readable(log: &GroupLog, purgeable: Option<u64>) -> io::Result<bool> {
    while let Some(id) = choose(log, purgeable) {
        match log.read_checkpoint(id).await {
            Ok(Some(_)) => return Ok(true),
            Ok(None) => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "a checkpoint is damaged: trying an older one");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
