//! The commands of the metadata group, and their outcomes.
//!
//! An on-disk format (tagged JSON): variants and fields are only ever added, each with a new
//! cluster version (`cluster_version.rs`). Invariant: a node that does not know a command stops the
//! group; it never skips one. Must not know what a command does (`apply`).
//!
//! Other commands can be applied between a proposer's check and its command. A condition that must
//! hold when the command takes effect therefore belongs in the command or in `apply`, even if the
//! proposer checks it as well.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tristream_base::members::Successor;
use tristream_proto::domain::{
    CallId, GroupId, HashKey, Incarnation, MapVersion, NodeId, ShardId, StreamName, Timestamp,
};
use tristream_security::{Lineage, directory};

use super::change::Change;
use super::cluster_version;
use super::placement::{Health, Order};
use super::settings::Settings;
use super::shared_settings::SharedSettings;
use super::view::{Goal, StreamMode};

/// A change of the metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// A new stream, in status CREATING, with group ids of its own.
    CreateStream {
        /// Its name.
        name: StreamName,
        /// Number of shards.
        shard_count: u32,
        /// Provisioned or on demand.
        mode: StreamMode,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// Largest record in bytes.
        record_bytes_max: usize,
        /// Labels.
        #[serde(default)]
        tags: BTreeMap<String, String>,
        /// The nodes that get a replica of each shard, one per AZ. The leaders are spread over
        /// them. Once a node was added, the view decides instead.
        nodes: Vec<NodeId>,
        /// What else the user sets from the start.
        #[serde(default, skip_serializing_if = "Settings::is_default")]
        settings: Settings,
    },
    /// CREATING -> ACTIVE: every shard has a leader. No effect on another incarnation.
    ActivateStream {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
    },
    /// -> DELETING.
    DeleteStream {
        /// The stream.
        name: StreamName,
        /// Which of that name; any when absent. So a command that is applied late does not delete a
        /// stream that was created in the meantime.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        incarnation: Option<Incarnation>,
    },
    /// Like `DeleteStream`, but refused if the stream has come into use.
    DeleteUnusedStream {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// The last entry that the proposer had applied when it began to look for the stream's
        /// jobs. See `NoteJob`.
        checked_at: u64,
        /// Whether registered consumers are deleted with the stream. Otherwise they prevent the
        /// deletion.
        with_consumers: bool,
    },
    /// Like `SetMode` to provisioned, but refused if the stream has come into use.
    ProvisionUnusedStream {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// See `DeleteUnusedStream`.
        checked_at: u64,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// See `SetMode`.
        limited: bool,
    },
    /// Confirms that a stream still suits the channel or DirectPut delivery that was just stored in
    /// the tables.
    ///
    /// The metadata group cannot read the tables. From here on, it therefore refuses every command
    /// with an earlier `checked_at` as [`Outcome::StaleMap`], and its proposer looks for jobs
    /// again.
    NoteJob {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
    },
    /// DELETING -> gone.
    ForgetStream {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
    },
    /// Begins to split a shard in two: the children get ids and groups, and the stream becomes
    /// UPDATING.
    SplitShard {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// The shard: open, and in no other reshard.
        shard: ShardId,
        /// Where the second child begins: inside the shard's range, and not its first key.
        at: HashKey,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// Whether the stream may be UPDATING: for steps of a goal and for streams on demand. A
        /// user's split needs it ACTIVE.
        while_updating: bool,
    },
    /// Begins to merge two neighbours.
    MergeShards {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// The one with the lower range: open, and in no other reshard.
        shard: ShardId,
        /// The one whose range follows.
        adjacent: ShardId,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// See `SplitShard`.
        while_updating: bool,
    },
    /// Begins to change the number of shards, by the splits and merges of `goal`, which was made
    /// for this map version.
    Rescale {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// The version of the map for which the goal was made.
        map_version: MapVersion,
        /// The splits and merges.
        goal: Goal,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// Whether AWS's limits hold: half, double, and 10 changes in 24 hours.
        limited: bool,
    },
    /// Removes the goal, which is reached. Refused as [`Outcome::StaleMap`] while splits or merges
    /// are left to do.
    ReachGoal {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
    },
    /// Publishes a reshard: the parents are closed, the children take over, the map version rises.
    FinishReshard {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// Which reshard: id of its first child.
        reshard: ShardId,
        /// Creation second of the children; the parents were closed in the second before.
        creation_second: u64,
    },
    /// Drops closed shards all of whose records have expired.
    ExpireShards {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// The shards: closed. Others are left alone.
        shards: Vec<ShardId>,
    },
    /// Changes the mode. Shards stay as they are.
    SetMode {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// The new mode.
        mode: StreamMode,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// Whether AWS's limit of 2 changes in 24 hours holds.
        limited: bool,
    },
    /// Changes the settings of a stream.
    ChangeStream {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// What becomes different.
        change: Change,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// Whether AWS's limits on changes in 24 hours hold.
        limited: bool,
    },
    /// Begins or ends an account's commitment to a minimum throughput.
    SetCommitment {
        /// Its id; empty for the cluster's own account.
        account: String,
        /// Whether it is to hold.
        enabled: bool,
        /// When, by the proposer's clock.
        now: Timestamp,
    },
    /// Raises the cluster version: from here on, commands and formats of this version may be used.
    RaiseClusterVersion {
        /// The new version, which every node speaks.
        to: u32,
    },
    /// Stores the settings that all nodes use. It also raises the cluster version, so that a new
    /// cluster never serves without them.
    Agree {
        /// A version that every node speaks.
        version: u32,
        /// The values.
        settings: SharedSettings,
    },
    /// Changes what the cluster knows of its archive.
    SetArchive {
        /// It is refused unless it has the next revision.
        state: std::sync::Arc<tristream_archive::points::State>,
    },
    /// Creates, changes or deletes a queue.
    ChangeQueue {
        /// Its ID.
        id: u64,
        /// The change.
        change: super::QueueChange,
    },
    /// Records whether a stream of an older version belongs to a delivery. One that does stays so.
    MarkStream {
        /// The stream.
        name: StreamName,
        /// Which of that name.
        incarnation: Incarnation,
        /// See [`Settings::is_of_delivery`].
        is_of_delivery: bool,
    },
    /// Admits a node in place of a lost one. From here on, every replica of the lost node is to be
    /// moved to it.
    AdmitNode {
        /// The new node. A nonce that was admitted before keeps its id.
        successor: Successor,
    },
    /// Admits an additional node, which holds nothing yet.
    AddNode {
        /// The new node. A nonce that was admitted before keeps its id.
        new: Successor,
        /// The zone of each current node, because the view does not know the founders.
        zones: Vec<(NodeId, String)>,
    },
    /// Records what the metadata leader has observed of nodes.
    SetHealth {
        /// The nodes whose health has changed.
        nodes: Vec<(NodeId, Health)>,
    },
    /// Begins or cancels the removal of a node.
    SetLeaving {
        /// The node.
        node: NodeId,
        /// Whether it is to leave.
        is_leaving: bool,
    },
    /// Removes a node that is leaving and holds nothing.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// Begins moves, or gives moves under way another destination in the same zone.
    BeginMoves {
        /// The moves. Those that no longer fit the view are left out.
        orders: Vec<Order>,
    },
    /// Records that a node is the only member of its zone in these groups, and votes there.
    FinishMoves {
        /// The destination of their moves.
        to: NodeId,
        /// The groups. Those of new shards are left alone, because their first entry names the
        /// former replicas.
        groups: Vec<GroupId>,
    },
    /// Limits the rate at which a node receives the replicas that are moved to it.
    SetMoveRate {
        /// `None` for no limit.
        bytes_per_second: Option<u64>,
    },
    /// Places the group of the lease tables, unless it exists.
    CreateTables {
        /// The nodes that get a replica, one per AZ. Once a node was added, the view decides
        /// instead.
        nodes: Vec<NodeId>,
    },
    /// Makes a secret that all nodes have the current one. The first one begins the trial.
    AdoptSecret {
        /// The ID of the current secret so far.
        replaces: Option<String>,
        /// The new secret and its predecessors.
        lineage: Lineage,
    },
    /// Ends the trial. Every node must connect over TLS by now.
    Enforce,
    /// Like `Enforce`, for a cluster that is founded with its secret. It serves AWS calls from
    /// other machines only over TLS.
    EnforceWithTls,
    /// Lets workers run the jobs that a restore has paused.
    ResumeJobs,
    /// Changes users, keys or policies.
    ChangeAccess {
        /// The change.
        change: directory::Change,
    },
    /// Changes a stream for a client's call, and remembers that call. A retry of a remembered call
    /// is done without any change.
    OfCall {
        /// The client's request.
        attempt: Attempt,
        /// The stream.
        name: StreamName,
        /// When, by the proposer's clock.
        now: Timestamp,
        /// The change.
        change: Box<Command>,
    },
    /// Notes that a retry was answered without a change. The earlier requests of its call are
    /// refused as [`Outcome::Superseded`] from now on.
    EndAttempts {
        /// The retry.
        attempt: Attempt,
        /// When, by the proposer's clock.
        now: Timestamp,
    },
}

