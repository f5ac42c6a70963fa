//! `Groups`: all Raft groups that are open on this node.
//!
//! Owns opening and closing groups, and the tasks that serve all of them. Invariants: consensus
//! starts only once every entry that may be uncommitted can be read, here or at a peer; a group
//! that was destroyed is never opened again, and none opens once the node closes its groups. Must
//! not know which group is for what.

mod background_repair;
mod drain;
mod failed_reads;
mod leadership;
mod moves;
mod observer;
mod pair_barrier;
mod retired;
mod start;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tristream_base::disk::FreeSpace;
use tristream_base::metrics::Metrics;
use tristream_base::net::Peers;
use tristream_base::opaque::Opaque;
use tristream_base::planted;
use tristream_base::tasks::Tasks;
use tristream_base::warnings::Warnings;
use tristream_boxed::boxed;
use tristream_log::{GroupLog, Log};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use crate::ProposeError;
use crate::config::Config;
use crate::group::dormancy::Retired;
use crate::group::events::Events;
use crate::group::leader_status::{LeaderContact, ReplicaState};
use crate::group::readers::Readers;
use crate::group::replica::Replica;
use crate::group::{Group, Inner};
use crate::health::peer_liveness::Liveness;

use crate::repair::Repair;
use crate::repair::repairing_log::RepairingLog;
use crate::replication::ack_tracker::AckTracker;
use crate::replication::ballots::Ballot;
use crate::replication::network::{Factory, Transport};
use crate::storage::founding;
use crate::storage::log_store::LogStore;
use crate::storage::state_machine::{Shared, StateMachine};
use crate::types::RaftVote;
use crate::{Leadership, Machine, Status, convert, vote_floor};

/// How long a stopping node tries to transfer its leaderships.
const TRANSFER_ALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many leaderships a node transfers concurrently.
const TRANSFERS_AT_ONCE: usize = 64;
/// How long a stopping node spends on checkpoints, which shorten its next start.
const CHECKPOINT_ALL_TIMEOUT: Duration = Duration::from_secs(1);

const NODE_STOPS: &str = "the node is stopping";

/// For how many leases after a read a replica expects another one.
const READER_LEASES: u32 = 10;

/// How a group starts if its log is empty on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seed<'a> {
    /// It is founded with these voters, in the same order on every replica. They are empty for a
    /// group that is not new or may have been deleted: it then has no members until a leader sends
    /// it entries.
    Founders(&'a [NodeId]),
    /// Its replica is being moved here. This node is a learner until its log names it as a voter.
    Incoming,
}

/// The groups open on this node. Clones are handles.
#[derive(Clone)]
pub struct Groups {
    inner: Arc<Opaque<Registry>>,
}

struct Registry {
    config: Config,
    log: Log,
    me: NodeId,
    transport: Arc<Transport>,
    repair: Arc<Repair>,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    room: FreeSpace,
    events: Arc<Events>,
    open: RwLock<BTreeMap<GroupId, Arc<dyn Replica>>>,
    /// Groups that are being opened. The token of each ends its waits for repairs.
    opening: Mutex<BTreeMap<GroupId, CancellationToken>>,
    /// Whether `close_all` has begun. It changes only under the lock of `open`.
    is_closing: AtomicBool,
    /// Counts the groups whose consensus has ended.
    ends: watch::Sender<u64>,
    retired: Arc<Retired>,
    drained_until: watch::Sender<Option<Instant>>,
    /// See [`Groups::set_unserved`].
    unserved: RwLock<BTreeSet<GroupId>>,
    /// Whether a group's voters may differ from the current nodes, because it awaits a move or the
    /// cluster has grown.
    voters_differ: AtomicBool,
}

/// Keeps a group in `Registry::opening` until it is dropped.
struct Opening<'a> {
    registry: &'a Registry,
    id: GroupId,
}

impl Registry {
    /// Adds a group to the open ones. Returns `false` if it is too late for that.
    fn register(&self, group: &Arc<Inner>) -> bool {
        let mut open = self.open.write();
        if self.is_closing.load(Ordering::Relaxed) {
            return false;
        }
        open.insert(group.id, group.clone());
        true
    }

