//! The hot cache: decides which recent payloads stay in memory, under one budget for all groups.
//!
//! Invariant: `bytes` counts all durable payloads in the index, each with an allowance for its
//! slot. The queue bounds payloads that are not yet durable. Must not hold payloads itself.

use std::collections::VecDeque;

use tristream_proto::domain::GroupId;

use super::group::Slot;

/// Counted for each entry besides its payload.
const SLOT_BYTES: usize = 128;

/// The order in which payloads became durable.
#[derive(Default)]
pub(super) struct HotCache {
    order: VecDeque<(GroupId, u64, u64)>,
    bytes: usize,
    held: usize,
}

impl HotCache {
    /// The entry at `index` became durable and is in memory.
    pub(super) fn push(&mut self, group: GroupId, index: u64, slot: &Slot) {
        self.order.push_back((group, index, slot.ticket));
        self.bytes += slot.len as usize + SLOT_BYTES;
        self.held += 1;
    }

    /// The entry leaves the index, or its payload leaves memory.
    pub(super) fn forget(&mut self, slot: &Slot) {
        if slot.place.is_some() && slot.payload.is_some() {
            self.bytes -= slot.len as usize + SLOT_BYTES;
            self.held -= 1;
        }
    }

    /// The oldest payload, as group, index and ticket, if the budget is exceeded. The entry may be
    /// gone already. Also drains the list when most of its entries are gone.
    pub(super) fn pop_over(&mut self, budget_bytes: usize) -> Option<(GroupId, u64, u64)> {
        let stale = self.order.len() > 2 * self.held + 1024;
        (stale || self.bytes > budget_bytes).then(|| self.order.pop_front()).flatten()
    }
}
