//! `--load-only`: finds the periods in which puts were slow although no probe met a fault. Pure.
//!
//! Invariant: a slow period excuses nothing.

use crate::load::slow_seconds::{SECOND, SlowSeconds, span_of};
use crate::run::observations::{Foreign, Subject};
use crate::span::{Span, overlap};

/// A period has at least so many slow seconds, which are at most so far apart.
const SECONDS_MIN: usize = 2;
const SECONDS_APART_MAX: u64 = 3;
/// Slow puts belong to a fault for this long after its end.
const AFTERMATH_MS: u64 = 3_000;

/// The slow periods that neither the `faults` nor the `stalls` of this process explain.
pub(super) fn find(slow: &SlowSeconds, faults: &[Foreign], stalls: &[Span]) -> Vec<Foreign> {
    let Some(limit) = slow.limit_ms() else { return Vec::new() };

    let faults = faults.iter().map(|it| it.onset_ms()..it.until_ms.saturating_add(AFTERMATH_MS));
    let explained = Vec::from_iter(faults.chain(stalls.iter().cloned()));
    let mut slow_seconds = slow.seconds.clone();
    slow_seconds.retain(|it| explained.iter().all(|span| overlap(span, &span_of(*it, *it)) == 0));

    let periods = slow_seconds.chunk_by(|one, next| next - one <= SECONDS_APART_MAX);
    let lasting = periods.filter(|seconds| seconds.len() >= SECONDS_MIN);
    lasting.map(|seconds| row(span_of(seconds[0], seconds[seconds.len() - 1]), limit)).collect()
}

fn row(span: Span, limit: u64) -> Foreign {
    Foreign {
        subject: Subject::Clients,
        at_ms: span.start,
        until_ms: span.end,
        what: format!("slow period: puts took over {limit} ms while no node was out"),
        ended: true,
        precision_ms: Some(SECOND),
        ..Foreign::default()
    }
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use super::*;

    /// The periods of eight producers, of whose puts every fifth takes 200 ms longer during `slow`.
    fn periods(usual: u64, slow: Span, faults: &[Foreign], stalls: &[Span]) -> Vec<Span> {
        let mut puts = Vec::new();
        for mut at in 0..8 {
            while at < 60_000 {
                let is_slow = slow.contains(&at) && puts.len() % 5 == 0;
                let end = at + usual + if is_slow { 200 } else { 0 };
                puts.push(at..end);
                at = end + 40;
            }
        }
        let mut slow = SlowSeconds::default();
        slow.add(puts, 8);
        find(&slow, faults, stalls).iter().map(Foreign::span).collect()
    }

    #[test]
    fn a_minority_of_slow_puts_makes_a_period_however_long_it_lasts() {
        assert_eq!(periods(3, 10_000..19_800, &[], &[]), [10_000..20_000]);
        assert_eq!(periods(3, 2_000..59_800, &[], &[]), [2_000..60_000]);
    }

    #[test]
    fn distant_zones_a_hiccup_a_fault_and_a_stall_make_none() {
        let fault = Foreign { at_ms: 10_000, until_ms: 18_000, ..Foreign::default() };
        assert_eq!(periods(120, 0..0, &[], &[]), []);
        assert_eq!(periods(3, 10_000..10_700, &[], &[]), []);
        assert_eq!(periods(3, 10_000..20_000, &[fault], &[]), []);
        assert_eq!(periods(3, 10_000..20_000, &[], &[10_000..20_000]), []);
    }
}
