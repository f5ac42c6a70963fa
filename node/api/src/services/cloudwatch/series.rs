//! What the reads share: which metrics exist, and how the minutes of all nodes add up to periods.
//!
//! Invariant: a period from which a node's counts are missing is never returned, and the result
//! then says so.

use std::collections::BTreeMap;
use std::sync::Arc;

use tristream_aws::{Exception, Members, Value};
use tristream_base::metrics::traffic::{MINUTE_MS, Metric, Samples};
use tristream_operations::monitoring::shard_level;
use tristream_proto::domain::{ShardId, Timestamp};
use tristream_proto::{sigv4, wire};
use tristream_state::metadata::{ShardMetric, Stream};

use super::put_metric_data::{invalid, list, missing, text};
use crate::services::{Caller, Context};

pub(super) const NAMESPACE: &str = "AWS/Kinesis";

pub(super) type Streams = BTreeMap<String, Arc<Stream>>;

/// The caller's streams by name.
pub(super) async fn streams(
    context: &Context<'_>,
    caller: Caller<'_>,
) -> Result<Streams, Exception> {
    let api = context.cluster()?;
    let view = api.streams.confirmed_view().await.map_err(unavailable)?;
    let mut streams = api.streams_of((caller.account, caller.region), &view);
    streams.retain(|_, it| !it.is_of_delivery());
    Ok(streams)
}

/// Whether a metric has the dimension `ConsumerName`.
pub(super) fn is_of_consumer(metric: Metric) -> bool {
    metric.name().starts_with("SubscribeToShard")
}

/// The member `Dimensions`, sorted by name.
pub(super) fn dimensions(
    input: &mut Members,
) -> Result<BTreeMap<String, Option<String>>, Exception> {
    let pair =
        |mut it: Members| Ok((text("Dimensions.Name", it.text("Name")?, 255)?, it.text("Value")?));
    list(input, "Dimensions", Value::into_structure)?.into_iter().map(pair).collect()
}

/// The name of a statistic, and how it is calculated.
#[derive(Clone, Copy)]
pub(super) struct Statistic(pub(super) &'static str, fn(Samples) -> f64);

impl Statistic {
    pub(super) fn named(member: &str, name: &str) -> Result<Statistic, Exception> {
        let all = [
            Statistic("SampleCount", |it| it.count as f64),
            Statistic("Average", |it| it.sum as f64 / it.count as f64),
            Statistic("Sum", |it| it.sum as f64),
            Statistic("Minimum", |it| it.minimum as f64),
            Statistic("Maximum", |it| it.maximum as f64),
        ];
        let rule = "must be SampleCount, Average, Sum, Minimum or Maximum. Tristream does not support percentiles";
        all.into_iter().find(|it| it.0 == name).ok_or_else(|| invalid(member, rule))
    }
}

/// A metric that is asked for, and after [`read`] its values.
pub(super) struct Series {
    pub(super) name: String,
    dimensions: BTreeMap<String, Option<String>>,
    unit: Option<String>,
    period_minutes: u64,
    /// By the time at which each begins.
    pub(super) periods: BTreeMap<Timestamp, Samples>,
    /// Says which periods are left out.
    pub(super) gap: Option<String>,
}

impl Series {
    /// Takes the members that name a metric.
    pub(super) fn take(
        period: Option<i64>,
        unit: Option<String>,
        metric: &mut Members,
    ) -> Result<Series, Exception> {
        if text("Namespace", metric.text("Namespace")?, 255)? != NAMESPACE {
            return Err(invalid(
                "Namespace",
                "must be AWS/Kinesis. Tristream shows its other metrics at /metrics",
            ));
        }
        let period = period.ok_or_else(|| missing("Period"))?;
        if period <= 0 || period % 60 != 0 {
            return Err(invalid("Period", "must be a positive multiple of 60"));
        }
        Ok(Series {
            name: text("MetricName", metric.text("MetricName")?, 255)?,
            dimensions: dimensions(metric)?,
            unit,
            period_minutes: period.unsigned_abs() / 60,
            periods: BTreeMap::new(),
            gap: None,
        })
    }

    /// Its name, the dimensions that distinguish it among `all`, and `statistic`.
    pub(super) fn label(&self, all: &[Series], statistic: Option<&str>) -> String {
        let varies = |name, value| all.iter().any(|it| it.dimensions.get(name) != Some(value));
        let own = self.dimensions.iter().filter(|it| varies(it.0, it.1));
        let words = own.filter_map(|it| it.1.as_deref()).chain(statistic);
        words.fold(self.name.clone(), |label, word| label + " " + word)
    }

    pub(super) fn unit(&self) -> &'static str {
        match &self.name {
            name if name.ends_with("Bytes") => "Bytes",
            name if name.ends_with("Latency") || name.contains("Millis") => "Milliseconds",
            _ => "Count",
        }
    }

    pub(super) fn value(&self, Statistic(name, of): Statistic, samples: Samples) -> Value {
        let is_in_micros = self.name.ends_with("Latency") && name != "SampleCount";
        Value::Float(of(samples) / if is_in_micros { 1e3 } else { 1.0 })
    }

    /// What the nodes call it, and when its stream was created. As at AWS, an unknown metric has no
    /// values.
    fn find(&self, streams: &Streams) -> Option<(wire::TrafficSeries, Timestamp)> {
        let dimension = |name: &str| self.dimensions.get(name)?.as_deref();
        let stream = streams.get(dimension("StreamName")?)?;
        let (metric, shard_index, consumer) = match (self.dimensions.len(), dimension("ShardId")) {
            (1, _) => (Metric::named(&self.name)?, None, None),
            (2, Some(shard)) => {
                let metric = ShardMetric::ALL.into_iter().find(|it| it.name() == self.name)?;
                (shard_level(metric), Some(ShardId::parse_lenient(shard)?.index()), None)
            }
            (2, None) => {
                let consumer = stream.settings.consumer(dimension("ConsumerName")?)?;
                (Metric::named(&self.name)?, None, Some(consumer.id))
            }
            _ => return None,
        };
        let incarnation = stream.incarnation.0;
        let metric = metric.name().to_owned();
        let series = wire::TrafficSeries { incarnation, shard_index, consumer, metric };
        self.unit.as_ref().is_none_or(|it| it == self.unit()).then_some((series, stream.created))
    }
}

