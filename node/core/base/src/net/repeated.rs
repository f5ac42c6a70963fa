//! Limits how often a recurring problem is logged.

use std::time::Duration;

use tokio::time::Instant;

/// The same problem is logged once in this time.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Something that happens again and again.
#[derive(Default)]
pub struct Repeated {
    logged: Option<Instant>,
    unlogged: u64,
}

impl Repeated {
    /// Counts an occurrence. If a log line is due, returns the count since the previous line.
    pub fn again(&mut self, now: Instant) -> Option<u64> {
        self.unlogged += 1;
        if self.logged.is_some_and(|logged| now < logged + LOG_EVERY) {
            return None;
        }
        self.logged = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_repeats_is_told_once_a_minute() {
        let mut repeated = Repeated::default();
        let begin = Instant::now();
        let mut at = |seconds| repeated.again(begin + Duration::from_secs(seconds));
        assert_eq!([at(0), at(0), at(59), at(60), at(61)], [Some(1), None, None, Some(3), None]);
        assert_eq!(at(500), Some(2));
    }
}
