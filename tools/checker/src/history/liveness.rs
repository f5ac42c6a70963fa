//! What a healthy cluster must do once all faults are over, such as completing a reshard.
//! Recordings lack it.
//!
//! Must not judge.

use std::time::Duration;

use super::History;

/// Something that the cluster must do by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hope {
    /// In words.
    pub what: &'static str,
    /// How long it may take from the moment at which it is possible.
    pub within: Duration,
    /// How long it took; if it did not happen, what was missing.
    pub took: Result<Duration, String>,
}

impl History {
    /// Notes whether it happened.
    pub fn note_hope(&mut self, hope: Hope) {
        self.hopes.push(hope);
    }

    /// All of them.
    pub(crate) fn hopes(&self) -> &[Hope] {
        &self.hopes
    }
}
