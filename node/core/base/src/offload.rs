//! Runs long computations and blocking calls outside the runtime's threads.
//!
//! Invariant: a runtime of one thread starts no other. The simulation has such a runtime, and a
//! real thread would wake its tasks at a moment that the seed does not decide.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, spawn_blocking};

/// Runs `work`, and returns its result.
///
/// # Errors
/// The work panicked, or the runtime shuts down.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    spawn_blocking(work).await
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    async fn runs_on_another_thread() -> bool {
        run(|| thread::current().id()).await.unwrap() != thread::current().id()
    }

    #[tokio::test]
    async fn a_runtime_of_one_thread_does_the_work_itself() {
        assert!(!runs_on_another_thread().await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_runtime_of_several_threads_is_not_blocked() {
        assert!(runs_on_another_thread().await);
    }
}
