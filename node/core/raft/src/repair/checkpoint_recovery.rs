//! Recovery from a peer's checkpoint: for a group that cannot open, because entries of its log are
//! damaged here and purged by the peers.
//!
//! Owns how the checkpoint replaces entries of the log, before consensus starts. Must not know why
//! that is needed, nor how peers are asked.
//!
//! Why this is safe (`at` is the last entry that the checkpoint covers):
//!
//! - The peer sends what a leader would send to a replica that lags (`snapshot::choose`). It was
//!   made from an applied state, or installed as one. So everything up to `at` is committed, and
//!   the checkpoint has the exact state there. `at` lies at or below the trim point, or is the
//!   peer's purge point, so no retained entry is removed. A checkpoint that covers too little, from
//!   a peer that lags, is not taken.
//! - An entry up to `at` that this replica acknowledged is either committed, and then part of the
//!   state, or was replaced by another one and never committed. The entries after `at` stay in this
//!   log, with one exception: if this log has another entry at `at`'s index, that entry was never
//!   committed, nor were those after it (before a committed entry all logs are equal). They are
//!   removed, as if a leader had sent the entries. If this node knows that entry to be committed,
//!   something is broken, and nothing is changed.
//! - The vote only advances, to the leader that created `at`. That leader was elected, because `at`
//!   is committed. Otherwise this log could hold an entry of a later term than the vote says.
//! - A crash after any step leaves a log that opens, or that recovers again. After the vote: as if
//!   that leader had sent a message. After the removal of entries: they were never committed. After
//!   the checkpoint, before the purge: the log does not report a checkpoint whose entry it does not
//!   hold, and any other is one that it could have made itself. The checkpoint is queued before the
//!   purge, so no crash leaves a purge without it.
//! - openraft finds the same log as after the installation of a leader's snapshot: it begins at or
//!   after its purge point, and the state covers that point and includes the members. The saved
//!   committed index may be lower than what the state covers; openraft then uses the state's.

mod replay;

use std::io;

use bytes::Bytes;
use tristream_boxed::boxed;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::wire;

use crate::types::RaftVote;
use crate::{convert, snapshot, vote_floor};

pub(crate) use replay::Replay;

/// Restarts the log from a peer's checkpoint. `at` is the last entry that `state` covers, and
/// becomes the purge point. Durable when it returns, except for a checkpoint at the log's present
/// purge point: if a crash loses that one, it is fetched again.
///
/// # Errors
/// `InvalidData`: the log contradicts the checkpoint, or `state` is not a checkpoint. Nothing has
/// changed. Others: the log has stopped.
pub(crate) async fn restart_at(log: &GroupLog, at: EntryId, state: Bytes) -> io::Result<()> {
    // A checkpoint that cannot be read must not reach the log.
    convert::decode_checkpoint(state.clone())?;
    let is_replaced = check(log, at)?;
    raise_vote(log, at).await?;
    if is_replaced {
        log.truncate_after(at.index.checked_sub(1)).await?;
    }
    log.checkpoint(at, state).await?;
    log.purge(at).await
}

/// Whether the log has another entry at `at`'s index, which was never committed.
fn check(log: &GroupLog, at: EntryId) -> io::Result<bool> {
    let known = log.state();
    if known.purged.is_some_and(|purged| at.index < purged.index) {
        return Err(convert::bad("it is before the purge point"));
    }
    let here = known.purged.filter(|purged| purged.index == at.index).or(log.id(at.index));
    let is_other = here.is_some_and(|here| here != at);
    if is_other && known.committed.max(known.purged).map(|id| id.index) >= Some(at.index) {
        return Err(convert::bad(format!("it covers {at:?}, and {here:?} is committed here")));
    }
    Ok(is_other)
}

async fn raise_vote(log: &GroupLog, at: EntryId) -> io::Result<()> {
    let vote = log.state().vote.map(|vote| convert::decode_vote(&vote)).transpose()?;
    let leader = RaftVote::new_committed(at.term, at.node.0);
    if vote.is_some_and(|vote| vote >= leader) {
        Ok(())
    } else {
        log.save_vote(convert::encode_vote_above(&leader, vote_floor::of(log)?)).await
    }
}

/// Responds to a peer that needs a checkpoint which covers `index`. The response is empty if there
/// is none. `purgeable`: see `Machine::purgeable`.
#[boxed]
pub(crate) async fn serve(
    log: &GroupLog,
    purgeable: Option<u64>,
    index: u64,
) -> io::Result<wire::GroupCheckpoint> {
    let covers = |id: &EntryId| id.index >= index;
    if !snapshot::choose(log, purgeable).as_ref().is_some_and(covers) {
        return Ok(wire::GroupCheckpoint::default());
    }

    let Some((last, state)) = snapshot::read(log, purgeable).await? else {
        return Ok(wire::GroupCheckpoint::default());
    };
    let last = Some(convert::to_wire_id(&convert::log_id(last)));
    Ok(wire::GroupCheckpoint { last, state, state_bytes: 0 })
}

#[cfg(test)]
mod tests;
