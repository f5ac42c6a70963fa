//! `Coalesce`: lets many concurrent callers share one request. For example, all readers at the tip
//! of a shard share one request for the read barrier.
//!
//! Invariant: every caller gets the result of a *round* (one execution of the request) that began
//! after it called. So a caller never joins the round that is running, only the next one. Failures
//! are not shared, because the caller that failed may have had an earlier deadline. Must not know
//! what the request is.

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Runs a shared request in rounds, one round at a time.
pub struct Coalesce<T> {
    turn: Semaphore,
    state: Mutex<State<T>>,
}

struct State<T> {
    /// How many rounds have begun.
    begun: u64,
    /// The last round that succeeded, and its answer.
    last: Option<(u64, T)>,
}

impl<T: Clone> Default for Coalesce<T> {
    fn default() -> Self {
        Coalesce { turn: Semaphore::new(1), state: Mutex::new(State { begun: 0, last: None }) }
    }
}

impl<T: Clone> Coalesce<T> {
    /// Returns the result of a round that began after this call. It runs `ask` for that round,
    /// unless another caller runs its own first. If that caller is cancelled or fails, the next one
    /// takes over.
    pub async fn join<E>(&self, ask: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let known = self.state.lock().begun;
        let Ok(_turn) = self.turn.acquire().await else {
            unreachable!("the semaphore is never closed");
        };
        let round = {
            let mut state = self.state.lock();
            if let Some((round, answer)) = &state.last
                && *round > known
            {
                return Ok(answer.clone());
            }
            state.begun += 1;
            state.begun
        };
        let answer = ask.await?;
        self.state.lock().last = Some((round, answer.clone()));
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::FutureExt;
    use futures::future::join_all;
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn who_comes_during_a_round_shares_the_next_one() {
        let rounds = Coalesce::default();
        let asked = AtomicU64::new(0);
        let go_on = Notify::new();
        let ask = || async {
            let round = asked.fetch_add(1, Ordering::SeqCst);
            go_on.notified().await;
            Ok::<_, ()>(round)
        };
        let mut first = Box::pin(rounds.join(ask()));
        assert!((&mut first).now_or_never().is_none());
        let mut later = Box::pin(join_all((0..10).map(|_| rounds.join(ask()))));
        assert!((&mut later).now_or_never().is_none());
        assert_eq!(asked.load(Ordering::SeqCst), 1, "the second round waits for the first");
        go_on.notify_one();
        assert_eq!(first.await, Ok(0));
        assert!((&mut later).now_or_never().is_none());
        go_on.notify_one();
        assert_eq!(later.await, [Ok(1); 10]);
        assert_eq!(asked.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_caller_that_goes_away_blocks_nobody() {
        let rounds = Arc::new(Coalesce::default());
        let mut gone = Box::pin(rounds.join(std::future::pending::<Result<u64, ()>>()));
        assert!((&mut gone).now_or_never().is_none());
        drop(gone);
        assert_eq!(rounds.join(async { Ok::<_, ()>(7) }).await, Ok(7));
    }

    #[tokio::test]
    async fn a_failure_is_the_askers_own() {
        let rounds = Coalesce::default();
        let go_on = Notify::new();
        let mut slow = Box::pin(rounds.join(async {
            go_on.notified().await;
            Ok::<_, &str>(0)
        }));
        assert!((&mut slow).now_or_never().is_none());
        let mut failing = Box::pin(rounds.join(async { Err("no time left") }));
        let mut patient = Box::pin(rounds.join(async { Ok::<_, &str>(2) }));
        assert!((&mut failing).now_or_never().is_none());
        assert!((&mut patient).now_or_never().is_none());
        go_on.notify_one();
        assert_eq!(slow.await, Ok(0));
        assert_eq!(failing.await, Err("no time left"));
        assert_eq!(patient.await, Ok(2));
    }
}
