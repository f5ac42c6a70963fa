//! The samples of CloudWatch's namespace `AWS/Kinesis` that this node has taken since the router
//! last collected them.
//!
//! Invariant: each event is counted on one node, so the sum over all nodes is that of the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tristream_proto::domain::{GroupId, Incarnation};

use crate::clock::Clock;

/// The resolution of the metrics.
pub const MINUTE_MS: u64 = 60_000;

macro_rules! metrics {
    ($($variant:ident = $name:literal,)*) => {
        /// A stream-level metric. Latencies are counted in microseconds.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Metric {
            $(#[doc = $name] $variant,)*
        }

        impl Metric {
            /// All metrics.
            pub const ALL: &[Metric] = &[$(Metric::$variant,)*];

            /// Its name in CloudWatch.
            pub fn name(self) -> &'static str {
                match self {
                    $(Metric::$variant => $name,)*
                }
            }
        }
    };
}

metrics! {
    IncomingBytes = "IncomingBytes",
    IncomingRecords = "IncomingRecords",
    WriteThrottled = "WriteProvisionedThroughputExceeded",
    ReadThrottled = "ReadProvisionedThroughputExceeded",
    GetBytes = "GetRecords.Bytes",
    IteratorAge = "GetRecords.IteratorAgeMilliseconds",
    GetLatency = "GetRecords.Latency",
    GetRecords = "GetRecords.Records",
    GetSuccess = "GetRecords.Success",
    PutBytes = "PutRecord.Bytes",
    PutLatency = "PutRecord.Latency",
    PutSuccess = "PutRecord.Success",
    BatchBytes = "PutRecords.Bytes",
    BatchFailedRecords = "PutRecords.FailedRecords",
    BatchLatency = "PutRecords.Latency",
    BatchRecords = "PutRecords.Records",
    BatchSuccess = "PutRecords.Success",
    BatchSuccessfulRecords = "PutRecords.SuccessfulRecords",
    BatchThrottledRecords = "PutRecords.ThrottledRecords",
    BatchTotalRecords = "PutRecords.TotalRecords",
    SubscribeRateExceeded = "SubscribeToShard.RateExceeded",
    SubscribeSuccess = "SubscribeToShard.Success",
    EventBytes = "SubscribeToShardEvent.Bytes",
    EventLag = "SubscribeToShardEvent.MillisBehindLatest",
    EventRecords = "SubscribeToShardEvent.Records",
    EventSuccess = "SubscribeToShardEvent.Success",
}

impl Metric {
    /// The metric of this name.
    pub fn named(name: &str) -> Option<Metric> {
        Metric::ALL.iter().copied().find(|it| it.name() == name)
    }
}

/// What a sample is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A stream.
    Stream(Incarnation),
    /// A shard, and so its stream too.
    Shard(GroupId),
    /// The registered consumer with this ID.
    Consumer(Incarnation, u64),
}

/// A summary of samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Samples {
    /// Their number.
    pub count: u64,
    /// Their sum.
    pub sum: u64,
    /// The lowest.
    pub minimum: u64,
    /// The highest.
    pub maximum: u64,
}

impl Samples {
    /// A summary from its parts.
    #[inline]
    pub fn new(count: u64, sum: u64, minimum: u64, maximum: u64) -> Samples {
        Samples { count, sum, minimum, maximum }
    }

    /// A single sample.
    #[inline]
    pub fn one(value: u64) -> Samples {
        Samples::new(1, value, value, value)
    }

    /// Adds a summary of at least one sample.
    #[inline]
    pub fn merge(&mut self, other: Samples) {
        self.minimum =
            if self.count == 0 { other.minimum } else { self.minimum.min(other.minimum) };
        self.maximum = self.maximum.max(other.maximum);
        self.count = self.count.saturating_add(other.count);
        self.sum = self.sum.saturating_add(other.sum);
    }
}

/// Samples by their minute since the epoch, and their source.
pub type Counted = BTreeMap<(u64, Source), Vec<(Metric, Samples)>>;

/// The samples that await collection.
#[derive(Default)]
pub struct Traffic {
    clock: OnceLock<Arc<dyn Clock>>,
    counted: Mutex<Counted>,
}

impl Traffic {
    /// Starts counting. The caller must call [`Traffic::take`] regularly from now on.
    pub fn start(&self, clock: Arc<dyn Clock>) {
        self.clock.get_or_init(|| clock);
    }

    /// Adds samples to the current minute.
    pub fn count(&self, source: Source, samples: &[(Metric, Samples)]) {
        let Some(clock) = self.clock.get() else { return };
        let minute = clock.now().0 / MINUTE_MS;
        let mut counted = self.counted.lock();
        let row = counted.entry((minute, source)).or_default();
        for &(metric, new) in samples {
            match row.iter_mut().find(|it| it.0 == metric) {
                Some((_, known)) => known.merge(new),
                None => row.push((metric, new)),
            }
        }
    }

    /// Removes and returns all samples.
    pub fn take(&self) -> Counted {
        std::mem::take(&mut self.counted.lock())
    }
}
