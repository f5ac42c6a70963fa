//! A `Clock` that is ahead or behind while a jump or a drift is active.
//!
//! Invariant: however many faults overlap, it is wrong by at most four minutes, so the signatures
//! of clients stay valid. Timers use the monotonic clock, and are not affected.

use std::sync::Arc;

use tristream_faults::OFFSET_MS_MAX;
use tristream_proto::domain::Timestamp;

use super::Faults;
use super::local::Active;
use crate::clock::Clock;

struct FaultyClock {
    inner: Arc<dyn Clock>,
    faults: Faults,
}

impl Faults {
    /// `clock` with these faults.
    pub fn on_clock(&self, clock: Arc<dyn Clock>) -> Arc<dyn Clock> {
        Arc::new(FaultyClock { inner: clock, faults: self.clone() })
    }
}

impl Clock for FaultyClock {
    fn now(&self) -> Timestamp {
        let offset_ms = self.faults.meet_all(offset_ms).clamp(-OFFSET_MS_MAX, OFFSET_MS_MAX);
        Timestamp(self.inner.now().0.saturating_add_signed(offset_ms))
    }

    fn are_cores_busy(&self) -> bool {
        self.inner.are_cores_busy()
    }
}

/// How far a fault has moved the clock, if it is one of clocks.
fn offset_ms(fault: &Active) -> Option<i64> {
    match fault.order.ppm {
        Some(ppm) => Some(fault.age().as_millis() as i64 * ppm / 1_000_000),
        None => fault.order.offset_ms,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;
    use tokio::time::sleep;

    use super::*;
    use crate::faults::tests::faults_of;

    struct Stopped;

    impl Clock for Stopped {
        fn now(&self) -> Timestamp {
            Timestamp(1_000_000)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn faults_add_up_to_at_most_four_minutes_and_end_by_themselves() {
        let faults = faults_of("127.0.0.1:2").0;
        let clock = faults.on_clock(Arc::new(Stopped));

        faults.inject(&json!({"fault": "clock_drift", "ppm": -100_000})).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(clock.now(), Timestamp(999_000));

        for expected in [1_199_000, 1_240_000] {
            faults.inject(&json!({"fault": "clock_jump", "offset_ms": 200_000})).await.unwrap();
            assert_eq!(clock.now(), Timestamp(expected));
        }

        sleep(Duration::from_secs(61)).await;
        assert_eq!(clock.now(), Timestamp(1_000_000));
    }
}
