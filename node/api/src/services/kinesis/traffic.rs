//! Counts calls for CloudWatch's metrics, on the node that serves them. Shard leaders count what is
//! stored.

use tokio::time::Instant;
use tristream_base::metrics::traffic::{Metric, Samples, Source};
use tristream_proto::domain::{Record, SequenceNumber, Shard};
use tristream_router as router;
use tristream_state::shard::Page;

use super::{Api, Stream};

impl Api {
    /// Adds one sample to each metric.
    pub(super) fn count<const N: usize>(&self, source: Source, samples: [(Metric, u64); N]) {
        let samples = samples.map(|(metric, value)| (metric, Samples::one(value)));
        self.cloud_watch.traffic().count(source, &samples);
    }

    /// `bytes` is `None` if the record was not stored.
    pub(super) fn count_put(&self, stream: &Stream, begun: Instant, bytes: Option<usize>) {
        let source = Source::Stream(stream.incarnation);
        let Some(bytes) = bytes else { return self.count(source, [(Metric::PutSuccess, 0)]) };
        self.count(
            source,
            [
                (Metric::PutSuccess, 1),
                (Metric::PutBytes, bytes as u64),
                (Metric::PutLatency, micros(begun)),
            ],
        );
    }

    pub(super) fn count_batch(
        &self,
        stream: &Stream,
        begun: Instant,
        records: &[Record],
        outcomes: &[Result<SequenceNumber, router::Error>],
    ) {
        let mut stored = 0;
        let mut bytes = 0;
        let mut throttled = 0;
        let mut failed = 0;
        for (record, outcome) in records.iter().zip(outcomes) {
            match outcome {
                Ok(_) => (stored, bytes) = (stored + 1, bytes + record.bytes() as u64),
                Err(router::Error::Throttled(_)) => throttled += 1,
                Err(_) => failed += 1,
            }
        }
        let samples = [
            (Metric::BatchSuccess, stored.min(1)),
            (Metric::BatchBytes, bytes),
            (Metric::BatchLatency, micros(begun)),
            (Metric::BatchTotalRecords, records.len() as u64),
            (Metric::BatchRecords, stored),
            (Metric::BatchSuccessfulRecords, stored),
            (Metric::BatchThrottledRecords, throttled),
            (Metric::BatchFailedRecords, failed),
        ];
        self.count(Source::Stream(stream.incarnation), samples);
    }

    pub(super) fn count_read(&self, shard: &Shard, begun: Instant, page: &Page, behind_ms: u64) {
        let samples = [
            (Metric::GetSuccess, 1),
            (Metric::ReadThrottled, 0),
            (Metric::GetRecords, page.records.len() as u64),
            (Metric::GetBytes, page_bytes(page) as u64),
            (Metric::GetLatency, micros(begun)),
            (Metric::IteratorAge, behind_ms),
        ];
        self.count(Source::Shard(shard.group), samples);
    }

    pub(super) fn count_failed_read(&self, shard: &Shard, error: &router::Error) {
        let throttled = matches!(error, router::Error::Throttled(_)).into();
        self.count(
            Source::Shard(shard.group),
            [(Metric::GetSuccess, 0), (Metric::ReadThrottled, throttled)],
        );
    }
}

/// The size of the data and the partition keys.
pub(super) fn page_bytes(page: &Page) -> usize {
    page.records.iter().map(|it| it.data.len() + it.partition_key.as_str().len()).sum()
}

fn micros(begun: Instant) -> u64 {
    begun.elapsed().as_micros() as u64
}
