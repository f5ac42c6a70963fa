//! Keeps three hours of this node's share of CloudWatch's metrics, and gathers the shares of all
//! nodes.
//!
//! Invariant: a result has the share of every node, and says from what time on it is complete.
//! Counts are lost when a node restarts or leaves, and when they are dropped for their age or for
//! space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tristream_base::clock::Clock;
use tristream_base::metrics::traffic::{Counted, MINUTE_MS, Metric, Samples, Source, Traffic};
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;
use tristream_proto::domain::{Incarnation, Timestamp};
use tristream_proto::wire;
use tristream_router::AttemptError;
use tristream_router::Error;
use tristream_router::forward::{Forward, bounded, repeatable};
use tristream_state::metadata::{ShardMetric, View};

use super::Monitoring;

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
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Series {
    incarnation: u64,
    shard_index: Option<u32>,
    consumer: Option<u64>,
    metric: Metric,
}

impl Series {
    fn of_stream(incarnation: Incarnation, metric: Metric) -> Series {
        Series { incarnation: incarnation.0, shard_index: None, consumer: None, metric }
    }
}

/// This node's share of the metrics, by minute.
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

    /// Adds new samples. Those of a shard count for its stream, and the shard keeps its own only
    /// for the metrics that are enabled.
    fn record(&mut self, counted: Counted, view: &View) {
        if counted.is_empty() {
            return;
        }

        let mut shards = BTreeMap::new();
        for stream in view.streams.values() {
            shards.extend(stream.all_shards().map(|it| (it.group, (stream, it.id.index()))));
        }

        for ((minute, source), row) in counted {
            for (metric, samples) in row {
                match source {
                    Source::Stream(stream) => {
                        self.add(minute, Series::of_stream(stream, metric), samples);
                    }
                    Source::Consumer(stream, id) => {
                        let whole = Series::of_stream(stream, metric);
                        self.add(minute, Series { consumer: Some(id), ..whole }, samples);
                    }
                    Source::Shard(group) if let Some((stream, index)) = shards.get(&group) => {
                        let whole = Series::of_stream(stream.incarnation, metric);
                        self.add(minute, whole, samples);

                        let enabled = &stream.settings.shard_metrics;
                        if enabled.iter().any(|it| shard_level(*it) == metric) {
                            let part = Series { shard_index: Some(*index), ..whole };
                            self.add(minute, part, samples);
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    fn add(&mut self, minute: u64, series: Series, samples: Samples) {
        self.minutes.entry(minute).or_default().entry(series).or_default().merge(samples);
    }

    /// Drops the oldest minutes for their age or for space, and notes what is lost.
    fn trim(&mut self, now: Timestamp, departed: usize, points_max: usize) {
        let has_lost_node = departed != self.departed;
        let clock_was_set_back = now < self.complete_since;
        if has_lost_node || clock_was_set_back {
            self.departed = departed;
            self.complete_since = now;
        }

        let mut points: usize = self.minutes.values().map(BTreeMap::len).sum();
        while let Some(oldest) = self.minutes.first_entry() {
            let is_expired = oldest.key() + KEPT_MINUTES < now.0 / MINUTE_MS;
            if points <= points_max && !is_expired {
                break;
            }

            let end_of_minute = Timestamp((oldest.key() + 1) * MINUTE_MS);
            self.complete_since = self.complete_since.max(end_of_minute);
            points -= oldest.remove().len();
        }
    }

    /// The points of the requested series and minutes.
    fn points(&self, request: &wire::GetTrafficRequest) -> wire::GetTrafficResponse {
        let range = request.start_minute..request.end_minute.max(request.start_minute);
        let mut points = Vec::new();

        for (series, asked) in (0..).zip(&request.series) {
            let Some(metric) = Metric::named(&asked.metric) else {
                // A newer release counts something that this node does not.
                return wire::GetTrafficResponse { complete_since_ms: u64::MAX, points };
            };

            let key = Series {
                incarnation: asked.incarnation,
                shard_index: asked.shard_index,
                consumer: asked.consumer,
                metric,
            };
            points.extend(self.minutes.range(range.clone()).filter_map(|(&minute, all)| {
                let Samples { count, sum, minimum, maximum, .. } = *all.get(&key)?;
                Some(wire::TrafficPoint { series, minute, count, sum, minimum, maximum })
            }));
        }

        wire::GetTrafficResponse { complete_since_ms: self.complete_since.0, points }
    }
}

impl Monitoring {
    /// This node's traffic counters.
    pub fn traffic(&self) -> &Traffic {
        self.router.shards().metrics().traffic()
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
        let members = self.router.members();
        let ask = members.others().map(|member| async move {
            let share =
                traffic_of(self.router.forward(), member.node, request.clone(), RESPONSE_TIME);
            share
                .await
                .map_err(|_| Error::Unavailable(format!("node {} is down or slow", member.name)))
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
        self.history.lock().points(request)
    }

    /// Moves new samples into the history.
    fn collect_traffic(&self) {
        let mut history = self.history.lock();
        history.record(self.traffic().take(), &self.router.view());
        history.trim(self.router.now(), self.router.members().former.len(), POINTS_MAX);
    }

    /// Begins to count traffic, and to keep its history.
    pub fn start_traffic(self: &Arc<Self>, clock: Arc<dyn Clock>, tasks: &Tasks) {
        self.traffic().start(clock);

        // The task must not keep the node's layers alive.
        let parts = (Arc::downgrade(self), tasks.clone());
        tasks.spawn_loop("traffic history", parts, |(monitoring, ticks)| async move {
            loop {
                ticks.tick(COLLECT_PAUSE).await;
                let Some(monitoring) = monitoring.upgrade() else { return };
                monitoring.collect_traffic();
            }
        });
    }
}

async fn traffic_of(
    forward: &Forward,
    node: NodeId,
    request: wire::GetTrafficRequest,
    left: Duration,
) -> Result<wire::GetTrafficResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    repeatable(forward.zone(node), client.get_traffic(bounded(request, left)), left).await
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::GroupId;

    use super::*;

    #[test]
    fn samples_are_summed_by_minute_and_found_by_series() {
        let metric = Metric::IncomingBytes;
        let stream = Source::Stream(Incarnation(1));
        let mut history = History::new(Timestamp(7), 0);
        for (minute, source, bytes) in [
            (1, stream, 10),
            (1, stream, 30),
            (2, stream, 5),
            (3, stream, 1_000),
            (1, Source::Consumer(Incarnation(1), 9), 200),
            (1, Source::Shard(GroupId(99)), 1_000),
        ] {
            let counted = Counted::from([((minute, source), vec![(metric, Samples::one(bytes))])]);
            history.record(counted, &View::default());
        }

        let series = |consumer| wire::TrafficSeries {
            incarnation: 1,
            shard_index: None,
            consumer,
            metric: metric.name().to_owned(),
        };
        let mut request = wire::GetTrafficRequest {
            start_minute: 1,
            end_minute: 3,
            series: vec![series(None), series(Some(9))],
        };
        let response = history.points(&request);
        let found = response.points.iter().map(|it| (it.series, it.minute, it.count, it.sum));
        assert_eq!(Vec::from_iter(found), [(0, 1, 2, 40), (0, 2, 1, 5), (1, 1, 1, 200)]);
        assert_eq!(response.complete_since_ms, 7);

        request.series[1].metric = "OfANewerRelease".to_owned();
        assert_eq!(history.points(&request).complete_since_ms, u64::MAX);
    }

    #[test]
    fn the_history_is_bounded_and_knows_what_it_has_lost() {
        let mut history = History::new(Timestamp(0), 0);
        for minute in 0..200 {
            history.add(
                minute,
                Series::of_stream(Incarnation(1), Metric::IncomingBytes),
                Samples::one(1),
            );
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
