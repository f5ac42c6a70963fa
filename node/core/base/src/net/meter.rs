//! Counts the bytes that arrive from a peer on the direct link, whichever of the two nodes opened
//! the connection.
//!
//! Invariant: a connection counts for at most one peer, and only at the socket, so a tunnel counts
//! for its relay. Must not know what is concluded from the count.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The counter of one connection. It counts nothing until it knows the peer.
#[derive(Clone, Debug, Default)]
pub(super) struct Meter(Arc<OnceLock<Arc<AtomicU64>>>);

impl Meter {
    /// Adds all later bytes to the total that `find` returns, unless it has one already.
    pub(super) fn attach(&self, find: impl FnOnce() -> Option<Arc<AtomicU64>>) {
        if self.0.get().is_none()
            && let Some(total) = find()
        {
            self.0.get_or_init(|| total);
        }
    }

    pub(super) fn add(&self, bytes: usize) {
        if let Some(total) = self.0.get() {
            total.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
}
