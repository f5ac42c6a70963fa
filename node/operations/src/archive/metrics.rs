//! The archive's metrics. Each node reports the shards of which it has a replica.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use tokio::time::{Instant, timeout};
use tristream_archive::archived_bytes;
use tristream_base::tasks::pause_between_passes;
use tristream_proto::domain::Timestamp;

use super::Keeper;

const TICK: Duration = Duration::from_secs(1);

/// Clones share the values.
#[derive(Clone, Debug, Default)]
pub(super) struct Gauges {
    figures: Arc<Mutex<Figures>>,
    failing: Arc<Mutex<BTreeSet<&'static str>>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    archived_bytes: u64,
    backlog_bytes: u64,
    backlog_age: Duration,
    point_age: Duration,
    interval: Duration,
}

impl Gauges {
    /// Records whether `work` is failing. Returns whether that state has changed.
    pub(super) fn set_failing(&self, work: &'static str, fails: bool) -> bool {
        if fails { self.failing.lock().insert(work) } else { self.failing.lock().remove(work) }
    }
}

impl Keeper {
    pub(super) async fn measure(self: Arc<Self>) {
        let started = Instant::now();
        loop {
            let shards = self.shards();
            let now = self.router.now();
            let newest = self
                .router
                .view()
                .archive
                .as_ref()
                .map(|state| state.newest_ms)
                .filter(|ms| *ms > 0);
            let point_age = newest.map_or(started.elapsed(), |ms| now.since(Timestamp(ms)));
            let mut figures =
                Figures { point_age, interval: self.interval(), ..Figures::default() };
            let pause = pause_between_passes(TICK, shards.len());
            for shard in shards {
                let _ = timeout(TICK, shard.measure_backlog()).await;
                figures.archived_bytes += archived_bytes(&shard.archived());
                figures.backlog_bytes += shard.unarchived_bytes();
                figures.backlog_age =
                    figures.backlog_age.max(now.since(shard.unarchived_since().unwrap_or(now)));
            }
            *self.gauges.figures.lock() = figures;
            self.tasks.tick(pause).await;
        }
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let it = *self.figures.lock();
        let failing = u64::from(!self.failing.lock().is_empty());
        let bytes = Some(&Unit::Bytes);
        let seconds = Some(&Unit::Seconds);

        for (name, unit, value, help) in [
            (
                "archive_stored",
                bytes,
                it.archived_bytes,
                "Size of the unexpired objects of this node's shards",
            ),
            (
                "archive_backlog",
                bytes,
                it.backlog_bytes,
                "Size of the entries on this node that are not archived",
            ),
            (
                "archive_backlog_age",
                seconds,
                it.backlog_age.as_secs(),
                "Age of the oldest record on this node that is not archived",
            ),
            (
                "archive_restore_point_age",
                seconds,
                it.point_age.as_secs(),
                "Age of the newest restore point, or the node's uptime without one",
            ),
            (
                "archive_restore_point_interval",
                seconds,
                it.interval.as_secs(),
                "Time between restore points",
            ),
            (
                "archive_failing",
                None,
                failing,
                "Whether this node fails to upload, read, delete or write a restore point",
            ),
        ] {
            ConstGauge::new(value).encode(encoder.encode_descriptor(
                name,
                help,
                unit,
                MetricType::Gauge,
            )?)?;
        }
        Ok(())
    }
}
