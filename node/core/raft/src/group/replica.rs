//! `Replica`: an open group without the type of its machine, as `inbound` and `groups` use it.
//!
//! Invariant: no call blocks for longer than openraft, the log or a peer does. Must not know other
//! groups.

use std::io;
use std::sync::atomic;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tristream_log::EntryId;
use tristream_proto::domain::NodeId;
use tristream_proto::wire::GroupCheckpoint;

use super::Inner;
use super::dormancy::WakeReason;
use super::leader_status::ReplicaState;
use super::membership::{MoveStep, is_voter};
use super::prevote_lock::PreVoteLock;
use super::readers::Readers;
use super::sample::Sample;
use crate::convert::Appended;
use crate::quorum::Voters;
use crate::replication::divergence::REFUSAL;
use crate::snapshot::SnapshotOf;
use crate::types::{RaftEntry, RaftVote, Types};
use crate::{Leadership, ProposeError, Status, convert, vote_floor};

/// An open group without the type of its machine.
pub(crate) trait Replica: Send + Sync {
    fn append(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> BoxFuture<'_, Result<Appended, String>>;
    fn stream_append(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<Types>>,
    ) -> BoxStream<'static, Result<Appended, String>>;
    /// With `ignores_lease`, the lease of the present leader is no reason to refuse the vote.
    fn vote(
        &self,
        request: VoteRequest<Types>,
        ignores_lease: bool,
    ) -> BoxFuture<'_, Result<VoteResponse<Types>, String>>;
    fn pre_vote(
        &self,
        request: VoteRequest<Types>,
    ) -> BoxFuture<'_, Result<VoteResponse<Types>, String>>;
    /// Whether this replica would accept leadership, and has the log as far as `needed`.
    fn may_take_over(&self, needed: Option<EntryId>) -> bool;
    /// Leadership transfer, on the side of the new leader. `false`: refused.
    fn take_over(
        &self,
        request: TransferLeaderRequest<Types>,
    ) -> BoxFuture<'_, Result<bool, String>>;
    fn install_snapshot(
        &self,
        vote: RaftVote,
        snapshot: SnapshotOf,
    ) -> BoxFuture<'_, Result<RaftVote, String>>;
    /// Leadership transfer, on the side of the old leader.
    fn transfer_leadership(&self, to: u64) -> BoxFuture<'_, Result<(), String>>;
    /// Starts an election as if it were the target of a leadership transfer, so that voters grant
    /// their votes although the old leader's lease has not expired.
    fn campaign(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Sends a heartbeat, if this replica leads and is to stay leader. Returns whether it does.
    /// Never waits.
    fn heartbeat(&self) -> bool;
    fn replica_state(&self) -> ReplicaState;
    fn sample(&self, partner: NodeId) -> BoxFuture<'_, Option<Sample>>;
    /// Records that a peer needs this replica. Returns whether it is awake; if not, it soon will
    /// be.
    fn wake(&self) -> bool;
    /// Takes the next step towards dormancy, if one is due.
    fn advance_dormancy(&self) -> BoxFuture<'_, ()>;
    fn is_retired(&self) -> bool;
    fn is_dormant(&self) -> bool;
    fn readers(&self) -> &Readers;
    /// Whether the leader may delay telling this replica what is committed.
    fn commit_can_wait(&self) -> bool;
    /// The RequestVote that this node would send if it started an election now.
    fn pre_vote_request(&self) -> VoteRequest<Types>;
    fn pre_vote_lock(&self) -> &Mutex<PreVoteLock>;
    /// Sets whether this replica may stay leader.
    fn allow_leading(&self, may: bool);
    /// A checkpoint that covers `index`, for a replica that cannot continue without one.
    fn checkpoint_for(&self, index: u64) -> BoxFuture<'_, io::Result<GroupCheckpoint>>;
    /// Returns whether no checkpoint is bad any more. Fails if the disk keeps failing.
    fn replace_bad_checkpoints(&self) -> BoxFuture<'_, io::Result<bool>>;
    fn status(&self) -> Status;
    fn voters(&self) -> Voters;
    fn is_learner(&self) -> bool;
    fn is_outgoing_voter(&self) -> bool;
    /// See [`Groups::step_move`](crate::Groups::step_move). `None`: this node must give up the
    /// leadership first.
    fn step_move<'a>(
        &'a self,
        to: NodeId,
        is_due: BoxFuture<'a, Result<(), ProposeError>>,
    ) -> BoxFuture<'a, Result<Option<MoveStep>, ProposeError>>;
    /// See [`Groups::teach_all`](crate::Groups::teach_all).
    fn sync_learners(&self) -> BoxFuture<'_, Result<(), ProposeError>>;
    /// The leader, if its lease is valid. Cheaper than `status`.
    fn led_by(&self) -> Option<NodeId>;
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// See [`Group::read_barrier`](crate::Group::read_barrier).
    fn read_barrier(&self, deadline: Duration) -> BoxFuture<'_, Result<u64, ProposeError>>;
    /// Shortens the next opening by a checkpoint, if it can.
    fn prepare_restart(&self) -> BoxFuture<'_, ()>;
    fn shutdown(&self) -> BoxFuture<'_, ()>;
    /// After `shutdown`: ends what is left of the group, and waits until nothing of it can write to
    /// the log.
    fn end(&self) -> BoxFuture<'_, ()>;
}

impl Replica for Inner {
    fn append(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> BoxFuture<'_, Result<Appended, String>> {
        Box::pin(async move {
            if !self.transport.diverged.admits(&self.log, &request) {
                return Err(REFUSAL.to_owned());
            }
            let committed = request.leader_commit.map_or(0, |id| id.index());
            self.leader_committed.fetch_max(committed, atomic::Ordering::Relaxed);
            let response = self.raft.append_entries(request).await.map_err(|e| e.to_string())?;
            if !matches!(response, Err(AppendError::HigherVote(_))) {
                self.leader_contact.record();
            }
            Ok(response)
        })
    }

