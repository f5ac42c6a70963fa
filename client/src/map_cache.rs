//! Caches the shard maps of streams, and the leader and the replicas of each shard.
//! The producer maps a key to its shard in `lanes.rs`, and `Client::target` chooses the node to
//! ask.
//!
//! Invariant: a cached map is never replaced by one of an older incarnation or version. Leaders are
//! hints: a wrong one costs one more request. Must not know how a map is fetched.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tristream_proto::domain::{
    GroupId, Incarnation, MapVersion, NodeId, Shard, ShardMap, StreamName, Timestamp,
};
use tristream_proto::wire;

use crate::error::Error;

/// The maximum number of cached streams. When it is reached, the cache is cleared.
const STREAMS_MAX: usize = 4096;

/// The status of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStatus {
    /// Its shards are being opened.
    Creating,
    /// It accepts and serves records.
    Active,
    /// It accepts and serves records, while its shards are being split or merged.
    Updating,
    /// It is being deleted.
    Deleting,
}

/// A stream with its shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDescription {
    /// Its name, with account and region if they are not the cluster's own.
    pub name: StreamName,
    /// Distinguishes it from earlier streams of this name.
    pub incarnation: Incarnation,
    /// Its status.
    pub status: StreamStatus,
    /// When it was created.
    pub created: Timestamp,
    /// Its shards.
    pub map: ShardMap,
    /// The leader of each shard at the time of the response, in the order of `map.shards()`.
    pub leaders: Vec<Option<NodeId>>,
    /// The most data in a record.
    pub record_bytes_max: usize,
    /// No quorum has confirmed it, so the stream may have changed or been deleted.
    pub stale: bool,
}

impl StreamDescription {
    /// A value that is greater for a newer description of a stream with the same name.
    pub(crate) fn version(&self) -> (Incarnation, MapVersion) {
        (self.incarnation, self.map.version())
    }
}

impl TryFrom<wire::Stream> for StreamDescription {
    type Error = Error;

    fn try_from(stream: wire::Stream) -> Result<Self, Error> {
        let bad = |what: String| Error::Protocol(what);
        let status = match stream.status() {
            wire::StreamStatus::Creating => StreamStatus::Creating,
            wire::StreamStatus::Active => StreamStatus::Active,
            wire::StreamStatus::Updating => StreamStatus::Updating,
            wire::StreamStatus::Deleting => StreamStatus::Deleting,
            wire::StreamStatus::Unspecified => return Err(bad("a stream without status".into())),
        };

        let shards = stream
            .shards
            .iter()
            .map(Shard::try_from)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| bad(error.to_string()))?;
        let map = ShardMap::new(MapVersion(stream.map_version), shards)
            .map_err(|error| bad(error.to_string()))?;

        // A stream that belongs to no account and region has no full name.
        let name = if stream.full_name.is_empty() { stream.name } else { stream.full_name };
        Ok(StreamDescription {
            name: StreamName::try_from(name).map_err(|error| bad(error.to_string()))?,
            incarnation: Incarnation(stream.incarnation),
            status,
            created: Timestamp(stream.created_ms),
            map,
            leaders: stream.shards.iter().map(|shard| node(shard.leader)).collect(),
            record_bytes_max: usize::try_from(stream.record_bytes_max).unwrap_or(usize::MAX),
            stale: true,
        })
    }
}

