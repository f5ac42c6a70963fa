//! `Groups`: all Raft groups that are open on this node.
//!
//! Owns opening and closing groups, the settings of elections and heartbeats, and leader transfer. Invariants:
//! consensus starts only once every entry that may be uncommitted can be read; a group that was destroyed is
//! never opened again. Must not know which group is for what.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicBool};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use openraft::SnapshotPolicy;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tristream_proto::domain::{GroupId, NodeId};

use super::copies::Copies;
use super::founding;
use super::group::{Group, Inner};
use super::log_store::LogStore;
use super::network::{Connection, Factory, Transport};
use super::peer::Peer;
use super::repair::{self, Repair};
use super::repairing_log::RepairingLog;
use super::sight::{Heard, Neighbours, Replicas};
use super::state_machine::StateMachine;
use super::{Leadership, Machine, Status};
use crate::disk::FreeSpace;
use crate::entropy::Entropy;
use crate::log::{EntryId, GroupLog, Log};
use crate::members::Members;
use crate::metrics::Metrics;
use crate::net::Peers;
use crate::tasks::{Kind, Tasks};
use crate::warnings::Warnings;

/// How long to wait for a peer to say how long its log is.
const COMPARE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait for a peer to say whether it would take over leadership.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node that stops tries to transfer its leaderships ...
const YIELD_ALL_TIMEOUT: Duration = Duration::from_secs(2);
/// ... and how many at a time.
const YIELDS_AT_ONCE: usize = 64;

/// How long a replica may take to receive and install a checkpoint.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeouts of every group.
#[derive(Clone, Debug)]
pub struct Config {
    /// Between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// A follower that hears nothing from its leader stands for election after a random time between this ...
    pub election_timeout_min: Duration,
    /// ... and this, which is also the leader's lease.
    pub election_timeout_max: Duration,
}

impl Config {
    fn openraft(&self) -> anyhow::Result<Arc<openraft::Config>> {
        let config = openraft::Config {
            cluster_name: "tristream".to_owned(),
            heartbeat_interval: self.heartbeat.as_millis() as u64,
            election_timeout_min: self.election_timeout_min.as_millis() as u64,
            election_timeout_max: self.election_timeout_max.as_millis() as u64,
            // The log holds the shard's records, so no snapshot may replace it. `Group::purge_trimmed` purges
            // what retention has trimmed.
            snapshot_policy: SnapshotPolicy::Never,
            install_snapshot_timeout: SNAPSHOT_TIMEOUT.as_millis() as u64,
            max_in_snapshot_log_to_keep: u64::MAX >> 1,
            replication_lag_threshold: u64::MAX >> 1,
            max_payload_entries: 256,
            // The appenders keep these queues short.
            api_channel_size: Some(1024),
            state_machine_channel_size: Some(256),
            // openraft's timer puts 25 notifications a second into this queue, also while openraft waits for the disk.
            // openraft before 0.10.2 then adds one itself, and waits for ever if the queue is full. So the queue is as
            // long as openraft's default and takes 40 minutes to fill. Free places cost no memory.
            notification_channel_size: Some(65_536),
            // Resuming leadership in the same term after a restart loses acked writes: an entry that was
            // sent but not synced is lost here, and its log id is given to another entry.
            enable_leader_restore: Some(planted!(ResumedLeadership)),
            enable_pre_vote: Some(true),
            ..Default::default()
        };
        Ok(Arc::new(config.validate().context("settings of Raft")?))
    }
}

/// The groups open on this node. Clones are handles.
#[derive(Clone)]
pub struct Groups {
    inner: Arc<Registry>,
}

struct Registry {
    config: Arc<openraft::Config>,
    log: Log,
    me: NodeId,
    transport: Arc<Transport>,
    repair: Arc<Repair>,
    peers: Peers,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    room: FreeSpace,
    /// Peers whose stream broke, and of which `takeover` is finding out whether their process died.
    investigated: Mutex<BTreeSet<NodeId>>,
    neighbours: Neighbours,
    open: RwLock<BTreeMap<GroupId, Arc<dyn Peer>>>,
    /// Groups that are being opened. The token of each ends its waits for repairs.
    opening: Mutex<BTreeMap<GroupId, CancellationToken>>,
    /// Counts the groups whose consensus has ended.
    ends: watch::Sender<u64>,
}

