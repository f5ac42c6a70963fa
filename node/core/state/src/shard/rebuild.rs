//! Writes the logs of shards for a restored cluster, offline.
//!
//! Invariant: every old shard ends sealed, because the lost cluster may have already assigned the
//! sequence numbers that would come next. Must not know where an old log comes from.

use std::future::ready;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use tristream_log::{Entry, EntryKind, GroupLog};
use tristream_proto::domain::{NodeId, SequenceNumber, Shard, Timestamp};
use tristream_raft::{Piece, Pieces, Rebuild};

use super::machine::ShardMachine;
use super::{Opening, Sealed, command};

/// What the old log of a shard held.
#[derive(Clone, Copy, Debug)]
pub struct Copied {
    /// Its last entry, or `None` if it was empty.
    pub last_index: Option<u64>,
    /// The sequence number of its last record.
    pub last_number: Option<SequenceNumber>,
    /// Whether it had a seal.
    pub was_sealed: bool,
    /// How many of its entries could not be read.
    pub damaged: u64,
    /// Whether its end was left out, because the metadata lacks the key for it.
    pub lacks_key: bool,
    /// How the shard ends in the new log.
    pub sealed: Sealed,
}

/// The creation second (the leading field of sequence numbers) with which a child shard was opened
/// in its old log, or `None` if that log does not open it.
pub async fn creation_second(child: &Shard, old: Pieces<'_>) -> io::Result<Option<u64>> {
    let rebuild = Rebuild::replay(ShardMachine::new(child), old, None).await?;
    Ok(rebuild.machine.opened().map(|opened| opened.creation_second))
}

/// Copies the old log of a shard to `log`, and adds the opening and the seal if it lacks them. The
/// copy ends before the first batch whose data key is newer than `epoch_max`, because no reader
/// could ever get past it.
pub async fn copy(
    shard: &Shard,
    old: Pieces<'_>,
    epoch_max: u32,
    log: GroupLog,
    voters: [NodeId; 3],
    now: Timestamp,
) -> io::Result<Copied> {
    let lacks_key = AtomicBool::new(false);
    let old = old.try_filter_map(|piece| ready(Ok(with_key(piece, epoch_max, &lacks_key))));
    let mut rebuild = Rebuild::replay(ShardMachine::new(shard), old.boxed(), Some(log)).await?;
    let machine = &rebuild.machine;
    let last_index = rebuild.last.map(|last| last.index);
    let was_sealed = machine.sealed().is_some();
    let mut commands = Vec::new();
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
    let lacks_key = lacks_key.into_inner();
    Ok(Copied { last_index, last_number, was_sealed, damaged, lacks_key, sealed })
}

/// The part of a piece that precedes the log's first batch with a key newer than `epoch_max`.
fn with_key(piece: Piece, epoch_max: u32, has_ended: &AtomicBool) -> Option<Piece> {
    if has_ended.load(Ordering::Relaxed) {
        return None;
    }
    let Piece::Entries(mut entries) = piece else { return Some(piece) };
    let is_too_new = |entry: &Entry| {
        entry.kind == EntryKind::Command
            && command::key_epoch(&entry.payload).is_ok_and(|epoch| epoch > Some(epoch_max))
    };
    if let Some(end) = entries.iter().position(is_too_new) {
        has_ended.store(true, Ordering::Relaxed);
        entries.truncate(end);
    }
    (!entries.is_empty()).then_some(Piece::Entries(entries))
}

/// Writes the log of a new, open child, whose parent's newest record has the timestamp
/// `last_arrival`.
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
pub(super) fn opening(child: &Shard, last_arrival: Timestamp) -> io::Result<Bytes> {
    let parents = child.parents.iter().map(|parent| (*parent, 0)).collect();
    let opening = Opening { creation_second: child.creation_second, last_arrival, parents };
    command::inherit(&[], Some(&opening)).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tristream_proto::domain::Batch;

    use super::*;
    use crate::shard::keys::{FakeKeys, ShardKeys};
    use crate::shard::testing::{records, shard};
    use tristream_log::EntryId;

    fn entry(epoch: u32) -> Entry {
        let keys = Arc::new(FakeKeys { newest: (epoch, true).into(), ..FakeKeys::default() });
        let cipher = ShardKeys::new(keys, &shard()).cipher(0).expect("a key").expect("encrypted");
        let batch = Batch { arrival: Timestamp(1), records: records(&["a"]) };
        let payload = command::append_encrypted(&batch, cipher);
        Entry { id: EntryId::default(), kind: EntryKind::Command, stamp_ms: 1, payload }
    }

    #[test]
    fn a_copy_ends_before_the_first_batch_whose_key_the_metadata_lacks() {
        let has_ended = AtomicBool::new(false);
        let kept = |epochs: &[u32]| {
            let piece = Piece::Entries(epochs.iter().copied().map(entry).collect());
            match with_key(piece, 2, &has_ended) {
                Some(Piece::Entries(entries)) => entries.len(),
                _ => 0,
            }
        };
        assert_eq!([kept(&[1, 2]), kept(&[2, 3, 2]), kept(&[2])], [2, 1, 0]);
    }
}