/// Fills in the periods between the members `StartTime` and `EndTime`.
pub(super) async fn read(
    context: &Context<'_>,
    caller: Caller<'_>,
    input: &mut Members,
    all: &mut [Series],
) -> Result<(), Exception> {
    let start = input.time("StartTime")?.ok_or_else(|| missing("StartTime"))?;
    let end = input.time("EndTime")?.ok_or_else(|| missing("EndTime"))?;
    if start >= end {
        return Err(invalid("StartTime", "must be less than the parameter EndTime"));
    }
    let start_minute = start.0 / MINUTE_MS;
    let end_minute = end.0.div_ceil(MINUTE_MS);

    let streams = streams(context, caller).await?;
    let mut series = Vec::new();
    let mut found = Vec::new();
    for one in all {
        if let Some((named, created)) = one.find(&streams) {
            series.push(named);
            found.push((one, created));
        }
    }

    let cloud_watch = &context.cluster()?.cloud_watch;
    let request = wire::GetTrafficRequest { series, start_minute, end_minute };
    let traffic = cloud_watch.cluster_traffic(&request).await.map_err(unavailable)?;
    for point in traffic.points {
        let Some((one, _)) = found.get_mut(point.series as usize) else { continue };
        let minute = point.minute - point.minute.saturating_sub(start_minute) % one.period_minutes;
        let samples = Samples::new(point.count, point.sum, point.minimum, point.maximum);
        one.periods.entry(Timestamp(minute * MINUTE_MS)).or_default().merge(samples);
    }

    let since = Timestamp(traffic.complete_since_ms);
    for (one, created) in found {
        if created.max(Timestamp(start_minute * MINUTE_MS)) < since {
            one.periods = one.periods.split_off(&since);
            one.gap = Some(format!(
                "periods that begin before {} are omitted, because a node has no earlier counts",
                sigv4::format_time(since)
            ));
        }
    }
    Ok(())
}

fn unavailable(error: tristream_router::Error) -> Exception {
    Exception::unavailable().with_message(format!(
        "The metrics would be incomplete ({error}). Try again, and see `tristream status`."
    ))
}
