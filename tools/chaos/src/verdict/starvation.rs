//! Finds out whether the cluster was already too slow without any fault. Pure.
//!
//! Invariant: only a put that succeeded on a whole cluster counts. A cluster that stays slow after
//! a fault, or a client that is never served, excuses nothing.

use crate::load::call_log::Experience;
use crate::run::overload::BEHIND_MS_MAX;
use crate::span::{OPEN, Span, overlap, seconds};

/// The slowest such put in words, if it took too long. `faults` has the spans of all faults, and
/// `whole_at` the times at which every replica had caught up.
pub(super) fn find(
    producers: &[Experience],
    faults: &[Span],
    whole_at: &[u64],
    stalls: &[Span],
) -> Option<String> {
    let calm = calm_periods(faults, whole_at);
    let is_calm = |wait: &Span| calm.iter().any(|it| it.start <= wait.start && wait.end <= it.end);

    let mut slowest = None;
    for producer in producers {
        for wait in producer.waits.iter().filter(|wait| wait.end - wait.start > BEHIND_MS_MAX) {
            let has_failed = producer.failures.iter().any(|it| overlap(&it.span, wait) > 0);
            let was_stalled = stalls.iter().any(|stall| overlap(stall, wait) > 0);
            if is_calm(wait) && !has_failed && !was_stalled {
                slowest = slowest.max(Some(wait.end - wait.start));
            }
        }
    }
    slowest.map(|ms| format!("a put took {} even without a fault", seconds(ms)))
}

/// Each lasts from the start of the run, or a time at which it was whole, until the next fault.
fn calm_periods(faults: &[Span], whole_at: &[u64]) -> Vec<Span> {
    let period = |start: u64| {
        let later = faults.iter().filter(|fault| fault.end > start);
        start..later.map(|fault| fault.start).fold(OPEN, u64::min)
    };
    whole_at.iter().copied().chain([0]).map(period).collect()
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use super::*;
    use crate::load::call_log::Failed;

    fn is_starved(producer: Experience, stalls: &[Span]) -> bool {
        find(&[producer], &[10_000..20_000, 50_000..60_000], &[15_000, 40_000], stalls).is_some()
    }

    fn waiting(wait: Span) -> Experience {
        Experience { waits: vec![wait], ..Experience::default() }
    }

    #[test]
    fn only_a_slow_put_on_a_whole_cluster_shows_starvation() {
        assert!(is_starved(waiting(500..9_500), &[]));
        assert!(is_starved(waiting(41_000..45_000), &[]));

        assert!(!is_starved(waiting(500..2_000), &[]), "it is quick");
        assert!(!is_starved(waiting(9_000..19_000), &[]), "it meets a fault");
        assert!(!is_starved(waiting(15_500..19_000), &[]), "the fault still lasts");
        assert!(!is_starved(waiting(21_000..39_000), &[]), "the cluster has not recovered");
        assert!(!is_starved(waiting(500..9_500), &[1_000..9_000]), "this command was stalled");

        let failures = vec![Failed { span: 500..9_000, calls: 1, why: String::new() }];
        assert!(!is_starved(Experience { failures, ..waiting(500..9_500) }, &[]), "it has failed");
    }
}
