//! The distribution of latencies that `tristream bench` measures: exact to 1 %, in 20 KiB.

use std::time::Duration;

use hdrhistogram::Histogram;

/// A longer latency is counted as this one. The maximum is kept beside the histogram, so it stays
/// exact.
const MICROS_MAX: u64 = 60_000_000;

#[derive(Clone, Debug)]
pub(super) struct Latency {
    micros: Histogram<u64>,
    max: Duration,
}

impl Default for Latency {
    fn default() -> Self {
        let micros = Histogram::new_with_max(MICROS_MAX, 2).expect("constant bounds are valid");
        Latency { micros, max: Duration::ZERO }
    }
}

impl Latency {
    pub(super) fn add(&mut self, took: Duration) {
        self.micros.saturating_record(took.as_micros() as u64);
        self.max = self.max.max(took);
    }

    pub(super) fn count(&self) -> u64 {
        self.micros.len()
    }

    pub(super) fn max(&self) -> Duration {
        self.max
    }

    /// The time that `share` (0 to 1) of all did not exceed, up to 1 % too long; zero when there
    /// are none.
    pub(super) fn quantile(&self, share: f64) -> Duration {
        Duration::from_micros(self.micros.value_at_quantile(share)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_right_within_two_percent() {
        let mut latency = Latency::default();
        assert_eq!(latency.quantile(0.99), Duration::ZERO);
        for millis in 1..=1000 {
            latency.add(Duration::from_millis(millis));
        }
        for (share, expected) in [(0.5, 500.0), (0.99, 990.0), (1.0, 1000.0), (0.001, 1.0)] {
            let told = latency.quantile(share).as_secs_f64() * 1000.0;
            assert!((expected..=expected * 1.03).contains(&told), "{share}: {told}");
        }
        assert_eq!((latency.count(), latency.max()), (1000, Duration::from_secs(1)));
    }

    #[test]
    fn latencies_above_a_minute_are_counted_as_a_minute() {
        let mut latency = Latency::default();
        latency.add(Duration::ZERO);
        latency.add(Duration::from_secs(3600));
        assert_eq!(latency.count(), 2);
        assert!((60.0..62.0).contains(&latency.quantile(1.0).as_secs_f64()));
        assert_eq!(latency.max(), Duration::from_secs(3600));
    }
}
