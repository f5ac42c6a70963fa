//! `Copies`: which nodes have the newest entries that this node made as a shard's leader, and since when. Receipts
//! are read from it, and puts wait on it when durability is turned down (docs/guides/durability.md).
//!
//! ```text
//!  LogStore::append ----> appended --.                      .--> early: a put is answered before its commit
//!  the log's fsync, Feed -> synced ---+--> a group's Trail --+
//!  a follower's report ----> held ---'                      '--> ack: the receipt
//! ```
//!
//! Invariants: it only listens, so Raft commits what two disks have at every level; a group without recent entries
//! has no state here. Must not know what a command means.

mod trail;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tristream_base::members::{PerPeer, Roster};
use tristream_base::planted;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::{Entry, EntryId, EntryKind};
use tristream_proto::domain::{Durability, GroupId, NodeId};
use tristream_proto::wire;

use self::trail::{Seat, Trail, ZONES};
use super::quorum::Voters;

pub use trail::RECEIPTS_MAX;

/// How often the node drops the trails of idle groups.
const SWEEP_EVERY: Duration = Duration::from_secs(60);

/// Tells a leader that this node has its entries of a group in memory, up to this one. Never waits.
type Reporter = Box<dyn Fn(GroupId, EntryId) + Send + Sync>;

/// The copies of the entries of all shards that this node leads, or led.
pub struct Copies {
    me: NodeId,
    /// The zone of each seat. This node has the first.
    zones: Vec<String>,
    /// The seat of each peer in another zone.
    seats: PerPeer<Seat>,
    /// For each group, the peers that make a quorum with this node.
    partners: RwLock<BTreeMap<GroupId, Vec<NodeId>>>,
    levels: RwLock<Levels>,
    trails: Mutex<BTreeMap<GroupId, Trail>>,
    reporters: Mutex<BTreeMap<NodeId, Reporter>>,
}

/// The durability of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Levels {
    /// What its settings ask for.
    pub set: Durability,
    /// At which it acknowledges puts.
    pub in_force: Durability,
}

impl Copies {
    /// Begins at full durability.
    pub(super) fn start(roster: &Roster, tasks: &Tasks) -> Arc<Copies> {
        let members = roster.now();
        let own = members.get(members.me).map_or("", |me| me.az.as_str());
        let others = members.zones().into_iter().filter(|zone| *zone != own);
        let zones: Vec<String> =
            [own].into_iter().chain(others).take(ZONES).map(Into::into).collect();
        let seated = zones.clone();
        let seats = PerPeer::new(roster, move |peer| {
            seated
                .iter()
                .position(|zone| *zone == peer.az)
                .map(Seat)
                .filter(|it| *it != Seat::LEADER)
        });
        let copies = Arc::new(Copies {
            me: members.me,
            zones,
            seats,
            partners: RwLock::default(),
            levels: RwLock::default(),
            trails: Mutex::default(),
            reporters: Mutex::default(),
        });
        let swept = Arc::downgrade(&copies);
        tasks.spawn(Kind::Helper, async move {
            loop {
                sleep(SWEEP_EVERY).await;
                let (Some(copies), now) = (swept.upgrade(), Instant::now()) else { return };
                copies.trails.lock().retain(|_, trail| trail.sweep(now));
            }
        });
        copies
    }

    /// The durability of this node.
    pub fn levels(&self) -> Levels {
        *self.levels.read()
    }

    /// Sets the durability of the entries that are proposed from now on.
    pub fn set_levels(&self, levels: Levels) {
        *self.levels.write() = levels;
    }

    /// Gives the entry of `command` once it has the copies that the level in force asks for. It may never be
    /// committed. `None` at full durability. The caller proposes these very bytes afterwards, not a copy of them.
    pub fn early(&self, group: GroupId, command: &Bytes) -> Option<oneshot::Receiver<EntryId>> {
        let level = self.levels().in_force;
        (!level.is_full())
            .then(|| self.trails.lock().entry(group).or_default().wait_for(command.clone(), level))
    }

