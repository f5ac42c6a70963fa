//! Measures the lag of each shard: the age of the first record after its checkpoint.
//!
//! Invariant: it reads without a barrier, and reads nothing for a shard that is caught up or
//! whose checkpoint has not moved. Must not know where a group is stored.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use tristream_proto::domain::{GroupId, RecordPosition, Shard, ShardId, Timestamp};
use tristream_proto::wire::{GroupLag, ShardLag};
use tristream_router::Replica;

use super::Lag;
use super::gaps::{self, Sight, Sights};
use super::progress::{Checkpoint, Group, Lease, State};

/// A read that takes longer, for example because it waits for a repair, must not use the time of
/// all other shards.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
/// Shards that are read at a time. Those without a replica on this node take a round trip each.
const READS_MAX: usize = 8;
const CANDIDATES_MAX: usize = 16;
/// Entries in each of the two generations of [`Arrivals`].
const ARRIVALS_MAX: usize = 32_768;

/// Caches when the first record at or after a position arrived, which never changes.
#[derive(Default)]
pub(super) struct Arrivals {
    new: HashMap<(GroupId, RecordPosition), Timestamp>,
    old: HashMap<(GroupId, RecordPosition), Timestamp>,
}

impl Arrivals {
    fn get(&self, key: (GroupId, RecordPosition)) -> Option<Timestamp> {
        self.new.get(&key).or_else(|| self.old.get(&key)).copied()
    }

    fn insert(&mut self, key: (GroupId, RecordPosition), arrival: Timestamp) {
        if self.new.len() >= ARRIVALS_MAX {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(key, arrival);
    }
}

impl Lag {
    /// The group with every shard of its stream, or with its leases if the stream is not known.
    /// `seen` holds what the previous measurement saw, if anything, and receives what this one
    /// sees.
    pub(super) async fn measure<'a>(
        &self,
        group: &'a Group,
        seen: &mut Sights,
        until: Instant,
    ) -> GroupLag {
        let mut lag = GroupLag::default();
        if let Some(stream) = group.stream() {
            lag.stream = stream.name.to_string();
            lag.retention_ms =
                stream.kept(self.parts.router.view().day_or(self.parts.day)).as_millis() as u64;

            let states = group.states(&stream.map).into_values();
            let shards: Vec<&Shard> = stream.map.shards().iter().collect();
            let replicas =
                timeout_at(until, self.parts.reads.replicas(&shards)).await.unwrap_or_default();
            let replicas = &replicas;

            let measure = |(shard, state): (&'a Shard, State)| async move {
                let lease = group.leases.get(&shard.id);
                let lag_ms = match state {
                    State::Finished => Some(0),
                    _ => {
                        let checkpoint = lease.map(|it| &it.checkpoint);
                        self.lag_ms(replicas.get(&shard.group), checkpoint, until).await
                    }
                };
                tokio::task::coop::consume_budget().await;
                row(shard.id, lease, state, lag_ms)
            };
            let rows: Vec<_> = shards.iter().copied().zip(states).map(measure).collect();
            lag.shards = stream::iter(rows).buffered(READS_MAX).collect().await;

            let before = std::mem::take(seen);
            for (shard, row) in
                shards.iter().zip(&mut lag.shards).filter(|it| it.1.state != "finished")
            {
                let checkpoint = group.leases.get(&shard.id).map(|it| &it.checkpoint);
                let sight =
                    replicas.get(&shard.group).map(|it| Sight::new(checkpoint, &it.summary));
                if let Some(sight) = sight.or_else(|| before.get(&shard.id).cloned()) {
                    row.expired_unread =
                        sight.missed(None).map(|it| it.to_string()).unwrap_or_default();
                    seen.insert(shard.id, sight);
                }
            }
            if let Some(last) = gaps::missed(group, &before, seen) {
                lag.expired_unread = last.to_string();
                lag.expired_unread_ms = self.parts.clock.now().0;
            }
        } else {
            let names = group.streams.iter().map(|stream| stream.name.to_string());
            lag.candidates = names.take(CANDIDATES_MAX).collect();
            for (id, lease) in &group.leases {
                let is_finished = lease.checkpoint == Checkpoint::ShardEnd;
                let state = if is_finished { State::Finished } else { State::Readable };
                lag.shards.push(row(*id, Some(lease), state, is_finished.then_some(0)));
            }
        }

        let unfinished = || lag.shards.iter().filter(|shard| shard.state != "finished");
        let owners = unfinished().map(|shard| &shard.owner).filter(|owner| !owner.is_empty());
        GroupLag {
            name: group.name.clone(),
            kind: group.kind().to_owned(),
            owners: owners.collect::<BTreeSet<_>>().len() as u32,
            unfinished_shards: unfinished().count() as u32,
            unknown_shards: unfinished().filter(|shard| shard.lag_ms.is_none()).count() as u32,
            lag_ms: unfinished().filter_map(|shard| shard.lag_ms).max(),
            ..lag
        }
    }

    async fn lag_ms(
        &self,
        replica: Option<&Replica>,
        checkpoint: Option<&Checkpoint>,
        until: Instant,
    ) -> Option<u64> {
        let from = match checkpoint {
            None | Some(Checkpoint::TrimHorizon) => RecordPosition::default(),
            Some(Checkpoint::After(number)) => number.position_after(),
            Some(Checkpoint::ShardEnd) => return Some(0),
            // Only the worker knows where it began.
            Some(Checkpoint::Latest) => {
                let first = self.arrival(replica?, RecordPosition::default(), until).await?;
                return first.is_none().then_some(0);
            }
            Some(Checkpoint::Unknown(_)) => return None,
        };
        let Some(arrival) = self.arrival(replica?, from, until).await? else { return Some(0) };
        // Report at least 1 ms, even if the clock of the shard's leader is ahead, because 0 means
        // that no record is waiting.
        Some((self.parts.clock.now().since(arrival).as_millis() as u64).max(1))
    }

    /// When the first record at or after `from` arrived, if there is one. `None` if this node
    /// cannot tell in time.
    pub(super) async fn arrival(
        &self,
        replica: &Replica,
        from: RecordPosition,
        until: Instant,
    ) -> Option<Option<Timestamp>> {
        if !replica.summary.has_records_from(from) {
            return Some(None);
        }
        let from = from.max(RecordPosition { index: replica.summary.0.kept_from, position: 0 });
        let known = self.arrivals.lock().get((replica.summary.group(), from));
        let now = Instant::now();
        if known.is_some() || now >= until {
            return known.map(Some);
        }
        let read = timeout_at(until.min(now + READ_TIME_MAX), Box::pin(replica.arrival_from(from)));
        let arrival = read.await.ok()?.ok()?;
        if let Some(arrival) = arrival {
            self.arrivals.lock().insert((replica.summary.group(), from), arrival);
        }
        Some(arrival)
    }
}

fn row(id: ShardId, lease: Option<&Lease>, state: State, lag_ms: Option<u64>) -> ShardLag {
    let owner = lease.and_then(|lease| lease.owner.clone());
    let state = match state {
        State::Finished => "finished",
        State::Waiting => "waiting",
        State::Readable if owner.is_some() => "owned",
        State::Readable => "unowned",
    };
    ShardLag {
        shard_index: id.index(),
        owner: owner.unwrap_or_default(),
        checkpoint: lease.map(|lease| lease.checkpoint.to_string()).unwrap_or_default(),
        sub_sequence_number: lease.map_or(0, |lease| lease.sub_sequence_number),
        state: state.to_owned(),
        lag_ms,
        expired_unread: String::new(),
    }
}
