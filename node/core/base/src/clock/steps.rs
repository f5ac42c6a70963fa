//! Notices when somebody sets the wall clock, by the monotonic one.
//!
//! Invariant: a clock that runs too fast or too slow, or that is corrected by slewing, makes no
//! step, and neither does a machine that is too busy to look. Must not know who reads the clock.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::Timestamp;

use super::Clock;
use crate::metrics::Metrics;
use crate::tasks::Tasks;

/// Time between two looks.
const TICK: Duration = Duration::from_secs(1);
/// What the clocks may differ by between two looks, apart from slewing.
const STEP_MIN: Duration = Duration::from_secs(1);
/// A clock may run too fast or too slow by this part. chrony slews by less than a tenth.
const SLEW_PART: u32 = 10;
/// A look that takes longer was interrupted, and shows nothing.
const LOOK_MAX: Duration = Duration::from_millis(100);
/// For so long after the last step the node warns its operator.
const WARN_TIME: Duration = Duration::from_secs(3600);
/// The subject of the warning.
const SUBJECT: &str = "clock";

/// Watches `clock` until the node stops.
pub fn watch(clock: Arc<dyn Clock>, metrics: Arc<Metrics>, tasks: &Tasks) {
    let parts = (clock, metrics, tasks.clone());
    tasks.spawn_loop("clock watch", parts, |(clock, metrics, ticks)| async move {
        let mut steps = Steps::default();
        let mut warned: Option<Instant> = None;
        loop {
            let before = Instant::now();
            let wall = clock.now();
            if let Some(step) = steps.look(before, wall, Instant::now()) {
                metrics.observe_clock_step();
                let text = step.told();
                tracing::warn!(by_ms = step.by_ms, "{text}");
                metrics.warnings().set(SUBJECT, text);
                warned = Some(before);
            }
            if warned.is_some_and(|since| since.elapsed() >= WARN_TIME) {
                metrics.warnings().clear(SUBJECT);
                warned = None;
            }
            ticks.tick(TICK).await;
        }
    });
}

/// The wall clock was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    /// Forward, or back if negative.
    by_ms: i64,
}

impl Step {
    fn told(self) -> String {
        let (way, effect) = if self.by_ms > 0 {
            ("forward", "arrival times jump with it")
        } else {
            ("back", "arrival times do not advance until it has caught up")
        };
        let by = in_words(Duration::from_millis(self.by_ms.unsigned_abs()));
        format!(
            "the clock was set {way} by {by}, or the machine slept: {effect}, and retention is \
             not affected. Check NTP"
        )
    }
}

/// A difference between clocks, rounded to the nearest unit.
pub fn in_words(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..120 => format!("{:.1} s", time.as_secs_f64()),
        120..7_200 => format!("{} minutes", (seconds + 30) / 60),
        7_200..172_800 => format!("{} hours", (seconds + 1_800) / 3_600),
        _ => format!("{} days", seconds.saturating_add(43_200) / 86_400),
    }
}

/// The last look at both clocks. Pure.
#[derive(Debug, Default)]
struct Steps {
    last: Option<(Instant, Timestamp)>,
}

impl Steps {
    /// The wall clock showed `wall` at some time between `before` and `after`.
    fn look(&mut self, before: Instant, wall: Timestamp, after: Instant) -> Option<Step> {
        if after - before > LOOK_MAX {
            return None;
        }
        let (then, shown) = self.last.replace((before, wall))?;
        let passed = before - then;
        let went = i128::from(wall.0) - i128::from(shown.0);
        let by_ms = went - passed.as_millis() as i128;
        let bound = STEP_MIN + passed / SLEW_PART;
        let is_step = by_ms.unsigned_abs() > bound.as_millis();
        is_step.then(|| Step { by_ms: i64::try_from(by_ms).unwrap_or(i64::MAX) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const NOW: u64 = 1_790_000_000_000;
    const DAY: i64 = 24 * 3600 * 1000;

    /// Looks so many milliseconds after the beginning, each with what the wall clock shows then and
    /// how long it took.
    fn steps(looks: &[(u64, i64, u64)]) -> Vec<i64> {
        let begun = Instant::now();
        let mut steps = Steps::default();
        let mut look = |&(at, ahead, took): &(u64, i64, u64)| {
            let before = begun + Duration::from_millis(at);
            let wall = Timestamp((NOW + at).saturating_add_signed(ahead));
            steps.look(before, wall, before + Duration::from_millis(took)).map(|step| step.by_ms)
        };
        looks.iter().filter_map(&mut look).collect()
    }

    #[test]
    fn a_clock_that_is_set_makes_one_step_each_time() {
        let looks = [(0, 0, 0), (1_000, 2 * DAY, 0), (2_000, 2 * DAY, 0), (3_000, 0, 0)];
        assert_eq!(steps(&looks), [2 * DAY, -2 * DAY]);
        assert_eq!(steps(&[(0, 0, 0), (1_000, 1_101, 0)]), [1_101]);
        assert_eq!(steps(&[(0, 0, 0), (1_000, 1_100, 0)]), [0; 0]);
    }

    #[test]
    fn drift_and_slewing_are_no_steps() {
        let slewed: Vec<_> =
            (0..1_000).map(|second| (second * 1_000, second as i64 * 90, 0)).collect();
        assert_eq!(steps(&slewed), [0; 0]);
        assert_eq!(steps(&[(0, 0, 0), (3_600_000, 300_000, 0)]), [0; 0], "after a long pause");
    }

    #[test]
    fn a_look_that_was_interrupted_shows_nothing() {
        // The process stood still between its reading of the two clocks.
        assert_eq!(steps(&[(0, 0, 0), (1_000, 30_000, 30_000), (32_000, 0, 0)]), [0; 0]);
        assert_eq!(steps(&[(0, 0, 0), (1_000, DAY, 30_000), (32_000, DAY, 0)]), [DAY]);
    }

    struct SetClock(AtomicU64);

    impl Clock for SetClock {
        fn now(&self) -> Timestamp {
            Timestamp(self.0.load(Ordering::Relaxed))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_is_counted_and_shown_for_an_hour() {
        let clock = Arc::new(SetClock(AtomicU64::new(NOW)));
        let metrics = Arc::new(Metrics::new());
        let tasks = Tasks::new();
        watch(clock.clone(), metrics.clone(), &tasks);
        let pass = async |seconds: u64| {
            for _ in 0..seconds {
                clock.0.fetch_add(1_000, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        pass(5).await;
        assert_eq!(metrics.warnings().texts(), [""; 0]);
        clock.0.fetch_add(2 * DAY as u64, Ordering::Relaxed);
        pass(3_000).await;
        let texts = metrics.warnings().texts();
        assert!(texts[0].contains("was set forward by 2 days"), "{texts:?}");
        assert!(metrics.encode().contains("tristream_clock_steps_total 1\n"));
        pass(700).await;
        assert_eq!(metrics.warnings().texts(), [""; 0]);
        tasks.shutdown().await;
    }
}