/// On the wire, the id 0 means "no node".
fn node(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

#[derive(Default)]
pub(crate) struct MapCache {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    streams: HashMap<StreamName, Arc<StreamDescription>>,
    /// The full name (with account and region) to which each name first resolved. It is kept even
    /// after that stream is deleted.
    meant: HashMap<StreamName, StreamName>,
    leaders: HashMap<GroupId, NodeId>,
    /// The replicas of each shard as last reported. They are kept apart from the shard map, because
    /// moving a replica to another node does not change the map's version.
    replicas: HashMap<GroupId, Vec<NodeId>>,
}

impl MapCache {
    pub(crate) fn get(&self, name: &StreamName) -> Option<Arc<StreamDescription>> {
        let state = self.state.lock();
        state.streams.get(state.meant.get(name).unwrap_or(name)).cloned()
    }

    /// The full name to which this name has resolved, if any.
    pub(crate) fn meant(&self, name: &StreamName) -> Option<StreamName> {
        self.state.lock().meant.get(name).cloned()
    }

    /// Records that `name` resolves to the full name `stream`, and that the full name resolves to
    /// itself.
    pub(crate) fn means(&self, name: &StreamName, stream: &StreamName) {
        let mut state = self.state.lock();
        for name in [name, stream] {
            state.meant.insert(name.clone(), stream.clone());
        }
    }

    /// Forgets the full name to which `name` resolved, because the caller has created a new stream
    /// with that name.
    pub(crate) fn forget_meaning(&self, name: &StreamName) {
        self.state.lock().meant.remove(name);
    }

    /// Adds the response of a node. Returns the newest known map, because a node that lags may send
    /// an older one.
    pub(crate) fn insert(&self, fresh: StreamDescription) -> Arc<StreamDescription> {
        let mut state = self.state.lock();
        if state.streams.len() >= STREAMS_MAX {
            *state = State::default();
        }

        let cached = state.streams.get(&fresh.name);
        if let Some(cached) = cached
            && cached.version() > fresh.version()
        {
            return Arc::new(StreamDescription { stale: fresh.stale, ..(**cached).clone() });
        }

        // If the node knows no leader of a shard, the earlier hint stays.
        for (shard, leader) in fresh.map.shards().iter().zip(&fresh.leaders) {
            state.replicas.insert(shard.group, shard.replicas.clone());
            if let Some(leader) = leader {
                state.leaders.insert(shard.group, *leader);
            }
        }

        let fresh = Arc::new(fresh);
        state.streams.insert(fresh.name.clone(), fresh.clone());
        fresh
    }

    /// Removes a map that a node refused as outdated, unless a newer one has replaced it.
    pub(crate) fn forget(&self, refused: &StreamDescription) {
        let mut state = self.state.lock();
        let cached = state.streams.get(&refused.name);
        if cached.is_some_and(|cached| cached.version() <= refused.version()) {
            state.streams.remove(&refused.name);
        }
    }

    /// Removes the map of the stream to which `name` resolves.
    pub(crate) fn forget_name(&self, name: &StreamName) {
        let state = &mut *self.state.lock();
        state.streams.remove(state.meant.get(name).unwrap_or(name));
    }

    /// The replicas of a shard as last reported.
    pub(crate) fn replicas(&self, shard: &Shard) -> Vec<NodeId> {
        self.state.lock().replicas.get(&shard.group).unwrap_or(&shard.replicas).clone()
    }

    pub(crate) fn set_replicas(&self, shards: &[wire::Shard]) {
        let mut state = self.state.lock();
        for shard in shards {
            let replicas = shard.replicas.iter().copied().map(NodeId).collect();
            state.replicas.insert(GroupId(shard.group), replicas);
        }
    }

    /// The node that probably leads `group`.
    pub(crate) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.state.lock().leaders.get(&group).copied()
    }

    pub(crate) fn set_leader(&self, group: GroupId, leader: NodeId) {
        self.state.lock().leaders.insert(group, leader);
    }

    /// Replaces each leader hint that names `former` with the one in `leaders`.
    pub(crate) fn replace_leader(&self, former: NodeId, leaders: &HashMap<GroupId, NodeId>) {
        let mut state = self.state.lock();
        for (group, leader) in leaders {
            if let Some(hint) = state.leaders.get_mut(group)
                && *hint == former
            {
                *hint = *leader;
            }
        }
    }

    /// Removes the hint that `node` leads `group`.
    pub(crate) fn forget_leader(&self, group: GroupId, node: NodeId) {
        let mut state = self.state.lock();
        if state.leaders.get(&group) == Some(&node) {
            state.leaders.remove(&group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{HashKeyRange, ShardId};

    fn stream(incarnation: u64, version: u64, leader: u64) -> StreamDescription {
        let shard = Shard {
            id: ShardId::from(0),
            group: GroupId(7),
            range: HashKeyRange::uniform(1)[0],
            creation_second: 1,
            parents: vec![],
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            closed_second: None,
        };
        StreamDescription {
            name: "s".parse().expect("a name"),
            incarnation: Incarnation(incarnation),
            status: StreamStatus::Active,
            created: Timestamp(1),
            map: ShardMap::new(MapVersion(version), vec![shard]).expect("tiles"),
            leaders: vec![node(leader)],
            record_bytes_max: 0,
            stale: false,
        }
    }

    #[test]
    fn a_map_never_goes_back() {
        let cache = MapCache::default();
        cache.insert(stream(1, 5, 1));
        assert_eq!(cache.insert(stream(1, 4, 2)).version(), (Incarnation(1), MapVersion(5)));
        assert_eq!(cache.leader(GroupId(7)), Some(NodeId(1)), "nor do the leaders it names");
        assert_eq!(cache.insert(stream(2, 6, 2)).version(), (Incarnation(2), MapVersion(6)));
        assert_eq!(cache.leader(GroupId(7)), Some(NodeId(2)));
    }

    #[test]
    fn only_what_was_refused_is_forgotten() {
        let cache = MapCache::default();
        let old = cache.insert(stream(1, 5, 1));
        cache.insert(stream(1, 6, 1));
        cache.forget(&old);
        assert!(cache.get(&old.name).is_some(), "a newer map came in meanwhile");
        cache.forget(&stream(1, 6, 1));
        assert!(cache.get(&old.name).is_none());
    }

    #[test]
    fn a_leader_is_forgotten_only_while_it_is_the_hint() {
        let cache = MapCache::default();
        cache.set_leader(GroupId(7), NodeId(1));
        cache.forget_leader(GroupId(7), NodeId(2));
        assert_eq!(cache.leader(GroupId(7)), Some(NodeId(1)));
        cache.forget_leader(GroupId(7), NodeId(1));
        assert_eq!(cache.leader(GroupId(7)), None);
    }

    #[test]
    fn only_the_hints_at_the_former_leader_are_replaced() {
        let cache = MapCache::default();
        cache.set_leader(GroupId(7), NodeId(1));
        cache.set_leader(GroupId(8), NodeId(3));
        let told = HashMap::from([(GroupId(7), NodeId(2)), (GroupId(8), NodeId(1))]);
        cache.replace_leader(NodeId(1), &told);
        assert_eq!([7, 8].map(|id| cache.leader(GroupId(id))), [2, 3].map(|id| Some(NodeId(id))));
    }

    #[test]
    fn descriptions_from_the_wire_are_checked() {
        let good = wire::Stream {
            name: "s".to_owned(),
            incarnation: 1,
            status: wire::StreamStatus::Active.into(),
            created_ms: 5,
            map_version: 3,
            shards: stream(1, 3, 0).map.shards().iter().map(wire::Shard::from).collect(),
            on_demand: false,
            record_bytes_max: 0,
            full_name: String::new(),
        };
        assert_eq!(
            StreamDescription::try_from(good.clone()).map(|d| (d.version(), d.leaders)),
            Ok(((Incarnation(1), MapVersion(3)), vec![None]))
        );
        let no_shards = wire::Stream { shards: vec![], ..good.clone() };
        let no_status = wire::Stream { status: 0, ..good.clone() };
        let no_name = wire::Stream { name: String::new(), ..good };
        for bad in [no_shards, no_status, no_name] {
            assert!(matches!(StreamDescription::try_from(bad), Err(Error::Protocol(_))));
        }
    }
}
