//! Rebuilds a group offline: applies the log of a lost cluster to a machine, and writes it as the
//! log of a new one.
//!
//! ```text
//!  old checkpoint | old entries, with their ids | blank | closing commands | membership of the new voters
//! ```
//!
//! Invariant: the last entry is the only membership. Old ones become blank entries, so learners and
//! joint memberships leave no trace, and a replica that is being filled cannot start an election
//! before it has the whole log. That is why all of it counts as committed. Must not know where the
//! old log comes from, or what a command means.

use std::io;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use openraft::entry::RaftEntry as _;
use openraft::{EntryPayload, Membership};
use tristream_log::{Entry, EntryId, EntryKind, GroupLog};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use crate::types::{RaftEntry, RaftMembership, RaftVote};
use crate::{Machine, convert};

/// A part of an old log.
#[derive(Clone, Debug)]
pub enum Piece {
    /// The checkpoint at which the log begins, and the last entry that it covers.
    Checkpoint(EntryId, Bytes),
    /// Consecutive entries. Those that the checkpoint covers are skipped.
    Entries(Vec<Entry>),
    /// An entry that cannot be read. It becomes a blank one.
    Damaged(EntryId),
}

/// An old log, in order.
pub type Pieces<'a> = BoxStream<'a, io::Result<Piece>>;

impl TryFrom<wire::GroupCheckpoint> for Piece {
    type Error = io::Error;

    fn try_from(checkpoint: wire::GroupCheckpoint) -> io::Result<Piece> {
        let last = checkpoint.last.ok_or_else(|| convert::bad("a checkpoint without an id"))?;
        Ok(Piece::Checkpoint(convert::entry_id(&convert::from_wire_id(&last)), checkpoint.state))
    }
}

impl TryFrom<&wire::ShardCut> for Piece {
    type Error = io::Error;

    fn try_from(cut: &wire::ShardCut) -> io::Result<Piece> {
        let state = convert::encode_checkpoint(&RaftMembership::default(), &cut.state);
        wire::GroupCheckpoint { last: cut.last, state, state_bytes: 0 }.try_into()
    }
}

impl TryFrom<wire::GroupEntries> for Piece {
    type Error = io::Error;

    fn try_from(found: wire::GroupEntries) -> io::Result<Piece> {
        let entries = found.entries.into_iter().map(convert::from_wire_log_entry);
        Ok(Piece::Entries(entries.collect::<io::Result<_>>()?))
    }
}

/// A group that is being rebuilt.
pub struct Rebuild<M> {
    /// The state as of `last`.
    pub machine: M,
    /// The newest applied entry.
    pub last: Option<EntryId>,
    /// How many entries could not be read.
    pub damaged: u64,
    target: Option<GroupLog>,
    bytes_since_checkpoint: u64,
}

impl<M: Machine> Rebuild<M> {
    /// Applies all `pieces` to `machine`, and copies them to the empty `target` if there is one.
    pub async fn replay(
        machine: M,
        mut pieces: Pieces<'_>,
        target: Option<GroupLog>,
    ) -> io::Result<Rebuild<M>> {
        let mut this =
            Rebuild { machine, last: None, damaged: 0, target, bytes_since_checkpoint: 0 };
        while let Some(piece) = pieces.try_next().await? {
            match piece {
                Piece::Checkpoint(at, bytes) => {
                    let (_, state) = convert::decode_checkpoint(bytes)?;
                    this.machine.restore(state).map_err(convert::bad)?;
                    this.last = Some(at);
                    this.checkpoint(&RaftMembership::default()).await?;
                    this.purge().await?;
                }
                Piece::Entries(mut entries) => {
                    entries.retain(|entry| entry.id.index >= this.next());
                    let without_members = |entry: Entry| match entry.kind {
                        EntryKind::Command => command::<M>(entry.id, entry.payload),
                        EntryKind::Blank | EntryKind::Membership => blank(entry.id),
                    };
                    this.append(entries.into_iter().map(without_members).collect()).await?;
                }
                Piece::Damaged(id) => {
                    this.damaged += 1;
                    this.append(vec![blank(id)]).await?;
                }
            }

            // The log is later purged up to a checkpoint, so expired records can be removed only if
            // there are checkpoints among them.
            if this.bytes_since_checkpoint >= this.machine.checkpoint_every_bytes() {
                this.checkpoint(&RaftMembership::default()).await?;
            }
        }
        Ok(this)
    }

    /// Ends the log with `commands` and the membership of `voters`, in a term of their own.
    pub async fn finish(&mut self, commands: Vec<Bytes>, voters: [NodeId; 3]) -> io::Result<()> {
        let term = self.last.map_or(0, |last| last.term) + 1;
        let first = self.next();
        let id = |offset: usize| EntryId { term, node: voters[0], index: first + offset as u64 };
        let mut entries = vec![blank(id(0))];
        entries.extend((1..).zip(commands).map(|(at, bytes)| command::<M>(id(at), bytes)));
        let last = id(entries.len());
        let members = Membership::new_with_defaults(vec![voters.map(|node| node.0).into()], []);
        let log_id = convert::log_id(last);
        let payload = EntryPayload::Membership(members.clone());
        entries.push(convert::to_log(RaftEntry::new(log_id, payload)));
        self.append(entries).await?;
        self.checkpoint(&RaftMembership::new(Some(log_id), members)).await?;
        let Some(log) = &self.target else { return Ok(()) };
        log.save_committed(Some(last));
        // So that the first election has a later term than every entry.
        log.save_vote(convert::encode_vote(&RaftVote::new(term, voters[0].0))).await
    }

    /// Removes all entries. The newest checkpoint must cover them.
    pub async fn purge(&self) -> io::Result<()> {
        let Some((log, last)) = self.target.as_ref().zip(self.last) else { return Ok(()) };
        log.purge(last).await
    }

    fn next(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    async fn append(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        for Entry { id, kind, payload, .. } in &entries {
            if id.index != self.next() {
                return Err(convert::bad(format!("entry {} is missing", self.next())));
            }
            match kind {
                EntryKind::Command => drop(self.machine.apply(*id, payload).map_err(convert::bad)?),
                EntryKind::Blank | EntryKind::Membership => self.machine.advance(*id),
            }
            self.bytes_since_checkpoint += payload.len() as u64;
            self.last = Some(*id);
        }
        let Some(log) = &self.target else { return Ok(()) };
        // A write that fails stops the log, so the next call reports it.
        log.append(entries, Box::new(|_| {})).await
    }

    async fn checkpoint(&mut self, membership: &RaftMembership) -> io::Result<()> {
        self.bytes_since_checkpoint = 0;
        let Some((log, last)) = self.target.as_ref().zip(self.last) else { return Ok(()) };
        let state = self.machine.checkpoint().map_err(convert::bad)?;
        let checkpoint = convert::encode_checkpoint(membership, &state);
        log.checkpoint(last, checkpoint).await
    }
}

pub(crate) fn blank(id: EntryId) -> Entry {
    Entry { id, kind: EntryKind::Blank, stamp_ms: 0, payload: Bytes::new() }
}

fn command<M: Machine>(id: EntryId, payload: Bytes) -> Entry {
    Entry { id, kind: EntryKind::Command, stamp_ms: M::stamp_ms(&payload), payload }
}
