//! The part of a run that is measured at a time, and the records that it must not leave out.

use std::ops::Range;

use super::Span;
use crate::history::{Name, Set};

/// The records that a breach is about, by sender and number.
pub(super) type Accused = Set<(Name, u64)>;

/// The part of a history that has not been measured before.
pub(super) struct Window {
    pub(super) times: Range<u64>,
}

impl Window {
    pub(super) fn has(&self, at_ms: u64) -> bool {
        at_ms >= self.times.start && (self.is_last() || at_ms < self.times.end)
    }

    pub(super) fn span(&self) -> Span {
        Span { from: self.times.start, to: self.times.end }
    }

    pub(super) fn is_first(&self) -> bool {
        self.times.start == 0
    }

    /// What has not ended by its end never will.
    pub(super) fn is_last(&self) -> bool {
        self.times.end == u64::MAX
    }

    /// Whether it is the only one. A run of several keeps less detail.
    pub(super) fn is_whole(&self) -> bool {
        self.is_first() && self.is_last()
    }
}
