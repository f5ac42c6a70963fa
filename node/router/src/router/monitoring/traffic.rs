//! Keeps three hours of this node's share of CloudWatch's metrics, and gathers the shares of all nodes.
//!
//! Invariant: a result has the share of every node, and says from what time on it is complete. Counts are lost when a
//! node restarts or leaves, and when they are dropped for their age or for space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tristream_base::metrics::traffic::{MINUTE_MS, Metric, Samples, Source, Traffic};
use tristream_base::tasks::{Kind, Tasks};
use tristream_boxed::boxed;
use tristream_proto::domain::Timestamp;
use tristream_proto::wire;
use tristream_state::metadata::ShardMetric;

use crate::router::{Error, Router};

/// A little more than three hours, so that a query for the last three is complete.
const KEPT_MINUTES: u64 = 190;
/// About 30 MB.
const POINTS_MAX: usize = 250_000;
const COLLECT_PAUSE: Duration = Duration::from_secs(10);
const RESPONSE_TIME: Duration = Duration::from_secs(3);

/// The stream-level metric of which a shard-level metric is one shard's part.
pub fn shard_level(metric: ShardMetric) -> Metric {
    match metric {
        ShardMetric::IncomingBytes => Metric::IncomingBytes,
        ShardMetric::IncomingRecords => Metric::IncomingRecords,
        ShardMetric::OutgoingBytes => Metric::GetBytes,
        ShardMetric::OutgoingRecords => Metric::GetRecords,
        ShardMetric::WriteProvisionedThroughputExceeded => Metric::WriteThrottled,
        ShardMetric::ReadProvisionedThroughputExceeded => Metric::ReadThrottled,
        ShardMetric::IteratorAgeMilliseconds => Metric::IteratorAge,
    }
}

/// The fields of a [`wire::TrafficSeries`].
type Series = (u64, Option<u32>, Option<u64>, Metric);

pub(crate) struct History {
    minutes: BTreeMap<u64, BTreeMap<Series, Samples>>,
    complete_since: Timestamp,
    /// How many nodes have left the cluster, and taken their counts with them.
    departed: usize,
}

impl History {
    pub(crate) fn new(now: Timestamp, departed: usize) -> History {
        History { minutes: BTreeMap::new(), complete_since: now, departed }
    }

    fn add(&mut self, minute: u64, series: Series, samples: Samples) {
        self.minutes.entry(minute).or_default().entry(series).or_default().merge(samples);
    }

    fn trim(&mut self, now: Timestamp, departed: usize, points_max: usize) {
        // The second case is a clock that was set back.
        if departed != self.departed || now < self.complete_since {
            (self.departed, self.complete_since) = (departed, now);
        }
        let mut points: usize = self.minutes.values().map(BTreeMap::len).sum();
        while let Some(oldest) = self.minutes.first_entry()
            && (points > points_max || oldest.key() + KEPT_MINUTES < now.0 / MINUTE_MS)
        {
            self.complete_since =
                self.complete_since.max(Timestamp((oldest.key() + 1) * MINUTE_MS));
            points -= oldest.remove().len();
        }
    }
}

impl Router {
    /// This node's traffic counters.
    pub fn traffic(&self) -> &Traffic {
        self.inner.shards.metrics().traffic()
    }

    /// The points of all nodes, which the caller adds up.
    ///
    /// # Errors
    /// `Unavailable` unless every node responds.
    #[boxed]
    pub async fn cluster_traffic(
        &self,
        request: &wire::GetTrafficRequest,
    ) -> Result<wire::GetTrafficResponse, Error> {
        let members = self.members();
        let ask = members.others().map(|member| async move {
            let share = self.inner.forward.traffic(member.node, request.clone(), RESPONSE_TIME);
            share.await.map_err(|_| {
                Error::Unavailable(format!(
                    "node {} is down, slow or of an older release",
                    member.name
                ))
            })
        });
        let mut all = self.traffic_here(request);
        for share in try_join_all(ask).await? {
            all.complete_since_ms = all.complete_since_ms.max(share.complete_since_ms);
            all.points.extend(share.points);
        }
        Ok(all)
    }

    /// This node's points.
    pub fn traffic_here(&self, request: &wire::GetTrafficRequest) -> wire::GetTrafficResponse {
        self.collect_traffic();
        let (history, mut points) = (self.inner.traffic.lock(), Vec::new());
        let range = request.start_minute..request.end_minute.max(request.start_minute);
        for (series, asked) in (0..).zip(&request.series) {
            let Some(metric) = Metric::named(&asked.metric) else {
                // A newer release counts something that this node does not.
                return wire::GetTrafficResponse { complete_since_ms: u64::MAX, points };
            };
            let key = (asked.incarnation, asked.shard_index, asked.consumer, metric);
            points.extend(history.minutes.range(range.clone()).filter_map(|(&minute, all)| {
                let Samples { count, sum, minimum, maximum, .. } = *all.get(&key)?;
                Some(wire::TrafficPoint { series, minute, count, sum, minimum, maximum })
            }));
        }
        wire::GetTrafficResponse { complete_since_ms: history.complete_since.0, points }
    }

    pub(crate) fn start_traffic(&self, tasks: &Tasks) {
        self.traffic().start(self.inner.clock.clone());
        let (router, ticks) = (Arc::downgrade(&self.inner), tasks.clone());
        tasks.spawn(Kind::Helper, async move {
            loop {
                ticks.tick(COLLECT_PAUSE).await;
                let Some(inner) = router.upgrade() else { return };
                Router { inner }.collect_traffic();
            }
        });
    }

    /// Moves new samples into the history. A shard keeps its own only for the metrics that are enabled.
    fn collect_traffic(&self) {
        let mut history = self.inner.traffic.lock();
        let (counted, view) = (self.traffic().take(), self.view());
        let mut shards = BTreeMap::new();
        for stream in view.streams.values().take_while(|_| !counted.is_empty()) {
            shards.extend(stream.all_shards().map(|it| (it.group, (stream, it.id.index()))));
        }
        for ((minute, source), row) in counted {
            for (metric, samples) in row {
                let mut add = |stream, shard, consumer| {
                    history.add(minute, (stream, shard, consumer, metric), samples)
                };
                match source {
                    Source::Stream(stream) => add(stream.0, None, None),
                    Source::Consumer(stream, id) => add(stream.0, None, Some(id)),
                    Source::Shard(group) if let Some((stream, index)) = shards.get(&group) => {
                        add(stream.incarnation.0, None, None);
                        if stream.settings.shard_metrics.iter().any(|it| shard_level(*it) == metric)
                        {
                            add(stream.incarnation.0, Some(*index), None);
                        }
                    }
                    _ => {}
                }
            }
        }
        history.trim(self.inner.clock.now(), self.members().former.len(), POINTS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_is_bounded_and_knows_what_it_has_lost() {
        let mut history = History::new(Timestamp(0), 0);
        for minute in 0..200 {
            history.add(minute, (1, None, None, Metric::IncomingBytes), Samples::one(1));
        }
        for (departed, points_max, kept, since) in
            [(0, 999, 190, 10), (0, 50, 50, 150), (1, 50, 50, 200)]
        {
            history.trim(Timestamp(200 * MINUTE_MS), departed, points_max);
            assert_eq!(
                (history.minutes.len(), history.complete_since.0),
                (kept, since * MINUTE_MS)
            );
        }
    }
}