/// Keeps a group in `Registry::opening` until it is dropped.
struct Opening<'a> {
    registry: &'a Registry,
    id: GroupId,
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.registry.opening.lock().remove(&self.id);
    }
}

impl Groups {
    /// Opens no group yet.
    pub fn new(
        config: &Config,
        log: Log,
        peers: &Peers,
        members: &Members,
        entropy: &dyn Entropy,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> anyhow::Result<Groups> {
        let room = FreeSpace::new();
        let transport = Arc::new(Transport::new(peers, members, entropy.u64(), &room, &tasks));
        let others = members.others().map(|member| member.node).collect();
        let repair = Arc::new(Repair::new(log.clone(), others, transport.clone()));
        let groups = Groups {
            inner: Arc::new(Registry {
                config: config.openraft()?,
                log,
                me: members.me,
                transport,
                repair,
                peers: peers.clone(),
                tasks,
                metrics,
                room,
                investigated: Mutex::default(),
                neighbours: Neighbours::default(),
                open: RwLock::default(),
                opening: Mutex::default(),
                ends: watch::channel(0).0,
            }),
        };
        groups.spawn_observer();
        let weak = Arc::downgrade(&groups.inner);
        let here = move || weak.upgrade().map(|inner| Groups { inner });
        let repair = repair::run(groups.inner.repair.clone(), here);
        groups.inner.tasks.spawn(Kind::Helper, repair);
        Ok(groups)
    }

    /// Opens a group on this node: restores `machine` from its newest checkpoint, and applies the entries after
    /// it that are known to be committed.
    ///
    /// `founders` are the members of a new group, in the same order on every replica. They are ignored if the
    /// log has entries. They are empty for a group that is not new or may have been deleted: if its log is
    /// empty, the group has no members until a leader sends it entries.
    pub async fn open<M: Machine>(
        &self,
        id: GroupId,
        machine: M,
        founders: &[NodeId],
    ) -> anyhow::Result<Group<M>> {
        let registry = &self.inner;
        anyhow::ensure!(!registry.open.read().contains_key(&id), "group {id} is open already");
        let closing = CancellationToken::new();
        registry.opening.lock().insert(id, closing.clone());
        let opening = Opening { registry, id };
        let repairing_log = RepairingLog::new(id, registry.repair.clone(), closing.clone());
        let log = repairing_log.log().clone();
        // Consensus takes all that it reads in the log as durable. If the group was open before, the log may still be
        // writing what that one gave it.
        log.settle().await.with_context(|| format!("the log of group {id}"))?;
        founding::found(&log, founders).await.with_context(|| format!("founding group {id}"))?;
        repairing_log
            .repair_uncommitted()
            .await
            .with_context(|| format!("the log of group {id}"))?;
        let (driver, shared) = StateMachine::restore(machine, &repairing_log)
            .await
            .with_context(|| format!("restoring the state of group {id}"))?;
        let factory = Factory { transport: registry.transport.clone(), group: id };
        let covered = *shared.applied.borrow();
        let copies = registry.transport.copies.clone();
        let store = LogStore::new(id, repairing_log.clone(), copies, M::stamp_ms, covered);
        let raft =
            openraft::Raft::new(registry.me.0, registry.config.clone(), factory, store, driver)
                .await
                .with_context(|| format!("starting group {id}"))?;
        // `give_up_opening` no longer finds the group; from here on, the token means that the group closes.
        drop(opening);
        if closing.is_cancelled() {
            // No peer can have reached the group yet.
            let _ = raft.shutdown().await;
            anyhow::bail!("the opening of group {id} was given up");
        }
        repairing_log.set_open();
        raft.runtime_config().elect(!log.is_damaged());
        let inner = Arc::new(Inner {
            id,
            me: registry.me,
            raft,
            log,
            repairing_log,
            transport: registry.transport.clone(),
            closing,
            shared,
            leadership: watch::channel(Leadership::default()).0,
            lease: Duration::from_millis(registry.config.election_timeout_max),
            heard: Heard::default(),
            room: registry.room.clone(),
            is_resigning: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
        });
        self.spawn_leadership(&inner);
        registry.open.write().insert(id, inner.clone());
        tracing::debug!(group = %id, "group is open");
        Ok(Group { inner })
    }

    /// Keeps `Inner::leadership` up to date, whenever openraft's vote or the newest applied term changes.
    fn spawn_leadership<M: Machine>(&self, inner: &Arc<Inner<M>>) {
        let mut server = inner.raft.server_metrics();
        let mut applied = inner.shared.applied_leader.subscribe();
        let (group, metrics) = (Arc::downgrade(inner), self.inner.metrics.clone());
        let ends = self.inner.ends.clone();
        self.inner.tasks.spawn(Kind::Helper, async move {
            let mut was_ready = false;
            loop {
                let Some(inner) = group.upgrade() else { return };
                let now = inner.refresh_leadership();
                if now.ready_here && !was_ready {
                    metrics.observe_election();
                    tracing::info!(group = %inner.id, term = now.term, "leads");
                }
                was_ready = now.ready_here;
                drop(inner);
                let changed = tokio::select! {
                    changed = server.changed() => changed.is_ok(),
                    changed = applied.changed() => changed.is_ok(),
                };
                if !changed {
                    break;
                }
            }
            if let Some(inner) = group.upgrade() {
                inner.has_ended.store(true, atomic::Ordering::Relaxed);
                inner.leadership.send_modify(|now| {
                    *now = Leadership { leader: None, ready_here: false, ..*now };
                });
            }
            ends.send_modify(|count| *count += 1);
        });
    }

    /// Once a second, updates the metrics of terms, leaderships and replication lags, and checks the metadata group.
    fn spawn_observer(&self) {
        let registry = Arc::downgrade(&self.inner);
        self.inner.tasks.spawn(Kind::Helper, async move {
            let mut every = tokio::time::interval(Duration::from_secs(1));
            let mut is_reported = false;
            loop {
                every.tick().await;
                let Some(registry) = registry.upgrade() else { return };
                registry.observe(&mut is_reported);
            }
        });
    }

    /// Starts an election now, without waiting for the election timeout: for new groups, which have no leader yet.
    pub async fn campaign(&self, id: GroupId) -> anyhow::Result<()> {
        self.get(id)?.elect().await.map_err(anyhow::Error::msg)
    }

    /// Leader transfer: asks `to` to take over leadership of `id`, if this node leads.
    ///
    /// First asks whether `to` would accept, because openraft takes no more proposals in this term once it has begun
    /// the transfer, even if `to` refuses.
    ///
    /// # Errors
    /// `to` does not answer, or would refuse. Nothing has changed.
    pub async fn transfer_leadership(&self, id: GroupId, to: NodeId) -> anyhow::Result<()> {
        self.transfer_leadership_if_it_has(id, to, None).await
    }

    async fn transfer_leadership_if_it_has(
        &self,
        id: GroupId,
        to: NodeId,
        needed: Option<EntryId>,
    ) -> anyhow::Result<()> {
        let group = self.get(id)?;
        let connection = Connection::new(self.inner.transport.clone(), id, to);
        let would = connection.ask_take_over(needed, TAKE_OVER_TIMEOUT).await;
        let refused = "it cannot read all of its log, or lacks what is committed";
        anyhow::ensure!(would.map_err(anyhow::Error::msg)?, refused);
        group.transfer_leadership(to.0).await.map_err(anyhow::Error::msg)
    }

    /// Whether the disks of this node and of its peers have room for records.
    pub fn room(&self) -> &FreeSpace {
        &self.inner.room
    }

    /// Which nodes have the entries that this one made, and its durability.
    pub fn copies(&self) -> &Copies {
        &self.inner.transport.copies
    }

    /// What the node warns its operator of.
    pub fn warnings(&self) -> &Warnings {
        self.inner.metrics.warnings()
    }

    /// Status of an open group.
    pub fn status(&self, id: GroupId) -> Option<Status> {
        self.peer(id).map(|group| group.status())
    }

    /// Who leads an open group with a majority behind it: see [`Status::led_by`].
    pub fn led_by(&self, id: GroupId) -> Option<NodeId> {
        self.peer(id)?.led_by()
    }

    /// Who leads an open group.
    pub fn leadership(&self, id: GroupId) -> Option<watch::Receiver<Leadership>> {
        self.peer(id).map(|group| group.leadership())
    }

    /// Ids of the open groups.
    pub fn ids(&self) -> Vec<GroupId> {
        self.inner.open.read().keys().copied().collect()
    }

    /// Sets for each open group whether its replica here may stand for election.
    pub(super) fn allow_candidacy(&self, may: impl Fn(GroupId) -> bool) {
        for (&id, group) in &*self.inner.open.read() {
            group.allow_candidacy(may(id));
        }
    }

    /// Sets for each open group whether its replica here may stay leader.
    pub(super) fn allow_leading(&self, may: impl Fn(GroupId) -> bool) {
        for (&id, group) in &*self.inner.open.read() {
            group.allow_leading(may(id));
        }
    }

    /// If this node leads `id`, transfers leadership to the replica with the longest log that accepts it. `needed`: an
    /// entry that the new leader must have.
    pub(super) async fn yield_leadership(&self, id: GroupId, needed: Option<EntryId>) {
        let me = self.inner.me;
        let Some(status) = self.status(id).filter(|status| status.leader == Some(me)) else {
            return;
        };
        let mut others = status.matched;
        others.retain(|(node, _)| *node != me);
        others.sort_by_key(|(_, at)| Reverse(*at));
        for (to, _) in others {
            match self.transfer_leadership_if_it_has(id, to, needed).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::debug!(group = %id, %to, %error, "could not transfer leadership")
                }
            }
        }
    }

    /// The log of a group, whether the group is open or not.
    pub(super) fn log(&self, id: GroupId) -> GroupLog {
        self.inner.log.group(id)
    }

    /// Closes a group; its log stays.
    pub async fn close(&self, id: GroupId) {
        let group = self.inner.open.write().remove(&id);
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Closes a group that has stopped. When this returns, nothing of it runs any more, so that it can be opened again.
    pub async fn close_stopped(&self, id: GroupId) {
        let group = self.inner.open.write().remove(&id);
        if let Some(group) = group {
            group.shutdown().await;
            group.end().await;
        }
    }

    /// Wakes when the consensus of any group has ended, by an error or because the group was closed.
    pub fn watch_ends(&self) -> watch::Receiver<u64> {
        self.inner.ends.subscribe()
    }

    /// Closes all groups. First transfers the leaderships of this node to the peers with the longest logs, so that the
    /// cluster need not wait for election timeouts.
    pub async fn close_all(&self) {
        let ids = self.ids();
        let me = self.inner.me;
        let yielding = futures::stream::iter(&ids);
        let yielding =
            yielding.for_each_concurrent(YIELDS_AT_ONCE, |&id| self.yield_leadership(id, None));
        // Groups whose leadership is not transferred in time elect a leader after their election timeout.
        let _ = tokio::time::timeout(YIELD_ALL_TIMEOUT, yielding).await;
        let led_here = |id: &GroupId| self.status(*id).is_some_and(|s| s.leader == Some(me));
        tracing::debug!("asked the peers to take over");
        for _ in 0..20 {
            if !ids.iter().any(led_here) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        futures::stream::iter(ids).for_each_concurrent(16, |id| self.close(id)).await;
    }

    /// Makes `open` fail soon if it is waiting for the repair of the group's log: the group was deleted. Does nothing
    /// to a group that is open.
    pub fn give_up_opening(&self, id: GroupId) {
        if let Some(closing) = self.inner.opening.lock().get(&id) {
            closing.cancel();
        }
    }

    /// Closes a group and removes its log for good.
    pub async fn destroy(&self, id: GroupId) -> io::Result<()> {
        let nodes = self.status(id).map(|status| status.members).unwrap_or_default();
        self.close(id).await;
        let nodes: Vec<u64> = nodes.iter().map(|node| node.0).collect();
        self.inner.metrics.forget_group(id.0, &nodes);
        self.inner.log.remove(id).await
    }

    pub(super) fn peer(&self, id: GroupId) -> Option<Arc<dyn Peer>> {
        self.inner.open.read().get(&id).cloned()
    }

    pub(super) fn me(&self) -> NodeId {
        self.inner.me
    }

    /// Whether the caller may investigate `node`; `false` while another task does.
    pub(super) fn begin_investigation(&self, node: NodeId) -> bool {
        self.inner.investigated.lock().insert(node)
    }

    pub(super) fn end_investigation(&self, node: NodeId) {
        self.inner.investigated.lock().remove(&node);
    }

    /// What this node knows of the lives of its peers.
    pub fn neighbours(&self) -> &Neighbours {
        &self.inner.neighbours
    }

    /// The running groups that nobody leads with a majority, as far as this node knows.
    pub fn unled(&self) -> Vec<GroupId> {
        let open: Vec<_> = self.inner.open.read().iter().map(|(id, g)| (*id, g.clone())).collect();
        let is_unled = |group: &Arc<dyn Peer>| {
            // The other nodes serve a group that has stopped here, and `placement` opens it again.
            group.led_by().is_none() && group.status().stopped.is_none()
        };
        open.into_iter().filter(|(_, group)| is_unled(group)).map(|(id, _)| id).collect()
    }

    pub(super) async fn refuses_connections(&self, node: NodeId) -> bool {
        self.inner.peers.refuses_connections(node).await
    }

    /// Compares this node's log of `id` with the longest log of `others`; `None` when none of them answers.
    ///
    /// Asks by pre-votes, which change nothing and are answered with the last log id.
    pub(super) async fn compare_logs(&self, id: GroupId, others: &[NodeId]) -> Option<Ordering> {
        let request = self.peer(id)?.pre_vote_request();
        let own = request.last_log_id;
        let answers = others.iter().map(|&to| {
            let connection = Connection::new(self.inner.transport.clone(), id, to);
            let request = request.clone();
            async move { connection.ask_pre_vote(&request, COMPARE_TIMEOUT).await.ok() }
        });
        let answers = futures::future::join_all(answers).await;
        let longest = answers.into_iter().flatten().map(|answer| answer.last_log_id).max()?;
        Some(own.cmp(&longest))
    }

    pub(super) fn tasks(&self) -> &Tasks {
        &self.inner.tasks
    }

    fn get(&self, id: GroupId) -> anyhow::Result<Arc<dyn Peer>> {
        self.peer(id).with_context(|| format!("group {id} is not open here"))
    }
}

impl Registry {
    /// `is_reported`: whether the end of the metadata group was reported.
    fn observe(&self, is_reported: &mut bool) {
        let open: Vec<_> = self.open.read().iter().map(|(id, g)| (*id, g.clone())).collect();
        let (mut running, mut led, mut leads) = (0, 0, BTreeSet::new());
        let mut replicas = Replicas::default();
        for (id, group) in &open {
            let status = group.status();
            if let Some(reason) = status.stopped {
                // Without its metadata group a node would serve ever older stream data, so it stops. `placement` opens
                // the groups of shards again.
                if id.is_meta() && !std::mem::replace(is_reported, true) {
                    self.tasks.failed(Kind::Metadata, reason);
                }
                continue;
            }
            running += 1;
            self.metrics.set_term(id.0, status.term);
            led += usize::from(status.led_by() == Some(self.me));
            // Also without a majority: then all others lag.
            let here = status.leader == Some(self.me);
            leads.extend(here.then_some(*id));
            replicas.note(&status.silent_ms);
            for (node, matched) in status.matched.iter().filter(|_| here) {
                let lag = status.last_index.map_or(0, |last| last + 1)
                    - matched.map_or(0, |at| at + 1).min(status.last_index.map_or(0, |l| l + 1));
                self.metrics.set_replica_lag(id.0, node.0, lag);
            }
        }
        self.neighbours.replicas(replicas);
        self.metrics.set_groups(running, led);
        let warnings = self.metrics.warnings();
        let lost = self.transport.lost_memories(|id| leads.contains(&id), warnings);
        self.metrics.set_lost_memories(lost);
    }
}

#[cfg(test)]
mod tests;
