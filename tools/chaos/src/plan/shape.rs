//! The load that the user has asked for: its rate, the size of its records and calls, and the
//! producers and the disk space that it takes. Pure.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use tristream_client::domain::limits::PUT_RECORDS_BYTES_MAX;
use tristream_faults::script::{Load, Rate};

/// The kinds of clients that put records. Each has one or more producers.
const CLIENTS: u64 = 8;
const PRODUCERS_PER_CLIENT_MAX: u64 = 32;
/// A producer keeps its schedule while its calls take up to a tenth of a second.
const CALLS_PER_PRODUCER: u64 = 10;
/// The default load has about so many records per second, in half as many calls.
const USUAL_RATE: u64 = 400;
const USUAL_CALLS: u64 = 200;
const USUAL_BYTES: u64 = 100;
/// Where links are narrow or gray, most records must exceed a packet.
const LARGE_BYTES: u64 = 2_000;
/// `--rate max` sizes the consumer group's batches for this rate, and fills this many records into
/// the calls of each client at a time.
const HIGH_RATE: u64 = 100_000;
const RECORDS_IN_FLIGHT: u64 = 128;
/// The key of a record, and what a log adds to it.
const OVERHEAD_BYTES: u64 = 50;

/// A load with a rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) rate: Rate,
    pub(crate) bytes: u64,
    pub(crate) batch: u64,
}

impl Shape {
    /// `None` if the user has left the load alone, except perhaps for its shards.
    pub(crate) fn of(asked: Load, needs_large_records: bool) -> anyhow::Result<Option<Shape>> {
        if asked.rate.is_none() && asked.bytes.is_none() && asked.batch.is_none() {
            return Ok(None);
        }

        let rate = asked.rate.unwrap_or(Rate::PerSecond(USUAL_RATE));
        let bytes = asked.bytes.unwrap_or(Shape::usual(needs_large_records).bytes);
        let fitting = PUT_RECORDS_BYTES_MAX as u64 / (bytes + OVERHEAD_BYTES);
        let usual_batch = match rate {
            Rate::PerSecond(rate) => rate / USUAL_CALLS,
            Rate::Max => u64::MAX,
        };
        // Half of the limit leaves room in the queue of a shard for the calls of all clients.
        let batch_max = (fitting / 2).min(*Load::BATCHES.end());
        let batch = asked.batch.unwrap_or(usual_batch.clamp(1, batch_max));

        ensure!(
            batch <= fitting,
            "a call holds only {fitting} records of {bytes} bytes, so the batch cannot be {batch}"
        );
        if let Rate::PerSecond(rate) = rate {
            ensure!(
                rate >= batch * CLIENTS,
                "each of the {CLIENTS} clients calls at least once a second, so a batch of {batch} \
                 needs a rate of {} or more",
                batch * CLIENTS
            );
        }
        Ok(Some(Shape { rate, bytes, batch }))
    }

    /// About what the default load is.
    pub(crate) fn usual(needs_large_records: bool) -> Shape {
        let bytes = if needs_large_records { LARGE_BYTES } else { USUAL_BYTES };
        Shape { rate: Rate::PerSecond(USUAL_RATE), bytes, batch: USUAL_RATE / USUAL_CALLS }
    }

    /// The lowest rate that a run with this batch accepts.
    pub(crate) fn rate_min(self) -> u64 {
        (self.batch * CLIENTS).max(*Load::RATES.start())
    }

    /// A producer has one call under way at a time, so small calls at a high rate need many.
    pub(crate) fn producers_per_client(self) -> u64 {
        let wanted = match self.rate {
            Rate::PerSecond(rate) => rate.div_ceil(self.batch * CLIENTS * CALLS_PER_PRODUCER),
            Rate::Max => RECORDS_IN_FLIGHT / self.batch,
        };
        wanted.clamp(1, PRODUCERS_PER_CLIENT_MAX)
    }

    /// How many times more records it has than the default load.
    pub(crate) fn factor(self) -> u64 {
        match self.rate {
            Rate::PerSecond(rate) => rate.div_ceil(USUAL_RATE),
            Rate::Max => HIGH_RATE / USUAL_RATE,
        }
    }

    /// What a replica stores in this time for each record per second. A log needs a third more
    /// until it is compacted.
    pub(crate) fn stored_bytes(self, time: Duration) -> u64 {
        (self.bytes + OVERHEAD_BYTES) * time.as_secs().max(1) * 4 / 3
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shape { rate, bytes, batch } = self;
        match rate {
            Rate::PerSecond(rate) => write!(f, "{rate} records of {bytes} bytes per second")?,
            Rate::Max => write!(f, "as many records of {bytes} bytes as the readers can follow")?,
        }
        write!(f, ", {batch} to a call")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(rate: Option<Rate>, bytes: Option<u64>, batch: Option<u64>) -> anyhow::Result<Shape> {
        Ok(Shape::of(Load { rate, bytes, batch, shards: None }, false)?.unwrap())
    }

    #[test]
    fn shards_alone_leave_the_default_load() {
        assert_eq!(Shape::of(Load { shards: Some(9), ..Load::default() }, false).unwrap(), None);
    }

    #[test]
    fn every_rate_and_size_has_a_batch_that_fits_a_call() {
        let rates = [*Load::RATES.start(), 399, 50_000, *Load::RATES.end()].map(Rate::PerSecond);
        for rate in rates.into_iter().chain([Rate::Max]) {
            for bytes in [*Load::BYTES.start(), 30_000, *Load::BYTES.end()] {
                let Shape { batch, .. } = shape(Some(rate), Some(bytes), None).unwrap();
                assert!(Load::BATCHES.contains(&batch));
                assert!(batch * bytes < PUT_RECORDS_BYTES_MAX as u64);
            }
        }
    }

    #[test]
    fn a_batch_that_cannot_be_sent_is_refused_with_what_would_do() {
        let too_large = shape(Some(Rate::Max), Some(1_000_000), Some(11)).unwrap_err();
        assert!(too_large.to_string().contains("only 10 records"), "{too_large}");
        let too_rare = shape(None, None, Some(500)).unwrap_err();
        assert!(too_rare.to_string().contains("a rate of 4000"), "{too_rare}");
    }

    #[test]
    fn single_records_at_a_high_rate_get_more_producers() {
        let producers = |batch| {
            shape(Some(Rate::PerSecond(2_000)), None, Some(batch)).unwrap().producers_per_client()
        };
        assert_eq!([1, 10, 100].map(producers), [25, 3, 1]);
    }
}
