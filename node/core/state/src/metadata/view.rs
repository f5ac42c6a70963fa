//! `View`: the metadata as of one applied entry, as every floor above reads it.
//!
//! Invariant: a view never changes; a newer one replaces it as a whole. Must not know how commands
//! change it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_base::members::{Successor, succession};
use tristream_proto::domain::limits::{ACCOUNT_SHARDS_MAX, RETENTION_HOURS_DEFAULT};
use tristream_proto::domain::{
    DIRECT_PUT_PREFIX, HashKey, Incarnation, MapVersion, NodeId, Shard, ShardId, ShardMap,
    StreamName, Timestamp,
};

use super::cluster_version;
use super::placement::Layout;
use super::security::Security;
use super::settings::{Commitment, Settings};
use super::shared_settings::SharedSettings;

/// Everything the metadata group knows, as of one applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Index of the last applied metadata entry.
    pub applied: u64,
    /// Streams by name.
    pub streams: BTreeMap<StreamName, Arc<Stream>>,
    /// The id of the next group. So a group with a lower id that no stream has was deleted.
    pub next_group: u64,
    /// The incarnation that the next stream gets.
    pub next_incarnation: u64,
    /// The newest shard map version given out.
    pub map_version: u64,
    /// The newest commands and formats that may be used: `cluster_version.rs`.
    pub cluster_version: u32,
    /// The accounts that were committed to a minimum throughput. The cluster's own has an empty
    /// name.
    pub commitments: BTreeMap<String, Commitment>,
    /// The nodes that joined after the founding, in the order of their admission.
    pub successors: Vec<Successor>,
    /// The nodes and the planned moves, once a node was added.
    pub layout: Arc<Layout>,
    /// The limit on the rate at which a node receives the replicas that are moved to it.
    pub move_bytes_per_second: Option<u64>,
    /// The group of the lease tables, which is created at its first use.
    pub tables: Option<Tables>,
    /// The secret, the stage and the users.
    pub security: Arc<Security>,
    /// The settings that all nodes use. Until they are stored, each node uses its own.
    pub shared: Option<Arc<SharedSettings>>,
    /// The archive, once it is turned on.
    pub archive: Option<Arc<tristream_archive::points::State>>,
    /// The queues, by their IDs.
    pub queues: Arc<BTreeMap<u64, Arc<super::Queue>>>,
    /// The streams that were deleted lately, and the calls that have changed streams.
    pub recent: Arc<super::Recent>,
    /// The jobs that a restore has paused: for each ARN, when that job was created.
    pub paused_jobs: Arc<BTreeMap<String, Timestamp>>,
}

/// Where the group of the lease tables is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    /// The voters that its first entry names. There are none in a restored cluster.
    pub founders: Vec<NodeId>,
    /// The nodes that have a replica.
    pub replicas: Vec<NodeId>,
}

impl Default for View {
    /// The view before the first entry. Group 0 is the metadata group.
    fn default() -> View {
        View {
            applied: 0,
            streams: BTreeMap::new(),
            next_group: 1,
            next_incarnation: 1,
            map_version: 0,
            cluster_version: cluster_version::FIRST,
            commitments: BTreeMap::new(),
            successors: Vec::new(),
            layout: Arc::default(),
            move_bytes_per_second: None,
            tables: None,
            security: Arc::default(),
            shared: None,
            archive: None,
            queues: Arc::default(),
            recent: Arc::default(),
            paused_jobs: Arc::default(),
        }
    }
}

