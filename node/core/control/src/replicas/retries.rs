//! Exponential backoff: each key has its own pause, which doubles with each failure. Pure. Must not
//! know what is retried.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tristream_base::backoff::Backoff;

/// Failures per key, each with a pause that doubles.
pub struct Retries<K> {
    first: Backoff,
    failed: BTreeMap<K, Backoff>,
}

impl<K: Copy + Ord> Retries<K> {
    /// The first pause is `pause_min`; none is longer than `pause_max`.
    pub fn new(pause_min: Duration, pause_max: Duration) -> Retries<K> {
        Retries { first: Backoff::new(pause_min, pause_max), failed: BTreeMap::new() }
    }

    /// Whether `key` may be tried.
    pub fn is_due(&self, key: K, now: Instant) -> bool {
        self.due(key).is_none_or(|due| due <= now)
    }

    /// Notes a failure. Returns how many there were in a row.
    pub fn failed(&mut self, key: K, now: Instant) -> u32 {
        let backoff = self.failed.entry(key).or_insert(self.first);
        backoff.failed_at(now);
        backoff.failures()
    }

    /// Forgets the failures of `key`.
    pub fn succeeded(&mut self, key: K) {
        self.failed.remove(&key);
    }

    /// How often `key` failed in a row.
    pub fn times(&self, key: K) -> u32 {
        self.failed.get(&key).map_or(0, Backoff::failures)
    }

    /// When `key` may be tried again; `None` when it did not fail.
    pub fn due(&self, key: K) -> Option<Instant> {
        self.failed.get(&key)?.due()
    }

    /// Forgets the failures of all keys but those to `keep`.
    pub fn retain(&mut self, keep: impl Fn(K) -> bool) {
        self.failed.retain(|&key, _| keep(key));
    }

    /// When the next of the failed keys for which `counts` is true may be tried again.
    pub(crate) fn next_due(&self, counts: impl Fn(K) -> bool) -> Option<Instant> {
        let waiting = self.failed.iter().filter(|&(&key, _)| counts(key));
        waiting.filter_map(|(_, backoff)| backoff.due()).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_double_up_to_their_bound_and_end_with_success() {
        let now = Instant::now();
        let after = |ms| now + Duration::from_millis(ms);
        let mut retries = Retries::new(Duration::from_millis(100), Duration::from_millis(350));
        assert!(retries.is_due('a', now));
        for (times, pause) in [(1, 100), (2, 200), (3, 350), (4, 350)] {
            assert_eq!(retries.failed('a', now), times);
            assert!(!retries.is_due('a', after(pause - 1)));
            assert!(retries.is_due('a', after(pause)));
        }
        for _ in 0..100 {
            retries.failed('b', now);
        }
        retries.failed('c', after(1000));
        assert_eq!(retries.next_due(|_| true), Some(after(350)));
        assert_eq!(retries.next_due(|key| key == 'c'), Some(after(1100)));
        assert_eq!(retries.next_due(|_| false), None);
        retries.succeeded('c');
        assert_eq!((retries.times('b'), retries.due('b')), (100, Some(after(350))));
        assert_eq!((retries.times('c'), retries.due('c')), (0, None));
        retries.succeeded('a');
        assert!(retries.is_due('a', now));
        retries.retain(|key| key != 'b');
        assert_eq!(retries.next_due(|_| true), None);
    }
}
