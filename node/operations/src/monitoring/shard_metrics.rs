//! The metrics of single shards, for streams whose users switched them on
//! (EnableEnhancedMonitoring).
//!
//! They are gathered at scrape time, so removed shards leave no labels behind, and the number of
//! shards bounds the number of labels. Each node reports its own traffic, and a shard's total is
//! the sum over the nodes. Must not know how the text is written.

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use tristream_router::Router;
use tristream_state::metadata::{Settings, ShardMetric};
use tristream_state::shard::Told;

use super::Monitoring;

/// Reports the metrics of the shards that are open on a node.
pub(super) struct ShardMetrics(pub(super) Weak<Monitoring>);

impl fmt::Debug for ShardMetrics {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("ShardMetrics")
    }
}

/// A shard whose metrics are reported, with its labels.
struct Shown {
    labels: [(&'static str, String); 2],
    settings: Settings,
    told: Told,
}

impl Collector for ShardMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(monitoring) = self.0.upgrade() else { return Ok(()) };
        let shown = shown(&monitoring.router);
        for metric in ShardMetric::ALL {
            let shards = shown.iter().filter(|one| one.settings.shard_metrics.contains(&metric));
            let shards: Vec<&Shown> = shards.collect();
            if shards.is_empty() {
                continue;
            }
            match counter_of(metric) {
                Some(counter) => encode_counter(&mut encoder, counter, &shards)?,
                None => encode_age_seconds(&mut encoder, &shards)?,
            }
        }
        Ok(())
    }
}

fn encode_counter(
    encoder: &mut DescriptorEncoder<'_>,
    (name, help, value): Counter,
    shards: &[&Shown],
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    shards.iter().try_for_each(|shard| {
        ConstCounter::new(value(&shard.told)).encode(family.encode_family(&shard.labels)?)
    })
}

fn encode_age_seconds(encoder: &mut DescriptorEncoder<'_>, shards: &[&Shown]) -> fmt::Result {
    let help = "Maximum age of the last record returned by a GetRecords call, within the last one to two \
         minutes";
    let name = "shard_iterator_age";
    let unit = Some(&Unit::Seconds);
    let mut family = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    shards.iter().try_for_each(|shard| {
        let seconds = shard.told.reader_age_ms as f64 / 1e3;
        ConstGauge::new(seconds).encode(family.encode_family(&shard.labels)?)
    })
}

fn shown(router: &Router) -> Vec<Shown> {
    let view = router.view();
    let streams = view.streams.values().filter(|it| !it.settings.shard_metrics.is_empty());
    let shards = streams.flat_map(|stream| stream.map.shards().iter().map(move |it| (stream, it)));
    shards
        .filter_map(|(stream, shard)| {
            Some(Shown {
                labels: [("stream", stream.name.to_string()), ("shard", shard.id.to_string())],
                settings: stream.settings.clone(),
                told: router.local_shard(shard.group)?.told(),
            })
        })
        .collect()
}

/// A counter's name, which is CloudWatch's in Prometheus style, its help text and its value.
type Counter = (&'static str, &'static str, fn(&Told) -> u64);

/// `None` for the iterator age, which is a gauge.
fn counter_of(metric: ShardMetric) -> Option<Counter> {
    Some(match metric {
        ShardMetric::IncomingBytes => (
            "shard_incoming_bytes",
            "Bytes (data and partition keys) written to the shard",
            |told| told.incoming_bytes,
        ),
        ShardMetric::IncomingRecords => {
            ("shard_incoming_records", "Records written to the shard", |told| told.incoming_records)
        }
        ShardMetric::OutgoingBytes => (
            "shard_outgoing_bytes",
            "Bytes (data and partition keys) that GetRecords returned",
            |told| told.outgoing_bytes,
        ),
        ShardMetric::OutgoingRecords => {
            ("shard_outgoing_records", "Records that GetRecords returned", |told| {
                told.outgoing_records
            })
        }
        ShardMetric::WriteProvisionedThroughputExceeded => (
            "shard_write_provisioned_throughput_exceeded",
            "Records throttled because the shard's write limit was exceeded",
            |told| told.refused_records,
        ),
        ShardMetric::ReadProvisionedThroughputExceeded => (
            "shard_read_provisioned_throughput_exceeded",
            "GetRecords calls throttled because the shard's read limit was exceeded",
            |told| told.refused_reads,
        ),
        ShardMetric::IteratorAgeMilliseconds => return None,
    })
}