    /// Ends the registration of groups, and returns the open ones.
    fn begin_closing(&self) -> Vec<GroupId> {
        let open = self.open.write();
        self.is_closing.store(true, Ordering::Relaxed);
        open.keys().copied().collect()
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.registry.opening.lock().remove(&self.id);
    }
}

impl Groups {
    /// Like [`Groups::open_from`], with [`Seed::Founders`].
    pub async fn open<M: Machine>(
        &self,
        id: GroupId,
        machine: M,
        founders: &[NodeId],
    ) -> anyhow::Result<Group<M>> {
        self.open_from(id, machine, Seed::Founders(founders)).await
    }

    /// Opens a group on this node: restores `machine` from its newest checkpoint, and applies the
    /// entries after it that are known to be committed.
    ///
    /// Never returns once [`Groups::close_all`] has begun, because a failure would then be none to
    /// report or to retry. The caller's task ends with the node.
    pub async fn open_from<M: Machine>(
        &self,
        id: GroupId,
        machine: M,
        seed: Seed<'_>,
    ) -> anyhow::Result<Group<M>> {
        let shared = Shared::new(machine);
        let started = self.start(id, shared.clone(), M::stamp_ms, M::is_for_readers, seed).await;
        if self.inner.is_closing.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        Ok(Group { inner: started?, shared })
    }

    /// Boxed and not generic, so that openraft is compiled here and not in each crate that opens a
    /// group.
    #[boxed]
    async fn start(
        &self,
        id: GroupId,
        shared: Arc<Shared>,
        stamp_ms: fn(&Bytes) -> u64,
        is_for_readers: fn(&Bytes) -> bool,
        seed: Seed<'_>,
    ) -> anyhow::Result<Arc<Inner>> {
        let founders = match seed {
            Seed::Founders(founders) => founders.to_vec(),
            Seed::Incoming if planted!(JoinerFounds) => self.inner.transport.roster.now().ids(),
            Seed::Incoming => Vec::new(),
        };

        let registry = &self.inner;
        anyhow::ensure!(!registry.is_closing.load(Ordering::Relaxed), NODE_STOPS);
        anyhow::ensure!(!registry.open.read().contains_key(&id), "group {id} is already open");
        let closing = CancellationToken::new();
        registry.opening.lock().insert(id, closing.clone());
        let opening = Opening { registry, id };

        let repairing_log = RepairingLog::new(id, registry.repair.clone(), closing.clone());
        let log = repairing_log.log().clone();
        // openraft assumes that everything it reads from the log is durable. If the group was open
        // before, the log may still be writing the entries of that instance.
        log.settle().await.with_context(|| format!("the log of group {id}"))?;
        founding::found(&log, &founders).await.with_context(|| format!("founding group {id}"))?;
        repairing_log
            .repair_uncommitted()
            .await
            .with_context(|| format!("the log of group {id}"))?;

        let driver = StateMachine::restore(shared.clone(), &repairing_log)
            .await
            .with_context(|| format!("restoring the state of group {id}"))?;
        let factory = Factory { transport: registry.transport.clone(), group: id };
        let covered = *shared.applied.borrow();
        let ack_tracker = registry.transport.ack_tracker.clone();
        let store = LogStore::new(id, repairing_log.clone(), ack_tracker, stamp_ms, covered);
        let vote = log.state().vote.map(|vote| convert::decode_vote(&vote)).transpose()?;
        let floor = vote_floor::of(&log)?;

        if planted!(ResumedLeadership)
            && let Some(vote) = vote
            && vote == RaftVote::new_committed(vote.leader_id().term, registry.me.0)
        {
            // openraft then campaigns for the term that it had, and `Inbound::vote` grants that.
            let earlier = RaftVote::new_committed(vote.leader_id().term - 1, registry.me.0);
            log.save_vote(convert::encode_vote_above(&earlier, floor)).await?;
        }

        let config = registry.config.openraft(id)?;
        let raft = openraft::Raft::new(registry.me.0, config, factory, store, driver).await;
        let raft = raft.with_context(|| format!("starting group {id}"))?;

        // `give_up_opening` no longer finds the group; from here on, the token means that the group
        // closes.
        drop(opening);
        if closing.is_cancelled() {
            // No peer can have reached the group yet.
            let _ = raft.shutdown().await;
            anyhow::bail!("the opening of group {id} was abandoned");
        }

        repairing_log.set_open();
        let inner = Arc::new(Inner {
            id,
            me: registry.me,
            raft,
            readers: Readers::new(registry.config.lease() * READER_LEASES),
            log,
            repairing_log,
            transport: registry.transport.clone(),
            ending: closing.child_token(),
            closing,
            dormancy: Mutex::default(),
            retired: registry.retired.clone(),
            shared,
            is_for_readers,
            leadership: watch::channel(Leadership::default()).0,
            config: registry.config.clone(),
            events: registry.events.clone(),
            is_incoming: seed == Seed::Incoming,
            floor,
            moving: tokio::sync::Mutex::default(),
            opened_in: vote.map_or(0, |vote| vote.leader_id().term),
            transfer_started_in: AtomicU64::new(0),
            leader_contact: LeaderContact::default(),
            leader_committed: AtomicU64::new(0),
            pre_vote_lock: Mutex::default(),
            room: registry.room.clone(),
            is_resigning: AtomicBool::new(false),
            has_left_own_term: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
        });

        if !registry.register(&inner) {
            inner.shutdown().await;
            anyhow::bail!(NODE_STOPS);
        }
        self.spawn_leadership(&inner);
        tracing::debug!(group = %id, "group is open");
        Ok(inner)
    }

