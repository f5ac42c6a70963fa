//! Changes the number of shards again and again during a run.
//!
//! A node may refuse a change, or its response may be lost. Only the shards at the end count.

use std::collections::BTreeSet;
use std::convert::Infallible;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tristream_checker::history::{Event, History};

use crate::run::{Load, Run};

/// Shards at most. A stream that begins with more loses one with each change: to grow, it would
/// split them all.
const SHARDS_MAX: u32 = 4;

/// Requests one change after the other until it is dropped.
pub(crate) async fn run(run: &Run<'_>, load: &Load) -> Infallible {
    let Some(pause) = load.reshard_pause else { return std::future::pending().await };
    let mut rng = SmallRng::seed_from_u64(run.seed ^ 0x5ca1e);
    let mut target = u32::from(load.shards);
    loop {
        tokio::time::sleep(rng.random_range(pause..4 * pause)).await;
        target = if target > SHARDS_MAX {
            target - 1
        } else {
            (target + rng.random_range(0..SHARDS_MAX - 1)) % SHARDS_MAX + 1
        };
        if run.cluster.client.update_shard_count(&load.stream, target).await.is_ok() {
            run.say(&format!("changing the number of shards to {target}"));
            // A change that never ends is reported after the faults.
            let _ = run.cluster.wait_active(&load.stream).await;
        }
    }
}

/// How many splits and merges the newest list of shards shows: sets of parents.
pub(crate) fn done(history: &History) -> usize {
    let maps = history.events().filter_map(|event| match event {
        Event::Map(map) => Some(map),
        _ => None,
    });
    let newest = maps.last().map_or(&[][..], Vec::as_slice);
    let families: BTreeSet<&Vec<String>> =
        newest.iter().map(|seen| &seen.parents).filter(|parents| !parents.is_empty()).collect();
    families.len()
}