    fn stream_append(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<Types>>,
    ) -> BoxStream<'static, Result<Appended, String>> {
        let requests =
            if self.is_learner() && !self.id.is_meta() { self.paced(requests) } else { requests };
        let requests = self.until_declined(requests);
        let readers = self.readers.clone();
        let is_for_readers = self.is_for_readers;
        let requests = requests.inspect(move |request| {
            let is_urgent = |entry: &&RaftEntry| {
                !matches!(&entry.payload, EntryPayload::Normal(it) if is_for_readers(&it.0))
            };
            if let Some(entry) = request.entries.iter().rfind(is_urgent) {
                readers.mark_urgent(entry.log_id.index());
            }
        });
        let transport = self.transport.clone();
        let log = self.log.clone();
        let requests = requests.take_while(move |request| {
            std::future::ready(transport.diverged.admits(&log, request))
        });
        let requests = requests.take_until(self.ending.clone().cancelled_owned()).boxed();
        let responses = self.raft.stream_append(requests);
        let leader_contact = self.leader_contact.clone();
        Box::pin(responses.map(move |response| {
            if !matches!(response, Err(_) | Ok(Err(AppendError::HigherVote(_)))) {
                leader_contact.record();
            }
            response.map_err(|fatal| fatal.to_string())
        }))
    }

