//! A *lane* is the queue of records that wait for one shard. This module decides in which order
//! they may be sent, and is the pure core of the producer. `Lanes::shard_of` is where a record's
//! key is mapped to a shard.
//!
//! Invariant: no two requests in flight overlap in their hash keys, and the records of a key are
//! sent in the order in which they came, also when a request is put back and when the shard map
//! changes. A new map moves the waiting records to their new lanes at once, but a lane waits until
//! all requests of older maps that overlap its range have ended. A lane whose request was refused
//! for an outdated map is *held*: it sends nothing until there is a newer map.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use tristream_proto::domain::{HashKey, HashKeyRange, ShardId, ShardMap};

/// The limit on concurrent requests. Without it, requests to thousands of shards would all miss
/// their deadlines.
pub(crate) const IN_FLIGHT_MAX: usize = 512;

/// An item with a hash key and a size.
pub(crate) trait Keyed {
    /// Its hash key.
    fn hash_key(&self) -> HashKey;
    /// Its size in a request.
    fn bytes(&self) -> usize;
    /// The maximum number of items in a request that contains this one.
    fn company_max(&self) -> usize {
        usize::MAX
    }
    /// Whether this item should be in the same request as a later item of its lane.
    fn belongs_with(&self, _next: &Self) -> bool {
        false
    }
}

/// An owner of a shard map. Lanes share the map instead of copying it, so the cost of a put does
/// not grow with the number of shards.
pub(crate) trait Mapped {
    /// The map.
    fn map(&self) -> &ShardMap;
}

pub(crate) struct Lanes<T, M> {
    records_max: usize,
    bytes_max: usize,
    routes: M,
    waiting: BTreeMap<ShardId, VecDeque<T>>,
    in_flight: BTreeSet<ShardId>,
    /// Requests in flight to shards that are closed in the current map.
    leaving: BTreeMap<ShardId, HashKeyRange>,
    held: BTreeSet<ShardId>,
    /// The lane that was served last when sending had to pause. The lanes after it are served
    /// first, so none starves.
    last: Option<ShardId>,
}

impl<T: Keyed, M: Mapped> Lanes<T, M> {
    /// A request has at most `records_max` records and `bytes_max` bytes; a single record may be
    /// larger.
    pub(crate) fn new(routes: M, records_max: usize, bytes_max: usize) -> Lanes<T, M> {
        Lanes {
            records_max: records_max.max(1),
            bytes_max,
            routes,
            waiting: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            leaving: BTreeMap::new(),
            held: BTreeSet::new(),
            last: None,
        }
    }

    /// Adds an item to the end of the lane of its shard.
    pub(crate) fn push(&mut self, item: T) {
        let shard = self.shard_of(item.hash_key());
        self.waiting.entry(shard).or_default().push_back(item);
    }

    /// The next request that may be sent, if there is one.
    pub(crate) fn take(&mut self) -> Option<(ShardId, Vec<T>)> {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return None;
        }

        let shard = self.next_lane()?;
        let count = self.request_len(self.waiting.get(&shard)?);
        let lane = self.waiting.get_mut(&shard)?;
        let taken = match lane.get(count) {
            None => self.waiting.remove(&shard)?.into(),
            // Keep the items of one put together for the next request, unless they alone fill this
            // one.
            Some(next) => {
                let last = lane.range(..count).rposition(|item| !item.belongs_with(next));
                lane.drain(..last.map_or(count, |last| last + 1)).collect()
            }
        };

