//! One budget of memory for the dedupe windows of all shards of a node.
//!
//! The node checks the budget in periodic *passes*. If it is exceeded, the node drops the windows
//! of long-idle shards, and then the oldest rows of the largest windows. Replicas may safely
//! differ, because only a leader consults its window, before it proposes. Invariant: a row stays
//! for at least the time between two passes. Must not know what a row holds.

use std::collections::BTreeMap;
use std::time::Duration;

use tristream_proto::domain::GroupId;

use super::Handle;
use super::dedupe_window::AGE_MAX;

/// The pause between two passes, which equals the longest deadline of a put.
const PAUSE: Duration = Duration::from_secs(30);
/// After this many passes without a new entry, all calls in a shard's window are old enough to be
/// forgotten.
pub(super) const IDLE_PASSES: u64 = AGE_MAX.as_secs() / PAUSE.as_secs();

/// Keeps the encoded size of all windows within `bytes`, until `shards` returns `None`. In memory,
/// the rows take a third more than their encoded size.
pub(super) async fn run(bytes: usize, shards: impl Fn() -> Option<Vec<Handle>>) {
    let mut budget = Budget::new(bytes);
    while let Some(open) = shards() {
        budget.pass(&open);
        drop(open);
        tokio::time::sleep(PAUSE).await;
    }
}

pub(super) struct Budget {
    bytes: usize,
    /// For each shard, its applied index at the last pass, and for how many passes that has not
    /// changed.
    applied: BTreeMap<GroupId, (u64, u64)>,
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Budget {
        Budget { bytes, applied: BTreeMap::new() }
    }

    pub(super) fn pass(&mut self, shards: &[Handle]) {
        let before = std::mem::take(&mut self.applied);
        let is_exceeded = shards.iter().map(Handle::window_bytes).sum::<usize>() > self.bytes;
        for shard in shards {
            let group = shard.shard().group;
            let applied = shard.watch_applied().borrow().unwrap_or(0);
            let idle = before
                .get(&group)
                .filter(|(then, _)| *then == applied)
                .map_or(0, |(_, idle)| idle + 1);
            self.applied.insert(group, (applied, idle));
            if is_exceeded && idle >= IDLE_PASSES {
                shard.expire_window(applied);
            }
        }
        let sizes = shards.iter().map(Handle::window_bytes).collect();
        let Some(share) = share(sizes, self.bytes) else { return };
        for shard in shards {
            if let Some(&(upto, _)) = before.get(&shard.shard().group) {
                shard.shrink_window(share, upto);
            }
        }
    }
}

/// The largest size limit per window with which all windows fit in `left` bytes (max-min fairness).
/// `None` if they fit as they are.
fn share(mut sizes: Vec<usize>, mut left: usize) -> Option<usize> {
    sizes.sort_unstable();
    for (served, &size) in sizes.iter().enumerate() {
        let equal = left / (sizes.len() - served);
        if size > equal {
            return Some(equal);
        }
        left -= size;
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::share;

    proptest! {
        #[test]
        fn the_share_is_the_largest_with_which_all_fit(
            sizes in proptest::collection::vec(0usize..100, 0..12),
            budget in 0usize..600,
        ) {
            let kept = |share: usize| sizes.iter().map(|size| share.min(*size)).sum::<usize>();
            match share(sizes.clone(), budget) {
                None => prop_assert!(kept(usize::MAX) <= budget),
                Some(share) => { prop_assert!(kept(share) <= budget); prop_assert!(kept(share + 1) > budget); }
            }
        }
    }
}