/// One request of a call that changes a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The call.
    pub call: CallId,
    /// Whether there may have been an earlier attempt. If not, the request is a new call, whatever
    /// its ID, unless its own retry has arrived before it.
    pub is_retry: bool,
    /// Its number among the call's attempts, from 1, if the client counts them. Since cluster
    /// version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u32>,
    /// Whether it is known that no other call has this ID. Since cluster version 11.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unique_id: bool,
}

impl Attempt {
    /// Whether an earlier request of its call can be told from a later one, or from another call.
    pub fn is_ordered(&self) -> bool {
        self.number.is_some() || self.has_unique_id
    }

    /// The request as a cluster before version 11 knows it.
    pub fn unordered(self) -> Attempt {
        Attempt { number: None, has_unique_id: false, ..self }
    }
}

impl Command {
    /// The command without the call that it is made for.
    pub fn change(&self) -> &Command {
        match self {
            Command::OfCall { change, .. } => change,
            plain => plain,
        }
    }

    /// Reads the form that a command has in the log and between nodes.
    // Inlined, the large deserializer would be compiled again in the caller's crate.
    #[inline(never)]
    pub fn from_json(json: &[u8]) -> serde_json::Result<Command> {
        serde_json::from_slice(json)
    }

    /// The first cluster version whose nodes know the command.
    pub fn since(&self) -> u32 {
        match self {
            Command::EndAttempts { .. } => cluster_version::LATE_ATTEMPTS,
            Command::OfCall { attempt, change, .. } if attempt.is_ordered() => {
                cluster_version::LATE_ATTEMPTS.max(change.since())
            }
            Command::OfCall { change, .. } => cluster_version::RECENT.max(change.since()),
            Command::DeleteUnusedStream { .. }
            | Command::ProvisionUnusedStream { .. }
            | Command::NoteJob { .. }
            | Command::ChangeStream {
                change: Change::IncreaseRetention { .. } | Change::DecreaseRetention { .. },
                ..
            } => cluster_version::CONDITIONS,
            Command::SetArchive { state } if state.includes_storage_keys => {
                cluster_version::ARCHIVED_KEYS
            }
            Command::SetArchive { .. } => cluster_version::ARCHIVE,
            Command::ChangeQueue { .. } => cluster_version::QUEUES,
            Command::Agree { version, .. } => cluster_version::AGREEMENT.max(*version),
            Command::MarkStream { .. }
            | Command::CreateStream {
                settings: Settings { is_of_delivery: Some(_), .. }, ..
            } => cluster_version::AGREEMENT,
            Command::CreateStream { name, settings, .. }
                if name.scope().is_some() || !settings.is_default() =>
            {
                cluster_version::SETTINGS
            }

            Command::CreateStream { .. }
            | Command::ActivateStream { .. }
            | Command::DeleteStream { .. }
            | Command::ForgetStream { .. }
            | Command::SplitShard { .. }
            | Command::MergeShards { .. }
            | Command::Rescale { .. }
            | Command::ReachGoal { .. }
            | Command::FinishReshard { .. }
            | Command::ExpireShards { .. }
            | Command::SetMode { .. } => cluster_version::FIRST,
            Command::RaiseClusterVersion { .. } => 2,
            Command::AdmitNode { .. }
            | Command::FinishMoves { .. }
            | Command::SetMoveRate { .. } => cluster_version::JOINS,
            Command::AddNode { .. }
            | Command::SetHealth { .. }
            | Command::SetLeaving { .. }
            | Command::RemoveNode { .. }
            | Command::BeginMoves { .. } => cluster_version::GROWTH,
            Command::CreateTables { .. } => cluster_version::TABLES,
            Command::ChangeAccess { change: directory::Change::ResumeKeys { .. } } => {
                cluster_version::PAUSED_KEYS
            }
            Command::AdoptSecret { .. } | Command::Enforce | Command::ChangeAccess { .. } => {
                cluster_version::SECURITY
            }
            Command::ChangeStream { change: Change::AddDataKey { key, .. }, .. }
                if key.is_under_storage_key =>
            {
                cluster_version::STORAGE_KEY
            }
            Command::EnforceWithTls => cluster_version::REQUIRED_TLS,
            Command::ResumeJobs => cluster_version::PAUSED_JOBS,
            Command::ChangeStream {
                change: Change::AddDataKey { .. } | Change::EndEncryption { .. },
                ..
            } => cluster_version::SECURITY,
            Command::ChangeStream { .. } | Command::SetCommitment { .. } => {
                cluster_version::SETTINGS
            }
        }
    }
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// Carried out.
    Done,
    /// There is no such stream (or not this incarnation).
    NotFound,
    /// The name is taken.
    AlreadyExists,
    /// The shard limit would be exceeded.
    ShardLimit {
        /// Open shards now, and those that reshards under way will add.
        open: usize,
        /// The limit.
        limit: usize,
    },
    /// The stream is not ACTIVE, and the command needs it so.
    NotActive,
    /// A shard that the command names is closed or being resharded.
    NotEligible {
        /// The shard.
        shard: ShardId,
    },
    /// There is no such shard.
    NoShard {
        /// The shard.
        shard: ShardId,
    },
    /// The split or merge does not fit the shards' ranges.
    BadRange {
        /// Why.
        reason: String,
    },
    /// The stream is on demand: its shards are not the user's to change.
    OnDemand,
    /// AWS's limits on changes forbid it.
    ChangeLimit {
        /// In AWS's words.
        reason: String,
    },
    /// The map has changed, or a job was noted, since the command was made. The caller makes a new
    /// one.
    StaleMap,
    /// A later request of the call has been answered without a change.
    Superseded,
    /// The command is invalid, and always will be.
    Invalid {
        /// Why.
        reason: String,
    },
}
