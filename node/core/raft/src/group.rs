//! `Group`: a handle on one open Raft group, with its proposals, reads, read barrier (ReadIndex),
//! checkpoints and purges.
//!
//! Invariant: a read shows only applied entries, and a quorum confirms every read barrier. Must not
//! know other groups, or what a command means.

mod bad_checkpoints;
pub(crate) mod dormancy;
pub(crate) mod events;
mod full_disk;
pub(crate) mod leader_status;
pub(crate) mod membership;
pub(crate) mod prevote_lock;
mod purge;
pub(crate) mod readers;
pub(crate) mod replica;
pub(crate) mod sample;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{
    ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::impls::ProgressResponder;
use openraft::metrics::RaftDataMetrics;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::{LinearizerOption, ReadPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tristream_base::disk::FreeSpace;
use tristream_base::planted;
use tristream_log::{Entry, EntryId, GroupLog};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire::GroupCheckpoint;

use crate::config::Config;
use crate::group::dormancy::{Dormancy, Retired, WakeReason};
use crate::group::events::Events;
use crate::group::leader_status::LeaderContact;
use crate::group::prevote_lock::PreVoteLock;
use crate::group::readers::{Reader, Readers};
use crate::repair::checkpoint_recovery;
use crate::repair::failed_reads::has_unreadable_tail;
use crate::repair::repairing_log::{READER_TIMEOUT, RepairingLog};
use crate::replication::ack_tracker::AckTracker;
use crate::replication::network::Transport;
use crate::storage::state_machine::{Shared, StateMachine};
use crate::types::{Command, LeaderId, Types};
use crate::{Leadership, Machine, ProposeError, Status, vote_floor};

pub(super) type Raft = openraft::Raft<Types, StateMachine>;

const NO_QUORUM_CONTACT: &str = "the leader has lost contact with the majority";

/// A handle on one open group. Clones are cheap.
pub struct Group<M: Machine> {
    pub(super) inner: Arc<Inner>,
    /// The same as `inner.shared`, with the type of its machine.
    pub(super) shared: Arc<Shared<M>>,
}

/// A group without the type of its machine, so that consensus is compiled once.
pub(super) struct Inner {
    pub(super) id: GroupId,
    pub(super) me: NodeId,
    pub(super) raft: Raft,
    pub(super) readers: Readers,
    pub(super) log: GroupLog,
    pub(super) repairing_log: RepairingLog,
    pub(super) transport: Arc<Transport>,
    pub(super) shared: Arc<Shared>,
    pub(super) is_for_readers: fn(&Bytes) -> bool,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) config: Config,
    pub(super) events: Arc<Events>,
    /// Whether the group was opened to be moved here, so that this replica began as a learner.
    pub(super) is_incoming: bool,
    /// See [`crate::floor`].
    pub(super) floor: Option<EntryId>,
    /// Held during a step of a move.
    pub(super) moving: tokio::sync::Mutex<()>,
    /// The term in which the group was opened here.
    pub(super) opened_in: u64,
    /// The last term in which this replica began a leadership transfer. openraft accepts no more
    /// proposals in that term.
    pub(super) transfer_started_in: AtomicU64,
    pub(super) leader_contact: LeaderContact,
    /// The highest commit index that a leader's heartbeat has carried.
    pub(super) leader_committed: AtomicU64,
    pub(super) pre_vote_lock: Mutex<PreVoteLock>,
    pub(super) room: FreeSpace,
    /// This replica must not stay leader. It sends no heartbeats and drops its leadership claim, so
    /// that the others elect a new leader.
    pub(super) is_resigning: AtomicBool,
    /// This replica led the term in which it was opened, and has begun an election for a later one.
    pub(super) has_left_own_term: AtomicBool,
    /// Canceled when the group closes; ends all waits for repairs.
    pub(super) closing: CancellationToken,
    /// Canceled when the group closes or becomes dormant: consensus ends on purpose.
    pub(super) ending: CancellationToken,
    pub(super) dormancy: Mutex<Dormancy>,
    pub(super) retired: Arc<Retired>,
    /// Set when openraft's task has ended, however it did.
    pub(super) has_ended: AtomicBool,
}

impl<M: Machine> Clone for Group<M> {
    fn clone(&self) -> Self {
        Group { inner: self.inner.clone(), shared: self.shared.clone() }
    }
}

/// A proposal that is in the leader's queue. It resolves when the command is committed and applied.
pub type Proposal<R> = BoxFuture<'static, Result<(EntryId, R), ProposeError>>;

impl<M: Machine> Group<M> {
    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Proposes `command`, if this node leads in `term` (`None`: in any term).
    ///
    /// Returns as soon as the command has its place in the order, so commands of successive calls
    /// stay in order. The returned future resolves when the command is committed and applied, or
    /// when this node can no longer do so. It has no deadline: the caller sets one. Dropping the
    /// future does not withdraw the command.
    pub async fn propose(
        &self,
        command: Bytes,
        term: Option<u64>,
    ) -> Result<Proposal<M::Reply>, ProposeError> {
        self.inner.wake(WakeReason::Group);
        if !self.in_touch() {
            let refused = ProposeError::Unavailable(NO_QUORUM_CONTACT.to_owned());
            return Ok(Box::pin(std::future::ready(Err(refused))));
        }
        let (responder, done) = ProgressResponder::complete_only();
        let mut write = self.inner.raft.write(Command(command)).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(LeaderId { term, node_id: self.inner.me.0 });
        }
        write.await.map_err(|fatal| ProposeError::Unavailable(fatal.to_string()))?;
        let outcome = async move {
            let written = match done.await {
                Ok(Ok(written)) => written,
                Ok(Err(error)) => return Err(write_error(error)),
                Err(_) => return Err(ProposeError::Unknown("the group stopped".to_owned())),
            };
            let at = crate::convert::entry_id(&written.log_id);
            let reply = written.data.into_inner().and_then(|reply| reply.downcast().ok());
            match reply {
                Some(reply) => Ok((at, *reply)),
                // A machine replies to every command, so this is a bug.
                None => Err(ProposeError::Unknown("the state machine did not reply".to_owned())),
            }
        };
        Ok(Box::pin(outcome))
    }

