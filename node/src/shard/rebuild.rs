//! Writes the logs of shards for a restored cluster, offline.
//!
//! Invariant: every old shard ends sealed, because the lost cluster may have given out any of its further sequence
//! numbers. Must not know where an old log comes from.

use std::io;

use bytes::Bytes;
use futures::StreamExt;
use tristream_proto::domain::{NodeId, SequenceNumber, Shard, Timestamp};

use super::machine::ShardMachine;
use super::{Opening, Sealed, command};
use crate::log::GroupLog;
use crate::raft::{Pieces, Rebuild};

/// What the old log of a shard held.
#[derive(Clone, Copy, Debug)]
pub struct Copied {
    /// Its last entry, or `None` if it was empty.
    pub last_index: Option<u64>,
    /// The number of its last record.
    pub last_number: Option<SequenceNumber>,
    /// Whether it had a seal.
    pub was_sealed: bool,
    /// How many of its entries could not be read.
    pub damaged: u64,
    /// How the shard ends in the new log.
    pub sealed: Sealed,
}

/// The creation second with which the old log opens the child of a reshard, if it does.
pub async fn creation_second(child: &Shard, old: Pieces<'_>) -> io::Result<Option<u64>> {
    let rebuild = Rebuild::replay(ShardMachine::new(child), old, None).await?;
    Ok(rebuild.machine.opened().map(|opened| opened.creation_second))
}

/// Copies the old log of a shard to `log`, and adds the opening and the seal if it lacks them.
pub async fn copy(
    shard: &Shard,
    old: Pieces<'_>,
    log: GroupLog,
    voters: [NodeId; 3],
    now: Timestamp,
) -> io::Result<Copied> {
    let mut rebuild = Rebuild::replay(ShardMachine::new(shard), old, Some(log)).await?;
    let (machine, last_index) = (&rebuild.machine, rebuild.last.map(|last| last.index));
    let (was_sealed, mut commands) = (machine.sealed().is_some(), Vec::new());
    if machine.opened().is_none() {
        commands.push(opening(shard, Timestamp::default())?);
    }
    if !was_sealed {
        let closed = shard.closed_second.map_or(now, |second| Timestamp(second * 1000));
        commands.push(command::seal(closed.max(machine.last_arrival())));
    }
    rebuild.finish(commands, voters).await?;
    let Rebuild { machine, damaged, .. } = rebuild;
    let sealed = machine.sealed().ok_or_else(|| io::Error::other("the shard takes no seal"))?;
    let last_number = machine.last_sequence_number();
    Ok(Copied { last_index, last_number, was_sealed, damaged, sealed })
}

/// Writes the log of a new, open child, whose parent's newest record has the timestamp `last_arrival`.
pub async fn begin(
    child: &Shard,
    last_arrival: Timestamp,
    log: GroupLog,
    voters: [NodeId; 3],
) -> io::Result<()> {
    let empty = futures::stream::empty().boxed();
    let mut rebuild = Rebuild::replay(ShardMachine::new(child), empty, Some(log)).await?;
    rebuild.finish(vec![opening(child, last_arrival)?], voters).await
}

/// The command that opens a child without the dedupe windows of its parents.
fn opening(child: &Shard, last_arrival: Timestamp) -> io::Result<Bytes> {
    let parents = child.parents.iter().map(|parent| (*parent, 0)).collect();
    let opening = Opening { creation_second: child.creation_second, last_arrival, parents };
    command::inherit(&[], Some(&opening)).map_err(io::Error::other)
}
