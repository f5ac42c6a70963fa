//! The tables outside a running group: in a backup, in the log of a stopped node, and in the log of a restored one.

use std::io;

use bytes::Bytes;
use futures::StreamExt;
use tristream_proto::domain::NodeId;

use super::machine::Machine;
use crate::log::GroupLog;
use crate::raft::{Machine as _, Pieces, Rebuild};

/// The rows after all entries of an old log, committed or not, in the form that a backup has. A damaged entry makes all
/// later ones void, so the rows are then those of an earlier time.
pub async fn replay(old: Pieces<'_>) -> io::Result<Bytes> {
    Rebuild::replay(Machine::in_memory()?, old, None).await?.machine.export()
}

/// Writes a log that consists of a checkpoint of the rows that a backup has.
pub async fn from_backup(rows: Bytes, log: GroupLog, voters: [NodeId; 3]) -> io::Result<()> {
    let mut machine = Machine::in_memory()?;
    machine.restore(rows).map_err(io::Error::other)?;
    let mut rebuild = Rebuild::replay(machine, futures::stream::empty().boxed(), Some(log)).await?;
    rebuild.finish(Vec::new(), voters).await?;
    rebuild.purge().await
}
