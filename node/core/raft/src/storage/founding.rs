//! The first entry of a new group's log, which names the members, in term 0 at index 0.
//!
//! Invariant: every replica writes the same entry, with the first founder as its leader id, before
//! Raft starts on its log. A replica therefore knows the members before a candidate can request its
//! vote, and any majority can elect a leader, whichever replica fails first. (openraft adds members
//! only to a replica that has neither entries nor a vote. If only one replica wrote the entry and
//! then failed, those that had voted for it would have no members until it returned.) The entry
//! counts as committed only when a leader of a later term has replicated an entry of its own to a
//! majority. Must not know which groups are new.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::entry::RaftEntry as _;
use openraft::{EntryPayload, Membership};
use tokio::sync::oneshot;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::NodeId;

use crate::convert;
use crate::types::RaftEntry;

/// Writes the first entry, unless the log has or had entries. It is durable when this returns.
///
/// # Errors
/// Those of the log's append. Trying again is safe.
pub(crate) async fn found(log: &GroupLog, founders: &[NodeId]) -> io::Result<()> {
    let state = log.state();
    let is_blank = state.last.is_none() && state.purged.is_none() && state.checkpoint.is_none();
    let (Some(&first), true) = (founders.first(), is_blank) else { return Ok(()) };
    let (flushed, done) = oneshot::channel();
    let entry = convert::to_log(first_entry(first, founders)?);
    let flushed = Box::new(move |result| drop(flushed.send(result)));
    log.append(vec![entry], flushed).await?;
    done.await.map_err(io::Error::other)?
}

fn first_entry(first: NodeId, founders: &[NodeId]) -> io::Result<RaftEntry> {
    let voters: BTreeSet<u64> = founders.iter().map(|node| node.0).collect();
    let nodes: BTreeMap<u64, ()> = voters.iter().map(|&node| (node, ())).collect();
    let members = Membership::new(vec![voters], nodes).map_err(convert::bad)?;
    let id = convert::log_id(EntryId { term: 0, node: first, index: 0 });
    Ok(RaftEntry::new(id, EntryPayload::Membership(members)))
}
