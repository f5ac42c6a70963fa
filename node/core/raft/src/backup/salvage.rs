//! Gives a group that has lost its majority new voters, in the logs of its survivors. No survivor
//! may run consensus.
//!
//! ```text
//!  source:  its old entries | blank | closing commands | membership of the new voters
//!  others:  a floor at that membership (`discard`)
//! ```
//!
//! Invariant: only a replica with the source's whole log can be elected, although the others pass
//! through old memberships while they copy it. Every write may be repeated after a crash. Must not
//! know what a command means.

use std::io;

use bytes::Bytes;
use openraft::entry::RaftEntry as _;
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Serialize};
use tristream_boxed::boxed;
use tristream_log::{Entry, EntryId, EntryKind, Faulty, GroupLog};
use tristream_proto::domain::NodeId;
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;

use crate::quorum::Voters;
use crate::types::{RaftEntry, RaftMembership, RaftVote};
use crate::{Machine, convert, vote_floor};

/// The term, leader and index of an entry. Of two logs, the one with the greater last id is more up
/// to date.
type Id = (u64, NodeId, u64);

/// What one survivor has of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Remains {
    /// Its last entry, committed or not.
    pub last: Option<Id>,
    /// The index of the last entry that can be used.
    pub usable: Option<u64>,
    /// The group is known to have had this entry.
    pub floor: Option<Id>,
    /// The term of its vote.
    pub term: u64,
    /// The voters of its newest membership.
    pub voters: Voters,
    /// Whether any of its entries is known to be damaged.
    pub is_damaged: bool,
}

/// Applies a log to a `new` machine, from the newest checkpoint that `is_usable` up to the first
/// command that `is_unusable`.
pub async fn examine<M: Machine>(
    log: &GroupLog,
    new: impl Fn() -> io::Result<M>,
    is_usable: impl Fn(&M) -> bool,
    is_unusable: impl Fn(&Bytes) -> bool,
) -> io::Result<(Remains, M)> {
    let mut machine = new()?;
    let mut usable = None;
    let mut voters = Voters::default();
    log.read_bad_checkpoints().await;
    for at in log.checkpoints().into_iter().rev() {
        // The log stops listing a bad checkpoint, so the next attempt takes an older one.
        let Some(bytes) = log.read_checkpoint(at).await? else { continue };
        let (membership, state) = convert::decode_checkpoint(bytes)?;
        let mut restored = new()?;
        restored.restore(state).map_err(convert::bad)?;
        if is_usable(&restored) {
            machine = restored;
            usable = Some(at.index);
            voters = Voters::of(membership.membership());
            break;
        }
    }

    let state = log.state();
    let mut next = usable.map_or(0, |at| at + 1);
    let end = state.last.map_or(0, |it| it.index + 1);
    let mut is_cut = false;
    while next < end {
        let entries = match log.read(next..end, REPLICATION_BYTES_TARGET).await {
            Ok(entries) if entries.is_empty() => {
                return Err(io::Error::other("the log has changed"));
            }
            Ok(entries) => entries,
            Err(error) => {
                if log.group().is_meta() {
                    return Err(error);
                }
                let id = Faulty::of(&error).and(log.id(next));
                vec![super::rebuild::blank(id.ok_or(error)?)]
            }
        };

        for entry in entries {
            next += 1;
            is_cut |= entry.kind == EntryKind::Command && is_unusable(&entry.payload);
            match entry.kind {
                _ if is_cut => {}
                EntryKind::Command => {
                    drop(machine.apply(entry.id, &entry.payload).map_err(convert::bad)?)
                }
                EntryKind::Blank | EntryKind::Membership => machine.advance(entry.id),
            }
            usable = if is_cut { usable } else { Some(entry.id.index) };
            if let EntryPayload::Membership(membership) = convert::from_log(entry)?.payload {
                voters = Voters::of(&membership);
            }
        }
    }

    let vote = state.vote.map(|vote| convert::decode_vote(&vote)).transpose()?;
    let [last, floor] =
        [state.last, vote_floor::of(log)?].map(|id| id.map(|it| (it.term, it.node, it.index)));
    let term = vote.map_or(0, |vote| vote.leader_id().term);
    Ok((Remains { last, usable, floor, term, voters, is_damaged: log.is_damaged() }, machine))
}

