//! Executes requests: finds the leader of a group and calls it, on this node or one hop away.
//!
//! Invariant: the router never repeats a request whose outcome is unknown, except a write that
//! carries the ID of its call, which the shard or the tables recognize. Must not know HTTP, JSON,
//! or what a gRPC service does.
//!
//! This file has [`Router`] and its [`Error`]. Each directory adds the methods of one job, and
//! imports only from its own row and from earlier rows. Any of them may call a method of `Router`.
//!
//! | modules | job |
//! |---|---|
//! | `routing` | the search for a leader, retries, forwarding, and the causes of outages |
//! | `reads` | pages, seeks, read barriers and subscriptions |
//! | `tables` | calls to the lease tables, and reads of the table of jobs |
//! | `streams`, `puts` | creating, resharding and encrypting streams; storing records, and receipts |
//! | `queues` | receives and acknowledgments, and the leader that serves them |
//! | `monitoring` | the cluster's status, the load of shards, and metrics |
//! | `administration` | joins, moves, backups, restore points and security |

mod administration;
mod monitoring;
mod puts;
mod queues;
mod reads;
mod routing;
mod streams;
pub(crate) mod tables;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tristream_base::clock::Clock;
use tristream_base::entropy::Entropy;
use tristream_base::members::{Members, Roster};
use tristream_base::net::Peers;
use tristream_base::opaque::Opaque;
use tristream_base::tasks::Tasks;
use tristream_log::ages::Ages;
use tristream_proto::domain::{Effect, GroupId, NodeId, Retry, Shard, ShardId, StreamName};
use tristream_proto::wire;
use tristream_raft::Groups;
use tristream_state::metadata::{self, Settings, StreamMode, View};
use tristream_state::shard::{self, Shards};

pub use administration::join::SILENT_LEASES;
pub use administration::moves::MoveMetrics;
pub use monitoring::peer_clocks::ClockSample;
pub use monitoring::shard_load::observed;
pub use monitoring::shard_metrics::ShardMetrics;
pub use monitoring::traffic::shard_level;
pub use queues::{Receive, Received};
pub use reads::feed::{Feed, Portion, Portions};
pub use reads::inspection::Replica;
pub use reads::subscription_leases::{Held, Holds};
pub use routing::subscription_claim::{Claim, Lost};
pub use routing::unreachable_peers::Absent;
pub use streams::Fresh;
pub use streams::data_keys::Keys;
pub use streams::judge;
pub use tristream_queues::{Action, Counts};

use administration::restore_points::LastPoint;
use monitoring::traffic;
use reads::barrier::Barriers;
use reads::{feed, page_limit, records};
use routing::forward::Forward;
use routing::unreachable_peers::ProbeResults;

/// Why a node that is new, or of a new cluster, refuses clients.
pub const AWAITS_VERSION: &str = "this node waits for the cluster version, which a new cluster has once all three nodes have been up together";

/// The stream that `Router::create_stream` makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewStream {
    /// Its name.
    pub name: StreamName,
    /// How many shards.
    pub shard_count: u32,
    /// Provisioned or on demand.
    pub mode: StreamMode,
    /// Largest record in bytes.
    pub record_bytes_max: usize,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// Its other initial settings.
    pub settings: Settings,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No such stream (or it is not the incarnation meant).
    #[error("stream {0} not found")]
    StreamNotFound(StreamName),
    /// The name is taken.
    #[error("stream {0} already exists")]
    AlreadyExists(StreamName),
    /// Too many shards.
    #[error("{open} shards are open and the limit is {limit}")]
    ShardLimit {
        /// Open shards now.
        open: usize,
        /// The limit.
        limit: usize,
    },
    /// The stream is being created, changed or deleted, and the request needs it ACTIVE.
    #[error("stream {0} is not active")]
    NotActive(StreamName),
    /// The stream is in on-demand mode, so the caller must not change its shards.
    #[error("stream {0} is on demand")]
    OnDemand(StreamName),
    /// The stream has no such shard.
    #[error("no such shard: {0}")]
    NoShard(ShardId),
    /// The shard is closed, or being split or merged.
    #[error("{0} is closed, or being split or merged")]
    NotEligible(ShardId),
    /// The split or merge does not fit the shards' ranges.
    #[error("invalid hash key ranges: {0}")]
    BadRange(String),
    /// The request exceeds one of AWS's limits on changes. Holds AWS's error message.
    #[error("{0}")]
    ChangeLimit(String),
    /// The shard's queue is full, or it has reached its per-second write or read quota.
    #[error("throttled: {0}")]
    Throttled(String),
    /// The disk of a replica is nearly full. The request had no effect.
    #[error("not stored: {0}")]
    StorageFull(String),
    /// KMS refuses the stream's key: see [`tristream_base::kms::KeyError::Refused`]. The request
    /// had no effect.
    #[error("{0}")]
    KeyRefused(String),
    /// No leader or no quorum could be reached within the deadline. The request had no effect.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The request may have taken effect, or may still do so.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The request breaks a rule.
    #[error("invalid: {0}")]
    Invalid(String),
    /// A replica's log cannot be read.
    #[error("damaged: {0}")]
    Damaged(String),
}

