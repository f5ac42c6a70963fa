//! How fast a subscription may send: AWS gives each consumer 2 MiB per second of each shard.
//!
//! Invariant: over any time, at most that rate and one second's worth more. A portion that was
//! begun is sent whole.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::services::kinesis::Api;

/// What may be sent at once after a silence.
const BURST: Duration = Duration::from_secs(1);

/// The bytes per second of a subscription; `None` without a limit.
pub(super) fn bytes_per_second(api: &Api) -> Option<u32> {
    api.consumer_bytes_per_second.map(|rate| rate.try_into().unwrap_or(u32::MAX))
}

/// The pace of one subscription.
pub(super) struct Pace {
    bytes_per_second: Option<u32>,
    /// When what was sent would have left at the rate.
    sent_until: Instant,
}

impl Pace {
    pub(super) fn new(bytes_per_second: Option<u32>) -> Pace {
        Pace { bytes_per_second, sent_until: Instant::now() }
    }

    /// Counts bytes that are sent now.
    pub(super) fn count(&mut self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        let time = Duration::from_secs_f64(bytes as f64 / f64::from(rate.max(1)));
        self.sent_until = self.sent_until.max(Instant::now()) + time;
    }

    /// Whether nothing may be sent now.
    fn holds_back(&self) -> bool {
        self.sent_until.saturating_duration_since(Instant::now()) > BURST
    }

    /// Waits until more may be sent.
    pub(super) async fn wait(&self) {
        // Even a sleep of no time takes a millisecond.
        if self.holds_back() {
            sleep_until(self.sent_until - BURST).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_rate_holds_after_a_burst_of_a_second() {
        let begun = Instant::now();
        let mut pace = Pace::new(Some(2_000));
        for _ in 0..100 {
            pace.wait().await;
            pace.count(500);
        }
        let taken = begun.elapsed().as_millis();
        assert!((23_700..=24_000).contains(&taken), "50,000 bytes took {taken} ms");
        let mut free = Pace::new(None);
        free.count(1 << 40);
        free.wait().await;
        assert_eq!(begun.elapsed().as_millis(), taken);
    }
}