        self.in_flight.insert(shard);
        if self.in_flight.len() == IN_FLIGHT_MAX {
            self.resume_after(shard);
        }
        Some((shard, taken))
    }

    /// The first lane that may send. The search begins after the lane that was served last.
    fn next_lane(&self) -> Option<ShardId> {
        let after_last =
            self.last.into_iter().flat_map(|last| self.waiting.range((Excluded(last), Unbounded)));
        let mut shards = after_last.chain(&self.waiting).map(|(shard, _)| *shard);
        shards.find(|shard| self.may_send(*shard))
    }

    /// How many items from the front of a lane fit into one request.
    fn request_len(&self, lane: &VecDeque<T>) -> usize {
        let mut count = 0;
        let mut bytes = 0;
        let mut count_max = self.records_max;

        for item in lane {
            count_max = count_max.min(item.company_max());
            bytes += item.bytes();

            // The first item may exceed the limit on bytes, or it could never be sent.
            let is_too_large = count > 0 && bytes > self.bytes_max;
            if count >= count_max || is_too_large {
                break;
            }
            count += 1;
        }
        count
    }

    /// Serves the lanes after this one first, because the caller stops taking requests for now.
    pub(crate) fn resume_after(&mut self, shard: ShardId) {
        self.last = Some(shard);
    }

    /// Records that the shard's request has ended, so that its lane may send again.
    pub(crate) fn done(&mut self, shard: ShardId) {
        let was_leaving = self.leaving.remove(&shard).is_some();
        let was_in_flight = was_leaving || self.in_flight.remove(&shard);
        assert!(was_in_flight, "{shard} had no request in flight");
    }

    /// The request of the shard failed: its records return to the front of their lanes, by the
    /// current map. With `hold` these lanes send nothing until `reroute`.
    pub(crate) fn put_back(&mut self, shard: ShardId, items: Vec<T>, hold: bool) {
        self.done(shard);

        // Pushing to the front in reverse order restores the original order.
        for item in items.into_iter().rev() {
            let owner = self.shard_of(item.hash_key());
            self.waiting.entry(owner).or_default().push_front(item);
            if hold {
                self.held.insert(owner);
            }
        }
    }

    /// Moves all waiting records to their lanes in a new map, and releases the held lanes. The
    /// records of a lane keep their order.
    pub(crate) fn reroute(&mut self, routes: M) {
        let before = std::mem::replace(&mut self.routes, routes);
        self.held.clear();

        // A request to a shard that has closed blocks the lanes of its children until it ends.
        let open: BTreeSet<ShardId> = self.routes.map().open().map(|shard| shard.id).collect();
        for shard in before.map().open() {
            if !open.contains(&shard.id) && self.in_flight.remove(&shard.id) {
                self.leaving.insert(shard.id, shard.range);
            }
        }

        for item in std::mem::take(&mut self.waiting).into_values().flatten() {
            self.push(item);
        }
    }

    /// Removes and returns the items in held lanes for which `leaves` is true. Keeps the order of
    /// each lane.
    pub(crate) fn take_held(&mut self, mut leaves: impl FnMut(&mut T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for shard in std::mem::take(&mut self.held) {
            let mut stays = VecDeque::new();
            let lane = self.waiting.remove(&shard);
            for mut item in lane.into_iter().flatten() {
                if leaves(&mut item) { taken.push(item) } else { stays.push_back(item) }
            }
            if !stays.is_empty() {
                self.waiting.insert(shard, stays);
                self.held.insert(shard);
            }
        }
        taken
    }

    /// Whether a lane waits for a newer map.
    pub(crate) fn awaits_map(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether no record waits and no request is in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty() && self.leaving.is_empty()
    }

    /// The open shard whose range contains the hash key.
    fn shard_of(&self, key: HashKey) -> ShardId {
        self.routes.map().owner(key).id
    }

    /// Whether a request of this lane would keep the order of every key.
    fn may_send(&self, shard: ShardId) -> bool {
        if self.held.contains(&shard) || self.in_flight.contains(&shard) {
            return false;
        }
        if self.leaving.is_empty() {
            return true;
        }

        // A request to a closed shard may still hold earlier records of this lane's keys.
        let Some(shard) = self.routes.map().get(shard) else { return false };
        !self.leaving.values().any(|range| overlap(range, &shard.range))
    }
}

fn overlap(a: &HashKeyRange, b: &HashKeyRange) -> bool {
    a.first <= b.last && b.first <= a.last
}

#[cfg(test)]
mod tests;
