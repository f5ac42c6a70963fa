//! Whether anybody on this node needs a group's replica to learn of commits at once.
//!
//! Telling a follower that an entry is committed costs almost as much as sending it the entry. A
//! follower without readers therefore lets its leader delay that commit notice, which the next
//! entry usually replaces (`replication/network/pipeline`). Invariant: this only delays applying,
//! by at most one pulse; no acknowledgment and no read barrier depends on it. Must not know who
//! reads.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::health::peer_liveness::is_within;

/// The readers of one replica. Clones share them.
#[derive(Clone)]
pub(crate) struct Readers(Arc<Mutex<State>>);

struct State {
    present: usize,
    /// When the last one left.
    left: Option<Instant>,
    /// For how long after that another reader is expected.
    linger: Duration,
    /// The last entry that matters to this node even without a reader.
    urgent: Option<u64>,
    /// The session that has told the leader to wait.
    session: Option<Waker>,
}

/// While this lives, the replica learns of commits at once.
pub struct Reader {
    readers: Readers,
    /// Whether nobody had been reading, so that the replica may not have applied an entry that was
    /// committed before.
    pub is_first: bool,
}

impl State {
    fn has_any(&self) -> bool {
        self.present > 0 || is_within(self.left, self.linger)
    }
}

impl Readers {
    pub(crate) fn new(linger: Duration) -> Readers {
        let state = State { present: 0, left: None, linger, urgent: None, session: None };
        Readers(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn join(&self) -> Reader {
        let mut state = self.0.lock();
        let is_first = !state.has_any();
        let session = state.session.take();
        state.present += 1;
        drop(state);
        session.into_iter().for_each(Waker::wake);
        Reader { readers: self.clone(), is_first }
    }

    /// Records that the entry at `index` must be applied as soon as it is committed.
    pub(crate) fn mark_urgent(&self, index: u64) {
        self.0.lock().urgent = Some(index);
    }

    /// Whether commit notices can be delayed, for a replica whose last applied index is `applied`.
    pub(crate) fn can_wait(&self, applied: Option<u64>) -> bool {
        let state = self.0.lock();
        state.urgent <= applied && !state.has_any()
    }

    /// Ready once there are readers.
    pub(crate) fn poll_any(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.has_any() {
            return Poll::Ready(());
        }
        if !state.session.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            let former = state.session.replace(cx.waker().clone());
            drop((state, former));
        }
        Poll::Pending
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut state = self.readers.0.lock();
        state.present -= 1;
        state.left = Some(Instant::now());
    }
}
