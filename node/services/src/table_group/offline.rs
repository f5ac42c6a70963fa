//! The tables outside a running group: in a backup, in the log of a stopped node, and in the log of
//! a restored one.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use futures::StreamExt;
use prost::Message;
use tristream_boxed::boxed;
use tristream_log::GroupLog;
use tristream_proto::domain::NodeId;
use tristream_raft::salvage::{self, Remains};
use tristream_raft::{Machine as _, Pieces, Rebuild};
use tristream_tables::Draft;

use super::batch::{Batch, Row};
use super::machine::Machine;

/// The rows after all entries of an old log, committed or not, in the form that a backup has; and
/// why they are those of an earlier time, if the log shows it. A damaged entry makes all later ones
/// void.
pub async fn replay(old: Pieces<'_>) -> io::Result<(Bytes, Option<&'static str>)> {
    let Rebuild { machine, last, damaged, .. } =
        Rebuild::replay(Machine::in_memory()?, old, None).await?;
    let empty = last.is_none().then_some("this node had not received them");
    let damage = (damaged > 0).then_some("their log is damaged, so later changes were left out");
    Ok((machine.export()?, empty.or(damage)))
}

/// What a survivor has of the tables, and its state as a checkpoint.
#[boxed]
pub async fn examine(log: &GroupLog) -> io::Result<(Remains, Bytes)> {
    let (remains, machine) = salvage::examine(log, Machine::in_memory, |_| true, |_| false).await?;
    Ok((remains, machine.checkpoint().map_err(io::Error::other)?))
}

/// Writes a log that consists of a checkpoint of the rows that a backup has.
pub async fn from_backup(rows: Bytes, log: GroupLog, voters: [NodeId; 3]) -> io::Result<()> {
    let mut machine = Machine::in_memory()?;
    machine.restore(rows).map_err(io::Error::other)?;
    let mut rebuild = Rebuild::replay(machine, futures::stream::empty().boxed(), Some(log)).await?;
    rebuild.finish(Vec::new(), voters).await?;
    rebuild.purge().await
}

/// Lets `change` edit the rows that a backup has. Returns the new rows and its result.
pub fn edit<T>(
    rows: Bytes,
    change: impl FnOnce(&mut Draft<'_>) -> io::Result<T>,
) -> io::Result<(Bytes, T)> {
    let mut batch = Batch::decode(rows)?;
    let mut all: BTreeMap<Bytes, Bytes> =
        batch.rows.drain(..).filter_map(|row| Some((row.key, row.value?))).collect();
    let mut draft = Draft::new(&all);
    let result = change(&mut draft)?;
    for (key, value) in draft.into_changes() {
        match value {
            Some(value) => all.insert(key, value),
            None => all.remove(&key),
        };
    }
    batch.rows = all.into_iter().map(|(key, value)| Row { key, value: Some(value) }).collect();
    Ok((batch.encode_to_vec().into(), result))
}
