//! Read barriers: the log index that a replica must have applied so that a read shows every write
//! that was acknowledged before the read began.
//!
//! Invariant: a quorum confirmed the index after the read began. Concurrent reads of one group
//! share a barrier, on this node and again at the leader. Must not know what is read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId, Shard, Timestamp};
use tristream_state::shard::{Coalesce, ReadError};

use crate::router::leader_search::Route;
use crate::router::retry::{AttemptError, Repeat, Turn};
use crate::{Error, Router};

/// The time limit of one attempt. It is short, because a leader that does not respond may have been
/// replaced.
const ATTEMPT_TIME: Duration = Duration::from_millis(500);

/// The requests for a barrier of one group, of which concurrent reads share one.
type Round = Coalesce<u64>;

/// The barriers that reads are waiting for, by group.
#[derive(Default)]
pub(crate) struct Barriers {
    rounds: Mutex<BTreeMap<GroupId, Arc<Round>>>,
}

/// A read's reference to the shared barrier requests of a group. Dropping the last one removes them
/// from the map.
struct Share<'a> {
    barriers: &'a Barriers,
    group: GroupId,
    round: Arc<Round>,
}

impl Barriers {
    fn share(&self, group: GroupId) -> Share<'_> {
        let round = self.rounds.lock().entry(group).or_default().clone();
        Share { barriers: self, group, round }
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let mut rounds = self.barriers.rounds.lock();
        // A count of 2 means that only the map and this `Share` hold the round. The lock prevents
        // any new `Share`.
        if Arc::strong_count(&self.round) == 2 {
            rounds.remove(&self.group);
        }
    }
}

impl Router {
    /// Asks the leader of a group, on this node or one hop away, for a barrier.
    pub async fn barrier(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        until: Instant,
    ) -> Result<u64, Error> {
        // No record follows in a retired shard, so its barrier needs no quorum.
        if let Some(last) = self.local_shard(group).and_then(|shard| shard.last_barrier()) {
            return Ok(last);
        }

        let share = self.inner.barriers.share(group);
        let round = share.round.join(self.ask_barrier(group, replicas, until));
        timeout_at(until, round)
            .await
            .unwrap_or_else(|_| Err(Error::Unavailable("no quorum responded in time".to_owned())))
    }

    /// The barrier of a group that this node leads. Group 0 is the metadata group.
    #[boxed]
    pub async fn local_barrier(
        &self,
        group: GroupId,
        deadline: Duration,
    ) -> Result<u64, ReadError> {
        if group.is_meta() {
            return Ok(self.inner.metadata.read_barrier(deadline).await?);
        }
        if !group.is_shard() {
            return Ok(self.inner.groups.read_barrier(group, deadline).await?);
        }

        match self.local_shard(group) {
            Some(shard) => shard.read_barrier(deadline).await,
            None => Err(ReadError::Unavailable(format!("group {group} is not open here"))),
        }
    }

    /// Asks a shard's leader for a time before which all of its records are committed. Every later
    /// barrier includes them.
    #[boxed]
    pub async fn settled_time(
        &self,
        shard: &Shard,
        until: Instant,
    ) -> Result<Option<Timestamp>, Error> {
        let group = shard.group;
        let attempt = |Turn { route, left, .. }| -> BoxFuture<'_, _> {
            Box::pin(async move {
                let Route::There(node) = route else {
                    let settled = self.local_settled_time(group);
                    return self.barrier_at(route, group, left).await.map(|_| settled);
                };

                let left = left.min(self.with_round_trips(ATTEMPT_TIME));
                let response = self.inner.forward.read_barrier(node, group, left).await?;
                Ok(response.settled_ms.map(Timestamp))
            })
        };
        self.at_leader(group, &shard.replicas, until, Repeat::Freely, attempt).await
    }

    /// The settled time of a shard on this node. It holds only if a local barrier follows.
    pub fn local_settled_time(&self, group: GroupId) -> Option<Timestamp> {
        Some(self.local_shard(group)?.settled_time(|| self.now()))
    }

    /// Gets one barrier, for all the reads of a round.
    #[boxed]
    async fn ask_barrier(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        until: Instant,
    ) -> Result<u64, Error> {
        // The leader and one follower are a quorum, which saves the leader a round of its own.
        if group.is_shard()
            && let Some(index) = self.inner.groups.pair_barrier(group, replicas).await
        {
            return Ok(index);
        }

        let attempt = |Turn { route, left, .. }| self.barrier_at(route, group, left);
        self.at_leader(group, replicas, until, Repeat::Freely, attempt).await
    }

    /// Whether this node cannot give a barrier, but would take the whole time to find out: a leader
    /// with a stalled disk cannot save the term of its successor.
    fn is_stuck_in(&self, group: GroupId) -> bool {
        let groups = &self.inner.groups;
        groups.is_stalled() && groups.led_by(group) != Some(self.inner.me)
    }

    /// Asks one node for a barrier, which it gives only if a quorum confirms it as the leader.
    pub(crate) fn barrier_at(
        &self,
        route: Route,
        group: GroupId,
        left: Duration,
    ) -> BoxFuture<'_, Result<u64, AttemptError>> {
        let left = left.min(self.with_round_trips(ATTEMPT_TIME));
        Box::pin(async move {
            match route {
                Route::Here if self.is_stuck_in(group) => {
                    Err(AttemptError::retry("this node has a stalled disk"))
                }
                Route::Here => Ok(self.local_barrier(group, left).await?),
                Route::There(node) => {
                    Ok(self.inner.forward.read_barrier(node, group, left).await?.index)
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_shared_while_somebody_waits_and_then_forgotten() {
        let barriers = Barriers::default();
        let first = barriers.share(GroupId(1));
        let second = barriers.share(GroupId(1));
        let other = barriers.share(GroupId(2));
        assert!(Arc::ptr_eq(&first.round, &second.round));
        assert!(!Arc::ptr_eq(&first.round, &other.round));
        drop(first);
        assert!(Arc::ptr_eq(&second.round, &barriers.share(GroupId(1)).round));
        drop((second, other));
        assert!(barriers.rounds.lock().is_empty());
    }
}
