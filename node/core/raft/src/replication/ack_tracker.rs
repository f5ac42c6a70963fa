//! `AckTracker`: which nodes have the newest entries that this node created as a shard's leader,
//! and since when. Receipts are read from it, and puts wait on it at reduced durability
//! (docs/guides/durability.md).
//!
//! ```text
//!  LogStore::append -------> appended --.                     .--> early: an ack before the commit
//!  fsync, AppendStream ----> synced -----+--> RecentEntries --+
//!  a follower's report ----> held ------'                     '--> ack: the receipt
//! ```
//!
//! Invariants: it only observes, so at every durability level Raft commits only what two disks
//! have; a group without recent entries has no state here. Must not know what a command means.

mod recent_entries;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tristream_base::members::{PerPeer, Roster};
use tristream_base::planted;
use tristream_base::tasks::Tasks;
use tristream_log::{Entry, EntryId, EntryKind};
use tristream_proto::domain::{Durability, GroupId, NodeId};
use tristream_proto::wire;

use self::recent_entries::{RecentEntries, Slot, ZONES};
use crate::quorum::Voters;

pub use recent_entries::RECEIPTS_MAX;

/// How often the node drops the state of idle groups.
const SWEEP_EVERY: Duration = Duration::from_secs(60);

/// Tells a leader that this node has its entries of a group in memory, up to this one. Never waits.
type Reporter = Box<dyn Fn(GroupId, EntryId) + Send + Sync>;

/// Tracks the copies of the entries of all shards that this node leads or used to lead.
pub struct AckTracker {
    me: NodeId,
    /// The zone of each slot. This node's zone is the first.
    zones: Vec<String>,
    /// The slot of each peer in another zone.
    slots: PerPeer<Slot>,
    /// For each group, the peers that each form a quorum together with this node.
    quorum_peers: RwLock<BTreeMap<GroupId, Vec<NodeId>>>,
    levels: RwLock<Levels>,
    recent: Mutex<BTreeMap<GroupId, RecentEntries>>,
    reporters: Mutex<BTreeMap<NodeId, Reporter>>,
}

/// The durability of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Levels {
    /// The level that its settings specify.
    pub set: Durability,
    /// The level at which it acknowledges puts.
    pub in_force: Durability,
}

impl AckTracker {
    /// Begins at full durability.
    pub(crate) fn start(roster: &Roster, tasks: &Tasks) -> Arc<AckTracker> {
        let members = roster.now();
        let own = members.get(members.me).map_or("", |me| me.az.as_str());
        let others = members.zones().into_iter().filter(|zone| *zone != own);
        let zones: Vec<String> =
            [own].into_iter().chain(others).take(ZONES).map(Into::into).collect();

        let slot_zones = zones.clone();
        let slots = PerPeer::new(roster, move |peer| {
            slot_zones
                .iter()
                .position(|zone| *zone == peer.az)
                .map(Slot)
                .filter(|it| *it != Slot::LEADER)
        });

        let ack_tracker = Arc::new(AckTracker {
            me: members.me,
            zones,
            slots,
            quorum_peers: RwLock::default(),
            levels: RwLock::default(),
            recent: Mutex::default(),
            reporters: Mutex::default(),
        });

        let swept = Arc::downgrade(&ack_tracker);
        tasks.spawn_loop("receipt sweep", swept, |swept| async move {
            loop {
                sleep(SWEEP_EVERY).await;
                let (Some(ack_tracker), now) = (swept.upgrade(), Instant::now()) else { return };
                ack_tracker.recent.lock().retain(|_, recent| recent.sweep(now));
            }
        });
        ack_tracker
    }

    /// The durability of this node.
    pub fn levels(&self) -> Levels {
        *self.levels.read()
    }

    /// Sets the durability of the entries that are proposed from now on.
    pub fn set_levels(&self, levels: Levels) {
        *self.levels.write() = levels;
    }

    /// Yields the id of the entry of `command` once it has the copies that the level in force
    /// requires. The entry may never be committed. `None` at full durability. The caller must then
    /// propose this same buffer, not a copy of it.
    pub fn early(&self, group: GroupId, command: &Bytes) -> Option<oneshot::Receiver<EntryId>> {
        let level = self.levels().in_force;
        (!level.is_full())
            .then(|| self.recent.lock().entry(group).or_default().wait_for(command.clone(), level))
    }