    /// The read barrier: the index that a replica must have applied to show everything that was
    /// acknowledged before this call. The leader confirms with a quorum that it still leads. Leader
    /// only.
    pub async fn read_barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        self.inner.barrier(deadline).await
    }

    /// The applied entries from `from` on, up to about `bytes_max` bytes, but at least one if there
    /// is any. Repairs damaged entries first.
    pub async fn read(&self, from: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let applied = *self.inner.shared.applied.borrow();
        let end = applied.map_or(0, |applied| applied + 1);
        if from >= end {
            return Ok(Vec::new());
        }
        self.inner.repairing_log.read(from..end, bytes_max, READER_TIMEOUT).await
    }

    /// Index of the first entry whose timestamp is at least `stamp_ms`, or of an entry without a
    /// timestamp directly before it; `None` when there is none. The entry may not be applied yet.
    ///
    /// # Errors
    /// Those of the disk. Trying again is safe.
    pub async fn find_stamp(&self, stamp_ms: u64) -> io::Result<Option<u64>> {
        self.inner.log.find_stamp(stamp_ms).await
    }

    /// Index of the newest applied entry; changes as entries are applied.
    pub fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.inner.shared.applied.subscribe()
    }

    /// Registers a reader, so that this replica learns of commits at once while the result lives
    /// and for a while after.
    pub fn reader(&self) -> Reader {
        self.inner.readers.join()
    }

    /// The highest commit index that a leader's heartbeat has carried. This replica may lack that
    /// entry.
    pub fn leader_committed(&self) -> u64 {
        self.inner.leader_committed.load(Ordering::Relaxed)
    }

    /// The state of the group, as this node sees it.
    pub fn status(&self) -> Status {
        self.inner.status()
    }

    /// Why the group has stopped on this node. `None` while it runs, and once it was closed.
    pub fn stopped(&self) -> Option<String> {
        self.inner.stopped()
    }

    /// The leader of the group; the receiver wakes when that changes.
    pub fn watch_leader(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    /// The group's leader, if its lease is valid: see [`Status::led_by`].
    pub fn led_by(&self) -> Option<NodeId> {
        self.inner.led_by()
    }

    /// Whether a quorum has responded to this leader within its lease. Always true on a follower.
    pub fn in_touch(&self) -> bool {
        self.inner.in_touch()
    }

    /// Reports that a request has found no leader here. If the group has none, its election takes
    /// priority over those that no request is waiting for. Wakes a dormant replica.
    pub fn want_leader(&self) {
        self.inner.want_leader();
    }

    /// Runs `read` on the machine's current state. `read` must be quick: it blocks the group.
    pub fn inspect<T>(&self, read: impl FnOnce(&M) -> T) -> T {
        read(&self.shared.machine.lock())
    }

    /// Changes the machine on this node only. The change must not influence how the machine applies
    /// later entries, or the replicas would diverge. `change` must be quick: it blocks the group.
    pub fn amend<T>(&self, change: impl FnOnce(&mut M) -> T) -> T {
        change(&mut self.shared.machine.lock())
    }
}

impl<M: Machine> Group<M> {
    /// Everything up to here was purged from the local log.
    pub fn purged(&self) -> Option<u64> {
        self.inner.log.state().purged.map(|purged| purged.index)
    }