    fn vote(
        &self,
        mut request: VoteRequest<Types>,
        ignores_lease: bool,
    ) -> BoxFuture<'_, Result<VoteResponse<Types>, String>> {
        if request.last_log_id < self.floor.map(convert::log_id) {
            return self.pre_vote(request);
        }
        // openraft ignores the lease for a leadership transfer from the leader that this replica
        // follows.
        request.leadership_transfer_from =
            ignores_lease.then(|| self.raft.server_metrics().borrow_watched().vote);
        Box::pin(async move { self.raft.vote(request).await.map_err(|e| e.to_string()) })
    }

    fn pre_vote(
        &self,
        request: VoteRequest<Types>,
    ) -> BoxFuture<'_, Result<VoteResponse<Types>, String>> {
        Box::pin(async move {
            let theirs = request.last_log_id;
            let floor = self.floor.map(convert::log_id);
            let mut response = self.raft.pre_vote(request).await.map_err(|e| e.to_string())?;
            response.vote_granted &= theirs >= floor;
            response.last_log_id = response.last_log_id.max(floor);
            Ok(response)
        })
    }

    /// openraft has no call by which a leader steps down without naming a successor. The leader
    /// therefore stops its heartbeats and drops its leadership claim, and the others elect a new
    /// leader.
    fn allow_leading(&self, may: bool) {
        self.raft.runtime_config().heartbeat(may);
        let resigned = self.is_resigning.swap(!may, atomic::Ordering::Relaxed);
        if resigned == may {
            self.events.changed(self.id);
        }
        if !may && !resigned {
            tracing::info!(group = %self.id, "this replica must not stay leader: it cannot read entries that it may have to send");
        }
    }

    fn checkpoint_for(&self, index: u64) -> BoxFuture<'_, io::Result<GroupCheckpoint>> {
        Box::pin(self.checkpoint_that_covers(index))
    }

    fn replace_bad_checkpoints(&self) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(Inner::replace_bad_checkpoints(self))
    }

    fn may_take_over(&self, needed: Option<EntryId>) -> bool {
        let can_lead = self.check_candidacy().is_ok() && !self.log.has_failed_reads();
        can_lead && self.log.state().last >= needed
    }

    fn take_over(
        &self,
        request: TransferLeaderRequest<Types>,
    ) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let term = request.from_leader().leader_id().term;
            self.transport.transfers.record(self.id, term, NodeId(*request.to_node_id()));
            if !self.may_take_over(None) {
                return Ok(false);
            }
            self.leader_contact.record_transfer(term);
            // openraft waits for the leader's last entry as long as its election timeout, which may
            // be endless.
            let response = self.raft.handle_transfer_leader(request);
            let Ok(response) = tokio::time::timeout(self.config.lease(), response).await else {
                return Ok(false);
            };
            response.map(|response| response.is_ok()).map_err(|e| e.to_string())
        })
    }

    fn install_snapshot(
        &self,
        vote: RaftVote,
        snapshot: SnapshotOf,
    ) -> BoxFuture<'_, Result<RaftVote, String>> {
        Box::pin(async move {
            if !self.transport.diverged.admits_ids(
                &self.log,
                &vote,
                snapshot.meta.last_log_id.iter(),
            ) {
                return Err(REFUSAL.to_owned());
            }
            let response = self.raft.install_full_snapshot(vote, snapshot).await;
            Ok(response.map_err(|e| e.to_string())?.vote)
        })
    }

    fn transfer_leadership(&self, to: u64) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let now = *self.leadership.borrow();
            if now.leader != Some(self.me) {
                return Ok(());
            }
            self.transport.transfers.record(self.id, now.term, NodeId(to));
            // Without the claim, the others elect a leader even if the transfer fails.
            self.transfer_started_in.store(now.term, atomic::Ordering::Relaxed);
            self.events.changed(self.id);
            self.raft.trigger().transfer_leader(to).await.map_err(|e| e.to_string())
        })
    }

    fn campaign(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.check_candidacy()?;
            let vote = self.raft.server_metrics().borrow_watched().vote;
            let is_restarted_leader = vote == RaftVote::new_committed(self.opened_in, self.me.0);

            // openraft has demoted the vote of such a leader in memory only, and refuses a transfer
            // while that differs from the saved vote. Voters that have lost the leader also accept
            // an ordinary RequestVote. A slow disk delays the new vote in the metrics, and each
            // further trigger would delay it more.
            if is_restarted_leader && !self.has_left_own_term.swap(true, atomic::Ordering::Relaxed)
            {
                return self.raft.trigger().elect(false).await.map_err(|e| e.to_string());
            }

            let request = TransferLeaderRequest::new(vote, self.me.0, None);
            let response = self.raft.handle_transfer_leader(request).await;
            response.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
        })
    }

    fn heartbeat(&self) -> bool {
        // Unconstrained: the call is pending only if the group's queue is full.
        let send = || tokio::task::unconstrained(self.raft.trigger().heartbeat()).now_or_never();
        matches!(self.replica_state(), ReplicaState::Leader { .. }) && send().is_some()
    }

    fn replica_state(&self) -> ReplicaState {
        Inner::replica_state(self)
    }

    fn sample(&self, partner: NodeId) -> BoxFuture<'_, Option<Sample>> {
        Box::pin(Inner::sample(self, partner))
    }

    fn wake(&self) -> bool {
        Inner::wake(self, WakeReason::Group)
    }

    fn advance_dormancy(&self) -> BoxFuture<'_, ()> {
        Box::pin(Inner::advance_dormancy(self))
    }

    fn is_retired(&self) -> bool {
        Inner::is_retired(self)
    }

    fn is_dormant(&self) -> bool {
        Inner::is_dormant(self)
    }

    fn readers(&self) -> &Readers {
        &self.readers
    }

    fn commit_can_wait(&self) -> bool {
        let applied = *self.shared.applied.borrow();
        self.id.is_shard() && self.readers.can_wait(applied)
    }

    fn pre_vote_request(&self) -> VoteRequest<Types> {
        let last = self.log.state().last.map(convert::log_id);
        let term = self.raft.server_metrics().borrow_watched().vote.leader_id().term;
        VoteRequest::new(RaftVote::new(term + 1, self.me.0), last)
    }

    fn pre_vote_lock(&self) -> &Mutex<PreVoteLock> {
        &self.pre_vote_lock
    }

    fn status(&self) -> Status {
        Inner::status(self)
    }

    fn voters(&self) -> Voters {
        Inner::voters(self)
    }

    fn is_learner(&self) -> bool {
        Inner::is_learner(self)
    }

    fn is_outgoing_voter(&self) -> bool {
        Inner::is_outgoing_voter(self)
    }

    fn step_move<'a>(
        &'a self,
        to: NodeId,
        is_due: BoxFuture<'a, Result<(), ProposeError>>,
    ) -> BoxFuture<'a, Result<Option<MoveStep>, ProposeError>> {
        Box::pin(Inner::step_move(self, to, is_due))
    }

    fn sync_learners(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(Inner::sync_learners(self))
    }

    fn led_by(&self) -> Option<NodeId> {
        Inner::led_by(self)
    }

    fn read_barrier(&self, deadline: Duration) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(self.barrier(deadline))
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn prepare_restart(&self) -> BoxFuture<'_, ()> {
        Box::pin(
            self.raft
                .with_state_machine(|driver| Box::pin(driver.checkpoint_for_restart()))
                .map(drop),
        )
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tracing::debug!(group = %self.id, "closing");
            self.closing.cancel();
            if let Err(error) = self.raft.shutdown().await {
                tracing::warn!(group = %self.id, %error, "group did not shut down cleanly");
            }
        })
    }

    fn end(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.end())
    }
}

impl Inner {
    /// Delays `requests` by the node's limit on moves, for as long as this replica is a learner.
    /// They end when the disk is low, so that a move does not use up the reserve.
    fn paced(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<Types>>,
    ) -> BoxStream<'static, AppendEntriesRequest<Types>> {
        let transport = self.transport.clone();
        let raft = self.raft.clone();
        let me = self.me;
        let log = self.log.clone();
        let floor = self.floor;
        let room = self.room.clone();
        let admitted = requests.then(move |request| {
            let is_learner = !is_voter(&raft, me) || vote_floor::is_below(&log, floor);
            let transport = transport.clone();
            let bytes = convert::command_bytes(&request);
            let has_room = !is_learner || bytes == 0 || !room.is_low();
            async move {
                if is_learner {
                    transport.intake.admit(bytes).await;
                }
                has_room.then_some(request)
            }
        });
        Box::pin(admitted.scan((), |(), request| std::future::ready(request)))
    }
}

pub(crate) fn transfer_request(
    from: RaftVote,
    to: u64,
    last: Option<crate::types::RaftLogId>,
) -> TransferLeaderRequest<Types> {
    TransferLeaderRequest::new(from, to, last)
}
