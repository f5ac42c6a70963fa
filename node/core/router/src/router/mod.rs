//! [`Router`]: finds the leader of a group and calls it, on this node or one hop away.
//!
//! Invariants: a forwarded request is never forwarded again. A request whose outcome is unknown is
//! repeated only if its receiver recognizes the repeat. Must not know what a request asks for.
//!
//! | file | job |
//! |---|---|
//! | `leader_search.rs` | which node to ask next |
//! | `retry.rs` | attempts and pauses until the deadline, and what an unknown outcome allows |
//! | `forward.rs` | the calls to other nodes, and which of their failures had no effect |
//! | `put_batches.rs` | small forwarded puts that share a request |
//! | `put_answer.rs` | a leader's response to a put |
//! | `barrier.rs` | the confirmation of a group's tip by a quorum |
//! | `confirmed_views.rs` | views of the metadata that a quorum has confirmed |
//! | `proposals.rs` | changes to the metadata |
//! | `probes.rs` | what the other nodes say about themselves |
//! | `unreachable_peers.rs` | why a node is down |
//! | `outage_causes.rs` | why a group takes no writes, in the words of an error |

mod barrier;
pub(crate) mod confirmed_views;
pub mod forward;
pub(crate) mod leader_search;
mod outage_causes;
mod probes;
pub(crate) mod proposals;
pub(crate) mod put_answer;
mod put_batches;
pub(crate) mod retry;
pub(crate) mod unreachable_peers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tristream_archive::Archive;
use tristream_base::clock::Clock;
use tristream_base::entropy::Entropy;
use tristream_base::members::{Members, Roster};
use tristream_base::net::Peers;
use tristream_base::opaque::Opaque;
use tristream_base::tasks::Tasks;
use tristream_log::ages::Ages;
use tristream_proto::domain::{GroupId, NodeId, Shard, Timestamp};
use tristream_proto::wire;
use tristream_raft::Groups;
use tristream_state::metadata::{self, View, cluster_version};
use tristream_state::shard::{self, Shards};

use self::barrier::Barriers;
use self::forward::Forward;
use self::unreachable_peers::ProbeResults;
use crate::Error;

/// Why a node that is new, or of a new cluster, refuses clients.
pub const AWAITS_VERSION: &str = "this node waits for the cluster version, which a new cluster has once all three nodes have been up together";

/// The layers below the router.
pub struct Parts {
    /// This node's replica of the metadata.
    pub metadata: metadata::Handle,
    /// This node's replicas of shards.
    pub shards: Shards,
    /// All Raft groups of this node.
    pub groups: Groups,
    /// The connections to the other nodes.
    pub peers: Peers,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// How old log entries are.
    pub ages: Ages,
    /// Randomizes the pauses between attempts.
    pub entropy: Arc<dyn Entropy>,
}

/// The router of a node. Clones are handles.
#[derive(Clone)]
pub struct Router {
    inner: Arc<Opaque<Inner>>,
}

struct Inner {
    me: NodeId,
    roster: Roster,
    forward: Forward,
    metadata: metadata::Handle,
    shards: Shards,
    groups: Groups,
    clock: Arc<dyn Clock>,
    ages: Ages,
    entropy: Arc<dyn Entropy>,
    barriers: Barriers,
    /// The result of the last probe of the other nodes.
    probe_results: Mutex<ProbeResults>,
    is_starting: AtomicBool,
}

