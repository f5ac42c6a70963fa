//! Exponential backoff: a pause that doubles with each failure in a row.
//!
//! Must not know what is retried.

use std::time::Duration;

use tokio::time::Instant;

/// When something that keeps failing may be tried again.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pause_min: Duration,
    pause_max: Duration,
    failures: u32,
    due: Option<Instant>,
}

impl Backoff {
    /// The first pause is `pause_min`; none is longer than `pause_max`.
    pub fn new(pause_min: Duration, pause_max: Duration) -> Backoff {
        Backoff { pause_min, pause_max, failures: 0, due: None }
    }

    /// The end of the pause; `None` unless the last attempt has failed.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Whether the pause, if any, is over.
    pub fn is_due(&self) -> bool {
        self.due.is_none_or(|due| due <= Instant::now())
    }

    /// How many attempts have failed in a row.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Notes a failure, and returns the end of the pause that begins now.
    pub fn failed(&mut self) -> Instant {
        self.failed_at(Instant::now())
    }

    /// Like [`Backoff::failed`], for a caller that is given the time.
    pub fn failed_at(&mut self, now: Instant) -> Instant {
        let factor = 2u32.saturating_pow(self.failures);
        let pause = self.pause_min.saturating_mul(factor).min(self.pause_max);
        self.failures = self.failures.saturating_add(1);
        *self.due.insert(now + pause)
    }

    /// Forgets the failures.
    pub fn reset(&mut self) {
        *self = Backoff::new(self.pause_min, self.pause_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pause_doubles_up_to_its_limit_and_begins_anew_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let mut pauses = Vec::new();
        for _ in 0..40 {
            assert!(backoff.is_due());
            let due = backoff.failed();
            pauses.push((due - Instant::now()).as_secs());
            assert!(!backoff.is_due());
            tokio::time::sleep_until(due).await;
        }
        assert_eq!(pauses[..4], [1, 2, 4, 5]);
        assert_eq!(pauses.last(), Some(&5));

        backoff.reset();
        assert_eq!(backoff.due(), None);
        assert_eq!(backoff.failed() - Instant::now(), Duration::from_secs(1));
    }
}