    /// The puts of an entry are answered because it is committed, unless they were answered early.
    pub fn committed(&self, group: GroupId, id: EntryId) {
        self.with_trail(group, id, |trail| trail.committed(id, Instant::now()));
    }

    /// How an entry that this node made was acknowledged, if it still knows.
    pub fn ack(&self, group: GroupId, id: EntryId) -> Option<wire::Ack> {
        let zones = self.zones.iter().map(String::as_str);
        self.with_trail(group, id, |trail| trail.ack(id, zones))?
    }

    /// Raft has accepted `entries` on this node. Returns the last one if this node made it: its sync is of interest.
    pub(super) fn appended(&self, group: GroupId, entries: &[Entry]) -> Option<EntryId> {
        let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        let last = commands.clone().next_back().filter(|_| group.is_shard())?.id;
        if !self.is_own(last) {
            if self.levels().set == Durability::QuorumMemory
                && let Some(report) = self.reporters.lock().get(&last.node)
            {
                report(group, last);
            }
            return None;
        }
        let (now, mut trails) = (Instant::now(), self.trails.lock());
        let trail = trails.entry(group).or_default();
        for entry in commands.filter(|entry| self.is_own(entry.id)) {
            trail.appended(entry.id, &entry.payload, now);
        }
        Some(last)
    }

    /// The disk of `node` has the entries up to `upto`.
    pub(super) fn synced(&self, group: GroupId, node: NodeId, upto: EntryId) {
        if let Some(seat) = self.seat(group, node) {
            self.with_trail(group, upto, |trail| trail.synced(seat, upto, Instant::now()));
        }
    }

    /// A follower has the entries up to `upto` in memory.
    pub(super) fn held(&self, group: GroupId, node: NodeId, upto: EntryId) {
        if self.seat(group, node).is_some() {
            self.with_trail(group, upto, |trail| trail.held(upto, Instant::now()));
        }
    }

    /// Notes who votes in a group.
    pub(super) fn set_voters(&self, group: GroupId, voters: &Voters) {
        let mut partners = voters.ids();
        partners.retain(|peer| voters.is_quorum(|node| node == self.me || node == *peer));
        self.partners.write().insert(group, partners);
    }

    /// Whether a peer that `counts` accepts makes a quorum of the group together with this node.
    pub(super) fn has_partner(&self, group: GroupId, counts: impl Fn(NodeId) -> bool) -> bool {
        self.partners.read().get(&group).is_some_and(|peers| peers.iter().copied().any(counts))
    }

    /// Forgets the voters of closed groups.
    pub(super) fn retain(&self, is_open: impl Fn(GroupId) -> bool) {
        self.partners.write().retain(|group, _| is_open(*group));
    }

    /// Sets how `leader` is told of entries in this node's memory.
    pub(super) fn report_to(&self, leader: NodeId, reporter: Reporter) {
        if self.seats.get(leader).is_some() {
            self.reporters.lock().insert(leader, reporter);
        }
    }

    /// The seat of a node whose copies count in `group`. Those of a learner do not.
    fn seat(&self, group: GroupId, node: NodeId) -> Option<Seat> {
        if node == self.me {
            return Some(Seat::LEADER);
        }
        let &seat = self.seats.get(node)?;
        let is_partner = || self.partners.read().get(&group).is_some_and(|all| all.contains(&node));
        (is_partner() || planted!(LearnerCounts)).then_some(seat)
    }

    fn is_own(&self, id: EntryId) -> bool {
        id.node == self.me
    }

    /// Two nodes may lead in terms of the same number, so a trail is shown only entries of this one.
    fn with_trail<T>(
        &self,
        group: GroupId,
        id: EntryId,
        act: impl FnOnce(&mut Trail) -> T,
    ) -> Option<T> {
        self.is_own(id).then(|| self.trails.lock().get_mut(&group).map(act))?
    }
}
