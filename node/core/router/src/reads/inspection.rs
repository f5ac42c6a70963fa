//! Inspects shards wherever their replicas are: for the console, lag, expiry, encryption and
//! balance.
//!
//! Invariant: an inspection asks for no read barrier and wakes no dormant group, so what it finds
//! may lag. Must not know who asks, or why.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId, ReadFrom, RecordPosition, Shard, Timestamp};
use tristream_proto::wire;
use tristream_state::shard::{self, Page, Summary};

use super::remote_reads::ReadSize;
use crate::{Error, Reads};

const INSPECT_TIME: Duration = Duration::from_secs(1);

/// A complete replica of a shard, on this node or on another one.
pub struct Replica {
    /// The replica's state at the time it was found.
    pub summary: Summary,
    place: Place,
}

enum Place {
    Here(shard::Handle),
    There(Reads, Shard),
}

impl Replica {
    /// See [`shard::Handle::peek`].
    #[boxed]
    pub async fn peek(
        &self,
        from: RecordPosition,
        last: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Page, Error> {
        match &self.place {
            Place::Here(handle) => Ok(handle.peek(from, last, count_max, bytes_max).await?),
            Place::There(reads, shard) => {
                let how = wire::ReadShardRequest { peek_upto: Some(last), ..Default::default() };
                let size = ReadSize { count_max, bytes_max };
                Ok(Box::pin(reads.read_there(shard, from, size, how)).await?.page)
            }
        }
    }

    /// The position of the first record that arrived at or after `time`.
    #[boxed]
    pub async fn seek(&self, time: Timestamp) -> Result<RecordPosition, Error> {
        match &self.place {
            Place::Here(handle) => Ok(handle.seek(ReadFrom::Time(time)).await?),
            Place::There(reads, shard) => Box::pin(reads.seek_there(shard, Some(time))).await,
        }
    }

    /// See [`shard::Handle::arrival_from`].
    #[boxed]
    pub async fn arrival_from(&self, from: RecordPosition) -> Result<Option<Timestamp>, Error> {
        match &self.place {
            Place::Here(handle) => Ok(handle.arrival_from(from).await?),
            Place::There(..) => {
                Ok(self.peek(from, u64::MAX, 1, 1).await?.records.first().map(|it| it.arrival))
            }
        }
    }

    /// Waits a moment for an entry that a follower here may not know to be committed. A remote read
    /// goes to the leader, so it need not wait.
    pub async fn wait_applied(&self, index: u64, time: Duration) {
        if let Place::Here(handle) = &self.place {
            handle.wait_applied(index, time).await;
        }
    }
}

impl Reads {
    /// A replica of each of these shards, omitting those for which none responds.
    #[boxed]
    pub async fn replicas(&self, shards: &[&Shard]) -> BTreeMap<GroupId, Replica> {
        let mut summaries = self.summaries(shards, None).await;
        let replica = |shard: &&Shard| {
            let summary = summaries.remove(&shard.group)?;
            let there = |_| Place::There(self.clone(), Shard::clone(shard));
            let place = self.router.complete_replica(shard.group).map_or_else(there, Place::Here);
            Some((shard.group, Replica { summary, place }))
        };
        shards.iter().filter_map(replica).collect()
    }

    /// A replica of one shard.
    #[boxed]
    pub async fn replica_of(&self, shard: &Shard) -> Result<Replica, Error> {
        let missing =
            || Error::Unavailable(format!("no replica of {} is open and responds", shard.id));
        self.replicas(&[shard]).await.remove(&shard.group).ok_or_else(missing)
    }

    /// The summary of a replica of each of these shards: this node's, or else that of the first
    /// other node that has one. `kept` is the retention by which expiry is judged.
    #[boxed]
    pub async fn summaries(
        &self,
        shards: &[&Shard],
        kept: Option<Duration>,
    ) -> BTreeMap<GroupId, Summary> {
        let here = shards.iter().filter(|it| self.router.complete_replica(it.group).is_ok());
        let here = here.filter_map(|it| Some((it.group, self.summary_here(it.group, kept)?)));
        let mut found: BTreeMap<GroupId, Summary> = here.collect();
        let candidates = |shard: &&Shard| {
            let mut nodes = self.other_replicas(shard);
            let leader = self.router.leader_of(shard.group);
            nodes.retain(|node| self.router.groups().liveness().responds(*node));
            let room = self.router.groups().room();
            nodes.sort_by_key(|node| (Some(*node) == leader, !room.is_low_at(*node)));
            (shard.group, nodes)
        };
        let missing = shards.iter().filter(|shard| !found.contains_key(&shard.group));
        let mut missing: Vec<(GroupId, Vec<NodeId>)> = missing.map(candidates).collect();
        let kept_ms = kept.map(|kept| kept.as_millis() as u64);
        loop {
            let mut asked = BTreeMap::<NodeId, Vec<u64>>::new();
            for (group, nodes) in missing.iter_mut().filter(|it| !found.contains_key(&it.0)) {
                nodes.pop().inspect(|node| asked.entry(*node).or_default().push(group.0));
            }
            if asked.is_empty() {
                return found;
            }
            let ask = |(node, groups)| self.inspect(node, wire::InspectRequest { groups, kept_ms });
            let responses = join_all(asked.into_iter().map(ask)).await.into_iter().flatten();
            let summaries = responses.flat_map(|response| response.replicas).map(Summary);
            found.extend(summaries.map(|summary| (summary.group(), summary)));
        }
    }

    /// What a node reports of its replicas; `None` if it does not respond in time.
    #[boxed]
    pub async fn inspect(
        &self,
        node: NodeId,
        request: wire::InspectRequest,
    ) -> Option<wire::InspectResponse> {
        if node == self.router.me() {
            Some(self.inspect_here(&request))
        } else {
            Box::pin(self.router.forward().inspect(node, request, INSPECT_TIME)).await.ok()
        }
    }

    /// What this node reports of its replicas.
    pub fn inspect_here(&self, request: &wire::InspectRequest) -> wire::InspectResponse {
        let kept = request.kept_ms.map(Duration::from_millis);
        let is_survey = request.groups.is_empty();
        let groups = if is_survey {
            self.router.shards().ids()
        } else {
            request.groups.iter().copied().map(GroupId).collect()
        };
        let summary = |group| {
            let bytes = if is_survey { self.router.groups().log_bytes(group) } else { 0 };
            Some(wire::ReplicaSummary { bytes, ..self.summary_here(group, kept)?.0 })
        };
        let replicas = groups.into_iter().filter_map(summary).collect();
        wire::InspectResponse { replicas, storage: self.router.storage() }
    }

    fn summary_here(&self, group: GroupId, kept: Option<Duration>) -> Option<Summary> {
        let replica = self.router.local_shard(group).filter(|replica| !replica.is_learner())?;
        let is_expired = kept.is_some_and(|kept| {
            let retained = replica.retained();
            let is_old = |seal| self.router.ages().held(group, kept) >= Some(seal);
            retained.is_empty() && retained.sealed.is_some_and(is_old)
        });
        Some(Summary(wire::ReplicaSummary { is_expired, ..replica.summary().0 }))
    }
}
