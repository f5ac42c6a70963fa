//! Changes the number of shards again and again during a run.
//!
//! A node may refuse a change, or its answer may be lost. Only the shards at the end count.

use std::collections::BTreeSet;
use std::time::Duration;

use aws_sdk_kinesis::Client;
use aws_sdk_kinesis::types::ScalingType;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tristream_checker::history::{Event, History};

use crate::clients::sdk;

/// Shards at most. A stream that begins with more loses one with each change: to grow, it would split them all.
const SHARDS_MAX: i32 = 4;
/// For one change. Then the next one is requested.
const CHANGE_LIMIT: Duration = Duration::from_secs(10);

/// Requests one change after the other until `ended`.
pub(super) async fn run(
    addresses: &[String],
    stream: &str,
    shards: u16,
    seed: u64,
    mut ended: watch::Receiver<bool>,
) {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x5ca1e);
    let mut target = i32::from(shards);
    loop {
        let calm = Duration::from_millis(rng.random_range(1_000..4_000));
        let client = sdk::client(&addresses[rng.random_range(0..addresses.len())], 1);
        target = if target > SHARDS_MAX { target - 1 } else { rng.random_range(1..=SHARDS_MAX) };
        let change = async {
            tokio::time::sleep(calm).await;
            // The next change is requested whether or not this one succeeded.
            let _ = change(&client, stream, target).await;
        };
        tokio::select! {
            () = change => {}
            _ = ended.wait_for(|ended| *ended) => return,
        }
    }
}

async fn change(client: &Client, stream: &str, target: i32) -> anyhow::Result<()> {
    let update = client.update_shard_count().stream_name(stream).target_shard_count(target);
    update.scaling_type(ScalingType::UniformScaling).send().await?;
    sdk::wait_shards(client, stream, target, CHANGE_LIMIT).await
}

/// How many splits and merges the newest list of shards shows: sets of parents.
pub(super) fn done(history: &History) -> usize {
    let maps = history.events().filter_map(|event| match event {
        Event::Map(map) => Some(map),
        _ => None,
    });
    let newest = maps.last().map_or(&[][..], Vec::as_slice);
    let families: BTreeSet<&Vec<String>> =
        newest.iter().map(|seen| &seen.parents).filter(|parents| !parents.is_empty()).collect();
    families.len()
}
