//! Lets the readers that are far behind take turns, so that they leave the cores and the disk to
//! puts and live readers.
//!
//! Invariant: turns are given in the order of arrival, and the more readers wait, the smaller are
//! their pages, so that a round stays short. A lone reader neither waits nor gets a smaller page.
//! Must not know what is read.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The readers of one round share this many bytes for each turn. A page has less than twice what a
/// shard takes in a second only while 18 others wait, so the turns are then in full use, however
/// rarely each reader polls.
const ROUND_BYTES: usize = 36 << 20;

/// The turns of one node.
#[derive(Debug)]
pub(super) struct BacklogTurns {
    count: usize,
    turns: Semaphore,
    /// Those that have a turn, or wait for one.
    readers: AtomicUsize,
}

/// The right to read one page.
pub struct Turn<'a> {
    all: &'a BacklogTurns,
    _permit: Option<SemaphorePermit<'a>>,
}

impl BacklogTurns {
    /// One turn for two threads of the runtime.
    pub(super) fn new() -> BacklogTurns {
        let count =
            Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers().div_ceil(2));
        BacklogTurns { count, turns: Semaphore::new(count), readers: AtomicUsize::new(0) }
    }

    pub(super) async fn turn(&self) -> Turn<'_> {
        self.readers.fetch_add(1, Ordering::Relaxed);
        let mut turn = Turn { all: self, _permit: None };
        turn._permit = self.turns.acquire().await.ok();
        turn
    }
}

impl Turn<'_> {
    /// How large the page may be.
    pub fn page_bytes(&self) -> usize {
        self.all.count * ROUND_BYTES / self.all.readers.load(Ordering::Relaxed)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.all.readers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tristream_proto::domain::limits::GET_RECORDS_BYTES_MAX;

    use super::*;

    #[tokio::test]
    async fn pages_shrink_only_while_others_wait_and_readers_keep_their_order() {
        let turns = BacklogTurns::new();
        for (others, kib) in [(2, 12_288), (17, 2_048), (767, 48)] {
            let first = turns.turn().now_or_never().expect("nobody waits");
            assert!(first.page_bytes() >= GET_RECORDS_BYTES_MAX);
            let mut waiting = Vec::from_iter(
                (0..others).map(|_| Box::pin(tokio::task::unconstrained(turns.turn()))),
            );
            assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
            assert_eq!(first.page_bytes(), kib << 10);
            drop(first);
            assert_eq!(waiting.iter_mut().rposition(|it| it.now_or_never().is_some()), Some(0));
        }
    }
}