    /// The id of the entry at `index` in the local log.
    pub fn entry_id(&self, index: u64) -> Option<EntryId> {
        self.inner.log.id(index)
    }

    /// Whether the entry at `index` can be read without the disk.
    pub fn is_in_memory(&self, index: u64) -> bool {
        self.inner.log.is_in_memory(index)
    }

    /// Which nodes have the entries that this one created.
    pub fn ack_tracker(&self) -> &AckTracker {
        &self.inner.transport.ack_tracker
    }

    /// The last entry that the newest checkpoint in the local log covers.
    pub fn checkpointed(&self) -> Option<u64> {
        self.inner.log.state().checkpoint.map(|id| id.index)
    }

    /// Checkpoints the state as of the newest applied entry into the local log, on this node only.
    /// Does nothing when the newest checkpoint is as new.
    ///
    /// # Errors
    /// The group has stopped, or the log has. Trying again is safe.
    pub async fn checkpoint(&self) -> io::Result<()> {
        self.inner.checkpoint().await
    }

    /// Purges the local log up to the newest checkpoint at or below `Machine::purgeable`. Returns
    /// the index up to which it will be purged; `None` when there is nothing to purge. A leader
    /// that is sending some of these entries to a replica purges them later.
    ///
    /// # Errors
    /// The checkpoint cannot be read, the group has stopped, or it did not respond within
    /// `deadline`. Trying again is safe.
    pub async fn purge_trimmed(&self, deadline: Duration) -> io::Result<Option<u64>> {
        self.inner.purge_trimmed(deadline).await
    }
}

fn write_error(error: ClientWriteError<Types>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => forward_error(&forward),
        // The entry was in this node's log and may be in others', so a new leader may commit it.
        other => ProposeError::Unknown(other.to_string()),
    }
}

fn forward_error(forward: &ForwardToLeader<Types>) -> ProposeError {
    match forward.reason {
        ForwardReason::LeaseExpired => ProposeError::Unavailable(NO_QUORUM_CONTACT.to_owned()),
        _ => ProposeError::NotLeader { leader: forward.leader_id.map(NodeId) },
    }
}

