//! Trims closed shards that are dormant: wakes each, so that it has a leader for a moment.
//!
//! This is a separate task, because an election may take long. Invariant: the retention is
//! confirmed after the election, right before the trim. Must not know how a shard wakes.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::time::{sleep, timeout};
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Tasks, pause_between_passes};
use tristream_proto::domain::{GroupId, StreamName};
use tristream_router::Router;
use tristream_state::metadata::{Stream, StreamStatus};
use tristream_state::shard;

use super::{AT_ONCE, STEP_DEADLINE, TICK, due};

/// The polling interval while a shard elects a leader.
const WAKE_PAUSE: Duration = Duration::from_millis(10);

/// The task.
pub(super) struct Dormant {
    pub(super) router: Router,
    pub(super) metrics: Arc<Metrics>,
    pub(super) day: Option<Duration>,
}

impl Dormant {
    pub(super) async fn run(self, tasks: Tasks) {
        loop {
            let mut due = Vec::new();
            let mut count = 0;
            for stream in self.router.view().streams.values() {
                count += stream.map.shards().len();
                let closed = stream.map.shards().iter().filter(|shard| !shard.is_open());
                let here = closed.filter_map(|shard| self.router.local_shard(shard.group));
                let expired = here.filter(|it| {
                    self.expired(stream, it).is_some() && is_dormant(it) && !it.is_woken()
                });
                due.extend(expired.map(|it| (stream.name.clone(), it.shard().group)));
            }
            if !due.is_empty() && self.router.fresh_view().await.is_confirmed {
                let this = &self;
                let trim = |(stream, group)| async move {
                    let upto = this.trim(stream, group).await;
                    tracing::debug!(%group, upto, "woken for a trim");
                };
                futures::stream::iter(due).for_each_concurrent(AT_ONCE, trim).await;
            }
            tasks.tick(pause_between_passes(TICK, count)).await;
        }
    }

    /// The newest entry of the shard's expired records, if it has any.
    fn expired(&self, stream: &Stream, shard: &shard::Handle) -> Option<u64> {
        let kept = stream.kept(self.router.view().day_or(self.day));
        let held = self.router.ages().held(shard.shard().group, kept);
        let upto = due::trim(&shard.retained(), held);
        if stream.status == StreamStatus::Deleting { None } else { upto }
    }

    /// Returns the index up to which it trimmed. The next pass picks up any remaining work.
    async fn trim(&self, name: StreamName, group: GroupId) -> Option<u64> {
        let before = self.router.view().streams.get(&name)?.clone();
        // Another node may have been quicker.
        self.expired(&before, &self.router.local_shard(group)?)?;
        let shard = timeout(STEP_DEADLINE, led_here(&self.router, group)).await.ok()??;
        let fresh = self.router.fresh_view().await;
        if !fresh.is_confirmed {
            return None;
        }

        let stream = fresh.view.streams.get(&name)?;
        let upto = self.expired(stream, &shard)?;
        let upto = shard.expire(upto, fresh.view.cluster_version, STEP_DEADLINE).await.ok()?;
        self.metrics.observe_trim();
        Some(upto)
    }
}

/// The shard once this node leads it; `None` if another one does.
pub async fn led_here(router: &Router, group: GroupId) -> Option<shard::Handle> {
    loop {
        let shard = router.local_shard(group)?;
        shard.wake();
        let now = shard.leadership();
        if now.ready_here {
            return Some(shard);
        }
        if !is_dormant(&shard) && now.leader != Some(router.members().me) {
            return None;
        }
        sleep(WAKE_PAUSE).await;
    }
}

pub fn is_dormant(shard: &shard::Handle) -> bool {
    let status = shard.status();
    status.is_dormant() && status.stopped.is_none()
}
