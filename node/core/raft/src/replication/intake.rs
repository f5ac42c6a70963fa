//! Limits the rate at which this node takes entries for the replicas that are being moved to it.
//!
//! The receiver sets the pace, so the limit holds however many leaders send and whoever drives the
//! moves. Must not know what is in an entry.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The rate limit that all learners on this node share.
#[derive(Default)]
pub(crate) struct Intake {
    bytes_per_second: watch::Sender<Option<u64>>,
    /// When the bytes admitted so far will have passed at the current rate.
    free_at: Mutex<Option<Instant>>,
}

impl Intake {
    /// Takes effect at once, also for requests that are waiting.
    pub(crate) fn set_rate(&self, bytes_per_second: Option<u64>) {
        if *self.bytes_per_second.borrow() != bytes_per_second {
            *self.free_at.lock() = None;
            self.bytes_per_second.send_replace(bytes_per_second);
        }
    }

    /// Waits until the rate limit admits a request of this size.
    pub(crate) async fn admit(&self, bytes: usize) {
        let mut rates = self.bytes_per_second.subscribe();
        loop {
            let Some(rate) = *rates.borrow_and_update() else { return };
            let turn = {
                let mut free_at = self.free_at.lock();
                let now = Instant::now();
                let turn = free_at.map_or(now, |at| at.max(now));
                *free_at = Some(turn + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64));
                turn
            };
            if timeout_at(turn, rates.changed()).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_the_rate_and_a_new_rate_applies_at_once() {
        let intake = Intake::default();
        let began = Instant::now();
        intake.set_rate(Some(1_000));
        futures::future::join_all([2_000; 3].map(|bytes| intake.admit(bytes))).await;
        assert_eq!(began.elapsed().as_secs(), 4);
        tokio::join!(intake.admit(1), async { intake.set_rate(None) });
        assert_eq!(began.elapsed().as_secs(), 4);
    }
}
