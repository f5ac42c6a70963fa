//! The runtime on which openraft runs: tokio, with cheaper channels
//! (docs/internals/decisions/011-the-cost-of-an-entry.md).
//!
//! One entry uses openraft's channels several hundred times. Invariant: they behave as tokio's do,
//! which openraft's own test suite for runtimes checks. Must not know what a group is.

pub(super) mod queue;
mod watch;

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use openraft::async_runtime::{AsyncRuntime, Select4};
use openraft_rt_tokio::TokioRuntime;
use tristream_base::spin;

/// See the module.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = queue::Queue;
    type Watch = watch::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future<Output: Send + 'static> + Send + 'static,
    {
        TokioRuntime::spawn(spin::guarded("openraft", future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(time: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(time, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    /// The default nests three selects, and copies the futures into each.
    async fn select4<A, B, C, D>(
        a: A,
        b: B,
        c: C,
        d: D,
    ) -> Select4<A::Output, B::Output, C::Output, D::Output>
    where
        A: Future + Send,
        B: Future + Send,
        C: Future + Send,
        D: Future + Send,
    {
        let mut a = pin!(a);
        let mut b = pin!(b);
        let mut c = pin!(c);
        let mut d = pin!(d);
        poll_fn(|cx| {
            if let Poll::Ready(value) = a.as_mut().poll(cx) {
                Poll::Ready(Select4::First(value))
            } else if let Poll::Ready(value) = b.as_mut().poll(cx) {
                Poll::Ready(Select4::Second(value))
            } else if let Poll::Ready(value) = c.as_mut().poll(cx) {
                Poll::Ready(Select4::Third(value))
            } else {
                d.as_mut().poll(cx).map(Select4::Fourth)
            }
        })
        .await
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests;