impl Inner {
    /// See [`Group::read_barrier`].
    pub(super) async fn barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        if planted!(StaleLeaderRead) && self.status().leader == Some(self.me) {
            return Ok(self.status().applied.unwrap_or_default());
        }
        let leads_here = self.leadership.borrow().leader == Some(self.me);
        if leads_here && self.is_resigning.load(Ordering::Relaxed) {
            // It sends no heartbeats, so another replica is about to lead.
            let why = "the leader cannot read its log and is waiting to be replaced".to_owned();
            return Err(ProposeError::Unavailable(why));
        }
        match tokio::time::timeout(deadline, self.confirmed_index()).await {
            Ok(Ok(index)) => Ok(index),
            Ok(Err(why)) => {
                self.want_leader();
                let leader = self.leadership.borrow().leader;
                match leader {
                    Some(leader) if leader != self.me => {
                        Err(ProposeError::NotLeader { leader: Some(leader) })
                    }
                    _ => Err(ProposeError::Unavailable(why)),
                }
            }
            Err(_) => Err(ProposeError::Unavailable("no quorum responded in time".to_owned())),
        }
    }

    /// Returns a committed index that is at least the commit index at the time of the call. A
    /// quorum confirms that this node was still the leader after the call began.
    ///
    /// A new leader gets the index of its own first entry, and waits until an entry at that index
    /// is committed (Ongaro, Consensus: Bridging Theory and Practice, 2014, section 6.4). Without
    /// the wait, the next leader's log could end before that index, and a reader that started after
    /// it would miss the entries that the next leader puts there.
    async fn confirmed_index(&self) -> Result<u64, String> {
        let read = self.confirm_leadership().await?;
        let index = read.index();
        let leader = *read.committed_leader_id();
        let is_committed = |now: &RaftDataMetrics<Types>| {
            now.local_committed.as_ref().is_some_and(|id| id.index() >= index)
        };
        let mut leadership = self.leadership.subscribe();
        tokio::select! {
            biased;
            committed = self.wait_until(is_committed) => committed.map_err(|error| error.to_string())?,
            _ = leadership.wait_for(|now| now.term > leader.term) => return Err("another node is the leader".to_owned()),
        }
        Ok(index)
    }

    fn want_leader(&self) {
        self.wake(WakeReason::Request);
        self.events.want(self.id);
    }

    /// Confirms by a round of heartbeats that this node still leads after the call (ReadIndex).
    /// Returns the entry that a read must wait for.
    pub(super) async fn confirm_leadership(&self) -> Result<ReadLogId<Types>, String> {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex);
        let confirmed =
            self.raft.get_read_linearizer(option.with_wait_timeout(self.config.lease()));
        match confirmed.await {
            Ok(linearizer) => Ok(linearizer.read_log_id()),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(NO_QUORUM_CONTACT.to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Waits, without a deadline, until `condition` holds for the group's log on this node.
    ///
    /// # Errors
    /// The group has stopped.
    pub(super) async fn wait_until(
        &self,
        condition: impl Fn(&RaftDataMetrics<Types>) -> bool,
    ) -> io::Result<()> {
        let mut metrics = self.raft.data_metrics();
        while !condition(&metrics.borrow_watched()) {
            metrics.changed().await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// A checkpoint that covers `index`, for a replica that cannot go on without one.
    pub(super) async fn checkpoint_that_covers(&self, index: u64) -> io::Result<GroupCheckpoint> {
        let purgeable = || self.shared.purgeable();
        let found = checkpoint_recovery::serve(&self.log, purgeable(), index).await?;
        let applied = *self.shared.applied.borrow();
        // An idle group, and the metadata group, may take no checkpoint of their own for a long
        // time.
        if found.last.is_none() && purgeable() >= applied && applied >= Some(index) {
            self.checkpoint().await?;
            return checkpoint_recovery::serve(&self.log, purgeable(), index).await;
        }
        Ok(found)
    }

    pub(super) async fn checkpoint(&self) -> io::Result<()> {
        self.check_awake()?;
        let done = self.raft.with_state_machine(|driver: &mut StateMachine| {
            Box::pin(async move { driver.checkpoint_now().await })
        });
        done.await.map_err(io::Error::other)?
    }

    pub(super) fn stopped(&self) -> Option<String> {
        if self.ending.is_cancelled() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.running_state {
            Err(error) => Some(error.to_string()),
            // A panic leaves no error.
            Ok(()) => {
                self.has_ended.load(Ordering::Relaxed).then(|| "consensus panicked".to_owned())
            }
        }
    }

    pub(super) fn status(&self) -> Status {
        let stopped = self.stopped();
        let is_retired = self.is_retired();
        let runs = !self.is_dormant();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut members: Vec<NodeId> = metrics.membership_config.voter_ids().map(NodeId).collect();
        members.sort_unstable();
        let matched = metrics.replication.iter().filter(|_| runs).flatten();
        let age_ms =
            |at: Option<tokio::time::Instant>| at.map(|at| at.elapsed().as_millis() as u64);
        Status {
            leader: if runs { metrics.current_leader.map(NodeId) } else { None },
            proof_age_ms: age_ms(self.last_evidence(&metrics)),
            lease_ms: self.config.lease().as_millis() as u64,
            term: metrics.current_term,
            members,
            last_index: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(|id| id.index()),
            applied: metrics.last_applied.as_ref().map(|id| id.index()),
            purged: metrics.purged.as_ref().map(|id| id.index()),
            matched: matched
                .map(|(node, id)| (NodeId(*node), id.as_ref().map(|id| id.index())))
                .collect(),
            quorum_ack_age_ms: age_ms(self.last_quorum_response(&metrics)),
            silent_ms: self.last_responses(&metrics).map(|(node, at)| (node, age_ms(at))).collect(),
            stopped,
            is_retired,
        }
    }

    /// Publishes the current leader, according to openraft and to the entries that are applied
    /// here.
    pub(super) fn refresh_leadership(&self) -> Leadership {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let vote = server.vote.leader_id();
        let leader = server.current_leader.map(NodeId);
        let here = leader == Some(self.me) && server.vote.is_committed();
        let own_entry_applied =
            *self.shared.applied_leader.borrow() == Some((vote.term, vote.node_id));
        let now = Leadership {
            leader,
            term: vote.term,
            ready_here: here && vote.node_id == self.me.0 && own_entry_applied,
        };
        // A follower learns of a new leader only through a message from it. That counts as contact,
        // although the response may still be waiting for the disk.
        let before = *self.leadership.borrow();
        if leader.is_some()
            && now.term != self.opened_in
            && (before.leader, before.term) != (leader, now.term)
        {
            self.leader_contact.record();
        }
        self.leadership.send_if_modified(|old| std::mem::replace(old, now) != now);
        now
    }

    /// Whether this replica may start an election.
    ///
    /// # Errors
    /// Its log has entries that it could not send to the others, or lacks entries that it once had.
    pub(super) fn check_candidacy(&self) -> Result<(), String> {
        if vote_floor::is_below(&self.log, self.floor) {
            return Err("it has yet to receive the entries that it had before".to_owned());
        }
        if self.log.is_damaged() {
            return Err("its log is being repaired".to_owned());
        }
        if has_unreadable_tail(&self.log) {
            return Err("it cannot read the end of its log".to_owned());
        }
        Ok(())
    }
}
