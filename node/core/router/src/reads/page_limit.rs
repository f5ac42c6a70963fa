//! Sizes the pages that this node fetches from others, so that each arrives in time at the rate of
//! the recent ones.
//!
//! Invariant: only a late page lowers the limit, and a single quick one restores it. Must not know
//! why a page was late.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The time in which a page should arrive, besides its round trips.
pub(crate) const PAGE_TIME: Duration = Duration::from_secs(1);
/// The narrowest supported link carries the first page in 3.5 s.
const FIRST_BYTES: usize = 4 << 20;
/// A page of less than half this size is not late because of its size.
const BYTES_MIN: usize = 64 << 10;

/// The largest page to ask for.
#[derive(Debug)]
pub(crate) struct PageLimit(AtomicUsize);

impl Default for PageLimit {
    fn default() -> PageLimit {
        PageLimit(AtomicUsize::new(FIRST_BYTES))
    }
}

impl PageLimit {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Learns from a page of so many `bytes`, which `took` a time and was `allowed` another.
    pub(crate) fn note(&self, bytes: usize, took: Duration, allowed: Duration) {
        if bytes < BYTES_MIN / 2 {
            return;
        }
        let fitting = (bytes as f64 * allowed.div_duration_f64(took)) as usize;
        if took > allowed {
            self.0.store(fitting.max(BYTES_MIN), Ordering::Relaxed);
        } else if 2 * bytes >= self.bytes().min(FIRST_BYTES) {
            // A smaller page may have passed in a burst, which says nothing about the link's rate.
            self.0.fetch_max(fitting, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_one_page_at_a_new_rate_pages_are_as_large_as_arrives_in_time() {
        let rates = (0..14).map(|doublings| 100_000_usize << doublings);
        for rates in rates.clone().flat_map(|old| rates.clone().map(move |new| [old, new])) {
            let limit = PageLimit::default();
            let page = || limit.bytes().min(10 << 20);
            for rate in rates {
                limit.note(page(), Duration::from_secs_f64(page() as f64 / rate as f64), PAGE_TIME);
                limit.note(100, 3 * PAGE_TIME, PAGE_TIME);
                assert!(page().abs_diff(rate.min(10 << 20)) < 1_000, "{rates:?}: {limit:?}");
            }
        }
    }
}