    /// Starts an election without waiting for this replica's turn, if the group has no leader. For
    /// new groups.
    pub fn campaign(&self, id: GroupId) {
        self.inner.events.expedite(id);
    }

    /// Whether the disks of this node and of its peers have room for records.
    pub fn room(&self) -> &FreeSpace {
        &self.inner.room
    }

    /// Which nodes have the entries that this one created, and its durability.
    pub fn ack_tracker(&self) -> &AckTracker {
        &self.inner.transport.ack_tracker
    }

    /// The node's warnings for its operator.
    pub fn warnings(&self) -> &Warnings {
        self.inner.metrics.warnings()
    }

    /// Status of an open group.
    pub fn status(&self, id: GroupId) -> Option<Status> {
        self.replica(id).map(|group| group.status())
    }

    /// Whether this node's replica of a closed shard has stopped its consensus.
    pub fn is_dormant(&self, id: GroupId) -> bool {
        self.replica(id).is_some_and(|group| group.is_dormant())
    }

    /// This node's part in the group's elections. It is recorded for a minute after each call.
    pub fn watch_ballots(&self, id: GroupId) -> Vec<Ballot> {
        self.inner.transport.ballots.watch(id)
    }

    /// A group's leader, if its lease is valid: see [`Status::led_by`]. Without a voting replica
    /// here, this is the peer that claims to lead the group.
    pub fn led_by(&self, id: GroupId) -> Option<NodeId> {
        match self.replica(id) {
            Some(group) if id.is_meta() || !group.is_learner() => group.led_by(),
            _ => self.liveness().claimed_leader(id),
        }
    }

    /// The leader of an open group.
    pub fn leadership(&self, id: GroupId) -> Option<watch::Receiver<Leadership>> {
        self.replica(id).map(|group| group.leadership())
    }

    /// Like [`Group::read_barrier`], for a caller that has only the group's ID.
    #[boxed]
    pub async fn read_barrier(&self, id: GroupId, deadline: Duration) -> Result<u64, ProposeError> {
        match self.replica(id) {
            Some(group) => group.read_barrier(deadline).await,
            None => Err(ProposeError::Unavailable(format!("group {id} is not open here"))),
        }
    }

    /// How many groups are open.
    pub fn count(&self) -> usize {
        self.inner.open.read().len()
    }

    /// Ids of the open groups.
    pub fn ids(&self) -> Vec<GroupId> {
        self.inner.open.read().keys().copied().collect()
    }

