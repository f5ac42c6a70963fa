//! Whether the cluster has carried a shaped load, and whether its disks can.
//!
//! Invariant: falling behind during a fault is no overload. Not catching up afterward is.

use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tristream_checker::history::with;
use tristream_faults::script::Rate;

use crate::cluster::within;
use crate::load::producers::Producers;
use crate::plan::disks;
use crate::plan::schedule::Plan;
use crate::plan::shape::Shape;
use crate::run::Run;
use crate::span::seconds;

/// A producer or a reader that is at most this far behind has caught up.
pub(crate) const BEHIND_MS_MAX: u64 = 2_000;
/// The recovery and the first pass of the faults may prolong a run by this much.
const PROLONGATION: Duration = Duration::from_secs(90);
/// `--rate max` is measured for this long, to see whether the disks can hold it.
const TRIAL: Duration = Duration::from_secs(2);

/// What a shaped load asked for, and what it got.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Throughput {
    #[serde(skip)]
    shape: Shape,
    /// `None` with `--rate max`.
    rate: Option<u64>,
    bytes: u64,
    batch: u64,
    /// The acknowledgments until the last fault was over.
    records_per_second: u64,
    /// Who was still behind when the cluster had recovered.
    pub(crate) overload: Option<String>,
}

/// Counts the acknowledgments from a moment on.
pub(super) struct Stopwatch {
    begun: Instant,
    acks: usize,
}

impl Stopwatch {
    pub(super) fn start(producers: &Producers) -> Stopwatch {
        Stopwatch { begun: Instant::now(), acks: producers.acks() }
    }

    fn rate(&self, producers: &Producers) -> u64 {
        ((producers.acks() - self.acks) as f64 / self.begun.elapsed().as_secs_f64()).round() as u64
    }

    pub(super) fn stop(self, shape: Shape, producers: &Producers) -> Throughput {
        let Shape { rate, bytes, batch } = shape;
        let rate = if let Rate::PerSecond(rate) = rate { Some(rate) } else { None };
        let records_per_second = self.rate(producers);
        Throughput { shape, rate, bytes, batch, records_per_second, overload: None }
    }
}

impl fmt::Display for Throughput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Throughput { shape, records_per_second, .. } = self;
        write!(f, "load: {shape}; {records_per_second} per second were acked")
    }
}

impl Run<'_> {
    /// Fails if the run would fill a node's disk at this rate.
    pub(crate) async fn check_disks(&self, shape: Shape, rate: u64) -> anyhow::Result<()> {
        let script =
            if let Plan::Script(script) = &self.plan { script.length() } else { Duration::ZERO };
        let length = self.length.max(script) + PROLONGATION;
        disks::check(&self.cluster.client.cluster_status().await?, shape, rate, length)
    }

    /// The same at the rate that these producers reach.
    pub(super) async fn check_disks_at_full_speed(
        &self,
        shape: Shape,
        producers: &Producers,
    ) -> anyhow::Result<()> {
        let stopwatch = Stopwatch::start(producers);
        sleep(TRIAL).await;
        self.check_disks(shape, stopwatch.rate(producers)).await
    }

    /// Gives the producers and the readers time to catch up with a fixed rate, and notes if they do
    /// not.
    pub(super) async fn wait_on_schedule(
        &self,
        throughput: &mut Throughput,
        producers: &Producers,
    ) {
        let Some(rate) = throughput.rate else { return };
        self.progress.begin("waiting for the load to catch up with its rate");

        let behind = || {
            let late_ms =
                producers.common().log.lock().late_ms(|client| self.can_be_served(client));
            let lag = with(&self.observed.history, |history| history.reader_lag()) as u64;
            [("the producers were", late_ms), ("a reader was", lag * 1_000 / rate)]
        };
        let has_caught_up = async || {
            ensure!(behind().iter().all(|(_, ms)| *ms <= BEHIND_MS_MAX));
            Ok(())
        };

        let limit = self.served_again_within();
        let caught_up = self.stop.run_until_cancelled(within(limit, has_caught_up)).await;
        if let Some(Err(_)) = caught_up {
            throughput.overload = behind().into_iter().max_by_key(|(_, ms)| *ms).map(|(who, ms)| {
                format!(
                    "{} s after the faults, {who} still {} behind the rate of {rate} records per second",
                    limit.as_secs(),
                    seconds(ms)
                )
            });
        }
    }
}