    /// Records that the puts of an entry are acknowledged at its commit, unless they were
    /// acknowledged earlier.
    pub fn committed(&self, group: GroupId, id: EntryId) {
        self.with_recent(group, id, |recent| recent.committed(id, Instant::now()));
    }

    /// How an entry that this node created was acknowledged, if that is still known.
    pub fn ack(&self, group: GroupId, id: EntryId) -> Option<wire::Ack> {
        let zones = self.zones.iter().map(String::as_str);
        self.with_recent(group, id, |recent| recent.ack(id, zones))?
    }

    /// Records that Raft has accepted `entries` on this node. Returns the last one if this node
    /// created it, in which case the caller must report its sync.
    pub(crate) fn appended(&self, group: GroupId, entries: &[Entry]) -> Option<EntryId> {
        let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        if !group.is_shard() {
            return None;
        }
        let last = commands.clone().next_back()?.id;
        if !self.is_own(last) {
            if self.levels().set == Durability::QuorumMemory
                && let Some(report) = self.reporters.lock().get(&last.node)
            {
                report(group, last);
            }
            return None;
        }
        let now = Instant::now();
        let mut recent = self.recent.lock();
        let recent_entries = recent.entry(group).or_default();
        for entry in commands.filter(|entry| self.is_own(entry.id)) {
            recent_entries.appended(entry.id, &entry.payload, now);
        }
        Some(last)
    }

    /// The disk of `node` has the entries up to `upto`.
    pub(crate) fn synced(&self, group: GroupId, node: NodeId, upto: EntryId) {
        if let Some(slot) = self.slot(group, node) {
            self.with_recent(group, upto, |recent| recent.synced(slot, upto, Instant::now()));
        }
    }

    /// A follower has the entries up to `upto` in memory.
    pub(crate) fn held(&self, group: GroupId, node: NodeId, upto: EntryId) {
        if self.slot(group, node).is_some() {
            self.with_recent(group, upto, |recent| recent.held(upto, Instant::now()));
        }
    }

    /// Records who votes in a group.
    pub(crate) fn set_voters(&self, group: GroupId, voters: &Voters) {
        let mut quorum_peers = voters.ids();
        quorum_peers.retain(|peer| voters.is_quorum(|node| node == self.me || node == *peer));
        self.quorum_peers.write().insert(group, quorum_peers);
    }

    /// Whether any peer for which `counts` is true forms a quorum of the group together with this
    /// node.
    pub(crate) fn has_quorum_peer(&self, group: GroupId, counts: impl Fn(NodeId) -> bool) -> bool {
        self.quorum_peers.read().get(&group).is_some_and(|peers| peers.iter().copied().any(counts))
    }

    /// Forgets the voters of closed groups.
    pub(crate) fn retain(&self, is_open: impl Fn(GroupId) -> bool) {
        self.quorum_peers.write().retain(|group, _| is_open(*group));
    }

    /// Sets how `leader` is told of entries in this node's memory.
    pub(crate) fn report_to(&self, leader: NodeId, reporter: Reporter) {
        if self.slots.get(leader).is_some() {
            self.reporters.lock().insert(leader, reporter);
        }
    }

    /// The slot of a node whose copies count in `group`. Those of a learner do not.
    fn slot(&self, group: GroupId, node: NodeId) -> Option<Slot> {
        if node == self.me {
            return Some(Slot::LEADER);
        }
        let &slot = self.slots.get(node)?;
        let is_quorum_peer =
            || self.quorum_peers.read().get(&group).is_some_and(|all| all.contains(&node));
        (is_quorum_peer() || planted!(LearnerCounts)).then_some(slot)
    }

    fn is_own(&self, id: EntryId) -> bool {
        id.node == self.me
    }

    /// Two nodes may lead in terms of the same number, so `act` runs only for entries that this
    /// node created.
    fn with_recent<T>(
        &self,
        group: GroupId,
        id: EntryId,
        act: impl FnOnce(&mut RecentEntries) -> T,
    ) -> Option<T> {
        self.is_own(id).then(|| self.recent.lock().get_mut(&group).map(act))?
    }
}
