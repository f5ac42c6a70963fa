//! Times of a run, in milliseconds from its start. Pure.

use std::cmp::Reverse;
use std::ops::Range;

/// The end of a span that has not ended.
pub(crate) const OPEN: u64 = u64::MAX;

pub(crate) type Span = Range<u64>;

pub(crate) fn overlap(one: &Span, other: &Span) -> u64 {
    one.end.min(other.end).saturating_sub(one.start.max(other.start))
}

/// Keeps, of the spans that end in the same second, only the longest. A long run has no room for
/// all of them.
pub(crate) fn keep_longest(spans: &mut Vec<Span>) {
    spans.sort_unstable_by_key(|span| (span.end / 1_000, Reverse(span.end - span.start)));
    spans.dedup_by_key(|span| span.end / 1_000);
}

pub(crate) fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1e3)
}
