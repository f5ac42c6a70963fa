//! Purges expired records from replicas that decline new ones because their disk is nearly full.
//!
//! Trims follow the declined records in the log and do not reach such a replica, so it asks another
//! one for the trim point. Invariant: it purges only what a committed trim or eviction covers. Must
//! not know the retention.

use futures::StreamExt;
use tristream_base::tasks::{Tasks, pause_between_passes};
use tristream_router::Reads;
use tristream_router::Router;
use tristream_state::shard::Summary;

use super::{AT_ONCE, STEP_DEADLINE, TICK};

pub(super) async fn run(router: Router, reads: Reads, tasks: Tasks) {
    let router = &router;
    let purge = |summary: Summary| async move {
        let group = summary.group();
        let trimmed = summary.0.kept_from.max(summary.0.local_from).checked_sub(1);
        let (Some(replica), Some(trimmed)) = (router.local_shard(group), trimmed) else { return };
        replica.trimmed_elsewhere(trimmed);
        if let Err(error) = replica.purge_trimmed(STEP_DEADLINE).await {
            tracing::debug!(%group, %error, "cannot purge; retrying");
        }
    };
    loop {
        let view = router.view();
        let mut shards: Vec<_> = view.streams.values().flat_map(|it| it.map.shards()).collect();
        let pause = pause_between_passes(TICK, shards.len());
        shards.retain(|it| router.local_shard(it.group).is_some_and(|it| it.is_left_behind()));
        let summaries = reads.summaries(&shards, None).await.into_values();
        drop(view);
        futures::stream::iter(summaries).for_each_concurrent(AT_ONCE, purge).await;
        tasks.tick(pause).await;
    }
}
