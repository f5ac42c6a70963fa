//! The view outside a running group: in a backup, in the log of a stopped node, and in the log of a
//! restored one.
//!
//! Invariant: a view of a newer cluster version than this binary supports is refused. Must not know
//! what a restore changes in a view.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use tristream_boxed::boxed;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::NodeId;
use tristream_raft::salvage::{self, Remains};
use tristream_raft::{Machine as _, Pieces, Rebuild};

use super::View;
use super::cluster_version::NEWEST;
use super::machine::Machine;

/// The view as a checkpoint.
pub fn encode(view: Arc<View>) -> io::Result<Bytes> {
    Machine::of(view).checkpoint().map_err(io::Error::other)
}

/// The inverse of [`encode`], except that `View::applied` is 0.
pub fn decode(checkpoint: Bytes) -> io::Result<Arc<View>> {
    let mut machine = Machine::new(NEWEST);
    machine.restore(checkpoint).map_err(io::Error::other)?;
    Ok(machine.watch().borrow().clone())
}

/// The view after all entries of an old log, committed or not. `None` if the log is empty.
pub async fn replay(old: Pieces<'_>) -> io::Result<Option<Arc<View>>> {
    let rebuild = Rebuild::replay(Machine::new(NEWEST), old, None).await?;
    if rebuild.damaged > 0 {
        return Err(io::Error::other("its log has damaged entries"));
    }
    Ok(rebuild.last.map(|_| rebuild.machine.watch().borrow().clone()))
}

/// The same from the newest checkpoint of a survivor's log.
#[boxed]
pub async fn examine(log: &GroupLog) -> io::Result<(Remains, Arc<View>)> {
    let (remains, machine) =
        salvage::examine(log, || Ok(Machine::new(NEWEST)), |_| true, |_| false).await?;
    Ok((remains, machine.watch().borrow().clone()))
}

/// The view as the checkpoint of the entry `at`.
pub fn encode_at(view: View, at: EntryId) -> io::Result<Bytes> {
    let mut machine = Machine::of(Arc::new(view));
    machine.advance(at);
    machine.checkpoint().map_err(io::Error::other)
}

/// Writes a log that consists of a checkpoint of `view`.
pub async fn write(view: View, log: GroupLog, voters: [NodeId; 3]) -> io::Result<()> {
    let empty = futures::stream::empty().boxed();
    let mut rebuild = Rebuild::replay(Machine::of(Arc::new(view)), empty, Some(log)).await?;
    rebuild.finish(Vec::new(), voters).await?;
    rebuild.purge().await
}