    /// Sets for each open group whether its replica here may stay leader.
    pub(super) fn allow_leading(&self, may: impl Fn(GroupId) -> bool) {
        for (&id, group) in &*self.inner.open.read() {
            group.allow_leading(may(id));
        }
    }

    /// The log of a group, whether the group is open or not.
    pub(super) fn log(&self, id: GroupId) -> GroupLog {
        self.inner.log.group(id)
    }

    /// Closes a group; its log stays.
    #[boxed]
    pub async fn close(&self, id: GroupId) {
        let group = self.inner.open.write().remove(&id);
        self.inner.events.changed(id);
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Closes a group that has stopped. When this returns, nothing of it runs any more, so that it
    /// can be opened again.
    #[boxed]
    pub async fn close_stopped(&self, id: GroupId) {
        let group = self.inner.open.write().remove(&id);
        self.inner.events.changed(id);
        if let Some(group) = group {
            group.shutdown().await;
            group.end().await;
        }
    }

    /// Wakes when the consensus of any group has ended, by an error or because the group was
    /// closed.
    pub fn watch_ends(&self) -> watch::Receiver<u64> {
        self.inner.ends.subscribe()
    }

    /// Waits for dormant groups that are to be opened again. For one caller; dropping the future
    /// loses none.
    #[boxed]
    pub async fn woken(&self) -> BTreeSet<GroupId> {
        self.inner.retired.woken().await
    }

    /// Closes all groups, and lets no further one open. First transfers the leaderships of this
    /// node to the peers with the longest logs, so that the cluster need not wait for election
    /// timeouts.
    #[boxed]
    pub async fn close_all(&self) {
        let ids = self.inner.begin_closing();
        let me = self.inner.me;
        let transfers = futures::stream::iter(&ids);
        let transfers = transfers
            .for_each_concurrent(TRANSFERS_AT_ONCE, |&id| self.transfer_to_best_peer(id, None));
        // Groups whose leadership is not transferred in time are taken over like those of a node
        // that died.
        let _ = tokio::time::timeout(TRANSFER_ALL_TIMEOUT, transfers).await;
        let leads_here = |id: &GroupId| self.status(*id).is_some_and(|s| s.leader == Some(me));
        tracing::debug!("asked the peers to take over");
        for _ in 0..20 {
            if !ids.iter().any(leads_here) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        let preparing = futures::stream::iter(&ids).for_each_concurrent(16, |&id| async move {
            if let Some(group) = self.replica(id) {
                group.prepare_restart().await;
            }
        });
        let _ = tokio::time::timeout(CHECKPOINT_ALL_TIMEOUT, preparing).await;
        futures::stream::iter(ids).for_each_concurrent(16, |id| self.close(id)).await;
    }

    /// Makes `open` fail soon if it is waiting for the repair of the group's log: the group was
    /// deleted. Does nothing to a group that is open.
    pub fn give_up_opening(&self, id: GroupId) {
        if let Some(closing) = self.inner.opening.lock().get(&id) {
            closing.cancel();
        }
    }

    /// Closes a group and removes its log for good.
    #[boxed]
    pub async fn destroy(&self, id: GroupId) -> io::Result<()> {
        self.close(id).await;
        self.forget_metrics(id);
        self.inner.transport.diverged.forget(id);
        self.inner.log.remove(id).await
    }

    pub(super) fn forget_metrics(&self, id: GroupId) {
        let members = self.inner.transport.roster.now();
        let nodes = members.members.iter().chain(&members.former).map(|member| member.node.0);
        self.inner.metrics.forget_group(id.0, &nodes.collect::<Vec<_>>());
    }

    pub(super) fn replica(&self, id: GroupId) -> Option<Arc<dyn Replica>> {
        self.inner.open.read().get(&id).cloned()
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    /// About how many bytes of entries a group has on this node.
    pub fn log_bytes(&self, id: GroupId) -> u64 {
        self.log(id).bytes_from(0)
    }

    /// About how many bytes of entries this node has in all groups, including those that are not
    /// open.
    pub fn stored_bytes(&self) -> u64 {
        self.inner.log.groups().into_iter().map(|id| self.log_bytes(id)).sum()
    }

    /// Records whether the groups differ in their voters, and limits the rate at which this node
    /// receives moved replicas.
    pub fn set_moves(&self, voters_differ: bool, bytes_per_second: Option<u64>) {
        self.inner.voters_differ.store(voters_differ, Ordering::Relaxed);
        self.inner.transport.intake.set_rate(bytes_per_second);
    }

    /// How long a leader is considered valid after the last evidence of its leadership.
    pub fn lease(&self) -> Duration {
        self.inner.config.lease()
    }

    /// How much this process has written. Peers remember it, so that a stale data directory can be
    /// detected.
    pub(super) fn mark(&self) -> Option<wire::Mark> {
        let start = Some(self.inner.transport.witness.start()).filter(|start| *start != 0)?;
        Some(wire::Mark { start, block: self.inner.log.durable_block() })
    }

    pub(super) fn config(&self) -> &Config {
        &self.inner.config
    }

    pub(super) fn transport(&self) -> &Arc<Transport> {
        &self.inner.transport
    }

    pub(super) fn events(&self) -> &Events {
        &self.inner.events
    }

    /// Whether this node's disk hangs, so that it could not save a vote.
    pub fn is_stalled(&self) -> bool {
        let liveness = self.liveness();
        let limit = liveness.monitor.limits.stalled;
        let wait = self.inner.log.stalled_for();
        wait >= limit && liveness.without_pause(wait) >= limit
    }

    /// Whether this node's links to the other two zones are much worse than the link between those.
    pub fn is_slow(&self) -> bool {
        self.liveness().monitor.machine().is_slow
    }

    /// The group and index of each damaged entry that has not been repaired yet.
    pub fn damaged(&self) -> Vec<(GroupId, u64)> {
        self.inner.log.faulty()
    }

    /// Whether the disk has failed to read something of a group, which is not replaced yet.
    pub fn has_failed_reads(&self, id: GroupId) -> bool {
        self.log(id).has_failed_reads()
    }

    /// What an operator must know if the history of any group here differs from its leader's.
    pub fn divergence(&self) -> Option<String> {
        self.transport().diverged.warning()
    }

    /// Whether this node is exempt from storing a group's records, so that it should not lead the
    /// group.
    pub(crate) fn is_exempt(&self, id: GroupId) -> bool {
        let open = self.replica(id).filter(|group| id.is_shard() && !group.is_retired());
        open.is_some_and(|group| self.transport().is_exempt(&group.voters()))
    }

    /// The liveness and the leadership claims of this node's peers.
    pub fn liveness(&self) -> &Liveness {
        &self.inner.transport.liveness
    }

    /// The running groups that have no leader with a valid lease, as far as this node knows.
    pub fn unled(&self) -> Vec<GroupId> {
        let mut to_check = self.inner.events.unclaimed();
        let has_quorums = if self.inner.voters_differ.load(Ordering::Relaxed) {
            self.liveness().iter().all(|(_, peer)| peer.health().responds)
        } else {
            self.liveness().are_majority(|peer| peer.health().responds)
        };
        if has_quorums {
            to_check.extend(self.inner.transport.failing())
        } else {
            to_check.extend(self.ids())
        }
        let is_leaderless = |group: &Arc<dyn Replica>| {
            // The other nodes serve a group that has stopped here, and `replicas` opens it again.
            group.led_by().is_none()
                && group.replica_state() != ReplicaState::Stopped
                && !group.is_retired()
                && !group.is_learner()
        };
        to_check
            .into_iter()
            .filter(|id| self.replica(*id).as_ref().is_some_and(is_leaderless))
            .collect()
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.inner.transport.channels
    }

    pub(super) fn tasks(&self) -> &Tasks {
        &self.inner.tasks
    }

    fn get(&self, id: GroupId) -> anyhow::Result<Arc<dyn Replica>> {
        self.replica(id).with_context(|| format!("group {id} is not open here"))
    }
}

#[cfg(test)]
mod tests;