impl View {
    /// The cluster's own account and region, or the node's until they are stored.
    pub fn home_or<'a>(&'a self, account: &'a str, region: &'a str) -> (&'a str, &'a str) {
        self.shared.as_ref().map_or((account, region), |it| (&it.account, &it.region))
    }

    /// The cluster's `day` for [`Stream::kept`], or the node's until it is stored.
    pub fn day_or(&self, own: Option<Duration>) -> Option<Duration> {
        self.shared
            .as_ref()
            .map_or(own, |it| it.retention_override_seconds.map(Duration::from_secs))
    }

    /// The stream that a caller of an account and region means by its name. Streams of older
    /// programs, which told neither apart, are found from all of them.
    pub fn stream(&self, name: &StreamName) -> Option<&Arc<Stream>> {
        let own = self.streams.get(name);
        own.or_else(|| {
            name.scope()?;
            self.streams.get(&name.at_home()).filter(|stream| !stream.settings.regional)
        })
    }

    /// The stream that a person means by its name: the cluster's own, or else the only one of that
    /// name in any account and region.
    pub fn stream_meant(&self, name: &StreamName) -> Option<&Arc<Stream>> {
        let is_meant = |stream: &&Arc<Stream>| stream.name.plain() == name.as_str();
        self.stream(name).or_else(|| {
            let mut meant = self.streams.values().filter(is_meant);
            let first = meant.next()?;
            let is_ambiguous = meant.next().is_some();
            if is_ambiguous { None } else { Some(first) }
        })
    }

    /// The IDs of the storage keys that the records of the streams need.
    pub fn storage_key_ids(&self) -> Vec<String> {
        let streams = self.streams.values().filter(|it| it.status != StreamStatus::Deleting);
        let ids = streams.flat_map(|stream| stream.settings.data_keys.storage_key_ids());
        std::collections::BTreeSet::from_iter(ids).into_iter().map(str::to_owned).collect()
    }

    /// The newest successor of `node`, or `node` itself if it was not replaced.
    pub fn in_place_of(&self, node: NodeId) -> NodeId {
        succession(&self.successors, node).last().unwrap_or(node)
    }

    /// The number of groups, including the metadata group.
    pub fn group_count(&self) -> usize {
        let shards = self.streams.values().map(|stream| stream.all_shards().count());
        shards.sum::<usize>() + 1 + usize::from(self.tables.is_some())
    }

    /// The number of groups that clients can use: the metadata, the tables, and the open shards of
    /// usable streams.
    pub fn serving_groups(&self) -> usize {
        let serves =
            |it: &&Arc<Stream>| matches!(it.status, StreamStatus::Active | StreamStatus::Updating);
        let shards = self.streams.values().filter(serves).map(|stream| stream.map.open().count());
        shards.sum::<usize>() + 1 + usize::from(self.tables.is_some())
    }

    /// The limit on open shards, which grows with the smallest zone. Commands are refused by it, so
    /// it is that of the older programs as long as one of them may apply the same commands, and
    /// wherever their log is applied again.
    pub fn shards_max(&self) -> usize {
        if self.cluster_version < cluster_version::PULSES {
            return 200;
        }
        ACCOUNT_SHARDS_MAX * self.layout.nodes_per_zone()
    }

    /// Open shards of all streams, those being deleted too.
    pub fn open_shards(&self) -> usize {
        self.streams.values().map(|stream| stream.map.open().count()).sum()
    }

    /// Shards that count against the limit: the open ones of all streams, those being deleted too,
    /// and those that the splits under way and the goals will add before anything is merged.
    pub fn shards_held(&self) -> usize {
        self.streams.values().map(|stream| stream.shards_held()).sum()
    }
}

/// A stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// Its name.
    pub name: StreamName,
    /// Distinguishes the stream from earlier ones of the same name.
    pub incarnation: Incarnation,
    /// Its status.
    pub status: StreamStatus,
    /// Whether the user or the load decides its number of shards.
    pub mode: StreamMode,
    /// When it was created.
    pub created: Timestamp,
    /// Hours for which records are kept.
    pub retention_hours: u32,
    /// The most bytes of data in one record.
    pub record_bytes_max: usize,
    /// The user's labels.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Its shards.
    pub map: ShardMap,
    /// The reshards under way, by rising id.
    #[serde(default)]
    pub reshards: Vec<Reshard>,
    /// The goal of a change to another number of shards, until it is reached.
    #[serde(default)]
    pub goal: Option<Goal>,
    /// Index of the next shard; never given out twice.
    #[serde(default)]
    pub next_shard: u32,
    /// When the number of shards was changed, within the last 24 hours.
    #[serde(default)]
    pub rescaled: Vec<Timestamp>,
    /// When the mode was changed, within the last 24 hours.
    #[serde(default)]
    pub mode_changed: Vec<Timestamp>,
    /// What else the user has set.
    #[serde(default, skip_serializing_if = "Settings::is_default")]
    pub settings: Settings,
}

