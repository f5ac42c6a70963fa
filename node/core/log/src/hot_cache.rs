//! The hot cache: decides which recent payloads stay in memory, under one budget for all groups
//! and for a limited time, so that a node returns the memory after a load.
//!
//! Invariant: `bytes` counts all durable payloads in the index, each with an allowance for its
//! slot. The queue bounds payloads that are not yet durable. Must not hold payloads itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tristream_proto::domain::GroupId;

use super::Shared;
use super::group::Slot;

/// The overhead that is counted for each entry, in addition to its payload.
const SLOT_BYTES: usize = 128;
/// A payload is evicted after at least one and at most two periods of this length. Followers,
/// subscribers and consumers that poll need it for a few seconds at most.
const PERIOD: Duration = Duration::from_secs(8);

/// Evicts the payloads that are too old, until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        shared.tasks.tick(PERIOD).await;
        let mut state = shared.state.lock();
        state.hot_cache.end_period();
        state.trim_hot_cache(shared.config.tail_bytes);
    }
}

/// Tracks the cached payloads in the order in which they became durable, which is the order of
/// eviction.
#[derive(Default)]
pub(super) struct HotCache {
    order: VecDeque<(GroupId, u64, u64)>,
    bytes: usize,
    held: usize,
    /// How many of the newest items in `order` were added in this period.
    recent: usize,
    /// How many of the oldest items in `order` have expired and are still to be evicted.
    expired: usize,
}

impl HotCache {
    /// Adds an entry that has just become durable.
    pub(super) fn push(&mut self, group: GroupId, index: u64, slot: &Slot) {
        self.order.push_back((group, index, slot.ticket));
        self.bytes += slot.len as usize + SLOT_BYTES;
        self.held += 1;
        self.recent += 1;
    }

    /// Marks the payloads of earlier periods as too old.
    fn end_period(&mut self) {
        self.expired = self.order.len().saturating_sub(std::mem::take(&mut self.recent));
        self.order.shrink_to(2 * self.order.len());
    }

    /// Subtracts an entry from the cache's size, because it was removed or its payload is being
    /// evicted.
    pub(super) fn forget(&mut self, slot: &Slot) {
        if slot.place.is_some() && slot.payload.is_some() {
            self.bytes -= slot.len as usize + SLOT_BYTES;
            self.held -= 1;
        }
    }

    /// Pops the oldest item (group, index, ticket) if it is too old, the budget is exceeded, or
    /// most items refer to removed entries. The entry of the returned item may itself have been
    /// removed.
    pub(super) fn pop_over(&mut self, budget_bytes: usize) -> Option<(GroupId, u64, u64)> {
        let stale = self.order.len() > 2 * self.held + 1024;
        let is_due = stale || self.expired > 0 || self.bytes > budget_bytes;
        self.expired = self.expired.saturating_sub(1);
        is_due.then(|| self.order.pop_front()).flatten()
    }
}