/// How a group continues.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Refounding {
    term: u64,
    source: NodeId,
    kept: Option<u64>,
    voters: Vec<NodeId>,
    /// Each with its timestamp.
    commands: Vec<(u64, Vec<u8>)>,
    /// The checkpoint that replaces the log of the source.
    state: Option<Vec<u8>>,
}

impl Refounding {
    /// The log of `source` up to the index `kept` continues with `voters`, in a `term` above that
    /// of every survivor.
    pub fn new(term: u64, source: NodeId, kept: Option<u64>, voters: Vec<NodeId>) -> Refounding {
        Refounding { term, source, kept, voters, commands: Vec::new(), state: None }
    }

    /// Adds a command for the machine `M`.
    pub fn push<M: Machine>(&mut self, command: &Bytes) {
        self.commands.push((M::stamp_ms(command), command.to_vec()));
    }

    /// Replaces the log of the source by `machine`, which has applied the entry `kept`. No command
    /// may be added afterward.
    pub fn begin_with<M: Machine>(&mut self, mut machine: M) -> io::Result<()> {
        for (at, (_, command)) in self.commands.iter().enumerate() {
            machine.apply(self.id(at + 1), &command.clone().into()).map_err(convert::bad)?;
        }
        machine.advance(self.last());
        self.state = Some(machine.checkpoint().map_err(convert::bad)?.into());
        Ok(())
    }

    /// The new voters.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// The entry with the new membership.
    pub fn last(&self) -> EntryId {
        self.id(self.commands.len() + 1)
    }

    fn id(&self, offset: usize) -> EntryId {
        let index = self.kept.map_or(0, |kept| kept + 1) + offset as u64;
        EntryId { term: self.term, node: self.source, index }
    }

    fn membership(&self, learners: &[NodeId]) -> Membership<u64, ()> {
        let voters = self.voters.iter().map(|node| node.0).collect();
        Membership::new_with_defaults(vec![voters], learners.iter().map(|node| node.0))
    }

    async fn save_vote(&self, log: &GroupLog, floor: Option<EntryId>) -> io::Result<()> {
        log.save_vote(convert::encode_vote_above(&RaftVote::new(self.term, self.source.0), floor))
            .await
    }

    /// Writes the part of the survivor `me`. It is durable when this returns.
    #[boxed]
    pub async fn write(&self, log: &GroupLog, me: NodeId) -> io::Result<()> {
        let state = log.state();
        if state.last.is_none() && !self.voters.contains(&me) {
            return Ok(());
        }
        self.save_vote(log, Some(self.last())).await?;
        let is_replaced = state.purged >= Some(self.last());
        if state.committed.map(|id| id.index) > self.kept && !is_replaced {
            log.save_committed(self.kept.and_then(|kept| log.id(kept)).or(state.purged));
        }
        if state.last.map(|id| id.index) > self.kept && !is_replaced {
            log.truncate_after(self.kept).await?;
        }
        if me != self.source {
            return Ok(());
        }
        if let Some(state) = self.state.clone() {
            return self.replace(log, &state.into(), &[]).await;
        }
        let mut entries = vec![super::rebuild::blank(self.id(0))];
        for (stamp_ms, payload) in self.commands.iter().cloned() {
            let id = self.id(entries.len());
            let payload = payload.into();
            entries.push(Entry { id, kind: EntryKind::Command, stamp_ms, payload });
        }
        let membership = EntryPayload::Membership(self.membership(&[]));
        entries.push(convert::to_log(RaftEntry::new(convert::log_id(self.last()), membership)));
        log.append(entries, Box::new(|_| {})).await?;
        log.save_committed(Some(self.last()));
        log.settle().await
    }

    /// Replaces the whole log by `state`, a checkpoint as of [`Refounding::last`]. For a group that
    /// needs no old entries.
    #[boxed]
    pub async fn replace(
        &self,
        log: &GroupLog,
        state: &Bytes,
        learners: &[NodeId],
    ) -> io::Result<()> {
        let last = self.last();
        self.save_vote(log, None).await?;
        if log.state().purged < Some(last) {
            let membership =
                RaftMembership::new(Some(convert::log_id(last)), self.membership(learners));
            log.checkpoint(last, convert::encode_checkpoint(&membership, state)).await?;
            log.purge(last).await?;
        }
        log.save_committed(Some(last));
        log.settle().await
    }
}
