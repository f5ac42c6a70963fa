//! The standard retry mode of the AWS SDKs: whether a call is attempted again, and after what
//! pause.

use std::time::Duration;

use crate::port::Response;

pub(super) const ATTEMPTS: u32 = 3;
/// The longest first pause, which doubles with each attempt, and the tokens that a retry costs.
const AFTER_FAILURE: (Duration, u32) = (Duration::from_millis(50), 14);
const AFTER_THROTTLE: (Duration, u32) = (Duration::from_secs(1), 5);
/// A server can prolong a pause by this much.
const PROLONGED_MAX: Duration = Duration::from_secs(5);
/// A client that has spent these makes no retries until calls succeed again.
const TOKENS: u32 = 500;

/// The retry quota of one client.
#[derive(Default)]
pub(super) struct Retries {
    spent: u32,
    last_cost: u32,
}

impl Retries {
    /// The pause after a failed attempt, counted from 1, or `None` if the call fails.
    pub(super) fn pause(&mut self, attempt: u32, response: Option<&Response>) -> Option<Duration> {
        let is_throttled = response.is_some_and(Response::is_throttled);
        let (first, cost) = if is_throttled { AFTER_THROTTLE } else { AFTER_FAILURE };
        if attempt >= ATTEMPTS || self.spent + cost > TOKENS {
            return None;
        }
        self.spent += cost;
        self.last_cost = cost;
        let drawn = (first * (1 << (attempt - 1))).mul_f64(rand::random());
        let asked = response.and_then(|it| it.retry_after).unwrap_or_default();
        Some(asked.clamp(drawn, drawn + PROLONGED_MAX))
    }

    pub(super) fn note_success(&mut self, attempt: u32) {
        self.spent = self.spent.saturating_sub(if attempt == 1 { 1 } else { self.last_cost });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_short_unless_the_server_throttles_or_asks_for_more() {
        let asking = |ms| {
            let mut response = Response::new(500, false, b"");
            response.retry_after = Some(Duration::from_millis(ms));
            response
        };
        let throttle = Response::new(400, false, br#"{"__type": "LimitExceededException"}"#);
        for (attempt, response, longest) in [
            (1, None, 25..=50),
            (2, None, 51..=100),
            (2, Some(throttle), 1_001..=2_000),
            (1, Some(asking(1_200)), 1_200..=1_200),
            (1, Some(asking(u64::MAX)), 5_000..=5_050),
        ] {
            let pauses = (0..200).map(|_| Retries::default().pause(attempt, response.as_ref()));
            assert!(longest.contains(&pauses.max().flatten().unwrap().as_millis()), "{longest:?}");
        }
        assert_eq!(Retries::default().pause(3, None), None);
    }

    #[test]
    fn a_long_outage_uses_up_the_retries_and_successes_restore_them() {
        let mut retries = Retries::default();
        assert_eq!((0..99).filter_map(|_| retries.pause(1, None)).count(), 35);
        (0..18).for_each(|_| retries.note_success(1));
        assert_eq!((0..99).filter_map(|_| retries.pause(1, None)).count(), 2);
    }
}