impl Error {
    /// Whether the caller may send the request again.
    pub fn retry(&self) -> Retry {
        match self {
            Error::Throttled(_)
            | Error::StorageFull(_)
            | Error::Unavailable(_)
            | Error::Unknown(_) => Retry::Later,
            Error::Damaged(_) => Retry::Elsewhere,
            _ => Retry::Never,
        }
    }

    /// Whether the request took effect.
    pub fn effect(&self) -> Effect {
        match self {
            Error::Unknown(_) => Effect::Unknown,
            _ => Effect::None,
        }
    }
}

/// The router of a node. Clones are handles.
#[derive(Clone)]
pub struct Router {
    inner: Arc<Opaque<Inner>>,
    /// The client's request for which this handle changes a stream: see [`Router::for_attempt`].
    attempt: Option<tristream_state::metadata::Attempt>,
}

struct Inner {
    me: NodeId,
    roster: Roster,
    /// The progress of moves, while this node drives them.
    moves: Mutex<Option<wire::MoveStatus>>,
    /// The layout in which this node, as the metadata leader, has found nothing to move.
    settled: Mutex<Option<Arc<metadata::Layout>>>,
    forward: Forward,
    metadata: metadata::Handle,
    shards: Shards,
    tables: watch::Receiver<Option<tristream_state::table_group::Handle>>,
    groups: Groups,
    clock: Arc<dyn Clock>,
    ages: Ages,
    entropy: Arc<dyn Entropy>,
    barriers: Barriers,
    tips: feed::Tips,
    /// The subscriptions to the shards that this node leads.
    holds: Holds,
    /// The result of the last probe of the other nodes.
    probe_results: Mutex<ProbeResults>,
    page_limit: page_limit::PageLimit,
    /// Tells when the disk hangs: see [`Router::watch_disk_of`].
    log: OnceLock<tristream_log::Log>,
    /// Whether AWS's limits on control calls are enforced.
    limited: bool,
    keys: Arc<Keys>,
    /// Whether a quorum has confirmed the view since this node started and the cluster got its
    /// secret.
    has_confirmed_keys: AtomicBool,
    /// What other nodes have last reported of the encrypted shards that have no complete replica
    /// here.
    fences: Mutex<BTreeMap<GroupId, shard::Summary>>,
    is_starting: AtomicBool,
    last_point: LastPoint,
    /// Limits the number of concurrent reads.
    reads: Semaphore,
    queues: queues::Queues,
    traffic: Mutex<traffic::History>,
}

impl Router {
    /// A router over this node's replicas (`metadata`, `shards`, `tables`; `groups` gives their
    /// status) and the other nodes (`peers`). `clock` timestamps new streams, `ages` tells how old
    /// entries are, `entropy` randomizes the pauses between attempts; `limited` says whether AWS's
    /// limits on control calls are enforced; `tasks` runs the tasks that forward puts.
    #[expect(clippy::too_many_arguments, reason = "one for each floor below")]
    pub fn new(
        metadata: metadata::Handle,
        shards: Shards,
        tables: watch::Receiver<Option<tristream_state::table_group::Handle>>,
        groups: Groups,
        peers: Peers,
        clock: Arc<dyn Clock>,
        ages: Ages,
        entropy: Arc<dyn Entropy>,
        limited: bool,
        keys: Arc<Keys>,
        tasks: Tasks,
    ) -> Router {
        let roster = peers.roster().clone();
        let forward = Forward::new(peers, tasks.clone());
        let inner = Inner {
            me: roster.now().me,
            traffic: Mutex::new(traffic::History::new(clock.now(), roster.now().former.len())),
            roster,
            moves: Mutex::default(),
            settled: Mutex::default(),
            forward,
            metadata,
            shards,
            tables,
            groups,
            clock,
            ages,
            entropy,
            barriers: Barriers::default(),
            tips: feed::Tips::new(tasks.clone()),
            holds: Holds::default(),
            probe_results: Mutex::default(),
            page_limit: Default::default(),
            log: OnceLock::new(),
            limited,
            keys,
            has_confirmed_keys: AtomicBool::new(false),
            fences: Mutex::default(),
            is_starting: AtomicBool::new(true),
            last_point: LastPoint::default(),
            reads: Semaphore::new(records::READS_MAX),
            queues: queues::Queues::default(),
        };

        let router = Router { inner: Arc::new(Opaque::new(inner)), attempt: None };
        router.start_traffic(&tasks);
        router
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

        let known = match group {
            GroupId::TABLES => self.local_tables().and_then(|it| it.watch_leader().borrow().leader),
            _ => self.local_shard(group).and_then(|shard| shard.leadership().leader),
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
}