/// One split or merge under way: its children exist as groups, and are not in the map yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshard {
    /// One shard (split) or two neighbours (merge), by their ranges.
    pub parents: Vec<ShardId>,
    /// Two shards or one, by their ranges. Their creation second is not known yet and reads 0.
    pub children: Vec<Shard>,
    /// When it began, by the proposer's clock.
    pub begun: Timestamp,
}

impl Reshard {
    /// Its id within the stream: that of its first child, which is never used twice.
    pub fn id(&self) -> ShardId {
        self.children.first().map(|child| child.id).unwrap_or_default()
    }
}

/// The splits and merges that are left to do until a stream has the requested number of shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Goal {
    /// How many shards.
    pub target: u32,
    /// Hash keys at which a shard is still to be split.
    pub splits: Vec<HashKey>,
    /// First hash keys of the shards that remain. Neighbours that meet at another key are merged.
    pub keep: Vec<HashKey>,
}

/// The hours of the shortest retention, which `day` replaces in [`Stream::kept`].
const DAY: Duration = Duration::from_secs(RETENTION_HOURS_DEFAULT as u64 * 3600);

impl Stream {
    /// For how long its records are kept. Tests replace the 24 hours of a `day`, and so all periods
    /// in proportion.
    pub fn kept(&self, day: Option<Duration>) -> Duration {
        day.unwrap_or(DAY).saturating_mul(self.retention_hours) / RETENTION_HOURS_DEFAULT
    }

    /// Whether it holds the records of a DirectPut delivery.
    pub fn is_of_delivery(&self) -> bool {
        self.settings.is_of_delivery.unwrap_or_else(|| self.awaits_mark())
    }

    /// Whether only its name suggests that it belongs to a delivery.
    pub fn awaits_mark(&self) -> bool {
        self.settings.is_of_delivery.is_none() && self.name.plain().starts_with(DIRECT_PUT_PREFIX)
    }

    /// Version of the shard map.
    pub fn map_version(&self) -> MapVersion {
        self.map.version()
    }

    /// Every shard that has a group: those of the map, and the children of reshards under way.
    pub fn all_shards(&self) -> impl Iterator<Item = &Shard> {
        self.map.shards().iter().chain(self.reshards.iter().flat_map(|reshard| &reshard.children))
    }

    /// The shards that came from `parent`, by their ranges.
    pub fn children_of(&self, parent: ShardId) -> impl Iterator<Item = &Shard> {
        let mut children: Vec<&Shard> =
            self.map.shards().iter().filter(|shard| shard.parents.contains(&parent)).collect();
        children.sort_by_key(|child| child.range.first);
        children.into_iter()
    }

    /// See [`View::shards_held`]. A merge under way counts as the two that it begins with.
    pub fn shards_held(&self) -> usize {
        let added =
            |reshard: &Reshard| reshard.children.len().saturating_sub(reshard.parents.len());
        let under_way: usize = self.reshards.iter().map(added).sum();
        let planned = self.goal.as_ref().map_or(0, |goal| goal.splits.len());
        self.map.open().count() + under_way + planned
    }

    /// Index of the next shard. Streams written before indexes were counted hold 0: they had no
    /// reshard yet, so none of their shards is gone.
    pub fn free_index(&self) -> u32 {
        let after = |shard: &Shard| shard.id.index().saturating_add(1);
        self.all_shards().map(after).max().unwrap_or(0).max(self.next_shard)
    }

    /// The reshard that `shard` is a parent of, if one is under way.
    pub fn reshard_of(&self, shard: ShardId) -> Option<&Reshard> {
        self.reshards.iter().find(|reshard| reshard.parents.contains(&shard))
    }
}

/// The status of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum StreamStatus {
    /// Its groups are being opened.
    Creating,
    /// It takes and serves records.
    Active,
    /// It takes and serves records, while its shards are being split or merged.
    Updating,
    /// Its groups are being closed.
    Deleting,
}

/// Provisioned or on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum StreamMode {
    /// The user decides how many shards the stream has.
    Provisioned,
    /// The load decides how many shards the stream has.
    OnDemand,
}
