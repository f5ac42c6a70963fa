//! Times of a run, in milliseconds from its start. Pure.

use std::ops::Range;

/// The end of a span that has not ended.
pub(crate) const OPEN: u64 = u64::MAX;

pub(crate) type Span = Range<u64>;

pub(crate) fn overlap(one: &Span, other: &Span) -> u64 {
    one.end.min(other.end).saturating_sub(one.start.max(other.start))
}

pub(crate) fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1e3)
}
