//! The newest answer to a question for another node, shared by all who look.
//!
//! Invariants: one question is under way at most, and none unless somebody asks; callers say how
//! long they wait for it. Must not know the question.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tristream_base::tasks::{Kind, Tasks};

/// The least time between two questions.
const PAUSE: Duration = Duration::from_millis(500);
/// An older answer says nothing about now.
const AGE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Latest<T>(watch::Sender<State<T>>);

struct State<T> {
    asked: Option<Instant>,
    is_asking: bool,
    answer: Option<(Instant, T)>,
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Latest(watch::Sender::new(State { asked: None, is_asking: false, answer: None }))
    }
}

impl<T: Clone + Send + Sync + 'static> Latest<T> {
    /// Runs `ask` if it is due, which must end by itself. Gives its answer if that comes within
    /// `patience` of the question, or else the one before.
    pub(super) async fn get(
        &self,
        tasks: &Tasks,
        patience: Duration,
        ask: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let now = Instant::now();
        let is_due = self.0.send_if_modified(|state| {
            let is_due = !state.is_asking && state.asked.is_none_or(|at| now >= at + PAUSE);
            if is_due {
                state.asked = Some(now);
                state.is_asking = true;
            }
            is_due
        });
        if is_due {
            let state = self.0.clone();
            tasks.spawn(Kind::Helper, async move {
                let answer = ask.await;
                state.send_modify(|state| {
                    state.answer = Some((Instant::now(), answer));
                    state.is_asking = false;
                });
            });
        }
        let until = self.0.borrow().asked.unwrap_or(now) + patience;
        let _ = timeout_at(until, self.0.subscribe().wait_for(|state| !state.is_asking)).await;
        self.known()
    }

    /// The newest answer, unless it is old.
    pub(super) fn known(&self) -> Option<T> {
        let state = self.0.borrow();
        state.answer.as_ref().filter(|(at, _)| at.elapsed() < AGE_MAX).map(|(_, it)| it.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_hangs_is_asked_once_and_holds_nobody_up() {
        let latest = Latest::default();
        let tasks = Tasks::new();
        let patience = PAUSE / 5;
        assert_eq!(latest.get(&tasks, patience, async { 1 }).await, Some(1));
        assert_eq!(latest.get(&tasks, patience, async { 2 }).await, Some(1), "too soon");
        sleep(PAUSE).await;
        let begun = Instant::now();
        assert_eq!(latest.get(&tasks, patience, std::future::pending()).await, Some(1));
        assert_eq!(begun.elapsed(), patience);
        sleep(AGE_MAX).await;
        assert_eq!(latest.get(&tasks, patience, async { 3 }).await, None, "one is under way");
    }
}
