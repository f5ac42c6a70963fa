//! The cluster status as JSON, which `/admin/v1/cluster` and `tristream status --json` both show.
//!
//! Invariant: fields are only ever added, and keep their order.

mod reasons;
mod whole;

use serde::Serialize;

use crate::domain::{Durability, GroupId, ShardId};
use crate::load::{HotKey, hot_key};
use crate::wire::{
    ArchiveStatus, ClusterStatusResponse, GroupStatus, HealthChange, MoveStatus, NodeStatus,
};

pub use whole::{replica_shortfall, shortfall};

/// The status of a cluster, ready to be serialized.
#[derive(Serialize)]
pub struct Cluster {
    cluster: String,
    nodes: Vec<Node>,
    groups: Vec<Group>,
    cluster_version: u32,
    /// Every level but `quorum-fsync` can lose acknowledged records.
    durability: Durability,
    /// Closed shards, which need no leader.
    dormant_groups: Vec<Group>,
    /// `null` unless replicas are being moved.
    moves: Option<MoveStatus>,
    /// The limit on the rate of moves; `null` if there is none.
    move_bytes_per_second: Option<u64>,
    /// The group of the lease tables; `null` until they are used.
    tables: Option<Group>,
    /// Present only while groups have no majority: which nodes they lack, and the remedy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    outages: Vec<String>,
    /// Present only with an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<ArchiveStatus>,
    /// Present only if the messages between zones are delayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    zone_delay_ms: Option<u64>,
    /// Present only after recent changes of health, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    health_changes: Vec<HealthChange>,
    /// Present only if no quorum has confirmed the status.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale: bool,
}

#[derive(Serialize)]
struct Node {
    id: u64,
    az: String,
    kinesis: String,
    peer: String,
    alive: bool,
    version: String,
    /// The disk that holds the log; `null` when the node did not respond.
    storage: Option<Storage>,
    /// The newest cluster version that the node supports; 0 when it did not respond.
    cluster_version_max: u32,
    /// Warnings for the operator.
    warnings: Vec<String>,
    /// The configured level; `null` when it did not respond.
    durability: Option<Durability>,
    /// For how much longer the node is drained; 0 if it is not.
    drained_seconds: u64,
    name: String,
    /// How many replicas of shards and of the lease tables the metadata places on it.
    replicas: u64,
    /// The approximate size of its replicas; 0 when it did not respond.
    log_bytes: u64,
    /// Whether it is being removed.
    leaving: bool,
}

#[derive(Serialize)]
struct Storage {
    free_bytes: u64,
    total_bytes: u64,
    reserve_bytes: u64,
    low: bool,
}

/// `group` is a number, or `meta` or `tables` for the groups that have no stream and no shard.
#[derive(Serialize)]
struct Group {
    group: GroupName,
    stream: Option<String>,
    shard: Option<String>,
    leader: Option<u64>,
    term: u64,
    members: Vec<u64>,
    committed: u64,
    replicas: Vec<Replica>,
    /// Present only for on-demand streams, once the leader has observed their load.
    #[serde(skip_serializing_if = "Option::is_none")]
    load: Option<Load>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum GroupName {
    Other(&'static str),
    Shard(u64),
}

/// The highest rates per second within the autoscaling window.
#[derive(Serialize)]
struct Load {
    peak_bytes: u64,
    peak_records: u64,
    observed_ms: u64,
    hot_key: Option<HotKey>,
}

#[derive(Serialize)]
struct Replica {
    node: u64,
    matched: u64,
    lag: u64,
}

impl ClusterStatusResponse {
    /// The groups that need a leader: the metadata group, the shards that are not dormant, and the
    /// lease tables.
    pub fn running_groups(&self) -> impl Iterator<Item = &GroupStatus> + Clone {
        self.groups.iter().chain(&self.tables)
    }
}

impl NodeStatus {
    /// The node's name. The first node of a zone is named after it.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl From<ClusterStatusResponse> for Cluster {
    fn from(status: ClusterStatusResponse) -> Cluster {
        Cluster {
            cluster: status.cluster,
            nodes: status.nodes.into_iter().map(Node::from).collect(),
            groups: status.groups.into_iter().map(Group::from).collect(),
            cluster_version: status.cluster_version,
            durability: Durability::from_wire(&status.durability),
            dormant_groups: status.dormant_groups.into_iter().map(Group::from).collect(),
            moves: status.moves,
            move_bytes_per_second: Some(status.move_bytes_per_second).filter(|rate| *rate > 0),
            tables: status.tables.map(Group::from),
            outages: status.outages,
            archive: status.archive,
            zone_delay_ms: Some(status.zone_delay_ms).filter(|ms| *ms > 0),
            health_changes: status.health_changes,
            stale: status.stale,
        }
    }
}

impl From<NodeStatus> for Node {
    fn from(node: NodeStatus) -> Node {
        let name = node.name().to_owned();
        let NodeStatus {
            id,
            az,
            kinesis,
            peer,
            alive,
            version,
            storage,
            cluster_version_max,
            warnings,
            warning_kinds: _,
            durability,
            drained_seconds,
            name: _,
            replicas,
            log_bytes,
            is_leaving: leaving,
        } = node;

        let durability = alive.then(|| Durability::from_wire(&durability));
        let storage = storage.map(|storage| Storage {
            free_bytes: storage.free_bytes,
            total_bytes: storage.total_bytes,
            reserve_bytes: storage.reserve_bytes,
            low: storage.low,
        });

        Node {
            id,
            az,
            kinesis,
            peer,
            alive,
            version,
            storage,
            cluster_version_max,
            warnings,
            durability,
            drained_seconds,
            name,
            replicas,
            log_bytes,
            leaving,
        }
    }
}

impl From<GroupStatus> for Group {
    fn from(group: GroupStatus) -> Group {
        let is_shard = GroupId(group.group).is_shard();
        let replicas = group.replicas.into_iter();
        Group {
            group: match GroupId(group.group) {
                GroupId::META => GroupName::Other("meta"),
                GroupId::TABLES => GroupName::Other("tables"),
                GroupId(id) => GroupName::Shard(id),
            },
            stream: is_shard.then_some(group.stream),
            shard: is_shard.then(|| ShardId::from(group.shard_index).to_string()),
            leader: (group.leader != 0).then_some(group.leader),
            term: group.term,
            members: group.members,
            committed: group.committed,
            replicas: replicas
                .map(|one| Replica { node: one.node, matched: one.matched, lag: one.lag })
                .collect(),
            load: group.load.map(|load| Load {
                peak_bytes: load.peak_bytes,
                peak_records: load.peak_records,
                observed_ms: load.observed_ms,
                hot_key: hot_key(&load),
            }),
        }
    }
}
