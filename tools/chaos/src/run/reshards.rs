//! Changes the number of shards: again and again during a run, or as a script says.
//!
//! A node may refuse a change, or its response may be lost. Only the shards at the end count.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tristream_checker::history::History;
use tristream_client::domain::{ShardId, StreamName};
use tristream_faults::script::Event;

use crate::cluster::{Cluster, eventually};
use crate::plan::fault::Action;
use crate::run::fault_window::Injected;
use crate::run::{Load, Run};

/// Shards at most. A stream that begins with more loses one with each change: to grow, it would
/// split them all.
const SHARDS_MAX: u32 = 4;
/// Between a request and the look at its result.
const RESULT_PAUSE: Duration = Duration::from_millis(200);

impl Run<'_> {
    /// Splits or merges one of the shards in `led`, or else any open one.
    pub(super) async fn reshard(
        &self,
        event: &Event,
        led: &[String],
        what: &str,
    ) -> anyhow::Result<()> {
        let stream = self.affected_stream().context("there is no stream")?;
        let _turn = self.reshard_turn.lock().await;
        let open = self.cluster.open_shards(stream).await?;
        let shard = open.iter().find(|id| led.contains(&id.to_string())).or(open.first());
        let shard = *shard.context("there is no shard")?;

        let action = Action::of(event);
        let at_ms = self.now_ms();
        self.say(what);
        close(self.cluster, stream, shard, action).await?;
        self.say(&format!(
            "  {shard} was {}",
            if action == Action::Merge { "merged" } else { "split" }
        ));

        let injected = Injected::new(action, what, at_ms..self.now_ms());
        self.observed
            .events
            .borrow_mut()
            .push(Injected { expect: event.expect.clone(), ..injected });
        Ok(())
    }
}

/// Splits a shard or merges it with its neighbor, and waits until it is closed.
pub(crate) async fn close(
    cluster: &Cluster,
    stream: &StreamName,
    shard: ShardId,
    action: Action,
) -> anyhow::Result<()> {
    let client = &cluster.client;
    if action == Action::Merge {
        // No retry gives a lone shard a neighbor.
        pair_of(cluster, stream, shard).await?;
    }

    let request = async || {
        if action == Action::Merge {
            // Another change may have closed the neighbor of the last attempt.
            let [lower, upper] = pair_of(cluster, stream, shard).await?;
            client.merge_shards(stream, lower, upper).await?;
        } else {
            client.split_shard(stream, shard, None).await?;
        }
        anyhow::Ok(())
    };

    let closed = eventually(async || {
        // The response may be lost in a fault, so only the shard map counts.
        let requested = request().await;
        tokio::time::sleep(RESULT_PAUSE).await;
        let described = client.describe_stream(stream).await?;
        if described.map.open().any(|open| open.id == shard) {
            requested?;
            bail!("{shard} is still open");
        }
        Ok(described)
    });

    let closed = closed.await?;
    let children = closed.map.shards().iter().filter(|child| child.parents.contains(&shard));
    let was_merged = children.count() == 1;
    ensure!(
        was_merged == (action == Action::Merge),
        "somebody else has {} {shard}",
        if was_merged { "merged" } else { "split" }
    );
    Ok(())
}

/// An open shard and one of its open neighbors, in the order of their hash keys.
async fn pair_of(
    cluster: &Cluster,
    stream: &StreamName,
    shard: ShardId,
) -> anyhow::Result<[ShardId; 2]> {
    let open = cluster.open_shards(stream).await?;
    let mut pairs = open.windows(2).map(|pair| [pair[0], pair[1]]);
    let pair = pairs.find(|pair| pair.contains(&shard));
    pair.with_context(|| format!("{shard} has no open neighbor"))
}

/// Requests one change after the other until it is dropped.
pub(crate) async fn run(run: &Run<'_>, load: &Load) -> ! {
    let Some(pause) = load.reshard_pause else { std::future::pending::<!>().await };
    let mut rng = SmallRng::seed_from_u64(run.seed ^ 0x5ca1e);
    let mut target = u32::from(load.shards);
    loop {
        tokio::time::sleep(rng.random_range(pause..4 * pause)).await;
        if load.keeps_shards {
            // A refused change is tried again after the next pause.
            let _ = Box::pin(split_or_merge_back(run, load, &mut rng)).await;
            continue;
        }

        target = if target > SHARDS_MAX {
            target - 1
        } else {
            (target + rng.random_range(0..SHARDS_MAX - 1)) % SHARDS_MAX + 1
        };
        if run.cluster.client.update_shard_count(&load.stream, target).await.is_ok() {
            run.say(&format!("changing the number of shards to {target}"));
            run.transcript.borrow_mut().add_reshard(run.now_ms(), load.shards, target as usize);
            // A change that never ends is reported after the faults.
            let _ = run.cluster.wait_active(&load.stream).await;
        }
    }
}

/// Splits a shard, or merges the children of the last split, so that the stream keeps its capacity.
async fn split_or_merge_back(run: &Run<'_>, load: &Load, rng: &mut SmallRng) -> anyhow::Result<()> {
    let client = &run.cluster.client;
    let stream = client.describe_stream(&load.stream).await?;
    let open = Vec::from_iter(stream.map.open().map(|shard| shard.id));
    match open[..] {
        [.., lower, upper] if open.len() > load.shards.into() => {
            client.merge_shards(&load.stream, lower, upper).await?;
            run.say(&format!("merging {lower} and {upper}"));
            run.transcript.borrow_mut().add_reshard(run.now_ms(), load.shards, open.len() - 1);
        }
        _ => {
            let shard = open[rng.random_range(0..open.len())];
            client.split_shard(&load.stream, shard, None).await?;
            run.say(&format!("splitting {shard}"));
            run.transcript.borrow_mut().add_reshard(run.now_ms(), load.shards, open.len() + 1);
        }
    }
    run.cluster.wait_active(&load.stream).await
}

/// How many splits and merges the newest list of shards shows: sets of parents.
pub(crate) fn done(history: &History) -> usize {
    let newest = history.listings().last().map_or(&[][..], Vec::as_slice);
    let families: BTreeSet<&Vec<String>> =
        newest.iter().map(|seen| &seen.parents).filter(|parents| !parents.is_empty()).collect();
    families.len()
}
