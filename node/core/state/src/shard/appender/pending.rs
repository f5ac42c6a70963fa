//! The calls that a shard's leader has admitted, and that its deduplication window may not have
//! yet.
//!
//! Invariant: a call is pending from its admission until it is refused or its entry is applied. So
//! checking here first, and then the window, finds every earlier attempt. Must not know where a put
//! waits.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use tristream_proto::domain::{CallId, Record};

/// The number of pending puts of each call. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingCalls(Arc<Mutex<BTreeMap<CallId, usize>>>);

/// Keeps the calls of one put pending until it is dropped.
#[derive(Debug)]
pub(super) struct PendingPut {
    all: PendingCalls,
    calls: Vec<CallId>,
}

impl PendingCalls {
    pub(super) fn add(&self, records: &[Record]) -> PendingPut {
        let calls = Vec::from_iter(calls(records));
        let mut counts = self.0.lock();
        calls.iter().for_each(|call| *counts.entry(*call).or_default() += 1);
        PendingPut { all: self.clone(), calls }
    }

    /// Whether any of the records belongs to a pending call.
    pub(super) fn has_any(&self, records: &[Record]) -> bool {
        let counts = self.0.lock();
        calls(records).any(|call| counts.contains_key(&call))
    }
}

impl Drop for PendingPut {
    fn drop(&mut self) {
        let mut counts = self.all.0.lock();
        for call in &self.calls {
            if let Entry::Occupied(count) = counts.entry(*call).and_modify(|count| *count -= 1)
                && *count.get() == 0
            {
                count.remove();
            }
        }
    }
}

/// Yields each run of consecutive records that belong to the same call, with the call's ID. A put
/// that another node has forwarded can combine several calls.
pub(super) fn runs(records: &[Record]) -> impl Iterator<Item = (Option<CallId>, &[Record])> {
    let call = |record: &Record| record.origin.map(|origin| origin.call);
    records.chunk_by(move |a, b| call(a) == call(b)).map(move |run| (call(&run[0]), run))
}

/// Yields the call ID of each run that has one.
pub(super) fn calls(records: &[Record]) -> impl Iterator<Item = CallId> {
    runs(records).filter_map(|(call, _)| call)
}