impl Router {
    /// A router whose forwarding runs in `tasks`.
    pub fn new(parts: Parts, tasks: &Tasks) -> Router {
        let Parts { metadata, shards, groups, peers, clock, ages, entropy } = parts;
        let roster = peers.roster().clone();
        let inner = Inner {
            me: roster.now().me,
            roster,
            forward: Forward::new(peers, tasks.clone()),
            metadata,
            shards,
            groups,
            clock,
            ages,
            entropy,
            barriers: Barriers::default(),
            probe_results: Mutex::default(),
            is_starting: AtomicBool::new(true),
        };
        Router { inner: Arc::new(Opaque::new(inner)) }
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    /// The Raft groups of this node.
    pub fn groups(&self) -> &Groups {
        &self.inner.groups
    }

    /// This node's replicas of shards.
    pub fn shards(&self) -> &Shards {
        &self.inner.shards
    }

    /// This node's replica of the metadata.
    pub fn metadata(&self) -> &metadata::Handle {
        &self.inner.metadata
    }

    /// The calls to other nodes.
    pub fn forward(&self) -> &Forward {
        &self.inner.forward
    }

    /// The node's source of randomness.
    pub fn entropy(&self) -> &dyn Entropy {
        &*self.inner.entropy
    }

    /// Whether clients are still refused, for the reason that [`AWAITS_VERSION`] gives.
    pub fn is_starting(&self) -> bool {
        self.inner.is_starting.load(Ordering::Acquire)
    }

    /// Opens the node to clients.
    pub fn finish_starting(&self) {
        self.inner.is_starting.store(false, Ordering::Release);
    }

    /// Extends a deadline that assumes nearby zones by the measured round trips. A read barrier
    /// takes up to six, because it can wait for an earlier one both here and at the leader.
    pub fn with_round_trips(&self, time: Duration) -> Duration {
        time + 6 * self.inner.groups.liveness().round_trip()
    }

    /// The nodes.
    pub fn members(&self) -> Arc<Members> {
        self.inner.roster.now()
    }

    /// The metadata view of this node, which may lag behind the leader's.
    pub fn view(&self) -> Arc<View> {
        self.inner.metadata.view()
    }

    /// Watches this node's metadata view.
    pub fn watch_view(&self) -> watch::Receiver<Arc<View>> {
        self.inner.metadata.watch()
    }

    /// The group's leader, if a majority follows it as far as this node knows. Use this wherever a
    /// leader is displayed.
    pub fn led_by(&self, group: GroupId) -> Option<NodeId> {
        self.inner.groups.led_by(group)
    }

    /// The node to try first as a group's leader: the most recent known leader, which may be down.
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        if group.is_meta() {
            return self.inner.metadata.watch_leader().borrow().leader;
        }

        let known = if group.is_shard() {
            self.local_shard(group).and_then(|shard| shard.leadership().leader)
        } else {
            self.inner.groups.leadership(group).and_then(|now| now.borrow().leader)
        };
        known.or_else(|| self.inner.groups.liveness().claimed_leader(group))
    }

    /// Whether a shard is closed and needs no leader, as far as this node knows.
    pub fn is_retired(&self, shard: &Shard) -> bool {
        !shard.is_open() && self.complete_replica(shard.group).ok().is_none_or(|it| it.is_retired())
    }

    /// This node's replica of a shard, when it is open.
    pub fn local_shard(&self, group: GroupId) -> Option<shard::Handle> {
        self.inner.shards.get(group)
    }

    /// This node's clock.
    pub fn now(&self) -> Timestamp {
        self.inner.clock.now()
    }

    /// How old the entries of this node's groups are.
    pub fn ages(&self) -> &Ages {
        &self.inner.ages
    }

    /// The archive, if this node is set to have one.
    pub fn archive(&self) -> Option<&Archive> {
        self.inner.shards.archive()
    }

    /// The free space of this node's disk, once it was measured.
    pub fn storage(&self) -> Option<wire::StorageStatus> {
        let storage = self.inner.groups.room().storage()?;
        Some(wire::StorageStatus {
            free_bytes: storage.free_bytes,
            total_bytes: storage.total_bytes,
            reserve_bytes: storage.reserve_bytes,
            low: storage.is_low,
        })
    }

    /// Applies the admissions and removals of this node's view to its list of members.
    pub fn learn_members(&self) {
        let view = self.view();
        self.inner.roster.learn(&view.successors, &view.layout.removed);
    }

    /// This node's replica, if it votes and keeps up, and so may serve other nodes.
    pub fn complete_replica(&self, group: GroupId) -> Result<shard::Handle, Error> {
        let missing = || Error::Unavailable(format!("group {group} has no complete replica here"));
        let is_complete = |it: &shard::Handle| !it.is_learner() && !it.is_left_behind();
        self.local_shard(group).filter(is_complete).ok_or_else(missing)
    }

    /// Whether every node can store the mark of a first attempt.
    pub fn knows_first_attempts(&self) -> bool {
        self.inner.metadata.view().cluster_version >= cluster_version::FIRST_ATTEMPTS
    }
}
