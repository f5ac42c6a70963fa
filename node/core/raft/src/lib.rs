//! Consensus: one Raft group per shard, one for the metadata and one for the lease tables, all on
//! the node's shared log.
//!
//! Owns the types through which the layers above use a group: `Machine`, `Group`, `Groups`. No
//! other layer uses `openraft`. Invariant: a proposal that resolves to `Ok` is synced on a majority
//! and applied here. Must not know what a command means.
//!
//! ```text
//!  Group::propose --> openraft core --> LogStore ----------> log (fsync) --.
//!                         |                                                | any two of the three syncs
//!                         '--> Connection --> PeerStream ==gRPC==> Inbound-' commit the entry
//!                                                                          v
//!  Proposal resolves <---------------- StateMachine::apply <---------- committed
//! ```
//!
//! The modules form layers, lowest first. Each imports only from its own row and earlier ones,
//! which a test checks.
//!
//! | modules | job |
//! |---|---|
//! | `config`, `quorum` | the timeouts, and who counts toward a quorum |
//! | `runtime`, `types`, `convert`, `any_machine` | openraft's types, and their stored and wire forms |
//! | `snapshot`, `vote_floor` | the checkpoint that serves as a snapshot; what a discarded replica keeps |
//! | `health` | which peers are down or relayed, and whether this node is in service |
//! | `replication` | sending entries, votes and checkpoints to peers |
//! | `repair` | replacing damaged and unreadable entries with those of peers |
//! | `storage` | writing entries to the log, and applying committed ones |
//! | `group` | one open group: proposals, reads, its leader's lease, membership, dormancy |
//! | `groups` | all groups of the node: opening, closing, leadership transfers, drains, moves |
//! | `elections` | failover: finding the groups without a leader, pre-votes |
//! | `health::pulse`, `health::heartbeats`, `health::driver` | the tasks that feed health |
//! | `inbound` | serving the requests of peers |
//! | `backup` | backup, restore, and the recovery of a lost majority |
//! | `groups::start`, `test_groups` | starting all of this |

mod any_machine;
mod backup;
mod config;
mod convert;
mod elections;
mod group;
mod groups;
mod health;
mod inbound;
mod quorum;
mod repair;
mod replication;
mod runtime;
mod snapshot;
mod storage;
mod test_groups;
#[cfg(test)]
mod testing;
mod types;
mod vote_floor;

use bytes::Bytes;
use tristream_log::EntryId;
use tristream_proto::domain::NodeId;

pub use backup::rebuild::{Piece, Pieces, Rebuild};
pub use backup::salvage;
pub use config::Config;
pub use group::membership::{MoveStep, Stage};
pub use group::readers::Reader;
pub use group::{Group, Proposal};
pub use groups::{Groups, Seed};
pub use health::peer_liveness::Liveness;
pub use health::{LOST_LEASES, Outage};
pub use inbound::Inbound;
pub use quorum::Voters;
pub use replication::ack_tracker::{AckTracker, Levels, RECEIPTS_MAX};
pub use replication::ballots::{Ballot, Decision};
pub use replication::begun_transfers::Transfer;
pub use test_groups::Alone;

/// The target under which `openraft` logs. It reports an absent peer several times a second for
/// each group.
pub const LOG_TARGET: &str = "openraft";

/// The state that a group replicates. `apply` must be deterministic: it uses no clock and no
/// randomness.
pub trait Machine: Send + 'static {
    /// What a proposer gets back.
    type Reply: Send + 'static;

    /// Applies one committed command. A command that the machine does not know stops the group on
    /// this node: it is never skipped.
    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<Self::Reply, MachineError>;

    /// The time in milliseconds at which the leader proposed the command, for commands whose
    /// timestamps never decrease along the log; 0 for others. The log stores it beside the entry
    /// and can search by it.
    fn stamp_ms(_command: &Bytes) -> u64 {
        0
    }

    /// Whether the command matters only to readers. A follower without any may then apply it a
    /// moment later.
    fn is_for_readers(_command: &Bytes) -> bool {
        false
    }

    /// Records that an entry without a command (blank, membership) was applied.
    fn advance(&mut self, _at: EntryId) {}

    /// The whole state as of the last applied entry. An error stops the group on this node.
    fn checkpoint(&self) -> Result<Bytes, MachineError>;

    /// Replaces the state by a checkpoint.
    fn restore(&mut self, checkpoint: Bytes) -> Result<(), MachineError>;

    /// Bytes of commands applied after which the state is checkpointed into the log.
    fn checkpoint_every_bytes(&self) -> u64 {
        16 << 20
    }

    /// The last entry that no reader and no replica needs any more; `None` while every entry is
    /// needed. The group purges its log up to the newest checkpoint at or before it.
    fn purgeable(&self) -> Option<u64> {
        None
    }

    /// Another machine of this group, before its first entry. A machine that retains applied
    /// entries needs it, so that the checkpoint at its purge point can be rebuilt while it runs.
    fn initial(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
}

/// Why a machine cannot continue: an unknown command, or a damaged checkpoint.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct MachineError(pub String);

/// Why a proposal has no reply.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Another node leads, or none. The command had no effect.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// No quorum responds, or the group is closing. The command had no effect.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The command may be committed, now or later: leadership was lost, or the deadline passed.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// The state of a group, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The newest leader that is known. It may be dead, or have lost its majority: see
    /// [`Status::led_by`].
    pub leader: Option<NodeId>,
    /// Milliseconds since this node last had evidence that `leader` is valid; `None` if it never
    /// had any.
    pub proof_age_ms: Option<u64>,
    /// The length of the leader's lease. Evidence that is older has expired.
    pub lease_ms: u64,
    /// Current term.
    pub term: u64,
    /// The voters; empty until the group is initialized.
    pub members: Vec<NodeId>,
    /// Last entry of the local log.
    pub last_index: Option<u64>,
    /// Newest entry known to be committed.
    pub committed: Option<u64>,
    /// Newest entry applied here.
    pub applied: Option<u64>,
    /// Everything up to here was purged from the local log.
    pub purged: Option<u64>,
    /// On the leader: the match index of each replica. Empty elsewhere.
    pub matched: Vec<(NodeId, Option<u64>)>,
    /// Milliseconds since a quorum last responded; on the leader only.
    pub quorum_ack_age_ms: Option<u64>,
    /// On the leader: milliseconds since each other replica last responded, `None` when it never
    /// did. Empty elsewhere.
    pub silent_ms: Vec<(NodeId, Option<u64>)>,
    /// Why the group has stopped on this node. `None` while it runs, and once it was closed.
    pub stopped: Option<String>,
    /// See [`Group::retire`].
    pub is_retired: bool,
}

/// The leader of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// Its term.
    pub term: u64,
    /// Whether it is this node, confirmed by a quorum and with everything of earlier terms applied
    /// here.
    pub ready_here: bool,
}
